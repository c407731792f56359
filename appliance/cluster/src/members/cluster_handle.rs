//! The [`ClusterHandle`], through which the API handlers and background tasks of this node reach their cluster: its records, the keys, the
//! alarms and the other members.
//!
//! Requests go to the API addresses in the members' records. A replica may be unable to reach those, so it also tries its *entry*: the
//! address with which it has joined, which can be a load balancer.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::transport::{TransportStatus, member_cluster};
use appliance_resources::compact::CompactSort;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_storage::{Compare, Op};
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::data_dir::node_identity::cluster_number;
use crate::housekeeping_clock::HousekeepingClock;
use crate::members::silence_clock::SilenceClock;
use crate::peers::entry::Entry;
use crate::peers::member_client::{self, RequestError, Server, ServerIdentity};
use crate::pki::issuer::Issuer;
use crate::pki::keyring::Keyring;
use crate::records::record_store::{RecordStore, RecordStoreError, TxnResult};
use crate::records::{self, MemberId, MemberRecord, author, origins, port_of};
use crate::restart::Restart;
use crate::status::alarms::Alarms;
use crate::status::node_reports::NodeReports;

/// How often a request tries the entry, because a load balancer can choose a member that has just failed.
const ENTRY_ATTEMPTS: usize = 2;

/// The running member and its settings.
#[derive(Clone)]
pub struct ClusterHandle {
    pub records: RecordStore,
    pub keyring: Arc<Keyring>,
    pub alarms: Alarms,
    pub silence_clock: SilenceClock,
    pub housekeeping_clock: HousekeepingClock,
    /// What the nodes report to this node while it leads.
    pub reports: NodeReports,
    /// The connections to the other members.
    pub transport: TransportStatus,
    /// The address with which this host has joined. `None` for the founder of the cluster.
    pub entry: Option<Entry>,
    pub cluster_id: String,
    /// The cluster whose hosts join this one by themselves, after a recovery or a restore.
    pub recovered_from: Option<String>,
    /// The id of this member.
    pub member: MemberId,
    pub node_name: String,
    pub restart: Restart,
    /// The length of one tick of Raft.
    pub tick: Duration,
    /// How long a voter may be unreachable before a learner replaces it.
    pub replace_after: Option<Duration>,
    /// Whether this node never enters the Raft group.
    pub replica_only: bool,
    /// The site of this host, or empty.
    pub site: String,
    /// A hardware address of this host, or empty.
    pub hardware: String,
    /// Whether the cluster has removed this member.
    pub removed: bool,
    /// Whether this node has started with the certificate of a restricted host. It restarts when that changes.
    pub restricted: bool,
    /// The port on which the API of this node listens. `None` if another program has it, and on a restricted host.
    pub api_port: Option<u16>,
    /// The connections of the cluster on this host.
    pub always_open: watch::Receiver<AlwaysOpen>,
    pub data_dir: PathBuf,
}

impl ClusterHandle {
    /// Whether this cluster was restored from a snapshot with its members.
    pub fn is_restored(&self) -> Result<bool, RecordStoreError> {
        origins::is_snapshot(&self.records, self.recovered_from.as_deref())
    }

    /// Whether hosts may still have certificates from before such a restore, even if a recovery has followed it.
    pub(crate) fn descends_from_restore(&self) -> Result<bool, RecordStoreError> {
        origins::has_snapshot(&self.records)
    }

    /// Whether a certificate with this URI can belong to a host of this cluster. The hosts of a restored cluster may have followed an
    /// earlier restore of the same snapshot, so any cluster with the same CA counts.
    pub fn takes_hosts_of(&self, uri: &str) -> Result<bool, RecordStoreError> {
        let Some(named) = member_cluster(uri) else { return Ok(false) };
        let mut known = std::iter::once(&self.cluster_id).chain(&self.recovered_from);

        Ok(known.any(|id| cluster_number(id) == Some(named)) || self.descends_from_restore()?)
    }

    pub fn issuer(&self) -> Issuer {
        Issuer::new(self.records.clone(), self.keyring.clone())
    }

    /// The TLS settings for requests to the API of other members.
    pub fn client_tls(&self) -> Arc<ClientConfig> {
        self.keyring.peer_tls().borrow().client.clone()
    }

    /// Each address of a member's API.
    pub fn servers(&self, member: MemberRecord) -> Vec<Server> {
        let cluster = cluster_number(&self.cluster_id).unwrap_or_default();
        let identity = ServerIdentity::Member(cluster, member.id);
        member.api.into_iter().map(|address| Server::direct(address, identity.clone())).collect()
    }

    /// Each address of the leader's API, or the entry of this host; none if there is no leader.
    pub fn leader_servers(&self) -> Result<Vec<Server>, RecordStoreError> {
        let Some(leader) = self.records.raft().status().leader else { return Ok(Vec::new()) };
        let record = self.records.get_local::<MemberRecord>(&crate::records::member_key(MemberId(leader)))?;
        self.reachable(record.map(|record| self.servers(record.value)).unwrap_or_default())
    }

    /// Adapts a list of servers to what this host can reach. A voter or learner keeps the list. A replica adds its entry at the end, and
    /// uses only the entry if its transport does so too.
    pub fn reachable(&self, mut servers: Vec<Server>) -> Result<Vec<Server>, RecordStoreError> {
        let status = self.records.raft().status();
        let Some(entry) = &self.entry else { return Ok(servers) };
        if !status.is_replica {
            return Ok(servers);
        }
        if self.transport.uses_entry() {
            servers.clear();
        }

        let trusted = self.records.members_local()?.into_iter().filter(|member| !member.restricted);
        let cluster = cluster_number(&self.cluster_id).unwrap_or_default();
        let server = entry.server(ServerIdentity::OneOf(cluster, trusted.map(|member| member.id).collect()));

        // A host that has joined at another port, such as 443, probably does not reach the usual one. It tries the entry first too.
        let has_unusual_port = !servers.is_empty()
            && servers.iter().all(|known| port_of(&known.address) != port_of(&server.address));
        if has_unusual_port {
            servers.insert(0, server.clone());
        }
        servers.extend(std::iter::repeat_n(server, ENTRY_ATTEMPTS));
        Ok(servers)
    }

    /// Each address of the APIs of the other members of the Raft group. The leader is the first, because it is known to run.
    fn group_servers(&self) -> Result<Vec<Server>, RecordStoreError> {
        let (mut members, leader) = (self.records.group_local()?, self.records.raft().status().leader);
        members.compact_sort_by_key(|member| Some(member.id.0) != leader);
        Ok(members
            .into_iter()
            .filter(|member| member.id != self.member && !member.lacks_api_port())
            .flat_map(|member| self.servers(member))
            .collect())
    }

    /// Sends a request to the other members of the Raft group in turn, until one of them accepts or refuses it. They do not forward
    /// it again.
    pub async fn ask_group<T: DeserializeOwned>(
        &self,
        tls: &Arc<ClientConfig>,
        path: &str,
        body: &[u8],
        time_limit: Duration,
    ) -> Result<T, RequestError> {
        self.ask_group_until(tls, path, body, time_limit, |_| true).await
    }

    /// Like [`ClusterHandle::ask_group`], but asks the next member as long as a response is not sufficient.
    pub(crate) async fn ask_group_until<T: DeserializeOwned>(
        &self,
        tls: &Arc<ClientConfig>,
        path: &str,
        body: &[u8],
        time_limit: Duration,
        is_sufficient: impl Fn(&T) -> bool,
    ) -> Result<T, RequestError> {
        let mut last = RequestError::NoAddress;
        for server in self.reachable(self.group_servers()?)? {
            let response = member_client::forward(&server, tls.clone(), path, body.to_vec());
            match timeout(time_limit, response).await {
                Ok(Ok(response)) if is_sufficient(&response) => return Ok(response),
                Ok(Ok(_)) => {
                    last = RequestError::Unavailable {
                        target: server.address,
                        reason: "it lacks that too".to_owned(),
                    }
                }
                Ok(Err(error @ RequestError::Refused { .. })) => return Err(error),
                Ok(Err(error)) => last = error,
                Err(_) => last = RequestError::no_answer(&server.address),
            }
        }
        Err(last)
    }

    /// Writes or deletes a record in which this host reports about itself.
    ///
    /// The write fails if the member was removed. On a restricted host, it also fails if the member record changes at the same
    /// time, which is common after a join.
    pub async fn write_report(&self, reason: &str, change: Op) -> Result<(), RecordStoreError> {
        let is_member = Compare::Exists { key: records::member_key(self.member) };
        let author = author::node(&self.node_name, reason);

        match self.records.txn(author, vec![is_member], vec![change]).await? {
            TxnResult::Committed(_) => Ok(()),
            TxnResult::Conflict => {
                Err(RecordStoreError::Refused("the record of this member was changed or deleted".to_owned()))
            }
        }
    }

    /// The record of this member, if it has arrived.
    pub fn own_record(&self) -> Result<Option<MemberRecord>, RecordStoreError> {
        Ok(self.records.get_local(&records::member_key(self.member))?.map(|record| record.value))
    }

    /// `host:port` of the API of this member, and then of every voter and learner. A port that another program has is left out.
    pub fn api_addresses(&self) -> Result<Vec<String>, RecordStoreError> {
        // Just after a start, the record can still have the port of the previous one.
        let with_port =
            |address: &String| Some(format!("{}:{}", address.rsplit_once(':')?.0, self.api_port?));
        let recorded = self.own_record()?.map(|record| record.api).unwrap_or_default();

        let own = recorded.iter().filter_map(with_port);
        Ok(own.chain(self.group_servers()?.into_iter().map(|server| server.address)).collect())
    }
}
