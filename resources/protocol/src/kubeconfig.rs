//! Writes kubeconfig files. A node writes one for its administrator, and `ctl` writes one for each credential that a node has issued.

use appliance_resources::yaml;
use base64::Engine;
use serde_json::json;

/// The extension of a cluster entry with the list of all servers. kubectl keeps it, but uses only `server`.
pub const EXTENSION: &str = "appliance";

/// A name in the certificate of every node that serves the API, so that certificates are valid for any address.
const SERVER_NAME: &str = "appliance";

/// The credentials in a new kubeconfig.
#[derive(Debug)]
pub enum NewCredentials<'a> {
    /// A client certificate and its private key, in PEM.
    Certificate {
        /// The certificate.
        certificate: &'a str,
        /// The private key.
        key: &'a str,
    },
    /// A bearer token.
    Token(&'a str),
}

/// Writes a kubeconfig for kubectl 1.20 and later. kubectl uses only the first server, `appliance ctl` uses all of
/// them.
///
/// `ca` is in PEM. Because of `tls-server-name`, users can replace the server by a tunnel or a load balancer.
pub fn write_kubeconfig(user: &str, servers: &[&str], ca: &str, credentials: &NewCredentials) -> String {
    let encode = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
    let mut cluster = json!({
        "server": servers.first(), "certificate-authority-data": encode(ca), "tls-server-name": SERVER_NAME,
    });
    if servers.len() > 1 {
        cluster["extensions"] = json!([{"name": EXTENSION, "extension": {"servers": servers}}]);
    }
    let credentials = match credentials {
        NewCredentials::Token(token) => json!({"token": token}),
        NewCredentials::Certificate { certificate, key } => {
            json!({"client-certificate-data": encode(certificate), "client-key-data": encode(key)})
        }
    };
    yaml::write(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "appliance", "cluster": cluster}],
        "users": [{"name": user, "user": credentials}],
        "contexts": [{"name": "appliance", "context": {"cluster": "appliance", "user": user, "namespace": "default"}}],
        "current-context": "appliance",
    }))
}
