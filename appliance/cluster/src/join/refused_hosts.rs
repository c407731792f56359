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

use crate::access::caller::Caller;
use crate::join::refusal::JoinRefusal;
use crate::join::replacement;
use crate::members::cluster_handle::ClusterHandle;
use crate::records::record_store::{RecordStore, RecordStoreError};
use crate::records::{self, MemberId, MemberRecord};

/// How long a host stays in the alarm after its last attempt. That is longer than the longest pause between two attempts of a device.
const ALARM_TIME: Duration = Duration::from_secs(15 * 60);

/// How often a raised alarm is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Upper limit for the hosts in the alarm. Further ones appear when these have joined.
const HOSTS_MAX: usize = 20;

/// Upper limit for the hosts with a revoked token in the alarm, so that a thief cannot displace the others.
const REVOKED_MAX: usize = 5;

const ALARM: &str = "refused hosts";

/// The refused hosts with their last attempts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RefusedHosts(Arc<Mutex<Attempts>>);

/// The last attempt of each host, by name and address. Devices from one image can have the same name, and those behind one router have the
/// same address.
type Attempts = BTreeMap<(String, String), Attempt>;

pub(crate) struct RefusedHost {
    pub(crate) name: String,
    pub(crate) address: String,
    /// The fingerprint with which `member replace` would approve the host.
    pub(crate) fingerprint: Option<String>,
    pub(crate) has_revoked_token: bool,
}

struct Attempt {
    host: RefusedHost,
    at: Instant,
    /// The time that a test had skipped before the attempt.
    skipped: Duration,
    /// The revision of the store at the time of the attempt.
    revision: Revision,
    can_be_approved: bool,
    /// The name that the host's token is meant for, if the host has used another one.
    other_name: Option<String>,
    alarm: Message,
}

impl RefusedHost {
    pub(crate) fn new(name: &str, caller: &Caller) -> RefusedHost {
        RefusedHost {
            name: name.to_owned(),
            address: caller.address.clone(),
            fingerprint: None,
            has_revoked_token: false,
        }
    }
}

impl RefusedHosts {
    /// Raises the alarm for a host, until it has joined, an operator has approved it, or it has stopped trying.
    pub(crate) fn add(&self, cluster: &ClusterHandle, host: RefusedHost, refusal: &JoinRefusal) {
        let key = (host.name.clone(), host.address.clone());
        let attempt = Attempt {
            alarm: describe(&host, refusal),
            host,
            at: Instant::now(),
            skipped: test_clock::skipped(ALARM),
            revision: cluster.records.reader().revision(),
            can_be_approved: refusal.can_be_approved(),
            other_name: match refusal {
                JoinRefusal::OtherName { wanted, .. } => Some(wanted.clone()),
                _ => None,
            },
        };

        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The task ends when no host is left, so the first host starts it again.
        if attempts.is_empty() {
            tokio::spawn(self.clone().keep_alarm(cluster.clone()));
        }

        let revoked = attempts.values().filter(|other| other.host.has_revoked_token).count();
        let exceeds_revoked_limit = attempt.host.has_revoked_token && revoked >= REVOKED_MAX;
        let has_room = attempts.len() < HOSTS_MAX && !exceeds_revoked_limit;
        if has_room || attempts.contains_key(&key) {
            attempts.insert(key, attempt);
            publish(cluster, &attempts);
        }
    }

    async fn keep_alarm(self, cluster: ClusterHandle) {
        while self.update_alarm(&cluster) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Drops the hosts that are settled or have stopped trying, and updates the alarm. Returns whether a host is left.
    fn update_alarm(&self, cluster: &ClusterHandle) -> bool {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let members = cluster.records.members_local().unwrap_or_default();

        attempts.retain(|_, attempt| {
            let age = attempt.at.elapsed() + test_clock::skipped(ALARM).saturating_sub(attempt.skipped);
            age < ALARM_TIME && !attempt.is_settled(&cluster.records, &members).unwrap_or_default()
        });

        publish(cluster, &attempts);
        !attempts.is_empty()
    }
}

impl Attempt {
    /// Whether the host needs no operator any more, because it has joined or is approved. If it was another host that has joined with its
    /// name, its next attempt raises the alarm again.
    fn is_settled(&self, store: &RecordStore, members: &[MemberRecord]) -> Result<bool, RecordStoreError> {
        let RefusedHost { name, fingerprint, .. } = &self.host;
        for name in std::iter::once(name).chain(&self.other_name) {
            let owner = store.get_local::<MemberId>(&records::name_key(name))?;
            if owner.is_some_and(|owner| owner.revision > self.revision) {
                return Ok(true);
            }
        }

        let Some(fingerprint) = fingerprint else { return Ok(false) };
        let has_key = |member: &MemberRecord| replacement::fingerprint(name, &member.key) == *fingerprint;
        let is_approved =
            self.can_be_approved && replacement::approval_of(store, name, fingerprint)?.is_some();

        Ok(is_approved || members.iter().any(has_key))
    }
}

fn publish(cluster: &ClusterHandle, attempts: &Attempts) {
    let mut alarms = Vec::from_iter(attempts.values().map(|attempt| attempt.alarm.clone()));
    if alarms.len() == HOSTS_MAX {
        alarms.push(
            "further hosts may be refused. They appear at their next attempt after these have joined".into(),
        );
    }

    cluster.alarms.set(ALARM, alarms);
}

fn describe(RefusedHost { name, address, .. }: &RefusedHost, refusal: &JoinRefusal) -> Message {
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
        // The reason can quote the request.
        JoinRefusal::Malformed(_) => start.then(": its request is invalid. Its `status` has the details"),
        other => start.then(": ").then(other.to_string()).printable(),
    }
}
