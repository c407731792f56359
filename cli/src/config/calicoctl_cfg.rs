//! Reads calicoctl's connection file. A node is named by keys that calicoctl does not have: `apiEndpoints`,
//! `apiCACertFile`, and `apiToken` or `apiCertFile` with `apiKeyFile`.
//!
//! The keys of calicoctl (`etcd*`, `k8s*`) are ignored with a warning, so that an existing file is not an error.

use std::path::{Path, PathBuf};

use appliance_resources::yaml;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{ConfigError, Credentials, ReadFile, Remote, endpoints, read_text_file};

/// What is wrong with a connection file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigFileError {
    #[error("failed to parse config as YAML/JSON: {0}")]
    Syntax(String),
    #[error("invalid config file: unknown APIVersion '{0}'")]
    ApiVersion(String),
    #[error("invalid config file: expected kind 'CalicoAPIConfig', got '{0}'")]
    Kind(String),
}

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
pub(crate) fn parse(path: &Path, text: &[u8]) -> Result<ConfigFile, ConfigError> {
    let at = |line, source| ConfigError::ConfigFile { path: path.to_path_buf(), line, source };
    let (document, node) = yaml::deserialize::<Document>(text)
        .map_err(|error| at(error.line, ConfigFileError::Syntax(error.message)))?;
    if document.api_version != "projectcalico.org/v3" {
        return Err(at(node.line_of("apiVersion"), ConfigFileError::ApiVersion(document.api_version)));
    }
    if document.kind != "CalicoAPIConfig" {
        return Err(at(node.line_of("kind"), ConfigFileError::Kind(document.kind)));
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

    /// The cluster that `apiEndpoints` names.
    pub(crate) fn remote(&self, read: ReadFile) -> Result<Option<Remote>, ConfigError> {
        let Some(list) = &self.spec.api_endpoints else { return Ok(None) };
        let ca = self.spec.api_ca_cert_file.as_deref();
        let ca = ca.ok_or_else(|| ConfigError::MissingCaFile(self.path.clone()))?;
        let credentials = match (&self.spec.api_token, &self.spec.api_cert_file, &self.spec.api_key_file) {
            (Some(token), _, _) => Credentials::Token(token.clone()),
            (None, Some(chain), Some(key)) => Credentials::Certificate {
                chain: read_text_file(chain, read)?,
                key: read_text_file(key, read)?,
            },
            (None, None, None) => Credentials::None,
            _ => return Err(ConfigError::IncompleteCertificate(self.path.clone())),
        };
        let ca = read_text_file(ca, read)?;
        Ok(Some(Remote { endpoints: endpoints(list)?, ca, server_name: None, credentials }))
    }
}
