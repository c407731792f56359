//! Many connections: one address floods the API port, and clients at other addresses and on the Unix socket are still served.
//! A thousand idle watches need little memory.

use std::collections::VecDeque;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::process::rss;
use appliance_tests::{idle_watches, prerequisites};
use http_body_util::BodyExt;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};

/// TLS connections that never send a request.
const SILENT_CONNECTIONS: usize = 1_100;

/// Connections that the TCP flood keeps open, well below the limit on open files of a process.
const TCP_CONNECTIONS: usize = 4_000;

/// Requests of each client, before and during an attack.
const REQUESTS: usize = 15;

/// During an attack the median request may take this many times as long as before. The attacker runs on the same
/// processors as the node. A client that is kept out waits hundreds of times as long.
const SLOWER_MAX: u32 = 20;

/// Watches of the test for their memory.
const WATCHES: usize = 1_000;

/// Watches of one HTTP/2 connection, as a client with many informers has them.
const WATCHES_PER_CONNECTION: usize = 100;

/// Upper limit for the memory of an idle watch.
const WATCH_BYTES_MAX: u64 = 20 * 1024;

struct FloodTest {
    _lan: Lan,
    node: Node,
    attacker: Host,
    client: Host,
    address: SocketAddr,
    token_kubeconfig: PathBuf,
}

impl FloodTest {
    fn new() -> FloodTest {
        let lan = Lan::new();
        let (server, attacker, client) = (lan.host(2), lan.host(3), lan.host(4));
        let address = server.ipv4.to_string();
        let node = Node::start_with(&server, "h1", &["--no-enforce", "--advertise-address", &address]);
        let token_kubeconfig = node.data_dir().join("viewer.kubeconfig");
        let file = token_kubeconfig.to_str().expect("printable");
        let _ = node.ctl(&["kubeconfig", "--role", "viewer", "--token", "-o", file]).success();
        let address = SocketAddr::from((server.ipv4, 6443));
        FloodTest { _lan: lan, node, attacker, client, address, token_kubeconfig }
    }

    fn remote(&self, kubeconfig: PathBuf) -> CommandOutput {
        let mut command = Command::new(prerequisites::appliance());
        command.arg("ctl").arg("--kubeconfig").arg(kubeconfig).args(["get", "nodes"]);
        self.client.namespace.inside(|| run(&mut command, ""))
    }

    /// The median time of a request over the socket, with a certificate and with a token. Every request must succeed.
    fn median_times(&self) -> [Duration; 3] {
        [
            median(|| self.node.ctl(&["get", "nodes"])),
            median(|| self.remote(self.node.kubeconfig())),
            median(|| self.remote(self.token_kubeconfig.clone())),
        ]
    }

    fn check_served_as_before(&self, before: [Duration; 3]) {
        let during = self.median_times();
        for (client, (during, before)) in
            ["socket", "certificate", "token"].iter().zip(during.iter().zip(before))
        {
            println!("{client}: {before:?} before, {during:?} during the attack");
            assert!(
                *during < before * SLOWER_MAX,
                "{client}: {before:?} before, {during:?} during the attack"
            );
        }
    }
}

fn median(request: impl Fn() -> CommandOutput) -> Duration {
    let mut times: Vec<Duration> = (0..REQUESTS)
        .map(|_| {
            let start = Instant::now();
            let _ = request().success();
            start.elapsed()
        })
        .collect();
    times.sort_unstable();
    times[REQUESTS / 2]
}

#[test]
fn silent_tls_connections_do_not_block_other_addresses() {
    let test = FloodTest::new();
    let before = test.median_times();
    let authority = fs::read(test.node.data_dir().join("pki/ca.crt")).expect("read the authority");
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&authority).expect("PEM")).expect("an authority");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let config = Arc::new(config);
    let connect = || {
        let name = ServerName::from(test.address.ip());
        let tls = ClientConnection::new(config.clone(), name).expect("a client");
        let mut stream = StreamOwned::new(tls, TcpStream::connect(test.address).expect("connected"));
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).expect("a handshake");
        }
        stream
    };
    let silent: Vec<_> =
        test.attacker.namespace.inside(|| (0..SILENT_CONNECTIONS).map(|_| connect()).collect());
    test.check_served_as_before(before);
    assert_eq!(silent.len(), SILENT_CONNECTIONS);
}

#[test]
fn tcp_connections_without_tls_do_not_block_other_addresses() {
    let test = FloodTest::new();
    let before = test.median_times();
    let (stop, opened) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            test.attacker.namespace.inside(|| {
                let mut open = VecDeque::new();
                while !stop.load(Ordering::Relaxed) {
                    // Leaves the processors to the node: this test is about connections.
                    std::thread::sleep(Duration::from_micros(500));
                    open.extend(TcpStream::connect_timeout(&test.address, Duration::from_secs(1)));
                    opened.fetch_add(1, Ordering::Relaxed);
                    if open.len() > TCP_CONNECTIONS {
                        open.pop_front();
                    }
                }
            });
        });
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually_true("the flood", || opened.load(Ordering::Relaxed) > 3_000);
            test.check_served_as_before(before);
        }));
        stop.store(true, Ordering::Relaxed);
        if let Err(panic) = checked {
            std::panic::resume_unwind(panic);
        }
    });
}

#[test]
#[ignore = "long: make test-all runs it"]
fn idle_watches_need_little_memory() {
    let lan = Lan::new();
    let host = lan.host(2);
    let node = Node::start_with(&host, "h1", &["--no-enforce"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    host.namespace.inside(|| {
        runtime.block_on(async {
            // The first watches also allocate memory that is used again.
            drop(idle_watches::open(&node, 1, WATCHES_PER_CONNECTION).await);
            let shared = memory_of_watches(&node, WATCHES / WATCHES_PER_CONNECTION, "shared").await;
            let own = memory_of_watches(&node, WATCHES, "own").await;
            println!("an idle watch needs {shared} bytes, and with its own connection {own} bytes");
            assert!(shared < WATCH_BYTES_MAX, "an idle watch needs {shared} bytes");
        });
    });
}

/// Opens [`WATCHES`] watches, and returns the memory of the node for each.
async fn memory_of_watches(node: &Node, connections: usize, tier: &str) -> u64 {
    let pid = node.pid().expect("a running node");
    let before = rss(pid);
    let watches = idle_watches::open(node, connections, WATCHES / connections).await;
    let each = rss(pid).saturating_sub(before) / WATCHES as u64;
    let manifest = format!("{{apiVersion: projectcalico.org/v3, kind: Tier, metadata: {{name: {tier}}}}}");
    let _ = node.ctl_with(&["apply", "-f", "-"], &manifest).success();
    for mut watch in watches {
        let event = watch.frame().await.expect("every watch still works").expect("an event");
        let event = String::from_utf8_lossy(event.data_ref().expect("data")).into_owned();
        assert!(event.contains("ADDED") && event.contains(tier), "{event}");
    }
    each
}
