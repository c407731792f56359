//! Collects the failed connections whose cause only an operator can remove. The application turns them into alarms.
//!
//! Most incidents concern a *copy*: a second host that runs as the same member, because a disk or a virtual machine was cloned.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::panics::lock;

/// How long an incident is reported after it has last happened. A node repeats a failed attempt several times within this time.
const KEPT: Duration = Duration::from_secs(25);

/// Upper limit for the incidents, because any client can cause one. Further ones are dropped.
const INCIDENTS_MAX: usize = 64;

/// Why a connection has failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// A second process runs as another member.
    Copy {
        /// That member.
        member: u64,
        /// The address of the second process.
        address: String,
    },
    /// A copy has taken the place of this member's original host. The original waits to get it back, because the quorum depends on the vote
    /// of the copy.
    Displaced(u64),
    /// A host still runs, although a copy of its disk has joined in its place.
    Replaced {
        /// The member that the copy has become.
        member: u64,
        /// The address of the replaced host.
        address: String,
    },
    /// The process with these addresses also runs as this member. Either of the two can be the copy.
    Rival(Vec<String>),
    /// Another member takes this process for a copy.
    Superseded,
    /// By the clock of the client at this IP address, the certificate of this member has expired.
    ExpiredThere(String),
    /// By the clock of this host, the certificate of another member has expired.
    ExpiredHere,
}

/// The incidents, and when each happened last.
#[derive(Debug, Default)]
pub(crate) struct Incidents(Mutex<BTreeMap<Incident, Instant>>);

impl Incidents {
    pub(crate) fn add(&self, incident: Incident) {
        let mut incidents = lock(&self.0);
        if incidents.len() < INCIDENTS_MAX || incidents.contains_key(&incident) {
            incidents.insert(incident, Instant::now());
        }
    }

    /// Forgets an incident whose cause is known to be gone.
    pub(crate) fn remove(&self, incident: &Incident) {
        lock(&self.0).remove(incident);
    }

    pub(crate) fn recent(&self) -> Vec<Incident> {
        let mut incidents = lock(&self.0);
        incidents.retain(|_, at| at.elapsed() < KEPT);
        incidents.keys().cloned().collect()
    }
}
