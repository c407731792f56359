//! Keeps the addresses of the DNS names in incoming rules up to date, for example those of a client with dynamic DNS. No program of the
//! host looks these names up, so the node does it regularly.
//!
//! A response replaces the addresses of its IP version, even if it has none. After a failure, the earlier addresses stay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

use crate::dns::lookup::{self, Answer, Visibility};
use crate::dns::names::{Followed, Names};
use crate::nft::Family;

/// Upper limit for the names that one host follows. Further ones admit nobody.
pub(crate) const FOLLOWED_MAX: usize = 256;

/// Upper limit for the addresses of one name in each family.
const FOLLOWED_ADDRESSES_MAX: usize = 64;

/// A name is looked up again after its time to live, but within these limits. After a failure, the shorter time applies.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Upper limit for concurrent lookups.
const LOOKUPS_MAX: usize = 16;

/// How long a change of policy waits for the first lookups of its names.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of failures in a row that is reported. A single one is often only a lost datagram.
const FAILURES_REPORTED: u32 = 2;

/// The result of looking up one name.
pub(crate) struct Lookup {
    name: String,
    results: [(Family, Result<Answer, String>); 2],
}

/// The followed names, and the lookups of the node. Dropping it ends them.
pub(crate) struct Follower {
    names: Names,
    addresses: Followed,
    running: BTreeMap<String, Running>,
    tasks: JoinSet<()>,
    permits: Arc<Semaphore>,
    sender: mpsc::Sender<Lookup>,
    lookups: mpsc::Receiver<Lookup>,
    /// Whether the addresses have changed since the caller has reset this.
    pub(crate) is_changed: bool,
}

struct Running {
    task: AbortHandle,
    has_result: bool,
    /// The failures in a row.
    failures: u32,
    last_failure: String,
}

impl Follower {
    pub(crate) fn new(names: &Names) -> Follower {
        let (sender, lookups) = mpsc::channel(LOOKUPS_MAX);
        Follower {
            names: names.clone(),
            addresses: Followed::new(),
            running: BTreeMap::new(),
            tasks: JoinSet::new(),
            permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            sender,
            lookups,
            is_changed: false,
        }
    }

    /// Continues with the addresses that an earlier process has saved.
    pub(crate) fn on_saved(&mut self, addresses: &Followed) {
        self.addresses.clone_from(addresses);
        self.names.set_followed(self.addresses.clone());
    }

    /// Follows these names from now on. It waits a moment for new ones, so that their rule usually works from its beginning.
    pub(crate) async fn follow(&mut self, wanted: &BTreeSet<&str>) {
        let wanted: BTreeSet<&str> = wanted.iter().copied().take(FOLLOWED_MAX).collect();

        // Stop following the other names.
        for (_, ended) in self.running.iter().filter(|(name, _)| !wanted.contains(name.as_str())) {
            ended.task.abort();
        }
        self.running.retain(|name, _| wanted.contains(name.as_str()));
        while self.tasks.try_join_next().is_some() {}
        self.addresses.retain(|name, _| wanted.contains(name.as_str()));

        // Start a task for each new name. Only a name without saved addresses is awaited.
        let mut awaited = Vec::new();
        for name in wanted {
            if self.running.contains_key(name) {
                continue;
            }
            let task =
                self.tasks.spawn(repeat(name.to_owned(), Arc::clone(&self.permits), self.sender.clone()));
            self.running.insert(
                name.to_owned(),
                Running { task, has_result: false, failures: 0, last_failure: String::new() },
            );
            if !self.addresses.contains_key(name) {
                self.addresses.insert(name.to_owned(), BTreeSet::new());
                awaited.push(name);
            }
        }
        self.names.set_followed(self.addresses.clone());

        let end = Instant::now() + FIRST_LOOKUP_TIMEOUT;
        while awaited.iter().any(|name| !self.running[*name].has_result)
            && let Ok(lookup) = timeout_at(end, self.next()).await
        {
            self.on_lookup(lookup);
        }
    }

    /// Looks up the names of servers once, because a program may have their addresses already. The learner sees the responses.
    pub(crate) fn look_up_once(&mut self, names: Vec<String>) {
        // One at a time, so that the followed names do not wait.
        self.tasks.spawn(async move {
            for name in names {
                drop(lookup::both_families(&name, Visibility::Visible).await);
            }
        });
    }

    /// Waits for the next result. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Lookup {
        self.lookups.recv().await.expect("the follower has a sender")
    }

    pub(crate) fn on_lookup(&mut self, Lookup { name, results }: Lookup) {
        let (Some(running), Some(addresses)) = (self.running.get_mut(&name), self.addresses.get_mut(&name))
        else {
            return;
        };

        let before = addresses.clone();
        let mut failure = None;
        for (family, result) in results {
            let is_of_family = |address: &IpAddr| Family::of_address(*address) == family;
            match result {
                Ok(answer) => {
                    addresses.retain(|address| !is_of_family(address));
                    addresses.extend(answer.addresses.into_iter().take(FOLLOWED_ADDRESSES_MAX));
                }
                // Some servers fail for a family that a name does not have.
                Err(why) if before.is_empty() || before.iter().any(is_of_family) => failure = Some(why),
                Err(_) => {}
            }
        }

        running.has_result = true;
        running.failures = if failure.is_some() { running.failures.saturating_add(1) } else { 0 };
        running.last_failure = failure.unwrap_or_default();
        if *addresses != before {
            info!("{name} has the addresses {addresses:?}");
            self.is_changed = true;
            self.names.set_followed(self.addresses.clone());
        }
    }

    pub(crate) fn addresses(&self) -> &Followed {
        &self.addresses
    }

    /// The names whose lookups fail, each with a description.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&str, String)> {
        let failing = self.running.iter().filter(|(_, running)| running.failures >= FAILURES_REPORTED);
        failing.map(|(name, running)| {
            let has_addresses = self.addresses.get(name).is_some_and(|addresses| !addresses.is_empty());
            let effect = if has_addresses { "still admit its last addresses" } else { "admit nobody" };
            (
                name.as_str(),
                format!("the host cannot look up {name}, so its rules {effect}: {}", running.last_failure),
            )
        })
    }
}

/// Looks a name up again and again, and sends each result.
async fn repeat(name: String, permits: Arc<Semaphore>, lookups: mpsc::Sender<Lookup>) {
    loop {
        let permit = permits.acquire().await;
        let results = lookup::both_families(&name, Visibility::Visible).await;
        drop(permit);

        let mut pause = INTERVAL_MAX;
        for (_, result) in &results {
            match result {
                Ok(answer) if answer.addresses.is_empty() => {}
                Ok(answer) => pause = pause.min(answer.ttl),
                Err(_) => pause = INTERVAL_MIN,
            }
        }

        if lookups.send(Lookup { name: name.clone(), results }).await.is_err() {
            return;
        }
        sleep(pause.max(INTERVAL_MIN)).await;
    }
}
