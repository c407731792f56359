//! Connects to a peer: tries its addresses in turn until the peer itself answers.

use std::{io, net::SocketAddr, time::Duration};

use rustls_pki_types::ServerName;
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{TlsConnector, TlsStream};

use super::{
    certificate::{ClusterMember, SERVER_NAME},
    connection::Connection,
    handshake::{Expiry, HANDSHAKE_TIMEOUT, HandshakeError},
    incidents::Incident,
    peers::Peer,
    shared::Shared,
    wire::{
        frame::Kind,
        hello::{HELLO_BYTES_MAX, Hello, Purpose, check_server},
        rejection::Rejection,
    },
};

/// Time limit for one TCP connection. TCP repeats a lost packet after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Upper limit for the addresses that are tried for one host name.
const RESOLVED_MAX: usize = 4;

/// Size of the kernel's send buffer. It contains the bytes that the peer has not acknowledged yet, so a fast network
/// needs a large one.
const SEND_BUFFER_BYTES: u32 = 512 * 1_024;

/// Upper limit for the bytes in the send buffer that the kernel has not sent yet. Heartbeats wait behind them: half a
/// second on a link of 1 Mbit/s.
const UNSENT_BYTES: u32 = 64 * 1_024;

/// A replica leaves a member that does not acknowledge sent bytes for this long. Its clients read and write through that member, and
/// a keepalive arrives only every few seconds or minutes.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that is ready for use.
pub(crate) struct Established {
    pub(crate) connection: Connection,
    /// The address at which the peer answered.
    pub(crate) address: String,
    /// The process that answered.
    pub(crate) incarnation: u64,
}

/// Why there is no connection to a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("its address is not known")]
    NoAddress,
    #[error("cannot connect {0}")]
    Unreachable(String),
    /// At every address, another member answers or the peer rejects this member. Only an operator can change that.
    #[error("cannot connect {0}")]
    Rejected(String),
}

/// Connects to the first address at which the peer answers.
pub(crate) async fn connect(
    shared: &Shared,
    peer: &Peer,
    purpose: Purpose,
) -> Result<Established, ConnectError> {
    let (mut unreachable, mut rejected) = (None, None);
    for address in shared.addresses_of(peer.member) {
        let handshake = timeout(HANDSHAKE_TIMEOUT, handshake(shared, peer, &address, purpose)).await;
        let error = match handshake.unwrap_or(Err(HandshakeError::Timeout)) {
            Ok((connection, incarnation)) => {
                shared.log_dedup.clear(&log_subject(peer));
                return Ok(Established { connection, address, incarnation });
            }
            Err(error) => error,
        };
        if error.expiry() == Some(Expiry::Here) {
            shared.incidents.add(Incident::ExpiredHere);
        }
        if let HandshakeError::RejectedByPeer(rejection) = &error {
            // The certificate was checked before, so this answer comes from the peer itself.
            shared.rejected(peer.member, rejection).await;
        }
        let reason = format!("at {address}: {error}");
        if error.is_expected() {
            tracing::debug!("cannot connect to member {:016x} {reason}", peer.member);
        } else {
            log_failure(shared, peer, &reason);
        }
        match error.rejection() {
            None | Some(Rejection::Busy) => unreachable = Some(reason),
            Some(_) => rejected = Some(reason),
        }
    }
    Err(match (unreachable, rejected) {
        // The peer may be at the address that did not answer.
        (Some(reason), _) => ConnectError::Unreachable(reason),
        (None, Some(reason)) => ConnectError::Rejected(reason),
        (None, None) => ConnectError::NoAddress,
    })
}

pub(crate) fn log_failure(shared: &Shared, peer: &Peer, reason: &str) {
    let warning = format!("cannot connect to member {:016x} {reason}", peer.member);
    shared.log_dedup.warn(&log_subject(peer), &warning);
}

fn log_subject(peer: &Peer) -> String {
    format!("to {:016x}", peer.member)
}

/// Returns the connection, and the incarnation of the peer.
async fn handshake(
    shared: &Shared,
    peer: &Peer,
    address: &str,
    purpose: Purpose,
) -> Result<(Connection, u64), HandshakeError> {
    let member = peer.member;
    let stream = connect_tcp(address).await.map_err(HandshakeError::Tcp)?;
    if matches!(purpose, Purpose::Follow { .. }) {
        let timeout = Some(ACKNOWLEDGE_TIMEOUT);
        SockRef::from(&stream).set_tcp_user_timeout(timeout).map_err(HandshakeError::Tcp)?;
    }
    let connector = TlsConnector::from(shared.options.tls.borrow().client.clone());
    let name =
        ServerName::try_from(SERVER_NAME).map_err(|error| HandshakeError::Tls(io::Error::other(error)))?;
    let stream = connector.connect(name, stream).await.map_err(HandshakeError::Tls)?;
    let server = ClusterMember::of_certificates(stream.get_ref().1.peer_certificates());
    let mut connection = Connection::new(TlsStream::from(stream));
    if let Err(rejection) = check_server(server, shared.local(), member) {
        connection.reject(&rejection).await;
        return Err(HandshakeError::Rejected(rejection));
    }
    let oldest = *shared.options.oldest_protocol.borrow();
    shared.hello(member, purpose).write(oldest, connection.writer.out());
    connection.writer.flush().await?;
    let answer = connection.reader.frame(HELLO_BYTES_MAX).await?;
    if answer.kind == Kind::Rejection {
        return Err(HandshakeError::RejectedByPeer(Rejection::read(&answer.body)));
    }
    let hello = Hello::read(&answer, oldest).map_err(|_| HandshakeError::NotPeer)?;
    if hello.from != member || hello.to != shared.options.member || hello.cluster != shared.options.cluster {
        return Err(HandshakeError::NotPeer);
    }
    let incarnation = hello.incarnation;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    shared.received_hello(peer, hello, host).map_err(HandshakeError::Rejected)?;
    Ok((connection, incarnation))
}

async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let resolved =
        timeout(CONNECT_TIMEOUT, lookup_host(address)).await.map_err(|_| io::ErrorKind::TimedOut)??;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in resolved.take(RESOLVED_MAX) {
        match timeout(CONNECT_TIMEOUT, connect_to(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}

async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    let stream = socket.connect(address).await?;
    // The transport batches its writes; the kernel must not delay them.
    stream.set_nodelay(true)?;
    Ok(stream)
}
