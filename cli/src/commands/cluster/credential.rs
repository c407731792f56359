//! `credential`: lists and revokes the certificates and bearer tokens of kubeconfigs.

use appliance_protocol::credentials::{
    self, CredentialInfo, CredentialKind, List, Revocation, unrecorded_note,
};
use appliance_protocol::path;

use super::args::{Credential, Revoke};
use super::{administer, get, print_revocation};
use crate::args::cluster::OutputFlag;
use crate::console::printout::Printout;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::output::table::Table;
use crate::response::decode;
use crate::views::cluster::access;

pub(crate) async fn run(verb: Credential, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    match verb {
        Credential::List(OutputFlag { output: format }) => {
            let answer = get(&env.client()?, path::CREDENTIALS).await?;
            let List { items } = decode(&answer)?;

            let printout = Printout::in_format(format)
                .data(|| answer)
                .for_pipe(|| table(items.clone(), format.is_wide()))
                .for_terminal(|screen| access::credentials(screen, &items, env.now.into()))
                .without_view_if(format.is_wide());
            env.console.print(printout);

            // The view for a terminal has these notes already.
            if !env.console.will_show_view(format) || format.is_wide() {
                env.console.err("Each unrestricted host also has an admin.kubeconfig.\n");
                env.console.err(unrecorded_note().then("\n"));
            }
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

fn table(credentials: Vec<CredentialInfo>, wide: bool) -> String {
    let row = |CredentialInfo { id, kind, user, role, created, expires, created_by }| {
        let kind = if matches!(kind, Some(CredentialKind::Certificate)) { "certificate" } else { "token" };
        [id, user, role, created, expires, created_by]
            .into_iter()
            .chain(wide.then(|| kind.to_string()))
            .collect()
    };
    let mut headings = vec!["ID", "USER", "ROLE", "CREATED", "EXPIRES", "CREATED BY"];
    headings.extend(wide.then_some("KIND"));
    Table::new(&headings, credentials.into_iter().map(row).collect()).render()
}
