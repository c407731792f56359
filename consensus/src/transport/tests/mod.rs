//! Members on the loopback interface with real TLS. The tests take the place of raft.

mod cluster;
mod connections;
mod hostile;
mod messages;
mod pending;
mod rejections;
mod requests;
mod restricted;
mod snapshots;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use raft::eraftpb::{Entry, Message, MessageType};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType, string::Ia5String};
use rustls::{ClientConfig, RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{Addresses, Options, PeerTls, Removed, Restrictions, SERVER_NAME, TransportHandle, member_uri};
use crate::{
    driver::{
        handle::Raft,
        input::{self, INPUTS_MAX, Input, InputReceiver},
    },
    message::{Incoming, IncomingPayload, Outgoing, Payload, Sender, StatusReport},
    status::{Roles, Status},
    tests::stopped_clock::StoppedClock,
};

/// The cluster id of most tests.
const CLUSTER: u128 = 0xc1;

/// Time limit for what must happen. It is long, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An authority that signs members' certificates.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Authority { issuer: Issuer::new(params, key), certificate }
    }

    /// The TLS settings of a member.
    fn tls(&self, cluster: u128, member: u64) -> PeerTls {
        self.tls_in_group(cluster, member, "appliance:node")
    }

    fn tls_in_group(&self, cluster: u128, member: u64, group: &str) -> PeerTls {
        let mut params = CertificateParams::new(vec![SERVER_NAME.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, group);
        let uri = Ia5String::try_from(member_uri(cluster, member)).unwrap();
        params.subject_alt_names.push(SanType::URI(uri));
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        let key = || PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let mut trusted = RootCertStore::empty();
        trusted.add(self.certificate.clone()).unwrap();
        let trusted = Arc::new(trusted);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider.clone());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients.build().unwrap())
            .with_single_cert(vec![certificate.clone()], key())
            .unwrap();
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(trusted)
            .with_client_auth_cert(vec![certificate], key())
            .unwrap();
        PeerTls { server: Arc::new(server), client: Arc::new(client) }
    }
}

/// The settings of a member.
struct Spec {
    member: u64,
    cluster: u128,
    incarnation: u64,
    advertise: watch::Sender<Vec<String>>,
    tls: PeerTls,
    /// Chosen by the kernel if `None`.
    listener: Option<TcpListener>,
    /// The size of raft's queue.
    inputs_max: usize,
    restrictions: Restrictions,
    roles: Roles,
}

impl Spec {
    fn new(authority: &Authority, member: u64) -> Spec {
        Spec {
            member,
            cluster: CLUSTER,
            incarnation: 1,
            advertise: watch::Sender::default(),
            tls: authority.tls(CLUSTER, member),
            listener: None,
            inputs_max: INPUTS_MAX,
            restrictions: Restrictions::default(),
            roles: Roles { group: (1..10).collect(), ..Roles::default() },
        }
    }

    async fn start(self) -> Member {
        let folder = TempDir::new().unwrap();
        let listener = match self.listener {
            Some(listener) => listener,
            None => bind().await,
        };
        let address = listener.local_addr().unwrap();
        let (tls, tls_receiver) = watch::channel(self.tls);
        let (addresses, addresses_receiver) = watch::channel(Addresses::new());
        let (removed, removed_receiver) = watch::channel(Removed::new());
        let ((reports, received_reports), (questions, asked)) = (mpsc::channel(8), mpsc::channel(8));
        let options = Options {
            member: self.member,
            cluster: self.cluster,
            incarnation: self.incarnation,
            has_moved: false,
            learned: watch::Sender::default(),
            advertise: self.advertise.subscribe(),
            incoming_dir: folder.path().join("incoming"),
            tls: tls_receiver,
            socket_priority: 0,
            replica_keepalive: Duration::from_secs(1),
            same_site: watch::channel(Removed::new()).1,
            report: watch::channel(Vec::new()).1,
            reports,
            questions,
            entry: None,
            restrictions: self.restrictions,
        };
        let (send, new_transport) = super::new(options);
        let (sender, inputs) = input::queue(self.inputs_max);
        let roles = watch::Sender::new(self.roles);
        let raft = Raft {
            inputs: sender,
            status: watch::channel(Status::default()).1,
            stopped: watch::channel(None).1,
            roles: roles.subscribe(),
            newest: watch::channel(Arc::default()).1,
            replicas: Arc::default(),
            check: |_| Ok(()),
            check_snapshot,
        };
        let transport =
            new_transport.serve(raft.clone(), Some(listener), addresses_receiver, removed_receiver);
        let member = self.member;
        Member {
            member,
            address,
            send,
            transport,
            raft,
            _roles: roles,
            inputs,
            tls,
            addresses,
            removed,
            folder,
            received_reports,
            asked,
        }
    }
}

/// A listener on a free port.
async fn bind() -> TcpListener {
    TcpListener::bind(unused_address()).await.unwrap()
}

/// Each listener has an IP address of its own. Members keep connecting to a listener that has closed, and would disturb another
/// test that gets the same port.
fn unused_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 1, 0, 1).to_bits());
    (Ipv4Addr::from_bits(NEXT.fetch_add(1, Ordering::Relaxed)), 0).into()
}

/// The snapshots of these tests start with their index.
fn check_snapshot(file: &Path) -> Result<u64, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
    let index = bytes.first_chunk().ok_or("it is empty")?;
    match u64::from_le_bytes(*index) {
        u64::MAX => Err("it is damaged".to_owned()),
        index => Ok(index),
    }
}

/// A running transport, and the inputs that the raft thread would receive.
struct Member {
    member: u64,
    address: SocketAddr,
    send: Sender,
    transport: TransportHandle,
    raft: Raft,
    /// Without it, a replica would stop following.
    _roles: watch::Sender<Roles>,
    inputs: InputReceiver,
    tls: watch::Sender<PeerTls>,
    addresses: watch::Sender<Addresses>,
    removed: watch::Sender<Removed>,
    folder: TempDir,
    received_reports: mpsc::Receiver<crate::NodeReport>,
    asked: mpsc::Receiver<super::NodeQuestion>,
}

impl Member {
    fn send(&mut self, to: u64, payload: Payload) {
        (self.send)(vec![Outgoing { to, payload }]);
    }

    /// Sets the addresses of the other members.
    fn set_addresses(&self, others: &[(u64, SocketAddr)]) {
        let addresses: BTreeMap<_, _> =
            others.iter().map(|(id, address)| (*id, vec![address.to_string()])).collect();
        self.addresses.send_replace(addresses);
    }

    /// Waits for an input of raft for which `wanted` returns a value.
    async fn wait_for_input<T>(&mut self, mut wanted: impl FnMut(Input) -> Option<T>) -> T {
        let waiting = async {
            loop {
                match self.inputs.try_recv().map(&mut wanted) {
                    Some(Some(found)) => return found,
                    Some(None) => {}
                    None => pause_polling().await,
                }
            }
        };
        timeout(TIMEOUT, waiting).await.expect("no such input in time")
    }

    /// Waits for a payload for which `wanted` returns a value.
    async fn wait_for_payload<T>(&mut self, mut wanted: impl FnMut(IncomingPayload) -> Option<T>) -> T {
        self.wait_for_input(|input| match input {
            Input::Step(incoming) => wanted(incoming.payload),
            _ => None,
        })
        .await
    }

    async fn wait_for_unreachable(&mut self, member: u64) {
        self.wait_for_input(|input| matches!(input, Input::Unreachable(id) if id == member).then_some(()))
            .await;
    }

    /// Waits for the next payload that is not a status report. [`Member::send_until_received`] may have sent too many
    /// of those.
    async fn receive(&mut self) -> Incoming {
        self.wait_for_input(|input| match input {
            Input::Step(incoming) if !matches!(incoming.payload, IncomingPayload::Status(_)) => {
                Some(incoming)
            }
            _ => None,
        })
        .await
    }

    /// Waits for the status report with this number.
    async fn receive_status(&mut self, number: u64) {
        self.wait_for_payload(|payload| match payload {
            IncomingPayload::Status(report) if report.applied == number => Some(()),
            _ => None,
        })
        .await;
    }

    /// Waits for the end of a snapshot: its receiver, and whether it arrived.
    async fn snapshot_result(&mut self) -> (u64, bool) {
        let waiting = async {
            loop {
                let mut reports = self.inputs.take_snapshot_reports();
                if let Some(report) = reports.pop_first() {
                    assert!(reports.is_empty(), "more than one snapshot has ended: {report:?}, {reports:?}");
                    return report;
                }
                pause_polling().await;
            }
        };
        timeout(TIMEOUT, waiting).await.expect("no snapshot has ended in time")
    }

    fn connections(&self, to: u64) -> super::PeerConnections {
        self.transport.status().connections().remove(&to).expect("a peer")
    }

    /// Waits until this holds for the connections to a peer.
    async fn wait_until(&self, to: u64, wanted: impl Fn(&super::PeerConnections) -> bool) {
        let seen = || self.transport.status().connections().get(&to).is_some_and(&wanted);
        if !eventually(seen).await {
            panic!(
                "member {} has other connections: {:?}",
                self.member,
                self.transport.status().connections().get(&to)
            );
        }
    }

    /// Sends status reports with this number until one arrives. Some may be lost while connections change.
    async fn send_until_received(&mut self, other: &mut Member, number: u64) {
        let reached = async {
            loop {
                self.send(other.member, status_report(number));
                if timeout(Duration::from_millis(200), other.receive_status(number)).await.is_ok() {
                    return;
                }
            }
        };
        timeout(TIMEOUT, reached).await.expect("nothing arrived in time");
    }
}

/// Returns false if the condition does not become true in time.
async fn eventually(condition: impl Fn() -> bool) -> bool {
    let holds = async {
        while !condition() {
            pause_polling().await;
        }
    };
    timeout(TIMEOUT, holds).await.is_ok()
}

/// Waits in real time, so that it also returns while the clock is stopped.
async fn pause_polling() {
    tokio::task::spawn_blocking(|| std::thread::sleep(POLL_INTERVAL)).await.unwrap();
}

/// Two members with each other's address.
async fn pair(authority: &Authority) -> (Member, Member) {
    let one = Spec::new(authority, 1).start().await;
    let two = Spec::new(authority, 2).start().await;
    one.set_addresses(&[(2, two.address)]);
    two.set_addresses(&[(1, one.address)]);
    (one, two)
}

/// Member 1, and a listener and TLS settings with which the test acts as member 2.
async fn member_and_test_peer() -> (Member, TcpListener, PeerTls) {
    let authority = Authority::new();
    let listener = bind().await;
    let one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);
    (one, listener, authority.tls(CLUSTER, 2))
}

fn status_report(number: u64) -> Payload {
    Payload::Status(StatusReport { applied: number, ..StatusReport::default() })
}

fn message(kind: MessageType, from: u64, to: u64) -> Message {
    Message { msg_type: kind, from, to, term: 3, ..Message::default() }
}

/// An append of one entry with this many bytes.
fn append(from: u64, to: u64, index: u64, bytes: usize) -> Payload {
    let entry = Entry { term: 3, index: index + 1, data: vec![7; bytes].into(), ..Entry::default() };
    let mut append = Message { index, log_term: 3, ..message(MessageType::MsgAppend, from, to) };
    append.set_entries(vec![entry].into());
    Payload::Message(append)
}
