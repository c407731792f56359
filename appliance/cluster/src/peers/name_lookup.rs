//! Resolves the DNS names in the members' addresses, for `peer_directory`.
//!
//! The policy must never block the connections between members, so their IP addresses must be known at all times. A name therefore keeps
//! its last addresses while its name server does not respond. Lookups run concurrently, because each may take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The pause after a failed lookup of a name that has no addresses yet.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Time limit for one lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper limit for concurrent lookups. Each occupies one of the threads for blocking work until the resolver gives up.
const LOOKUPS_MAX: usize = 4;

/// Resolves a `host:port`.
pub(crate) type Resolver =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// The names, and their last known addresses.
pub(crate) struct NameLookup {
    resolver: Resolver,
    permits: Arc<Semaphore>,
    running: JoinSet<(String, io::Result<Vec<SocketAddr>>)>,
    /// Names of the lookups in `running`.
    pending: BTreeSet<String>,
    names: BTreeSet<String>,
    addresses: BTreeMap<String, BTreeSet<SocketAddr>>,
}

impl NameLookup {
    pub(crate) fn new(resolver: Resolver) -> NameLookup {
        NameLookup {
            resolver,
            permits: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            running: JoinSet::new(),
            pending: BTreeSet::new(),
            names: BTreeSet::new(),
            addresses: BTreeMap::new(),
        }
    }

    /// Replaces the set of names, and looks up the new ones.
    pub(crate) fn set_names(&mut self, names: BTreeSet<String>) {
        let new: Vec<String> = names.difference(&self.names).cloned().collect();
        self.addresses.retain(|name, _| names.contains(name));
        self.names = names;
        for name in new {
            self.start(name, Duration::ZERO);
        }
    }

    /// Looks up all names again.
    pub(crate) fn refresh(&mut self) {
        for name in self.names.clone() {
            self.start(name, Duration::ZERO);
        }
    }

    /// Looks up a name after `wait`, unless a lookup of it is pending already.
    fn start(&mut self, name: String, wait: Duration) {
        if !self.pending.insert(name.clone()) {
            return;
        }

        let (resolver, permits) = (self.resolver.clone(), self.permits.clone());
        self.running.spawn(async move {
            tokio::time::sleep(wait).await;
            // The semaphore is never closed.
            let permit = permits.acquire_owned().await;
            let lookup = resolver(name.clone());
            // The thread continues after the time limit, so it keeps the permit until its lookup ends.
            let lookup = tokio::spawn(async move {
                let _permit = permit;
                lookup.await
            });

            let addresses = match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
                Ok(Ok(addresses)) => addresses,
                Ok(Err(panic)) => Err(panic.into()),
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            };
            (name, addresses)
        });
    }

    /// Waits until a lookup ends, and returns whether any address changed. Waits forever if no lookup runs. Cancel
    /// safe.
    pub(crate) async fn next_change(&mut self) -> bool {
        let (name, addresses) = match self.running.join_next().await {
            None => return std::future::pending().await,
            Some(Ok(result)) => result,
            Some(Err(_)) => {
                // A lookup panicked, and its name is not known. Looking up other names twice does no harm.
                self.pending.clear();
                return false;
            }
        };

        self.pending.remove(&name);
        match addresses {
            Ok(addresses) if !addresses.is_empty() && self.names.contains(&name) => {
                let addresses: BTreeSet<SocketAddr> = addresses.into_iter().map(canonical).collect();
                let earlier = self.addresses.insert(name, addresses.clone());
                earlier != Some(addresses)
            }
            failed => {
                if let Err(error) = failed {
                    tracing::debug!("cannot look up the member address {name}: {error}");
                }
                if self.names.contains(&name) && !self.addresses.contains_key(&name) {
                    self.start(name, RETRY_PAUSE);
                }
                false
            }
        }
    }

    /// The addresses of all names.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.addresses.values().flatten().copied()
    }
}

/// The resolver of the host.
pub(crate) fn system_resolver() -> Resolver {
    Arc::new(|name| Box::pin(async move { tokio::net::lookup_host(name).await.map(Iterator::collect) }))
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Mutex;

    use super::*;

    /// The answers of a name server. It never answers for other names.
    pub(crate) type Zone = Arc<Mutex<BTreeMap<String, Result<Vec<SocketAddr>, io::ErrorKind>>>>;

    pub(crate) fn resolver(zone: &Zone) -> Resolver {
        let zone = zone.clone();
        Arc::new(move |name| match zone.lock().expect("zone").get(&name).cloned() {
            Some(answer) => Box::pin(std::future::ready(answer.map_err(io::Error::from))),
            None => Box::pin(std::future::pending()),
        })
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("address")
    }

    fn addresses(lookup: &NameLookup) -> Vec<SocketAddr> {
        lookup.addresses().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn name_keeps_its_last_addresses_when_a_lookup_fails() {
        let zone = Zone::default();
        let set = |answer| zone.lock().expect("zone").insert("b:2380".to_owned(), answer);
        let mut lookup = NameLookup::new(resolver(&zone));
        set(Ok(vec![address("10.0.0.2:2380"), address("[::ffff:10.0.0.3]:2380")]));
        lookup.set_names(names(&["b:2380"]));
        assert!(lookup.next_change().await);
        let both = [address("10.0.0.2:2380"), address("10.0.0.3:2380")];
        assert_eq!(addresses(&lookup), both);

        for failure in [Err(io::ErrorKind::HostUnreachable), Ok(Vec::new())] {
            set(failure);
            lookup.refresh();
            assert!(!lookup.next_change().await);
            assert_eq!(addresses(&lookup), both);
        }
        set(Ok(vec![address("10.0.0.9:2380")]));
        lookup.refresh();
        assert!(lookup.next_change().await);
        assert_eq!(addresses(&lookup), [address("10.0.0.9:2380")]);
        lookup.set_names(names(&[]));
        assert_eq!(addresses(&lookup), []);
    }

    #[tokio::test(start_paused = true)]
    async fn name_without_addresses_is_looked_up_again() {
        let zone = Zone::default();
        let set = |answer| zone.lock().expect("zone").insert("b:2380".to_owned(), answer);
        set(Err(io::ErrorKind::HostUnreachable));
        let mut lookup = NameLookup::new(resolver(&zone));
        lookup.set_names(names(&["b:2380"]));
        assert!(!lookup.next_change().await);
        set(Ok(vec![address("10.0.0.2:2380")]));
        assert!(lookup.next_change().await);
    }

    #[tokio::test(start_paused = true)]
    async fn name_server_that_does_not_answer_delays_no_other_name() {
        let zone = Zone::default();
        zone.lock().expect("zone").insert("c:2380".to_owned(), Ok(vec![address("10.0.0.2:2380")]));
        let mut lookup = NameLookup::new(resolver(&zone));
        lookup.set_names(names(&["a:2380", "b:2380", "c:2380"]));
        assert!(lookup.next_change().await);
        assert_eq!(addresses(&lookup), [address("10.0.0.2:2380")]);
        lookup.refresh();
        assert_eq!(lookup.running.len(), 3, "one lookup for each name");
    }

    #[tokio::test(start_paused = true)]
    async fn name_server_that_does_not_answer_occupies_few_threads() {
        let started = Arc::new(Mutex::new(0));
        let count = started.clone();
        let silent: Resolver = Arc::new(move |_| {
            let count = count.clone();
            Box::pin(async move {
                *count.lock().expect("count") += 1;
                std::future::pending().await
            })
        });
        let mut lookup = NameLookup::new(silent);
        lookup.set_names((0..20).map(|number| format!("host-{number}:2380")).collect());
        tokio::time::sleep(10 * LOOKUP_TIMEOUT).await;
        assert_eq!(*started.lock().expect("count"), LOOKUPS_MAX);
    }
}
