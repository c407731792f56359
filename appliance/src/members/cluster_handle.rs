//! What the API handlers and background tasks of this node need of its cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use appliance_consensus::transport::TransportStatus;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::data_dir::node_identity::cluster_number;
use crate::members::alarms::Alarms;
use crate::members::member_client::{self, Identity, RequestError, Server};
use crate::members::node_reports::NodeReports;
use crate::members::record_store::{RecordStore, RecordStoreError};
use crate::members::records::{self, MemberId, MemberRecord};
use crate::node::restart::Restart;
use crate::pki::issuer::Issuer;
use crate::pki::keyring::Keyring;

/// The running member and its settings.
#[derive(Clone)]
pub(crate) struct ClusterHandle {
    pub(crate) records: RecordStore,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) alarms: Alarms,
    /// What the nodes report to this node while it leads.
    pub(crate) reports: NodeReports,
    /// The connections to the other members.
    pub(crate) transport: TransportStatus,
    pub(crate) cluster_id: String,
    /// The cluster from whose data a recovery has made this one.
    pub(crate) recovered_from: Option<String>,
    /// The id of this member.
    pub(crate) member: MemberId,
    pub(crate) node_name: String,
    pub(crate) restart: Restart,
    /// The length of one tick of Raft.
    pub(crate) tick: Duration,
    /// How long a voter may be unreachable before a learner replaces it.
    pub(crate) replace_after: Option<Duration>,
    /// Whether this node never enters the Raft group.
    pub(crate) replica_only: bool,
    /// The site of this host, or empty.
    pub(crate) site: String,
    /// A hardware address of this host, or empty.
    pub(crate) hardware: String,
    /// Whether the cluster has removed this member.
    pub(crate) removed: bool,
    pub(crate) data_dir: PathBuf,
}

impl ClusterHandle {
    pub(crate) fn issuer(&self) -> Issuer {
        Issuer::new(self.records.clone(), self.keyring.clone())
    }

    /// The TLS settings for requests to the API of other members.
    pub(crate) fn client_tls(&self) -> Arc<ClientConfig> {
        self.keyring.peer_tls().borrow().client.clone()
    }

    /// Each address of a member's API.
    pub(crate) fn servers(&self, member: MemberRecord) -> Vec<Server> {
        let cluster = cluster_number(&self.cluster_id).unwrap_or_default();
        let identity = Identity::Member(cluster, member.id);
        member.api.into_iter().map(|address| Server { address, identity }).collect()
    }

    /// Each address of the APIs of the other members of the Raft group. The leader is the first, because it is known to run.
    fn group_servers(&self) -> Result<Vec<Server>, RecordStoreError> {
        let (mut members, leader) = (self.records.group_local()?, self.records.raft().status().leader);
        members.sort_by_key(|member| Some(member.id.0) != leader);
        Ok(members
            .into_iter()
            .filter(|member| member.id != self.member)
            .flat_map(|member| self.servers(member))
            .collect())
    }

    /// Sends a request to the other members of the Raft group in turn, until one of them accepts or refuses it. They do not forward
    /// it again.
    pub(crate) async fn ask_group<T: DeserializeOwned>(
        &self,
        tls: &Arc<ClientConfig>,
        path: &str,
        body: &[u8],
        time_limit: Duration,
    ) -> Result<T, RequestError> {
        let mut last = RequestError::NoAddress;
        for server in self.group_servers()? {
            let response = member_client::forward(&server, tls.clone(), path, body.to_vec());
            match timeout(time_limit, response).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error @ RequestError::Refused { .. })) => return Err(error),
                Ok(Err(error)) => last = error,
                Err(_) => last = RequestError::no_answer(&server.address),
            }
        }
        Err(last)
    }

    /// `host:port` of the API of this member, and then of every voter and learner.
    pub(crate) fn api_addresses(&self) -> Result<Vec<String>, RecordStoreError> {
        let own = self.records.get_local::<MemberRecord>(&records::member_key(self.member))?;
        let own = own.map(|record| record.value.api).unwrap_or_default();
        Ok(own.into_iter().chain(self.group_servers()?.into_iter().map(|server| server.address)).collect())
    }
}
