//! Reads the servers, the CA and the credentials from the current context of a kubeconfig.
//!
//! `insecure-skip-tls-verify` and `exec` are errors. If they were ignored, users would think that they have an effect.

use std::path::{Path, PathBuf};

use appliance_protocol::kubeconfig::EXTENSION;
use appliance_resources::yaml;
use base64::Engine;
use serde::Deserialize;
use serde_json::Value;

use super::{Credentials, ReadFile, Remote, endpoints, read_file, read_text_file};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: Option<String>,
    contexts: Option<Vec<Named<Context>>>,
    clusters: Option<Vec<Named<Cluster>>>,
    users: Option<Vec<Named<User>>>,
}

/// An entry in one of the kubeconfig's lists, such as `{name: prod, cluster: {…}}`.
#[derive(Debug, Deserialize)]
struct Named<T> {
    name: String,
    #[serde(alias = "context", alias = "cluster", alias = "user", alias = "extension")]
    value: T,
}

#[derive(Debug, Deserialize)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    tls_server_name: Option<String>,
    insecure_skip_tls_verify: Option<Value>,
    extensions: Option<Vec<Named<Value>>>,
}

/// Upper limit for the servers that are read from our extension of the kubeconfig. Further ones are ignored.
const SERVERS_MAX: usize = 64;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    exec: Option<Value>,
}

/// Reads the cluster of the current context. Relative paths start at the folder of the kubeconfig.
pub(crate) fn read(path: &Path, read: ReadFile) -> Result<Remote, String> {
    let at_line = |line, why| format!("{}: {why} (line {line})", path.display());
    let (file, node) = yaml::deserialize::<Kubeconfig>(&read_file(path, read)?)
        .map_err(|error| at_line(error.line, format!("not a kubeconfig: {}", error.message)))?;
    let at_field = |parent: &str, field: &str, why| at_line(node.line_of(&format!("{parent}.{field}")), why);

    // Each `in_…` is the path of an entry in the file, from which an error gets its line number.
    let name = file.current_context.filter(|name| !name.is_empty());
    let context = name
        .ok_or("no current-context is set".to_owned())
        .and_then(|name| find(file.contexts.unwrap_or_default(), "context", name));
    let (context, in_context) = context.map_err(|error| at_field("", "current-context", error))?;
    let (cluster, in_cluster) = find(file.clusters.unwrap_or_default(), "cluster", context.cluster)
        .map_err(|error| at_field(&in_context, "cluster", error))?;
    let (user, in_user) = find(file.users.unwrap_or_default(), "user", context.user)
        .map_err(|error| at_field(&in_context, "user", error))?;

    let unsupported = |parent: &str, field| at_field(parent, field, format!("{field} is not supported"));
    let is_false = |value: &Value| *value == false || value.as_str().and_then(yaml::boolean) == Some(false);
    if cluster.insecure_skip_tls_verify.as_ref().is_some_and(|value| !is_false(value)) {
        return Err(unsupported(&in_cluster, "insecure-skip-tls-verify"));
    }
    if user.exec.is_some() {
        return Err(unsupported(&in_user, "exec"));
    }

    // A certificate or a key is either inline, as base64, or in a file of its own.
    let folder = path.parent().unwrap_or(Path::new("."));
    let pem = |data: &Option<String>, file: &Option<PathBuf>, parent: &str, name: &str| match (data, file) {
        (Some(data), _) => {
            decode(data).ok_or_else(|| at_field(parent, name, format!("{name} is not base64"))).map(Some)
        }
        (None, Some(file)) => read_text_file(&folder.join(file), read).map(Some),
        (None, None) => Ok(None),
    };
    let ca = pem(
        &cluster.certificate_authority_data,
        &cluster.certificate_authority,
        &in_cluster,
        "certificate-authority-data",
    )?
    .ok_or_else(|| {
        at_field(
            &in_cluster,
            "",
            "the cluster has no certificate-authority, so the server cannot be verified".into(),
        )
    })?;

    let chain =
        pem(&user.client_certificate_data, &user.client_certificate, &in_user, "client-certificate-data")?;
    let key = pem(&user.client_key_data, &user.client_key, &in_user, "client-key-data")?;
    let credentials = match (chain, key, user.token, user.token_file) {
        (Some(chain), Some(key), _, _) => Credentials::Certificate { chain, key },
        (_, _, Some(token), _) => Credentials::Token(token),
        (_, _, None, Some(file)) => {
            let token = read_text_file(&folder.join(file), read)?;
            Credentials::Token(String::from_utf8_lossy(&token).trim().to_string())
        }
        _ => Credentials::None,
    };

    let endpoints = all_endpoints(&cluster).map_err(|error| at_field(&in_cluster, "server", error))?;
    Ok(Remote { endpoints, ca, server_name: cluster.tls_server_name, credentials })
}

/// The server of the cluster, followed by the other members. A kubeconfig has only one `server`, so our own extension lists the others.
fn all_endpoints(cluster: &Cluster) -> Result<Vec<super::Endpoint>, String> {
    let mut all = endpoints(&cluster.server)?;
    let ours = cluster.extensions.iter().flatten().filter(|named| named.name == EXTENSION);
    let servers = ours.filter_map(|named| named.value.get("servers")?.as_array()).flatten();
    for server in servers.filter_map(Value::as_str).take(SERVERS_MAX) {
        for endpoint in endpoints(server)? {
            if !all.contains(&endpoint) {
                all.push(endpoint);
            }
        }
    }
    Ok(all)
}

/// The entry with this name, and its path in the file, such as `clusters[0].cluster`.
fn find<T>(list: Vec<Named<T>>, kind: &str, name: String) -> Result<(T, String), String> {
    let found = list.into_iter().enumerate().find(|(_, entry)| entry.name == name);
    let (index, entry) = found.ok_or_else(|| format!("no {kind} named '{name}'"))?;
    Ok((entry.value, format!("{kind}s[{index}].{kind}")))
}

/// Decodes base64. Whitespace is ignored, because editors and the `base64` command wrap long lines.
fn decode(data: &str) -> Option<Vec<u8>> {
    base64::engine::general_purpose::STANDARD.decode(data.split_whitespace().collect::<String>()).ok()
}
