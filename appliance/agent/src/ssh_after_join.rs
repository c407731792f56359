//! Opens the SSH ports of a host whose SSH server has started only after the host joined.
//!
//! A join searches for the ports of the SSH server, and keeps them open when it protects the host. At boot, the node can join before that
//! server listens. So for five minutes after a join, this task repeats the search, and adds new ports to the FelixConfiguration of the
//! host. It never removes a port, and it stops for a host as soon as somebody else changes that FelixConfiguration.
//!
//! The leader asks and writes, because a restricted host cannot change its own settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::record_store::Versioned;
use appliance_cluster::records::{self, MemberId, MemberRecord};
use appliance_host::sockets::ssh;
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::FelixConfiguration;
use appliance_resources::packet::TCP;
use appliance_resources::protection::{Ssh, configuration_key};
use appliance_storage::{Key, Revision};
use time::OffsetDateTime;

use crate::questions::Question;
use crate::questions::ask_nodes::AskNodes;
use crate::services::{ServicesQuestion, ServicesReply, TIME_LIMIT};

/// How long after a join the search is repeated.
const PERIOD: Duration = Duration::from_secs(300);

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs on every member until it is aborted; only the leader does anything.
pub async fn run(cluster: ClusterHandle, registry: Registry) {
    let mut search = Search { cluster, registry, hosts: BTreeMap::new(), revision: Revision::ZERO };
    loop {
        tokio::time::sleep(INTERVAL).await;
        search.registry.raft().until_leader().await;
        match search.update_hosts() {
            Ok(()) => search.repeat().await,
            Err(error) => tracing::debug!("cannot list the hosts that have just joined: {error}"),
        }
    }
}

struct Search {
    cluster: ClusterHandle,
    registry: Registry,
    hosts: BTreeMap<String, NewHost>,
    /// The revision of the store from which `hosts` were read.
    revision: Revision,
}

struct NewHost {
    member: MemberRecord,
    settings: Versioned<FelixConfiguration>,
    /// The TCP ports on which the host listened at the last search.
    searched: BTreeSet<u16>,
}

impl Search {
    /// Finds the new members whose settings were last written by their join or by this task.
    fn update_hosts(&mut self) -> Result<(), ApiError> {
        let store = &self.cluster.records;
        let revision = store.reader().revision();
        if self.hosts.is_empty() && revision == self.revision {
            return Ok(());
        }

        let mut earlier = std::mem::take(&mut self.hosts);
        for member in store.members_local()? {
            if (OffsetDateTime::now_utc() - member.joined).unsigned_abs() > PERIOD {
                continue;
            }
            let key = Key::from(configuration_key(&member.name).path());
            let Some(settings) = store.get_local::<FelixConfiguration>(&key)? else { continue };

            // Only a join writes the record of a name, so its revision is that of the join.
            let join = store.get_local::<MemberId>(&records::name_key(&member.name))?;
            // Keep a host whose settings are as this task has last seen them, or as its join has written them. Skip any other.
            let searched = match earlier.remove(&member.name) {
                Some(host) if host.settings.revision == settings.revision => host.searched,
                _ if join.is_some_and(|join| join.revision == settings.revision) => BTreeSet::new(),
                _ => continue,
            };
            self.hosts.insert(member.name.clone(), NewHost { member, settings, searched });
        }
        self.revision = revision;
        Ok(())
    }

    /// Asks the new hosts what listens on them. Those with a new TCP listener then search for SSH again. The others do not, because a
    /// search can connect to the services of the host.
    async fn repeat(&mut self) {
        let mut changed = self
            .ask(ServicesQuestion { nodes: self.hosts.keys().cloned().collect(), ..Default::default() })
            .await;
        changed.retain(|name, reply| {
            self.hosts.get(name).is_some_and(|host| !listening(reply).is_subset(&host.searched))
        });

        let request =
            ServicesQuestion { nodes: changed.into_keys().collect(), ssh: true, ..Default::default() };
        for (name, reply) in self.ask(request).await {
            if let Some(host) = self.hosts.get_mut(&name)
                && let Err(error) = host.add_ports(&self.registry, &reply).await
            {
                tracing::warn!("cannot open the SSH ports that {name} has found after its join: {error}");
            }
        }
    }

    async fn ask(&self, request: ServicesQuestion) -> BTreeMap<String, ServicesReply> {
        if request.nodes.is_empty() {
            return BTreeMap::new();
        }
        let nodes = request.nodes.clone();
        let question = AskNodes { question: Question::Services(request), nodes, time_limit: TIME_LIMIT };
        question.send(&self.cluster).await.unwrap_or_default()
    }
}

impl NewHost {
    /// Adds the SSH ports in the reply to the settings of the host, and remembers which listeners this search has covered.
    async fn add_ports(&mut self, registry: &Registry, reply: &ServicesReply) -> Result<(), ApiError> {
        let listening = listening(reply);

        // A host without an SSH server reports a port too, so only a port with a listener counts.
        let found: BTreeSet<u16> =
            reply.ssh_ports.iter().copied().filter(|port| listening.contains(port)).collect();
        if !found.is_subset(&Ssh::of(&self.settings.value).ports) {
            let written =
                registry.add_ssh_ports(&self.member, self.settings.revision, &found, ssh::PORTS_MAX).await?;
            if let Some(revision) = written {
                tracing::info!("opened the SSH ports that {} has found after its join", self.member.name);
                self.settings.revision = revision;
            }
        }
        self.searched = listening;
        Ok(())
    }
}

fn listening(reply: &ServicesReply) -> BTreeSet<u16> {
    reply.services.iter().filter(|service| service.protocol == TCP).map(|service| service.port).collect()
}
