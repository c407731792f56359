//! Reads the connection file of calicoctl (`calicoctl.cfg`). To name one of our nodes, the file needs keys that calicoctl itself does not
//! have: `apiEndpoints`, `apiCACertFile`, and either `apiToken` or `apiCertFile` with `apiKeyFile`.
//!
//! The keys of calicoctl (`etcd*`, `k8s*`) are ignored with a warning, so that an existing file is not an error.

use std::path::{Path, PathBuf};

use appliance_resources::yaml;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Credentials, ReadFile, Remote, endpoints, read_text_file};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    spec: Option<Spec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    api_endpoints: Option<String>,
    #[serde(rename = "apiCACertFile")]
    api_ca_cert_file: Option<PathBuf>,
    api_cert_file: Option<PathBuf>,
    api_key_file: Option<PathBuf>,
    api_token: Option<String>,
    /// Keys that only calicoctl uses.
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// A parsed connection file.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    spec: Spec,
}

/// Parses the text of the file at `path`.
pub(crate) fn parse(path: &Path, text: &[u8]) -> Result<ConfigFile, String> {
    let at = |line, why| format!("syntax error in {}: {why} (line {line})", path.display());
    let (document, node) = yaml::deserialize::<Document>(text)
        .map_err(|error| at(error.line, format!("failed to parse config as YAML/JSON: {}", error.message)))?;
    if document.api_version != "projectcalico.org/v3" {
        let why = format!("invalid config file: unknown APIVersion '{}'", document.api_version);
        return Err(at(node.line_of("apiVersion"), why));
    }
    if document.kind != "CalicoAPIConfig" {
        let why = format!("invalid config file: expected kind 'CalicoAPIConfig', got '{}'", document.kind);
        return Err(at(node.line_of("kind"), why));
    }
    Ok(ConfigFile { path: path.to_path_buf(), spec: document.spec.unwrap_or_default() })
}

impl ConfigFile {
    /// A warning that names the ignored keys.
    pub(crate) fn warning(&self) -> Option<String> {
        let keys: Vec<&str> = self.spec.other.keys().map(String::as_str).collect();
        let path = self.path.display();
        (!keys.is_empty())
            .then(|| format!("{path}: {} ignored: there is no external datastore", keys.join(", ")))
    }

    /// The connection to the cluster in `apiEndpoints`, or `None` if the file lacks that key.
    pub(crate) fn remote(&self, read: ReadFile) -> Result<Option<Remote>, String> {
        let Some(list) = &self.spec.api_endpoints else { return Ok(None) };
        let (path, ca) = (self.path.display(), self.spec.api_ca_cert_file.as_deref());
        let ca = ca.ok_or_else(|| format!("{path}: apiEndpoints needs apiCACertFile"))?;
        let credentials = match (&self.spec.api_token, &self.spec.api_cert_file, &self.spec.api_key_file) {
            (Some(token), _, _) => Credentials::Token(token.clone()),
            (None, Some(chain), Some(key)) => Credentials::Certificate {
                chain: read_text_file(chain, read)?,
                key: read_text_file(key, read)?,
            },
            (None, None, None) => Credentials::None,
            _ => return Err(format!("{path}: apiCertFile and apiKeyFile are needed together")),
        };
        let ca = read_text_file(ca, read)?;
        Ok(Some(Remote { endpoints: endpoints(list)?, ca, server_name: None, credentials }))
    }
}
