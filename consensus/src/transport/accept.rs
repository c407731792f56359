//! Accepts connections on the peer port, and identifies the member that opened each of them.
//!
//! A client counts as a member when TLS, its certificate and its hello agree. Until then its connection is pending, and
//! the number of pending connections is limited: see `pending`. The *hello* is the first frame, in which each side identifies itself.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::{StartHandshake, TlsAcceptor, TlsStream};

use super::{
    accepted::Replaced,
    certificate::{self, ClusterMember},
    connection::Connection,
    connection_status::Source,
    handshake::{Expiry, HANDSHAKE_TIMEOUT, HandshakeError},
    inbound::{self, InboundConnection, Restriction},
    incidents::Incident,
    peers::Peer,
    pending::{PendingConnection, PendingConnections, PendingLimits},
    shared::Shared,
    wire::{
        frame::Kind,
        hello::{HELLO_BYTES_MAX, Hello, HelloError, PROTOCOL, Purpose, Sockets},
        rejection::Rejection,
    },
};
use crate::panics::lock;
use crate::transport::wire::hello::PROTOCOL_OLDEST;

/// Wait after a failed accept, for example when the process has no file descriptor left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Each pending connection costs the memory of a TLS handshake for a few seconds. The replicas of a member that fails can
/// reconnect at once, and hundreds of them from behind one NAT address.
pub(crate) const PENDING_LIMITS: PendingLimits = PendingLimits { total: 2_048, per_source: 512 };

/// Accepts connections until the transport stops.
pub(crate) async fn run(shared: Arc<Shared>, listener: TcpListener, limits: PendingLimits) {
    let pending = PendingConnections::new(limits);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, address)) => {
                    let pending = pending.add(address.ip());
                    connections.spawn(serve_peer_port(shared.clone(), stream, address, pending));
                }
                Err(error) => {
                    let warning = format!("cannot accept connections on the peer port: {error}");
                    shared.log_dedup.warn("accept", &warning);
                    sleep(ACCEPT_RETRY).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = shared.stopping() => break,
        }
    }
    connections.shutdown().await;
}

async fn serve_peer_port(
    shared: Arc<Shared>,
    stream: TcpStream,
    address: SocketAddr,
    pending: PendingConnection,
) {
    serve(&shared, Client::AtPeerPort(stream), address, pending).await;
}

/// A connection before the TLS handshake.
pub(crate) enum Client {
    AtPeerPort(TcpStream),
    /// The listener of the API has read the first message.
    AtApiPort(Box<StartHandshake<TcpStream>>),
}

/// Runs the handshake with a client, and then serves its connection until that ends.
pub(crate) async fn serve(
    shared: &Arc<Shared>,
    client: Client,
    address: SocketAddr,
    mut pending: PendingConnection,
) {
    let connection = tokio::select! {
        biased;
        connection = timeout(HANDSHAKE_TIMEOUT, handshake(shared, client, address)) => connection,
        () = pending.evicted() => return,
    };
    drop(pending);
    match connection {
        Ok(Some(connection)) => inbound::serve(shared, connection).await,
        Ok(None) => {}
        Err(_) => tracing::debug!("{address}: no hello within {HANDSHAKE_TIMEOUT:?}"),
    }
}

/// Returns `None` for a client that is not accepted. The client receives the reason, if TLS with it works.
async fn handshake(shared: &Shared, client: Client, remote: SocketAddr) -> Option<InboundConnection> {
    let is_at_peer_port = matches!(client, Client::AtPeerPort(_));
    let source = remote.ip().to_canonical();
    let address = source.to_string();
    let stream = match accept_tls(shared, client).await {
        Ok(stream) => stream,
        // A port scanner or a health check.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
        Err(error) => {
            let error = HandshakeError::Tls(error);
            log_failure(shared, &address, &error);
            if error.expiry() == Some(Expiry::There) {
                shared.incidents.add(Incident::ExpiredThere(address));
            }
            return None;
        }
    };

    // Identify the client by its certificate.
    let (tcp, tls) = stream.get_ref();
    let seen = Sockets::new(remote, tcp.local_addr().ok()?);
    let certificates = tls.peer_certificates();
    let sender = ClusterMember::of_certificates(certificates);
    let restriction = if certificate::is_restricted(certificates) {
        Restriction::Certificate
    } else if sender.is_some_and(|sender| shared.is_restricted(sender.id)) {
        Restriction::Record
    } else {
        Restriction::None
    };
    let is_restricted = restriction != Restriction::None;

    let mut connection = Connection::new(stream);
    match receive_hello(shared, &mut connection, sender, is_restricted, &address).await {
        Ok((peer, Hello { purpose, incarnation, sockets, .. }, replaced)) => {
            shared.incidents.remove(&Incident::ExpiredThere(address));
            if purpose != Purpose::Probe {
                // At the API port, the address may be that of a load balancer. It counts as the peer's own if the peer sees the same
                // connection. A restricted node could lie about that, and so claim the address of the load balancer.
                let sees_same_connection = sockets.is_some_and(|sent| sent.is_same_connection(seen));
                let is_own = is_at_peer_port || (!is_restricted && sees_same_connection);
                let source = if is_own { Source::Own(source) } else { Source::Relay(source) };
                peer.update(|connections| connections.source = Some((source, Instant::now())));
            }
            Some(InboundConnection { connection, peer, purpose, incarnation, restriction, replaced })
        }
        Err(error) => {
            let client = sender.map_or(address, |sender| format!("{:016x}", sender.id));
            log_failure(shared, &client, &error);
            if let HandshakeError::Rejected(rejection) = error {
                connection.reject(&rejection).await;
            }
            None
        }
    }
}

fn log_failure(shared: &Shared, client: &str, error: &HandshakeError) {
    let warning = format!("a connection from {client} was not accepted: {error}");
    if error.is_expected() {
        return tracing::debug!("{warning}");
    }
    shared.log_dedup.warn(&format!("from {client}"), &warning);
}

async fn accept_tls(shared: &Shared, client: Client) -> io::Result<TlsStream<TcpStream>> {
    let config = shared.options.tls.borrow().server.clone();
    let stream = match client {
        Client::AtPeerPort(stream) => {
            stream.set_nodelay(true)?;
            TlsAcceptor::from(config).accept(stream).await?
        }
        Client::AtApiPort(started) => started.into_stream(config).await?,
    };
    Ok(stream.into())
}

/// Checks the hello of a client whose certificate belongs to `sender`, and answers it.
async fn receive_hello(
    shared: &Shared,
    connection: &mut Connection,
    sender: Option<ClusterMember>,
    is_restricted: bool,
    address: &str,
) -> Result<(Arc<Peer>, Hello, Replaced), HandshakeError> {
    let first = connection.reader.frame(HELLO_BYTES_MAX).await?;
    if first.kind == Kind::Rejection {
        return Err(HandshakeError::RejectedByPeer(Rejection::read(&first.body)));
    }

    let hello = Hello::read(&first).map_err(|error| match error {
        HelloError::NotHello => HandshakeError::NotPeer,
        HelloError::Protocol => {
            HandshakeError::Rejected(Rejection::Protocol { oldest: PROTOCOL_OLDEST, newest: PROTOCOL })
        }
    })?;

    let removed = shared.removed.borrow().clone();
    hello.check(sender, shared.local(), &removed).map_err(HandshakeError::Rejected)?;
    inbound::check_role(&shared.raft.roles.borrow(), hello.from, hello.purpose, is_restricted)
        .map_err(HandshakeError::Rejected)?;
    // The leader adds the nodes that answer its probes to the raft group, whose members must reach each other's peer ports.
    if hello.purpose == Purpose::Probe && shared.may_need_entry() {
        return Err(HandshakeError::Rejected(Rejection::Replica));
    }

    let peer = shared.peers.get_or_add(hello.from).ok_or(HandshakeError::Rejected(Rejection::Busy))?;
    shared.received_hello(&peer, hello.clone(), address).map_err(HandshakeError::Rejected)?;
    let replaced = lock(&shared.accepted).add(hello.from, hello.purpose).map_err(HandshakeError::Rejected)?;

    shared.hello(hello.from, hello.purpose).write(connection.writer.out());
    connection.writer.flush().await?;
    if !peer.is_connected() {
        peer.peer_connected.notify_one();
    }
    Ok((peer, hello, replaced))
}
