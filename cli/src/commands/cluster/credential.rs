//! `credential`: lists and revokes the certificates and bearer tokens of kubeconfigs.

use appliance_protocol::credentials::{self, List, Revocation, unrecorded_note};
use appliance_protocol::path;

use super::args::{Credential, Revoke};
use super::{administer, get, print_revocation};
use crate::args::cluster::OutputFlag;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::response::decode;
use crate::views::cluster::access;

pub(crate) async fn run(verb: Credential, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Credential::List(OutputFlag { output: format }) => {
            let answer = get(&env.client()?, path::CREDENTIALS).await?;
            let List { items } = decode(&answer)?;

            let clock = env.clock();
            let view = |screen| access::credentials(screen, &items, clock, format.is_wide());
            env.console.print(format, || answer, view);
        }
        Credential::Revoke(Revoke { id: None, user, host }) => {
            let is_for_user = user.is_some();
            let answer = administer(&env.client()?, &Revocation { user, host }).await;
            if is_for_user {
                env.console.err(unrecorded_note().then("\n"));
            }
            print_revocation(env, &answer?, "The credentials are revoked.");
        }
        Credential::Revoke(Revoke { id: Some(id), .. }) => {
            let answer = administer(&env.client()?, &credentials::Revoke::Credential(&id)).await?;
            print_revocation(env, &answer, &format!("Credential {id} is revoked."));
        }
    }
    Ok(ExitStatus::Success)
}
