//! Lets a reflashed device take the name of its old member.
//!
//! A shared token never takes over a name, because the name has rules and labels. So the member that refuses such a join raises an alarm
//! with the fingerprint of the device's key. `member replace` records that fingerprint, and then only this device gets the name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use appliance_resources::Message;
use appliance_storage::{Author, Key};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use crate::access::token::hex;
use crate::members::cluster_handle::ClusterHandle;
use crate::records::REPLACEMENTS;
use crate::records::record_store::{self, RecordStore, RecordStoreError, Versioned};

/// A fingerprint begins with so many digits of the hash of a key.
const KEY_DIGITS: usize = 16;

/// It ends with a checksum of these and of the node name, so that a typing error removes no member.
const CHECK_BYTES: usize = 2;

/// The alarm outlasts the longest pause between two attempts of a device.
const ALARM_TIME: Duration = Duration::from_secs(15 * 60);

/// How often a raised alarm is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Upper limit for the hosts in the alarm. Further ones appear when these have joined.
const HOSTS_MAX: usize = 20;

const ALARM: &str = "refused names";

/// The fingerprint of a host that wants this name, from the hash of its key.
pub fn fingerprint(name: &str, key_hash: &str) -> String {
    let key: String = key_hash.chars().take(KEY_DIGITS).collect();
    let checksum = Sha256::digest(format!("{name} {key}"));

    key + &hex(&checksum[..CHECK_BYTES])
}

/// Whether a text is a fingerprint for this name.
pub fn is_fingerprint(name: &str, text: &str) -> bool {
    fingerprint(name, text) == text
}

/// Reserves a name for the host with this fingerprint.
pub async fn approve(
    store: &RecordStore,
    author: &Author,
    name: &str,
    fingerprint: &str,
) -> Result<(), RecordStoreError> {
    let put = record_store::put(key(name), &fingerprint)?;
    let action = format!("let the host with the fingerprint {fingerprint} join as {name}");

    store.audited(author, &action, Vec::new(), vec![put]).await.map(drop)
}

/// The fingerprint of the host for which a name is reserved.
pub(crate) fn approved(
    store: &RecordStore,
    name: &str,
) -> Result<Option<Versioned<String>>, RecordStoreError> {
    store.get_local(&key(name))
}

fn key(name: &str) -> Key {
    Key::from(format!("{REPLACEMENTS}{name}"))
}

/// The hosts with a valid token that this member has refused because of their names. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RefusedHosts(Arc<Mutex<BTreeMap<RefusedHost, Attempt>>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RefusedHost {
    pub(crate) name: String,
    pub(crate) fingerprint: String,
}

struct Attempt {
    address: String,
    at: Instant,
}

impl RefusedHosts {
    /// Raises the alarm for a host, until an operator has approved it or it has stopped trying.
    pub(crate) fn add(&self, cluster: &ClusterHandle, host: RefusedHost, address: &str) {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if hosts.is_empty() {
            tokio::spawn(self.clone().keep_alarm(cluster.clone()));
        }

        if hosts.len() < HOSTS_MAX || hosts.contains_key(&host) {
            hosts.insert(host, Attempt { address: address.to_owned(), at: Instant::now() });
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
        if hosts.is_empty() {
            return false;
        }

        // A host that is approved, or that has joined under any name, needs no operator any more.
        let members = cluster.records.members_local().unwrap_or_default();
        let is_settled = |host: &RefusedHost| {
            let approved = approved(&cluster.records, &host.name).ok().flatten();
            approved.is_some_and(|approved| approved.value == host.fingerprint)
                || members.iter().any(|member| fingerprint(&host.name, &member.key) == host.fingerprint)
        };
        hosts.retain(|host, attempt| attempt.at.elapsed() < ALARM_TIME && !is_settled(host));

        cluster
            .alarms
            .set(ALARM, hosts.iter().map(|(host, attempt)| describe(host, &attempt.address)).collect());
        !hosts.is_empty()
    }
}

fn describe(RefusedHost { name, fingerprint }: &RefusedHost, address: &str) -> Message {
    Message::from(format!("a host at {address} cannot join as {name}, because the cluster has another host or its rules under that name. "))
        .then(format!("If it is another host, give it another name. If it really is {name}, for example with a new disk: "))
        .ctl(format!("member replace {name} --with {fingerprint}"))
}
