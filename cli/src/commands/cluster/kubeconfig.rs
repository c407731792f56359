//! `kubeconfig`: issues a credential for a role and writes it as a kubeconfig.

use std::io::Write;

use appliance_protocol::credentials::{CredentialKind, CredentialRequest, IssuedCredential, Secret};
use appliance_protocol::kubeconfig::{NewCredentials, write_kubeconfig};
use serde_json::json;

use super::administer;
use super::args::{Kubeconfig, Role};
use super::atomic_file::AtomicFile;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};

pub(crate) async fn run(args: &Kubeconfig, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let role = match args.role {
        Role::Admin => "admin",
        Role::Operator => "operator",
        Role::Viewer => "viewer",
    };
    let user = args.user.as_deref().unwrap_or(role);
    // The file is created first, so that no credential is issued if it cannot be written.
    let file = args.file.as_deref().map(|path| AtomicFile::create(path, args.force)).transpose()?;
    let kind = if args.token { CredentialKind::Token } else { CredentialKind::Certificate };
    let ttl_seconds = Some(args.ttl.as_secs());
    let wanted =
        CredentialRequest { user: Some(user.into()), role: role.into(), ttl_seconds, kind, csr: None };
    let issued = administer(&env.client()?, &wanted).await?;
    let text = kubeconfig(user, &issued)?;
    env.console.note_json(|| json!({"user": user, "role": role, "expires": issued.expires}));
    match file {
        None => {
            env.console.out(&text);
            env.console.note_json(|| json!({"kubeconfig": text}));
        }
        Some(mut file) => {
            let path = args.file.as_deref().map(|path| path.display().to_string()).unwrap_or_default();
            file.write_all(text.as_bytes()).map_err(|error| format!("{path}: {error}"))?;
            file.publish()?;
            env.console.note_json(|| json!({"file": path}));
            let expires = if issued.expires.is_empty() { "an unknown time" } else { &issued.expires };
            env.console.out(&format!("Wrote {path}: {user}, {role}, until {expires}.\n"));
        }
    }
    Ok(ExitStatus::Success)
}

fn kubeconfig(user: &str, issued: &IssuedCredential) -> Result<String, String> {
    let missing = |name: &str| Err(format!("the node returned a credential without {name}"));
    let credentials = match &issued.secret {
        Some(Secret::Token { token, .. }) if !token.is_empty() => NewCredentials::Token(token),
        Some(Secret::Certificate { certificate, key: Some(key), .. })
            if !certificate.is_empty() && !key.is_empty() =>
        {
            NewCredentials::Certificate { certificate, key }
        }
        _ => return missing("a token or a certificate with its key"),
    };
    let servers: Vec<&str> = issued.servers.iter().map(String::as_str).collect();
    match (servers.as_slice(), issued.ca.as_str()) {
        ([], _) => missing("a server"),
        (_, "") => missing("a CA"),
        (servers, ca) => Ok(write_kubeconfig(user, servers, ca, &credentials)),
    }
}
