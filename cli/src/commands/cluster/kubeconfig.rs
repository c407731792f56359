//! `kubeconfig`: issues a credential for a role and writes it as a kubeconfig.

use std::io::Write;

use appliance_protocol::kubeconfig::{NewCredentials, write_kubeconfig};
use serde_json::{Value, json};

use super::args::{Kubeconfig, Role};
use super::atomic_file::AtomicFile;
use super::cluster_error;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::object::array;

pub(crate) async fn run(args: &Kubeconfig, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let role = match args.role {
        Role::Admin => "admin",
        Role::Operator => "operator",
        Role::Viewer => "viewer",
    };
    let user = args.user.as_deref().unwrap_or(role);
    // The file is created first, so that no credential is issued if it cannot be written.
    let file = args.file.as_deref().map(|path| AtomicFile::create(path, args.force)).transpose()?;
    let kind = if args.token { "token" } else { "certificate" };
    let wanted =
        json!({"user": user, "role": role, "ttlSeconds": args.ttl.as_secs(), "kind": kind, "csr": null});
    let answer = env.client()?.create("/cluster/credentials", &wanted).await.map_err(cluster_error)?;
    let text = kubeconfig(user, &answer)?;
    match file {
        None => env.console.out(&text),
        Some(mut file) => {
            let path = args.file.as_deref().map(|path| path.display().to_string()).unwrap_or_default();
            file.write_all(text.as_bytes()).map_err(|error| format!("{path}: {error}"))?;
            file.publish()?;
            let expires = answer.get("expires").and_then(Value::as_str).unwrap_or("an unknown time");
            env.console.out(&format!("Wrote {path}: {user}, {role}, until {expires}.\n"));
        }
    }
    Ok(ExitStatus::Success)
}

/// The kubeconfig for the response of a node: `{certificate, key | token, ca, servers}`.
fn kubeconfig(user: &str, answer: &Value) -> Result<String, String> {
    let field = |name: &str| answer[name].as_str().filter(|text| !text.is_empty());
    let missing = |name: &str| format!("the node returned a credential without {name}");
    let credentials = match (field("token"), field("certificate"), field("key")) {
        (Some(token), ..) => NewCredentials::Token(token),
        (None, Some(certificate), Some(key)) => NewCredentials::Certificate { certificate, key },
        _ => return Err(missing("a token or a certificate with its key")),
    };
    let servers: Vec<&str> = array(answer, "/servers").iter().filter_map(Value::as_str).collect();
    if servers.is_empty() {
        return Err(missing("a server"));
    }
    let ca = field("ca").ok_or_else(|| missing("a CA"))?;
    Ok(write_kubeconfig(user, &servers, ca, &credentials))
}
