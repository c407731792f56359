//! Checks, before a recovery makes a new cluster, whether the other members still have a quorum.
//!
//! If they have one, there would be two clusters that filter the same hosts with different policies.

use std::future::ready;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use appliance_protocol::path;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::data_dir::node_identity::{NodeIdentity, cluster_number};
use crate::peers::entry::Entry;
use crate::peers::member_client::{self, Identity, Server};
use crate::peers::peers_file;
use crate::pki::key_files::KeyFiles;
use crate::pki::tls;
use crate::status::cluster_status::QuorumStatus;

/// Time limit for all status requests together.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Upper limit for the addresses that are asked.
const ADDRESSES_MAX: usize = 256;

/// Returns the name and address of a member that reports a quorum of this node's cluster, or `None` if no member does
/// so in time.
///
/// Members that do not answer, or that belong to another cluster, do not count.
pub async fn find_quorum(data_dir: &Path, identity: &NodeIdentity) -> Option<String> {
    let is_wanted = |status: &QuorumStatus| status.quorum && status.cluster == identity.cluster_id;
    find(data_dir, identity, Identity::MemberOf, is_wanted).await
}

/// The same for a member of a cluster that was recovered from this node's cluster.
pub(crate) async fn find_successor(data_dir: &Path, identity: &NodeIdentity) -> Option<String> {
    let is_wanted =
        |status: &QuorumStatus| status.quorum && status.recovered_from.as_ref() == Some(&identity.cluster_id);
    find(data_dir, identity, Identity::SuccessorOf, is_wanted).await
}

/// Whether a member reports that another node has joined in place of this one.
pub(crate) async fn is_replaced(data_dir: &Path, identity: &NodeIdentity) -> bool {
    find(data_dir, identity, Identity::MemberOf, |status| status.is_caller_replaced).await.is_some()
}

async fn find(
    data_dir: &Path,
    identity: &NodeIdentity,
    server_identity: fn(u128) -> Identity,
    is_wanted: impl Fn(&QuorumStatus) -> bool,
) -> Option<String> {
    let tls = tls::peer_tls(&KeyFiles::try_load(data_dir)?).ok()?.client;
    let others = peers_file::load_others(data_dir, identity);
    let addresses = others.iter().flat_map(|peer| peer.api.iter().map(|address| (&peer.name, address)));
    let is_wanted = &is_wanted;
    let server_identity = server_identity(cluster_number(&identity.cluster_id)?);
    let mut servers: Vec<(String, Server)> = addresses
        .take(ADDRESSES_MAX)
        .map(|(name, address)| (name.clone(), Server::direct(address.clone(), server_identity.clone())))
        .collect();
    if let Some(entry) = Entry::load(data_dir, identity).map(|entry| entry.server(server_identity))
        && servers.iter().all(|(_, server)| *server != entry)
    {
        servers.push(("a member".to_owned(), entry));
    }
    let probes = servers.into_iter().map(|(name, server)| {
        let tls = tls.clone();
        async move {
            let status = member_client::get::<QuorumStatus>(&server, tls, path::STATUS);
            let status = status.await.inspect_err(|error| {
                tracing::info!("cannot read the cluster status of {name}: {error}");
            });
            status.ok().filter(is_wanted).map(|_| format!("{name} at {server}"))
        }
    });
    let mut found = pin!(probes.collect::<FuturesUnordered<_>>().filter_map(ready));
    tokio::time::timeout(PROBE_TIMEOUT, found.next()).await.ok().flatten()
}
