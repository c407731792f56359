//! Thousands of light replicas: real members of the cluster with real connections, but without a store and without enforcement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use appliance_consensus::transport::light_replica::LightReplica;
use appliance_consensus::transport::{Addresses, Options, PeerTls, Removed};
use appliance_tests::api::Api;
use appliance_tests::h2::Credentials;
use rustls::ServerConfig;
use rustls::server::ResolvesServerCertUsingSni;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};

/// The keepalive interval of the replicas. It is the default of `appliance run`.
const KEEPALIVE: Duration = Duration::from_secs(8);

/// Replicas that join at the same time.
const JOINS_MAX: usize = 16;

/// The time between two calls of [`LightReplicas::process`].
const PAUSE: Duration = Duration::from_millis(2);

/// A replica that has joined the cluster, but is not connected.
pub struct Joined {
    member: u64,
    cluster: u128,
    tls: PeerTls,
}

/// Replicas in this process.
pub struct LightReplicas {
    replicas: Vec<(LightReplica, watch::Sender<Vec<u8>>)>,
    _directory: TempDir,
}

/// Adds `count` replicas to the cluster.
///
/// # Errors
/// If the member refuses one of them.
///
/// # Panics
/// If a thread panics.
pub fn join(api: &Api, token: &str, count: usize) -> Result<Vec<Joined>, String> {
    let next = AtomicUsize::new(1);
    let join_some = || -> Result<Vec<Joined>, String> {
        let mut joined = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number > count {
                return Ok(joined);
            }
            joined.push(join_one(api, token, number)?);
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..JOINS_MAX).map(|_| scope.spawn(join_some)).collect();
        let joined = threads.into_iter().map(|thread| thread.join().expect("a thread"));
        Ok(joined.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    })
}

fn join_one(api: &Api, token: &str, number: usize) -> Result<Joined, String> {
    let key = rcgen::KeyPair::generate().map_err(|error| error.to_string())?;
    let csr = rcgen::CertificateParams::default().serialize_request(&key).and_then(|csr| csr.pem());
    // The addresses must be unique. No member connects to a replica.
    let host = format!("10.99.{}.{}", number / 250, number % 250 + 1);
    let member = number as u64 + 1;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let request = json!({
        "token": token, "member": format!("{member:016x}"), "name": format!("light-{number}"),
        "csr": csr.map_err(|error| error.to_string())?,
        "peer": [format!("{host}:2380")], "api": [format!("{host}:6443")],
        "version": "light", "protocol": 1, "featureLevel": u32::MAX, "nowMs": now.as_millis() as u64,
        "replicaOnly": true
    });
    let answer = api.ask("POST", "/cluster/join", Some(&request)).map_err(|error| error.to_string())?;
    let text = |field: &str| answer.body[field].as_str().unwrap_or_default().to_owned();
    if answer.status != 200 {
        return Err(format!("replica {number} may not join: {answer:?}"));
    }
    let client =
        Credentials::new(&text("caBundle"), Some((&text("certificate"), &key.serialize_pem()))).tls();
    let cluster = u128::from_str_radix(&text("cluster"), 16).map_err(|error| error.to_string())?;
    Ok(Joined { member, cluster, tls: PeerTls { server: no_server(), client } })
}

/// TLS settings for a server that no client can use.
fn no_server() -> Arc<ServerConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.expect("TLS versions").with_no_client_auth();
    Arc::new(builder.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new())))
}

impl LightReplicas {
    /// Connects the replicas to the members at `addresses`. They have all entries up to `applied`. Must be called within a tokio
    /// runtime.
    ///
    /// # Panics
    /// If there is no temporary directory.
    #[must_use]
    pub fn connect(joined: Vec<Joined>, addresses: &Addresses, applied: u64) -> LightReplicas {
        let directory = tempfile::tempdir().expect("a directory");
        let start = |Joined { member, cluster, tls }: Joined| {
            let (report, reported) = watch::channel(Vec::new());
            let options = Options {
                member,
                cluster,
                incarnation: 1,
                has_moved: false,
                learned: watch::Sender::default(),
                advertise: watch::channel(Vec::new()).1,
                incoming_dir: directory.path().to_owned(),
                tls: watch::channel(tls).1,
                socket_priority: 0,
                replica_keepalive: KEEPALIVE,
                same_site: watch::channel(Removed::new()).1,
                report: reported,
                reports: mpsc::channel(1).0,
                questions: mpsc::channel(1).0,
                entry: None,
                restrictions: appliance_consensus::transport::Restrictions::default(),
            };
            (LightReplica::start(options, addresses.clone(), applied), report)
        };
        LightReplicas { replicas: joined.into_iter().map(start).collect(), _directory: directory }
    }

    /// Handles what has arrived. Each replica reports its last entry as the enforced revision.
    ///
    /// # Errors
    /// If a replica has missed an entry.
    pub fn process(&mut self) -> Result<(), String> {
        for (replica, report) in &mut self.replicas {
            let before = replica.applied();
            replica.process()?;
            if replica.applied() != before {
                let status = json!({"state": "Enforcing", "revision": replica.applied()});
                report.send_replace(status.to_string().into_bytes());
            }
        }
        Ok(())
    }

    /// Processes for some time.
    ///
    /// # Errors
    /// If a replica has missed an entry.
    pub fn process_for(&mut self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.process()?;
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Processes until all replicas satisfy a condition. Returns the time that this took.
    ///
    /// # Errors
    /// If this takes longer than `limit`.
    pub fn wait(
        &mut self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&LightReplica) -> bool,
    ) -> Result<Duration, String> {
        let start = Instant::now();
        loop {
            self.process()?;
            let missing = self.replicas.iter().filter(|(replica, _)| !condition(replica)).count();
            if missing == 0 {
                return Ok(start.elapsed());
            }
            if start.elapsed() > limit {
                return Err(format!("after {limit:?}, {missing} replicas do not {what}"));
            }
            thread::sleep(PAUSE);
        }
    }

    /// The number of replicas that follow each member.
    #[must_use]
    pub fn sources(&self) -> BTreeMap<u64, usize> {
        let mut sources = BTreeMap::new();
        for source in self.replicas.iter().filter_map(|(replica, _)| replica.source()) {
            *sources.entry(source).or_insert(0) += 1;
        }
        sources
    }

    /// The last entry of the replica that has the most.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.replicas.iter().map(|(replica, _)| replica.applied()).max().unwrap_or(0)
    }

    /// The number of snapshots that all replicas have received.
    #[must_use]
    pub fn snapshots(&self) -> u64 {
        self.replicas.iter().map(|(replica, _)| replica.snapshots()).sum()
    }
}

/// The number of light replicas that have reported the entry `applied` to the leader.
#[must_use]
pub fn acknowledged(leader: &Api, applied: u64) -> usize {
    let Ok(answer) = leader.ask("GET", "/cluster/hosts", None) else { return 0 };
    let has_entry = |host: &&Value| host["revision"].as_u64().is_some_and(|revision| revision >= applied);
    answer.body.as_object().map_or(0, |hosts| hosts.values().filter(has_entry).count())
}
