//! `POST /cluster/members/…/stolen`: removes a stolen host, and tells the administrator what is left to do.

use appliance_cluster::members::theft::Theft;
use appliance_cluster::records::{self, CredentialRecord};
use appliance_protocol::credentials::unrecorded_note;
use appliance_protocol::members::Preview;
use appliance_registry::error::ApiError;
use appliance_resources::{Message, Status};
use bytes::Bytes;

use super::host_changes::{self, section};
use super::members::changed;
use super::{decode, status};
use crate::api::{Answer, Api};
use crate::call::Call;

/// Upper limit for the changes of the stolen host that the response lists.
const CHANGES_MAX: usize = 200;

/// Upper limit for the listed hosts that have joined with the same token. A whole fleet may share one token.
const HOSTS_MAX: usize = 10;

pub(crate) async fn remove(api: &Api, call: &Call<'_>, member: &str, body: &Bytes) -> Answer {
    let Preview { dry_run } = decode(body)?;
    let (cluster, author, member) = (api.cluster().clone(), call.author()?, member.to_owned());
    let (theft, failures) = match dry_run {
        true => (Theft::examine(&cluster, &member).await?, Vec::new()),
        // The work runs in its own task. It must continue if the connection closes, and it may revoke the caller's own credential.
        false => tokio::spawn(async move { Theft::contain(&cluster, &author, &member).await })
            .await
            .map_err(Status::internal)??,
    };

    // The message says what is removed, revoked and restricted, and then what the administrator must check.
    let (is, are) = if dry_run { ("will be", "will be") } else { ("is", "are") };
    let mut message =
        Message::from(format!("{} {is} removed, and its certificates {are} not valid any more.", theft.host));
    let tokens = theft.tokens.iter().map(|token| format!("join token {}", token.value.id));
    let revoked = tokens.chain(theft.credentials.iter().map(|credential| describe(&credential.value)));
    message +=
        section(&format!("What it has joined with, or was created with its rights, {is} revoked"), revoked);

    let admitted = match theft.spares_admitted {
        true => {
            "These hosts have joined with its tokens, like the one that answers. They keep their rights; remove those that you do not know"
        }
        false if dry_run => "These hosts have joined with its tokens, and will be restricted",
        false => {
            "These hosts have joined with its tokens, and are restricted. Remove those that you do not know"
        }
    };
    message += section(admitted, theft.admitted.iter().map(|member| member.name.clone()));
    message += section("NOT restricted", failures);
    let newest = theft.same_token.iter().take(HOSTS_MAX).cloned();
    message +=
        section("The newest hosts that have joined with the same token; check that you know them", newest);

    let changes = host_changes::list(api, &theft.suspects, CHANGES_MAX).await?;
    if changes.is_empty() {
        message += "\nThe history has no change that was made with its rights. It does not reach back before a recovery, and older \
                    versions did not record hosts.";
    }
    message += section("Changes that were made with its rights stay in force; check them", changes);

    message += match theft.had_key {
        true => rotation(api, &theft).await?,
        false if theft.was_trusted => Message::from("\nIt has never had the key of the CA, ")
            .then("but clients accept its certificate as that of a server until you replace the CA: ")
            .ctl("ca rotate"),
        false => "\nIt has always been restricted, so no rotation is needed.".into(),
    };
    if theft.was_trusted {
        message += "\nAn unrestricted host can write under any name, so these lists may be incomplete. Also check \"member list\", \
                    \"credential list\", \"token list\" and \"history\".";
    }
    changed(&theft.host, message.then("\n").then(unrecorded_note()))
}

/// Explains the rotation of the CA that follows the theft, and lists the hosts and credentials that its end will cut off.
async fn rotation(api: &Api, theft: &Theft) -> Result<Message, ApiError> {
    let status = status::status(api).await?;
    let missing = status.missing().filter(|member| member.name != theft.host.name).map(|member| &member.name);
    let absent = status.not_returned.iter().map(|host| &host.name).filter(|name| **name != theft.host.name);
    let hosts = missing.chain(absent).map(|name| format!("host {name}, unless it connects before"));

    let mut credentials = api.cluster().records.list_local::<CredentialRecord>(records::CREDENTIALS)?;
    credentials.retain(|credential| {
        let is_certificate = credential.value.hash.is_empty();
        is_certificate && theft.credentials.iter().all(|revoked| revoked.key != credential.key)
    });
    let credentials = credentials.iter().map(|credential| describe(&credential.value));
    let cut_off =
        hosts.chain(credentials).chain(["each copy of an admin.kubeconfig, and each join token".to_owned()]);

    Ok(Message::from(
        "\nIt may have had the key of the CA, with which a thief can act as any administrator. ",
    )
    .then("The leader begins a rotation; follow it with ")
    .mention("ca status")
    .then(", and finish it soon with ")
    .mention("ca rotate --finish")
    .then(".")
    .then(section("That cuts off the following, so create new kubeconfigs first", cut_off)))
}

fn describe(credential: &CredentialRecord) -> String {
    let CredentialRecord { id, hash, user, role, .. } = credential;
    format!("{} {id} of {user} ({role})", if hash.is_empty() { "certificate" } else { "bearer token" })
}
