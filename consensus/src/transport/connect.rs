//! Opens a connection to a peer: TCP, TLS, and the exchange of *hellos*, the first frames, in which both sides identify themselves.
//!
//! [`connect`] tries the addresses of a member in turn, until that member itself answers. [`connect_entry`] serves a replica that reaches
//! no peer port. Its *entry* is an address at which the API port of some member answers, perhaps behind a load balancer.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::select_ok;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use socket2::SockRef;
use tokio::{
    net::{TcpSocket, TcpStream, lookup_host},
    sync::watch,
    time::timeout,
};
use tokio_rustls::{TlsConnector, TlsStream};

use super::{
    certificate::{ClusterMember, SERVER_NAME, is_restricted},
    connection::Connection,
    handshake::{ALPN, Expiry, HANDSHAKE_TIMEOUT, HandshakeError},
    incidents::Incident,
    options::Entry,
    peers::Peer,
    shared::{Shared, Way},
    wire::{
        frame::Kind,
        hello::{HELLO_BYTES_MAX, Hello, Purpose, Sockets, check_server},
        rejection::Rejection,
    },
};
use crate::panics::lock;

/// Time limit for the entry. A proxy adds round trips, and a load balancer may try a lost member first.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for one TCP connection. TCP repeats a lost packet after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Upper limit for the addresses that are tried for one host name.
const RESOLVED_MAX: usize = 4;

/// Size of the kernel's send buffer. It contains the bytes that the peer has not acknowledged yet, so a fast network
/// needs a large one.
const SEND_BUFFER_BYTES: usize = 512 * 1_024;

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
    pub(crate) advertise: watch::Receiver<Vec<String>>,
}

/// Watches the addresses that a hello carries, so that the owner of a connection can renew it when they change. The watch must begin before
/// the hello is sent. Otherwise a change during the handshake would reach the peer only with the next connection, which can be hours later.
fn watch_addresses(shared: &Shared) -> watch::Receiver<Vec<String>> {
    let mut advertise = shared.options.advertise.clone();
    advertise.mark_unchanged();
    advertise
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
    let mut unreachable = None;
    let mut rejected = None;

    for address in shared.addresses_of(peer.member) {
        let advertise = watch_addresses(shared);
        let handshake = timeout(HANDSHAKE_TIMEOUT, handshake(shared, peer, &address, purpose)).await;
        let error = match handshake.unwrap_or(Err(HandshakeError::Timeout)) {
            Ok((connection, incarnation)) => {
                shared.log_dedup.clear(&log_subject(peer));
                *lock(&shared.way) = Some(Way::PeerPort);
                return Ok(Established { connection, address, incarnation, advertise });
            }
            Err(error) => error,
        };

        note_failure(shared, peer, &error).await;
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

/// Connects to the member that answers at the entry.
pub(crate) async fn connect_entry(
    shared: &Shared,
    entry: &dyn Entry,
    purpose: Purpose,
) -> Option<(Arc<Peer>, Established)> {
    let subject = "to the entry";
    let reason = match timeout(ENTRY_TIMEOUT, entry_handshake(shared, entry, purpose)).await {
        Ok(Ok(connected)) => {
            shared.log_dedup.clear(subject);
            *lock(&shared.way) = Some(Way::Entry);
            return Some(connected);
        }
        Ok(Err(error)) if error.is_expected() => return None,
        Ok(Err(error)) => {
            note_cause(shared, &error);
            error.to_string()
        }
        Err(_) => format!("no answer within {ENTRY_TIMEOUT:?}"),
    };
    shared.log_dedup.warn(subject, &format!("cannot connect to the cluster at {entry}: {reason}"));
    None
}

/// Runs TCP, TLS and the hellos at the entry. Only the certificate of the server tells which member has answered.
async fn entry_handshake(
    shared: &Shared,
    entry: &dyn Entry,
    purpose: Purpose,
) -> Result<(Arc<Peer>, Established), HandshakeError> {
    let stream = entry.connect().await.map_err(HandshakeError::Tcp)?;
    let sockets = Sockets::new(
        stream.local_addr().map_err(HandshakeError::Tcp)?,
        stream.peer_addr().map_err(HandshakeError::Tcp)?,
    );
    let mut config = ClientConfig::clone(&shared.options.tls.borrow().client);
    config.alpn_protocols = vec![ALPN.to_vec()];
    let (mut connection, server) = start_tls(stream, Arc::new(config), entry.server_name(), purpose).await?;

    let member = server.ok_or(HandshakeError::NotPeer)?.id;
    check_server(server, shared.local(), member).map_err(HandshakeError::Rejected)?;
    // A certificate stays valid after its member was removed or restricted.
    if member == shared.options.member
        || shared.is_restricted(member)
        || shared.removed.borrow().contains(&member)
    {
        return Err(HandshakeError::NotPeer);
    }

    let peer = shared.peers.get_or_add(member).ok_or(HandshakeError::Rejected(Rejection::Busy))?;
    let advertise = watch_addresses(shared);
    let hello = Hello { sockets: Some(sockets), ..shared.hello(member, purpose) };
    let address = entry.to_string();
    match exchange_hellos(shared, &peer, &mut connection, hello, &address).await {
        Ok(incarnation) => Ok((peer, Established { connection, address, incarnation, advertise })),
        Err(error) => {
            note_failure(shared, &peer, &error).await;
            Err(error)
        }
    }
}

/// Whether the peer port of one of these members accepts TCP connections. All are tried at once.
pub(crate) async fn reaches_any(shared: &Shared, members: &[u64]) -> bool {
    let addresses: Vec<String> = members.iter().flat_map(|member| shared.addresses_of(*member)).collect();
    let attempts: Vec<_> = addresses.iter().map(|address| Box::pin(connect_tcp(shared, address))).collect();
    !attempts.is_empty() && select_ok(attempts).await.is_ok()
}

/// Like `note_cause`, and also reacts to a rejection by the peer.
async fn note_failure(shared: &Shared, peer: &Peer, error: &HandshakeError) {
    note_cause(shared, error);
    if let HandshakeError::RejectedByPeer(rejection) = error {
        // The certificate was checked before, so this answer comes from the peer itself.
        shared.rejected(peer.member, rejection).await;
    }
}

/// Notes a failure that only an operator can remove: it slows down further attempts, or becomes an incident.
fn note_cause(shared: &Shared, error: &HandshakeError) {
    // A node that has a leader is not rejected by the cluster, but only by one address.
    if error.is_lasting() && shared.raft.roles.borrow().leader.is_none() {
        shared.rejection.note();
    }
    if error.expiry() == Some(Expiry::Here) {
        shared.incidents.add(Incident::ExpiredHere);
    }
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
    let stream = connect_tcp(shared, address).await.map_err(HandshakeError::Tcp)?;
    let config = shared.options.tls.borrow().client.clone();
    let (mut connection, server) = start_tls(stream, config, SERVER_NAME, purpose).await?;
    if let Err(rejection) = check_server(server, shared.local(), peer.member) {
        connection.reject(&rejection).await;
        return Err(HandshakeError::Rejected(rejection));
    }
    let incarnation =
        exchange_hellos(shared, peer, &mut connection, shared.hello(peer.member, purpose), address).await?;
    Ok((connection, incarnation))
}

/// Returns the connection, and the member in the certificate of the server.
async fn start_tls(
    stream: TcpStream,
    config: Arc<ClientConfig>,
    name: &str,
    purpose: Purpose,
) -> Result<(Connection, Option<ClusterMember>), HandshakeError> {
    tune(&stream, purpose).map_err(HandshakeError::Tcp)?;
    let name = ServerName::try_from(name.to_owned())
        .map_err(|error| HandshakeError::Tls(io::Error::other(error)))?;
    let stream = TlsConnector::from(config).connect(name, stream).await.map_err(HandshakeError::Tls)?;
    let certificates = stream.get_ref().1.peer_certificates();
    // A restricted node must not become the source of a log.
    let server =
        if is_restricted(certificates) { None } else { ClusterMember::of_certificates(certificates) };
    Ok((Connection::new(TlsStream::from(stream)), server))
}

/// Returns the incarnation of the peer.
async fn exchange_hellos(
    shared: &Shared,
    peer: &Peer,
    connection: &mut Connection,
    own: Hello,
    address: &str,
) -> Result<u64, HandshakeError> {
    let member = peer.member;
    own.write(connection.writer.out());
    connection.writer.flush().await?;

    let answer = connection.reader.frame(HELLO_BYTES_MAX).await?;
    if answer.kind == Kind::Rejection {
        return Err(HandshakeError::RejectedByPeer(Rejection::read(&answer.body)));
    }
    let hello = Hello::read(&answer).map_err(|_| HandshakeError::NotPeer)?;
    let is_expected =
        hello.from == member && hello.to == shared.options.member && hello.cluster == shared.options.cluster;
    if !is_expected {
        return Err(HandshakeError::NotPeer);
    }

    let incarnation = hello.incarnation;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    shared.received_hello(peer, hello, host).map_err(HandshakeError::Rejected)?;

    shared.rejection.clear();
    Ok(incarnation)
}

async fn connect_tcp(shared: &Shared, address: &str) -> io::Result<TcpStream> {
    let resolved =
        timeout(CONNECT_TIMEOUT, lookup_host(address)).await.map_err(|_| io::ErrorKind::TimedOut)??;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in resolved.take(RESOLVED_MAX) {
        match timeout(CONNECT_TIMEOUT, connect_with_priority(address, shared.options.socket_priority)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}

/// Opens a TCP connection whose packets have this `SO_PRIORITY`.
pub async fn connect_with_priority(address: SocketAddr, priority: u32) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };

    // Only a node that enforces nothing lacks the capability for this.
    let _ = SockRef::from(&socket).set_priority(priority);
    socket.connect(address).await
}

fn tune(stream: &TcpStream, purpose: Purpose) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES)?;
    if matches!(purpose, Purpose::Follow { .. }) {
        socket.set_tcp_user_timeout(Some(ACKNOWLEDGE_TIMEOUT))?;
    }
    // The transport batches its writes; the kernel must not delay them.
    stream.set_nodelay(true)
}
