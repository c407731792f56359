//! The alarm about hosts that want to be members, and that this member has refused.
//!
//! Such a host may be open, and nobody may be there to read its log. Only a host that shows one of the cluster's tokens or certificates
//! is reported, so a stranger cannot raise the alarm.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_dataplane::test_clock;
use appliance_resources::Message;
use appliance_storage::Revision;
use tokio::time::{Instant, sleep};

use crate::join::refusal::JoinRefusal;
use crate::join::replacement;
use crate::members::cluster_handle::ClusterHandle;
use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{self, MemberId, MemberRecord};

/// The alarm outlasts the longest pause between two attempts of a device.
const ALARM_TIME: Duration = Duration::from_secs(15 * 60);

/// How often a raised alarm is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Upper limit for the hosts in the alarm. Further ones appear when these have joined.
const HOSTS_MAX: usize = 20;

/// Upper limit for a reason, which can quote the request.
const REASON_CHARS_MAX: usize = 1_000;

const ALARM: &str = "refused hosts";

/// The refused hosts with their last attempts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RefusedHosts(Arc<Mutex<BTreeMap<RefusedHost, Attempt>>>);

/// Devices from one image can have the same name, and those behind one router have the same address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RefusedHost {
    pub(crate) name: String,
    pub(crate) address: String,
}

struct Attempt {
    at: Instant,
    /// The time that a test had skipped before the attempt.
    skipped: Duration,
    revision: Revision,
    /// What an approval would name.
    fingerprint: Option<String>,
    can_be_approved: bool,
    /// The name with which the host may come back instead.
    other_name: Option<String>,
    alarm: Message,
}

impl RefusedHosts {
    /// Raises the alarm for a host, until it has joined, an operator has approved it, or it has stopped trying.
    pub(crate) fn add(
        &self,
        cluster: &ClusterHandle,
        host: RefusedHost,
        fingerprint: Option<String>,
        refusal: &JoinRefusal,
    ) {
        let attempt = Attempt {
            at: Instant::now(),
            skipped: test_clock::skipped(ALARM),
            revision: cluster.records.reader().revision(),
            fingerprint,
            can_be_approved: refusal.can_be_approved(),
            other_name: match refusal {
                JoinRefusal::OtherName { wanted, .. } => Some(wanted.clone()),
                _ => None,
            },
            alarm: describe(&host, refusal),
        };

        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.is_empty() {
            tokio::spawn(self.clone().keep_alarm(cluster.clone()));
        }

        if hosts.len() < HOSTS_MAX || hosts.contains_key(&host) {
            hosts.insert(host, attempt);
            publish(cluster, &hosts);
        }
    }

    async fn keep_alarm(self, cluster: ClusterHandle) {
        while self.update_alarm(&cluster) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether a host is left.
    fn update_alarm(&self, cluster: &ClusterHandle) -> bool {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let members = cluster.records.members_local().unwrap_or_default();

        hosts.retain(|host, attempt| {
            let age = attempt.at.elapsed() + test_clock::skipped(ALARM).saturating_sub(attempt.skipped);
            age < ALARM_TIME && !attempt.is_settled(host, &cluster.records, &members).unwrap_or_default()
        });

        publish(cluster, &hosts);
        !hosts.is_empty()
    }
}

impl Attempt {
    /// Whether the host needs no operator any more. If another host has joined with its name, its next attempt raises the alarm again.
    fn is_settled(
        &self,
        RefusedHost { name, .. }: &RefusedHost,
        store: &RecordStore,
        members: &[MemberRecord],
    ) -> Result<bool, RecordStoreError> {
        for name in std::iter::once(name).chain(&self.other_name) {
            let owner = store.get_local::<MemberId>(&records::name_key(name))?;
            if owner.is_some_and(|owner| owner.revision > self.revision) {
                return Ok(true);
            }
        }

        let Some(fingerprint) = &self.fingerprint else { return Ok(false) };
        let has_key = |member: &MemberRecord| replacement::fingerprint(name, &member.key) == *fingerprint;
        let is_approved =
            self.can_be_approved && replacement::approval_of(store, name, fingerprint)?.is_some();

        Ok(is_approved || members.iter().any(has_key))
    }
}

fn publish(cluster: &ClusterHandle, hosts: &BTreeMap<RefusedHost, Attempt>) {
    cluster.alarms.set(ALARM, hosts.values().map(|attempt| attempt.alarm.clone()).collect());
}

fn describe(RefusedHost { name, address }: &RefusedHost, refusal: &JoinRefusal) -> Message {
    let start = Message::from(format!("a host at {address} cannot join as {name}"));

    match refusal {
        JoinRefusal::NameTaken { fingerprint, .. }
        | JoinRefusal::OtherHostApproved { fingerprint, .. }
        | JoinRefusal::NameReserved { fingerprint, .. } => start
            .then(", because the cluster has another host or its rules under that name. ")
            .then(format!("If it is another host, give it another name. If it really is {name}, for example with a new disk: "))
            .then(replacement::command(name, fingerprint)),
        JoinRefusal::NeedsApproval { message, .. } | JoinRefusal::NeedsToken { message, .. } => {
            start.then(": ").then(message)
        }
        other => {
            let reason: String = other.to_string().chars().take(REASON_CHARS_MAX).collect();
            start.then(": ").then(reason).printable()
        }
    }
}
