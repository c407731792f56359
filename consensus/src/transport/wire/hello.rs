//! The first frame of each side: which member it is, and which one it wants to reach.
//!
//! Every version must keep the fields of [`Prelude`], so that any two versions can reject each other with a reason.
//! Later versions add fields at the end of [`Hello`], which older versions ignore.

use std::net::SocketAddr;

use bincode::{Decode, Encode};

use super::{
    Bincode,
    frame::{self, Frame, Kind},
    rejection::Rejection,
};
use crate::transport::{certificate::ClusterMember, options::Removed};

/// The newest protocol version that this member supports.
pub const PROTOCOL: u32 = 6;
/// The oldest protocol version that this member supports.
pub const PROTOCOL_OLDEST: u32 = 6;

/// The largest body of a frame before the client is identified, with room for later fields.
pub(crate) const HELLO_BYTES_MAX: usize = 8 * 1_024;

/// Addresses that are used from one hello.
const ADVERTISED_MAX: usize = 8;

/// Bytes of one address: the longest DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

const MAGIC: [u8; 8] = *b"APPLPEER";

const BINCODE: Bincode<HELLO_BYTES_MAX> = bincode::config::standard().with_limit::<HELLO_BYTES_MAX>();

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Purpose {
    /// Raft messages and requests.
    Raft,
    /// One snapshot.
    Snapshot,
    /// The sender is a replica and follows the receiver. Both sides send on this connection.
    Follow {
        /// Each side sends at least one frame in this time.
        keepalive_seconds: u16,
    },
    /// The sender only checks the way to the receiver.
    Probe,
}

/// The sender of a connection's first frame.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Hello {
    pub(crate) purpose: Purpose,
    pub(crate) cluster: u128,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// A random number for the sender's process.
    pub(crate) incarnation: u64,
    /// The addresses of the sender's peer port.
    pub(crate) advertise: Vec<String>,
    /// The sender's clock, in milliseconds since 1970. It only serves to measure the difference between the clocks.
    pub(crate) now_ms: u64,
    /// Whether the sender runs on other hardware than at first.
    pub(crate) has_moved: bool,
    /// How long the sender's process has run.
    pub(crate) running_ms: u64,
    /// For a connection to an API port: the sender's view of it.
    pub(crate) sockets: Option<Sockets>,
}

/// The ends of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Sockets {
    client: SocketAddr,
    server: SocketAddr,
}

impl Sockets {
    pub(crate) fn new(client: SocketAddr, server: SocketAddr) -> Sockets {
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Sockets { client: canonical(client), server: canonical(server) }
    }

    /// Whether two views are of one TCP connection. NAT on one side changes one end, and a proxy changes both. NAT on both sides
    /// looks like a proxy.
    pub(crate) fn is_same_connection(self, other: Sockets) -> bool {
        self.client == other.client || self.server == other.server
    }
}

/// The start of every hello, in every version.
#[derive(Encode, Decode)]
struct Prelude {
    magic: [u8; 8],
    protocol: u32,
    oldest: u32,
}

/// Why a frame is not a hello that this version understands.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HelloError {
    NotHello,
    /// There is no protocol version that both sides support.
    Protocol,
}

impl Hello {
    /// Appends the hello as a frame.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.write_as(PROTOCOL, PROTOCOL_OLDEST, out);
    }

    fn write_as(&self, protocol: u32, oldest: u32, out: &mut Vec<u8>) {
        let prelude = Prelude { magic: MAGIC, protocol, oldest };
        // Encoding into memory does not fail.
        let body = bincode::encode_to_vec((prelude, self), BINCODE).unwrap_or_default();
        frame::write_body(out, Kind::Hello, &body);
    }

    /// Decodes a hello. Addresses that are invalid or too many are left out.
    pub(crate) fn read(frame: &Frame) -> Result<Hello, HelloError> {
        let not_hello = |_| HelloError::NotHello;
        let (prelude, length): (Prelude, usize) =
            bincode::decode_from_slice(&frame.body, BINCODE).map_err(not_hello)?;
        if frame.kind != Kind::Hello || prelude.magic != MAGIC {
            return Err(HelloError::NotHello);
        }

        let newest_of_both = prelude.protocol.min(PROTOCOL);
        let required = prelude.oldest.max(PROTOCOL_OLDEST);
        if newest_of_both < required {
            return Err(HelloError::Protocol);
        }

        let rest = frame.body.get(length..).unwrap_or_default();
        let (mut hello, _): (Hello, usize) = bincode::decode_from_slice(rest, BINCODE).map_err(not_hello)?;
        hello.advertise.retain(|address| is_address(address));
        hello.advertise.truncate(ADVERTISED_MAX);
        Ok(hello)
    }

    /// Checks whether this member accepts the client that sent the hello.
    pub(crate) fn check(
        &self,
        certificate: Option<ClusterMember>,
        local: ClusterMember,
        removed: &Removed,
    ) -> Result<(), Rejection> {
        if self.cluster != local.cluster || certificate.is_some_and(|shown| shown.cluster != local.cluster) {
            return Err(Rejection::WrongCluster { expected: local.cluster });
        }
        let shown = certificate.map(|shown| shown.id);
        if shown != Some(self.from) {
            return Err(Rejection::WrongCertificate { shown, claimed: self.from });
        }
        if self.from == local.id {
            return Err(Rejection::OwnAddress);
        }
        if self.to != local.id {
            return Err(Rejection::WrongMember { expected: local.id });
        }
        if removed.contains(&self.from) {
            return Err(Rejection::Removed);
        }
        Ok(())
    }
}

/// Checks whether the server's certificate belongs to the member `to`.
pub(crate) fn check_server(
    certificate: Option<ClusterMember>,
    local: ClusterMember,
    to: u64,
) -> Result<(), Rejection> {
    match certificate {
        Some(shown) if shown.cluster != local.cluster => {
            Err(Rejection::WrongCluster { expected: local.cluster })
        }
        Some(shown) if shown.id == to => Ok(()),
        Some(shown) if shown.id == local.id => Err(Rejection::OwnAddress),
        shown => Err(Rejection::WrongCertificate { shown: shown.map(|shown| shown.id), claimed: to }),
    }
}

fn is_address(text: &str) -> bool {
    text.len() <= ADDRESS_BYTES_MAX
        && text.chars().all(|char| char.is_ascii_graphic())
        && text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::transport::wire::frame::{Split, split};

    const LOCAL: ClusterMember = ClusterMember { cluster: 0xc1, id: 2 };

    fn hello() -> Hello {
        Hello {
            purpose: Purpose::Raft,
            cluster: 0xc1,
            from: 1,
            to: 2,
            incarnation: 7,
            advertise: vec!["10.0.0.1:2380".to_owned(), "[fd00::1]:2380".to_owned()],
            now_ms: 1_700_000_000_000,
            has_moved: true,
            running_ms: 9,
            sockets: None,
        }
    }

    fn frame(bytes: &[u8]) -> Frame {
        match split(&mut BytesMut::from(bytes), HELLO_BYTES_MAX) {
            Ok(Split::Frame(frame)) => frame,
            other => panic!("{other:?}"),
        }
    }

    fn certificate(cluster: u128, id: u64) -> Option<ClusterMember> {
        Some(ClusterMember { cluster, id })
    }

    #[test]
    fn hello_is_decoded_as_it_was_encoded_with_or_without_new_fields() {
        let mut bytes = Vec::new();
        hello().write(&mut bytes);
        assert_eq!(Hello::read(&frame(&bytes)), Ok(hello()));

        let mut later = frame(&bytes).body.to_vec();
        later.extend_from_slice(b"new fields");
        let later = Frame { kind: Kind::Hello, body: later.into() };
        assert_eq!(Hello::read(&later), Ok(hello()));
    }

    #[test]
    fn hello_without_a_common_protocol_version_is_an_error() {
        let read = |protocol, oldest| {
            let mut bytes = Vec::new();
            hello().write_as(protocol, oldest, &mut bytes);
            Hello::read(&frame(&bytes))
        };
        assert_eq!(read(9, 6), Ok(hello()), "a newer peer that still supports this version");
        assert_eq!(read(5, 1), Err(HelloError::Protocol));
        assert_eq!(read(9, 8), Err(HelloError::Protocol));
    }

    #[test]
    fn client_is_checked_by_its_certificate_and_its_hello() {
        let removed = Removed::from([5]);
        let check = |hello: Hello, certificate| hello.check(certificate, LOCAL, &removed);
        assert_eq!(check(hello(), certificate(0xc1, 1)), Ok(()));
        let wrong = Err(Rejection::WrongCluster { expected: 0xc1 });
        assert_eq!(check(Hello { cluster: 0xc2, ..hello() }, certificate(0xc1, 1)), wrong);
        assert_eq!(check(hello(), certificate(0xc2, 1)), wrong);
        let shown = |shown| Err(Rejection::WrongCertificate { shown, claimed: 1 });
        assert_eq!(check(hello(), certificate(0xc1, 3)), shown(Some(3)));
        assert_eq!(check(hello(), None), shown(None));
        assert_eq!(check(Hello { from: 2, ..hello() }, certificate(0xc1, 2)), Err(Rejection::OwnAddress));
        assert_eq!(
            check(Hello { to: 3, ..hello() }, certificate(0xc1, 1)),
            Err(Rejection::WrongMember { expected: 2 })
        );
        assert_eq!(check(Hello { from: 5, ..hello() }, certificate(0xc1, 5)), Err(Rejection::Removed));
    }

    #[test]
    fn server_is_checked_by_its_certificate() {
        assert_eq!(check_server(certificate(0xc1, 3), LOCAL, 3), Ok(()));
        assert_eq!(
            check_server(certificate(0xc2, 3), LOCAL, 3),
            Err(Rejection::WrongCluster { expected: 0xc1 })
        );
        assert_eq!(check_server(certificate(0xc1, 2), LOCAL, 3), Err(Rejection::OwnAddress));
        let wrong = |shown| Err(Rejection::WrongCertificate { shown, claimed: 3 });
        assert_eq!(check_server(certificate(0xc1, 4), LOCAL, 3), wrong(Some(4)));
        assert_eq!(check_server(None, LOCAL, 3), wrong(None));
    }

    #[test]
    fn invalid_and_excess_addresses_are_left_out() {
        let mut many = hello();
        many.advertise =
            vec!["no port".to_owned(), ":1".to_owned(), "a\n:1".to_owned(), "x".repeat(300) + ":1"];
        many.advertise.extend((0..20).map(|port| format!("host:{port}")));
        let mut bytes = Vec::new();
        many.write(&mut bytes);
        let read = Hello::read(&frame(&bytes)).unwrap().advertise;
        assert_eq!(read, (0..8).map(|port| format!("host:{port}")).collect::<Vec<_>>());
    }

    proptest! {
        #[test]
        fn invalid_bytes_do_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
            at: usize,
            value: u8,
        ) {
            let _ = Hello::read(&Frame { kind: Kind::Hello, body: bytes.into() });
            let mut written = Vec::new();
            hello().write(&mut written);
            let mut body = frame(&written).body.to_vec();
            let at = at % body.len();
            body[at] = value;
            let _ = Hello::read(&Frame { kind: Kind::Hello, body: body.into() });
        }
    }
}
