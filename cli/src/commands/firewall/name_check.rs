//! Refuses a new `allow` rule for a DNS name that does not resolve. Such a name is usually a typing error, for example in the name of a
//! host. `--no-lookup` skips the check.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::time::Duration;

use appliance_resources::rule::domain;
use appliance_resources::{AnyResource, Unknown};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::send::PendingCommand;
use crate::exit::CommandError;

/// How long one lookup may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Looks up the DNS names in an `allow`. A dry run on the node tells which words are DNS names, because a host or a list with the same name
/// takes precedence.
pub(super) async fn run(mut command: PendingCommand) -> Result<(), CommandError> {
    let Some(rule) = command.spec.allow.as_ref().filter(|rule| !rule.remove) else { return Ok(()) };
    let mut peers = rule.from.iter().chain(&rule.to).flatten().flat_map(|value| value.split(','));
    if !peers.any(|peer| domain::check(peer.trim()).is_ok()) {
        return Ok(());
    }
    let preview = command.preview().await?;
    // Skip the lookup for a rule that exists, so that a script can repeat its command while DNS is down.
    if preview.changed != Some(true) {
        return Ok(());
    }
    let mut names = BTreeSet::new();
    for object in preview
        .objects
        .iter()
        .filter_map(|object| AnyResource::from_value(object.clone(), Unknown::Keep).ok())
    {
        names.extend(object.domains().filter(|name| !domain::is_wildcard(name)).cloned());
    }
    for name in names {
        look_up(name).await?;
    }
    Ok(())
}

async fn look_up(name: String) -> Result<(), String> {
    // With the final dot, the search domains do not apply, as in the rule.
    let absolute = format!("{name}.");
    let (sender, result) = oneshot::channel();
    // Use a plain thread: the C library cannot cancel a lookup, and the runtime would wait for a blocking task at its shutdown.
    std::thread::spawn(move || sender.send((absolute, 0).to_socket_addrs()));
    let why = match timeout(LOOKUP_TIMEOUT, result).await {
        Ok(Ok(Ok(_))) => return Ok(()),
        Ok(Ok(Err(error))) => error.to_string().replace("failed to lookup address information: ", ""),
        Ok(Err(_)) | Err(_) => "no response".to_owned(),
    };
    Err(format!(
        "{name:?} is no host of this cluster and no list, and has no address in DNS ({why}). Check its spelling; if only the hosts \
         can look it up, or only later, add --no-lookup. For an entry of /etc/hosts, write its address"
    ))
}
