//! Clients that open connections and never authenticate, while members connect.
//!
//! The clock stands still, so no pending connection ends by its time limit: the transport must close one to make room.

use std::{collections::VecDeque, ops::RangeInclusive};

use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
};

use super::{hostile, *};
use crate::transport::{
    accept,
    pending::PendingLimits,
    wire::{frame::Kind, hello::Purpose},
};

/// Smaller than the real limits, because an ordinary user may have only 1,024 open files.
const LIMITS: PendingLimits = PendingLimits { total: 32, per_source: 8 };

/// So many new connections replace all earlier ones twice.
const BURST: usize = 2 * LIMITS.total;

/// Connections that only the transport closes.
struct Flood {
    /// The addresses from which it connects in turn.
    sources: VecDeque<Ipv4Addr>,
    first_bytes: Vec<u8>,
    /// The oldest connection is the first.
    open: VecDeque<TcpStream>,
}

impl Flood {
    /// `hosts` are numbers in 127.0.0.0/24. The members connect from host 1.
    fn new(hosts: RangeInclusive<u8>, first_bytes: Vec<u8>) -> Flood {
        let sources = hosts.map(|host| Ipv4Addr::new(127, 0, 0, host)).collect();
        Flood { sources, first_bytes, open: VecDeque::new() }
    }

    /// Opens more connections. For each one beyond the limit, it waits until the transport has closed the oldest.
    ///
    /// A faster flood would fill the backlog of the listener. The kernel then drops the SYN of a member before the transport
    /// sees it, and TCP repeats it only after a second.
    async fn open(&mut self, target: SocketAddr, count: usize) {
        let limit = LIMITS.total.min(self.sources.len() * LIMITS.per_source);

        for _ in 0..count {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((self.sources[0], 0).into()).unwrap();
            self.sources.rotate_left(1);

            let mut stream = socket.connect(target).await.unwrap();
            stream.write_all(&self.first_bytes).await.unwrap();
            self.open.push_back(stream);

            if self.open.len() > limit {
                hostile::wait_until_closed_tcp(self.open.pop_front().unwrap()).await;
            }
        }
    }
}

/// The first message of TLS.
fn client_hello() -> Vec<u8> {
    let config = Authority::new().tls(CLUSTER, 9).client;
    let mut client = rustls::ClientConnection::new(config, SERVER_NAME.try_into().unwrap()).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    bytes
}

/// Each member connects when the flood has reached its limit. The flood opens `during_handshake` more connections while
/// the member's own connection is pending.
async fn check_members_connect(mut flood: Flood, during_handshake: usize) {
    let _clock = StoppedClock::new();
    let start = tokio::time::Instant::now();
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;

    let listener = bind().await;
    let address = listener.local_addr().unwrap();
    tokio::spawn(accept::run(one.transport.shared.clone(), listener, LIMITS));

    for member in 2..5 {
        flood.open(address, BURST).await;
        let mut connection = hostile::connect(address, &authority.tls(CLUSTER, member)).await;
        flood.open(address, during_handshake).await;

        let answer = hostile::greet(&mut connection, &hostile::hello(member, 1, Purpose::Raft)).await;
        assert_eq!(answer.kind, Kind::Hello, "member {member}");
    }
    assert!(start.elapsed().is_zero(), "a connection has waited for a timer");
}

#[tokio::test]
async fn members_connect_while_one_address_opens_connections() {
    check_members_connect(Flood::new(2..=2, Vec::new()), BURST).await;
}

#[tokio::test]
async fn members_connect_while_one_address_starts_handshakes() {
    check_members_connect(Flood::new(2..=2, client_hello()), BURST).await;
}

#[tokio::test]
async fn members_connect_while_many_addresses_open_connections() {
    check_members_connect(Flood::new(2..=17, Vec::new()), BURST).await;
}

/// The transport cannot tell the member from the flood, so one more connection during the handshake would replace the member's.
#[tokio::test]
async fn members_connect_while_their_own_address_opens_connections() {
    check_members_connect(Flood::new(1..=1, Vec::new()), LIMITS.per_source - 1).await;
}
