//! The leader removes each *ephemeral* host (one that joined with `--ephemeral`) when it has been silent for its time limit. Its address
//! then loses the access that its labels gave it.
//!
//! Nobody reviews that removal, so it must open nothing. If a `deny` on another host would stop matching the host, the host stays and an
//! alarm is raised.

use std::collections::BTreeMap;
use std::time::Duration;

use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::{self, MemberId, MemberRecord, author, silent_hosts};
use appliance_consensus::{LeaderTask, Pace};
use appliance_registry::error::ApiError;
use appliance_registry::registry::Registry;
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use crate::host_removal::{HostRemoval, Requester};

/// The interval between two searches for silent hosts, called passes.
const INTERVAL: Duration = Duration::from_secs(5);

/// A new leader removes nothing in its first passes, because a host that has returned meanwhile must first report to it.
const PASSES_WAITED: u32 = 3;

/// A host whose removal would open something is examined again after this many passes.
const PASSES_KEPT: u32 = 12;

/// The alarm about a host that cannot be removed.
const ALARM: &str = "ephemeral hosts";

/// Runs on every member; only the leader does anything.
pub async fn run(cluster: ClusterHandle, registry: Registry) {
    let raft = registry.raft().clone();

    raft.repeat_as_leader(Expiry { cluster, registry, kept: BTreeMap::new() }).await;
}

struct Expiry {
    cluster: ClusterHandle,
    registry: Registry,
    /// The hosts whose removal would open something, each with the passes until its next examination.
    kept: BTreeMap<MemberId, u32>,
}

impl LeaderTask for Expiry {
    /// The passes of this leader.
    type State = u32;

    const PACE: Pace = Pace::Interval(INTERVAL);

    async fn step(&mut self, passes: &mut u32) {
        *passes = passes.saturating_add(1);
        if *passes <= PASSES_WAITED {
            return;
        }

        match self.expired() {
            Ok(hosts) => self.remove(&hosts).await,
            Err(error) => tracing::debug!("cannot look for silent ephemeral hosts: {error}"),
        }
    }

    fn on_standby(&mut self) {
        self.cluster.alarms.clear(ALARM);
    }
}

impl Expiry {
    fn expired(&self) -> Result<Vec<MemberRecord>, ApiError> {
        let store = &self.cluster.records;
        let voters = store.raft().status().voters;

        let mut expired = Vec::new();
        for (id, silent) in silent_hosts::all(store)?.iter().filter(|(id, _)| !voters.contains(&id.0)) {
            if let Some(record) = store.get_local::<MemberRecord>(&records::member_key(*id))?
                && let Some(limit) = record.value.ephemeral_seconds
                && self.cluster.silence_clock.silence(store, silent)? >= limit
            {
                expired.push(record.value);
            }
        }
        Ok(expired)
    }

    async fn remove(&mut self, hosts: &[MemberRecord]) {
        self.kept.retain(|_, passes| {
            *passes -= 1;
            *passes > 0
        });

        let mut problem = None;
        for host in hosts {
            match self.remove_unless_denied(host).await {
                Ok(()) => {}
                Err(error) if error.is_temporary() => {
                    tracing::debug!("cannot remove {} yet: {error}", host.name)
                }
                Err(error) => {
                    let start = Message::from(format!("cannot remove the ephemeral host {}: ", host.name));
                    problem = Some(start.then(error.status().text()));
                }
            }
        }

        let kept = Vec::from_iter(
            hosts.iter().filter(|host| self.kept.contains_key(&host.id)).map(|host| host.name.as_str()),
        );
        self.cluster.alarms.set(ALARM, Vec::from_iter(problem.into_iter().chain(describe_kept(&kept))));
    }

    async fn remove_unless_denied(&mut self, host: &MemberRecord) -> Result<(), ApiError> {
        if self.kept.contains_key(&host.id) {
            return Ok(());
        }

        let Expiry { cluster, registry, kept } = self;
        let author = author::node(&cluster.node_name, "the ephemeral host has been silent for too long");
        let removal = HostRemoval { cluster, registry, author: &author, requester: Requester::Leader };
        if removal.may_open_others(host).await? {
            kept.insert(host.id, PASSES_KEPT);
            return Ok(());
        }

        removal.purge(host).await?;
        tracing::info!("removed the ephemeral host {}, which has been silent for too long", host.name);
        Ok(())
    }
}

fn describe_kept(names: &[&str]) -> Option<Message> {
    let listed = &names[..names.len().min(NAMED_MAX)];
    let problem = format!(
        "these ephemeral hosts have been silent for too long, but stay, because their removal may open another host, whose `deny` \
         would no longer match them: {}. To see what opens, and to remove them: ",
        first_names(names, NAMED_MAX)
    );

    (!names.is_empty())
        .then(|| Message::from(problem).ctl(format!("member remove {} --purge", listed.join(" "))))
}
