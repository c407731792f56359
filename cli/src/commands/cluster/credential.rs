//! `credential`: lists and revokes the bearer tokens of kubeconfigs.

use appliance_protocol::credentials::{CredentialInfo, List};
use appliance_protocol::path;
use serde_json::json;

use super::args::Credential;
use super::{cluster_error, cluster_path, get, print_message, render};
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::table::Table;
use crate::response::decode;

pub(crate) async fn run(verb: Credential, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Credential::List(format) => {
            let answer = get(&env.client()?, path::CREDENTIALS).await?;
            let List { items } = decode(&answer)?;
            env.console.out(&render(format.output, &answer, |_| table(items)));
        }
        Credential::Revoke { id } => {
            let path = cluster_path(path::CREDENTIALS, &id, "");
            let answer = env.client()?.delete(&path, &json!({})).await.map_err(cluster_error)?;
            print_message(env, &answer, &format!("Credential {id} is revoked."));
        }
    }
    Ok(ExitStatus::Success)
}

fn table(credentials: Vec<CredentialInfo>) -> String {
    let row = |CredentialInfo { id, user, role, created, expires, created_by }| {
        vec![id, user, role, created, expires, created_by]
    };
    let headings = ["ID", "USER", "ROLE", "CREATED", "EXPIRES", "CREATED BY"];
    Table::new(&headings, credentials.into_iter().map(row).collect()).render()
}
