//! A peer with a valid certificate that sends invalid data.

use std::{io, time::Duration};

use futures_util::FutureExt;
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::*;
use crate::transport::{
    connection::Connection,
    queue::QUEUE_BYTES_MAX,
    wire::frame::{self, FRAME_BYTES_MAX, Kind},
    wire::hello::{Hello, Purpose},
    wire::rejection::Rejection,
};

/// The hello of a member that the test imitates.
pub(super) fn hello(from: u64, to: u64, purpose: Purpose) -> Hello {
    Hello {
        purpose,
        cluster: CLUSTER,
        from,
        to,
        incarnation: 1,
        advertise: Vec::new(),
        now_ms: 0,
        has_moved: false,
        running_ms: 0,
        sockets: None,
    }
}

/// Connects to a member, and sends nothing yet.
pub(super) async fn connect(address: SocketAddr, tls: &PeerTls) -> Connection {
    let stream = TcpStream::connect(address).await.unwrap();
    let name = ServerName::try_from(SERVER_NAME).unwrap();
    let stream = TlsConnector::from(tls.client.clone()).connect(name, stream).await.unwrap();
    Connection::new(TlsStream::from(stream))
}

/// Connects, sends a hello, and returns the answer.
pub(super) async fn connect_with(
    address: SocketAddr,
    tls: &PeerTls,
    hello: &Hello,
) -> (Connection, frame::Frame) {
    let mut connection = connect(address, tls).await;
    let answer = greet(&mut connection, hello).await;
    (connection, answer)
}

/// Sends a hello, and returns the answer.
pub(super) async fn greet(connection: &mut Connection, hello: &Hello) -> frame::Frame {
    hello.write(connection.writer.out());
    connection.writer.flush().await.unwrap();
    connection.reader.frame(FRAME_BYTES_MAX).await.unwrap()
}

/// Accepts one connection and answers its hello.
pub(super) async fn accept(listener: &TcpListener, tls: &PeerTls, member: u64) -> Connection {
    let (mut connection, received) = receive_hello(listener, tls).await;
    hello(member, received.from, received.purpose).write(connection.writer.out());
    connection.writer.flush().await.unwrap();
    connection
}

/// Accepts one connection and reads its hello.
pub(super) async fn receive_hello(listener: &TcpListener, tls: &PeerTls) -> (Connection, Hello) {
    let (stream, _) = listener.accept().await.unwrap();
    let stream = TlsAcceptor::from(tls.server.clone()).accept(stream).await.unwrap();
    let mut connection = Connection::new(TlsStream::from(stream));
    let received = Hello::read(&connection.reader.frame(FRAME_BYTES_MAX).await.unwrap()).unwrap();
    (connection, received)
}

/// Waits until the other side closes the connection.
pub(super) async fn wait_until_closed(mut connection: Connection) {
    let closed = async { while connection.reader.frame(FRAME_BYTES_MAX).await.is_ok() {} };
    timeout(TIMEOUT, closed).await.expect("not closed in time");
}

pub(super) async fn wait_until_closed_tcp(mut stream: TcpStream) {
    let mut discarded = [0; 1_024];
    let closed = async { while stream.read(&mut discarded).await.is_ok_and(|read| read > 0) {} };
    timeout(TIMEOUT, closed).await.expect("not closed in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_hello_ends_only_its_connection() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);

    // No TLS.
    let mut stream = TcpStream::connect(one.address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    wait_until_closed_tcp(stream).await;
    // TLS, then: no frame, a frame that is too large, another kind of frame, a hello with an invalid body.
    let mut no_hello = Vec::new();
    frame::write_body(&mut no_hello, Kind::Message, b"message");
    let mut invalid_hello = Vec::new();
    frame::write_body(&mut invalid_hello, Kind::Hello, b"hello");
    let mut large = Vec::new();
    frame::write_body(&mut large, Kind::Hello, &[0; 9_000]);
    large.truncate(frame::HEADER_BYTES);
    for invalid in [&b"GET / HTTP/1.1\r\n\r\n"[..], &large, &no_hello, &invalid_hello] {
        let mut connection = connect(one.address, &tls).await;
        connection.writer.out().extend_from_slice(invalid);
        connection.writer.flush().await.unwrap();
        wait_until_closed(connection).await;
    }
    // TLS without a certificate.
    let stream = TcpStream::connect(one.address).await.unwrap();
    let anonymous =
        rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates({
                let mut trusted = RootCertStore::empty();
                trusted.add(authority.certificate.clone()).unwrap();
                trusted
            })
            .with_no_client_auth();
    let name = ServerName::try_from(SERVER_NAME).unwrap();
    if let Ok(mut stream) = TlsConnector::from(Arc::new(anonymous)).connect(name, stream).await {
        let refused: io::Result<usize> = stream.read(&mut [0; 16]).await;
        assert!(refused.is_err(), "{refused:?}");
    }

    let (_connection, answer) = connect_with(one.address, &tls, &hello(2, 1, Purpose::Raft)).await;
    assert_eq!(answer.kind, Kind::Hello, "a member can still connect");
    assert!(one.inputs.try_recv().is_none(), "raft received nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_payload_ends_only_its_connection() {
    let authority = Authority::new();
    let mut one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);
    let mut chunk = Vec::new();
    frame::write_body(&mut chunk, Kind::Chunk, b"out of place");
    let mut body = Vec::new();
    frame::write_body(&mut body, Kind::Message, &[0xff; 40]);
    let mut other_member = Vec::new();
    let from_another = Payload::Message(message(raft::eraftpb::MessageType::MsgHeartbeat, 3, 1));
    crate::transport::wire::payload::write(&mut other_member, &from_another).unwrap();
    let mut damaged = body.clone();
    damaged[12] ^= 1;
    for invalid in [chunk, body, other_member, damaged, vec![0xff; 64]] {
        let (mut connection, answer) = connect_with(one.address, &tls, &hello(2, 1, Purpose::Raft)).await;
        assert_eq!(answer.kind, Kind::Hello);
        crate::transport::wire::payload::write(connection.writer.out(), &status_report(7)).unwrap();
        connection.writer.out().extend_from_slice(&invalid);
        crate::transport::wire::payload::write(connection.writer.out(), &status_report(8)).unwrap();
        connection.writer.flush().await.unwrap();
        wait_until_closed(connection).await;
        one.receive_status(7).await;
        assert!(one.inputs.try_recv().is_none(), "payloads after an invalid one are ignored");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_frame_ends_the_connection() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);
    let mut whole = Vec::new();
    frame::write_body(&mut whole, Kind::Message, &[0; 1_000]);
    let mut before = connect(one.address, &tls).await;
    let (mut after, _) = connect_with(one.address, &tls, &hello(2, 1, Purpose::Raft)).await;
    for connection in [&mut before, &mut after] {
        connection.writer.out().extend_from_slice(&whole[..500]);
        connection.writer.flush().await.unwrap();
    }
    let silent = TcpStream::connect(one.address).await.unwrap();
    tokio::join!(wait_until_closed(before), wait_until_closed(after), wait_until_closed_tcp(silent));
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_to_a_silent_peer_is_replaced() {
    let (one, listener, tls) = member_and_test_peer().await;
    let first = accept(&listener, &tls, 2).await;
    one.wait_until(2, |peer| matches!(peer.outbound, crate::transport::OutboundState::Connected { .. }))
        .await;
    // The second connection comes while the first one is still open.
    let second = timeout(TIMEOUT, accept(&listener, &tls, 2)).await.expect("no second connection");
    drop((first, second));
}

#[tokio::test]
async fn peer_that_reads_nothing_uses_limited_memory() {
    let _clock = StoppedClock::new();
    let (mut one, listener, tls) = member_and_test_peer().await;
    let _unread = accept(&listener, &tls, 2).await;
    one.wait_until(2, |peer| matches!(peer.outbound, crate::transport::OutboundState::Connected { .. }))
        .await;
    let mut index = 0;
    for _ in 0..8 {
        for _ in 0..100 {
            one.send(2, append(1, 2, index, 256 * 1_024));
            one.send(2, status_report(index));
            let id = crate::message::ProposalId::from_bytes(&[1; 24]).unwrap();
            one.send(2, Payload::Propose { id, command: vec![0; 64 * 1_024] });
            index += 1;
        }
        let connections = one.connections(2);
        assert!(connections.queued_bytes <= QUEUE_BYTES_MAX, "{connections:?}");
        tokio::task::yield_now().await;
    }
    let connections = one.connections(2);
    assert!(connections.dropped > 300 && connections.queued_bytes > 8 << 20, "{connections:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn urgent_payload_is_sent_before_waiting_appends() {
    let authority = Authority::new();
    let socket = TcpSocket::new_v4().unwrap();
    // Payloads in the peer's receive buffer cannot be overtaken, so it is small here.
    socket.set_recv_buffer_size(64 * 1_024).unwrap();
    socket.bind(unused_address()).unwrap();
    let listener = socket.listen(16).unwrap();
    let mut one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);
    let Connection { mut reader, mut writer } = accept(&listener, &authority.tls(CLUSTER, 2), 2).await;
    let keepalives = tokio::spawn(async move { writer.send_keepalives().await });
    for index in 0..224 {
        one.send(2, append(1, 2, index, 64 * 1_024));
    }
    // Waits until all buffers are full.
    let mut queued = usize::MAX;
    while queued != one.connections(2).queued_bytes {
        queued = one.connections(2).queued_bytes;
        sleep(Duration::from_millis(200)).await;
    }
    one.send(2, status_report(1));
    let mut before = 0;
    loop {
        let frame = timeout(TIMEOUT, reader.frame(FRAME_BYTES_MAX)).await.expect("a frame").unwrap();
        match frame.kind {
            Kind::Status => break,
            Kind::Message => before += 1,
            _ => {}
        }
    }
    // The receive buffer, one write and the unsent bytes in the kernel: half a megabyte together.
    assert!(before < 8, "{before} of 224 appends of 64 KiB came first");
    keepalives.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_is_reported_on_an_open_connection() {
    let (one, listener, tls) = member_and_test_peer().await;
    let transport = one.transport.status();
    let mut connection = accept(&listener, &tls, 2).await;
    assert_eq!(transport.removal_reported().now_or_never(), None);
    Rejection::Removed.write(connection.writer.out());
    connection.writer.flush().await.unwrap();
    timeout(TIMEOUT, transport.removal_reported()).await.expect("no report in time");
}
