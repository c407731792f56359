//! `POST /cluster/members/…/restrict` and `unrestrict`. A restricted host enforces the policy, but cannot change it for the cluster.

use appliance_cluster::members::{restriction, theft};
use appliance_cluster::records::{self, TokenRecord};
use appliance_protocol::members::Preview;
use appliance_resources::Message;
use bytes::Bytes;

use super::decode;
use super::host_changes::{self, section};
use super::members::changed;
use crate::api::{Answer, Api};
use crate::call::Call;

/// How many changes of the host the response lists. This is enough to recognise the scripts that write there.
const CHANGES_MAX: usize = 10;

/// Restricts a member. The response says what is left to do about the keys, tokens and scripts on that host.
pub(crate) async fn restrict(api: &Api, call: &Call<'_>, member: &str, body: &Bytes) -> Answer {
    let (Preview { dry_run }, cluster) = (decode(body)?, api.cluster());
    let member = restriction::find(cluster, member).await?;
    let before = restriction::check(cluster, &member).await?;
    if before.restricted {
        return changed(&member, format!("{member} is restricted already."));
    }
    if !dry_run {
        restriction::restrict(cluster, &call.author()?, &member).await?;
    }

    let mut message = Message::from(format!(
        "{member} {} restricted: it enforces policy, reports about itself, and root can only read there. Its admin.kubeconfig \
         is not valid any more, and it listens on no port.",
        if dry_run { "would be" } else { "is" }
    ));
    if !before.always_restricted {
        let had = if before.keyless { "the certificate of a server" } else { "the key of the CA" };
        message += Message::from(format!("\nOld copies of its disk may have {had}. To make them harmless: "))
            .ctl("ca rotate");
    }

    for token in cluster.records.list_local::<TokenRecord>(records::TOKENS)? {
        let TokenRecord { id, restricted, used_by, origin, .. } = token.value;
        if origin == Some(member.id)
            || !restricted && (before.token.as_ref() == Some(&id) || used_by.contains(&member.name))
        {
            message += Message::from("\nA join token may be on its disk: ").ctl(format!("token revoke {id}"));
        }
    }

    let changes =
        host_changes::list(api, &theft::ids_of_host(&cluster.records, member.id)?, CHANGES_MAX).await?;
    message += section(
        "Scripts that write there need a credential now. Changes that were made with its rights",
        changes,
    );
    changed(&member, message)
}

pub(crate) async fn unrestrict(api: &Api, call: &Call<'_>, member: &str) -> Answer {
    let member = restriction::find(api.cluster(), member).await?;
    restriction::unrestrict(api.cluster(), &call.author()?, &member).await?;
    let message = format!(
        "{member} is not restricted: root on it, or a thief of its disk, can administer the whole cluster. It listens on its API \
         port and its peer port, and may enter the Raft group."
    );
    changed(&member, message)
}
