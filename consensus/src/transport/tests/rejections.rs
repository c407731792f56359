//! Members reject wrong peers, and both sides log the reason.

use futures_util::FutureExt;

use super::{
    hostile::{accept, connect_with, hello},
    *,
};
use crate::transport::{
    OutboundState,
    wire::frame::{self, FRAME_BYTES_MAX, Kind},
    wire::hello::{Hello, Purpose},
    wire::rejection::Rejection,
};

/// Waits until a member reports that its connection to a peer was rejected for this reason.
async fn wait_for_rejection(member: &Member, to: u64, reason: &str) {
    member
        .wait_until(to, |peer| match &peer.outbound {
            OutboundState::Rejected { reason: shown } => shown.contains(reason),
            _ => false,
        })
        .await;
}

/// Sends a hello and returns the rejection.
async fn rejection(address: SocketAddr, tls: &PeerTls, hello: Hello) -> Rejection {
    let (_connection, answer) = connect_with(address, tls, &hello).await;
    assert_eq!(answer.kind, Kind::Rejection);
    Rejection::read(&answer.body)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_two_clusters_reject_each_other() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let other = Spec { cluster: 0xc2, tls: authority.tls(0xc2, 2), ..Spec::new(&authority, 2) };
    let other = other.start().await;
    one.set_addresses(&[(2, other.address)]);
    wait_for_rejection(
        &one,
        2,
        "another cluster: the rejecting member belongs to 000000000000000000000000000000c1",
    )
    .await;

    // Hello and certificate must both name the cluster.
    let wrong = Rejection::WrongCluster { expected: CLUSTER };
    let wrong_certificate = authority.tls(0xc2, 2);
    assert_eq!(rejection(one.address, &wrong_certificate, hello(2, 1, Purpose::Raft)).await, wrong);
    let certificate = authority.tls(CLUSTER, 2);
    let wrong_hello = Hello { cluster: 0xc2, ..hello(2, 1, Purpose::Snapshot) };
    assert_eq!(rejection(one.address, &certificate, wrong_hello).await, wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_of_another_authority_is_rejected() {
    let one = Spec::new(&Authority::new(), 1).start().await;
    let other = Spec::new(&Authority::new(), 2).start().await;
    one.set_addresses(&[(2, other.address)]);
    other.set_addresses(&[(1, one.address)]);
    let failed = |peer: &crate::transport::PeerConnections| matches!(&peer.outbound, OutboundState::Connecting { failure: Some(reason) } if reason.contains("; the other side shows no certificate of this cluster"));
    one.wait_until(2, failed).await;
    other.wait_until(1, failed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_member_at_an_address_is_rejected() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let two = Spec::new(&authority, 2).start().await;
    // The address of member 3 is that of member 2, and the address of member 4 is that of this member.
    one.set_addresses(&[(3, two.address), (4, one.address)]);
    wait_for_rejection(&one, 3, "belongs to member 0000000000000002, not to 0000000000000003").await;
    wait_for_rejection(&one, 4, "the connecting member's own").await;

    let tls = authority.tls(CLUSTER, 2);
    let to_another = hello(2, 3, Purpose::Raft);
    assert_eq!(rejection(one.address, &tls, to_another).await, Rejection::WrongMember { expected: 1 });
    let from_another = hello(3, 1, Purpose::Raft);
    let shown = Rejection::WrongCertificate { shown: Some(2), claimed: 3 };
    assert_eq!(rejection(one.address, &tls, from_another).await, shown);
    let own = authority.tls(CLUSTER, 1);
    assert_eq!(rejection(one.address, &own, hello(1, 1, Purpose::Raft)).await, Rejection::OwnAddress);
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_server_receives_the_reason() {
    let authority = Authority::new();
    let listener = bind().await;
    let one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(3, listener.local_addr().unwrap())]);
    let (stream, _) = listener.accept().await.unwrap();
    let tls = authority.tls(CLUSTER, 2);
    let stream = tokio_rustls::TlsAcceptor::from(tls.server).accept(stream).await.unwrap();
    let mut connection = crate::transport::connection::Connection::new(tokio_rustls::TlsStream::from(stream));
    let first = connection.reader.frame(FRAME_BYTES_MAX).await.unwrap();
    assert_eq!(first.kind, Kind::Rejection);
    assert_eq!(Rejection::read(&first.body), Rejection::WrongCertificate { shown: Some(2), claimed: 3 });
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_is_rejected_at_once_and_later() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    two.send_until_received(&mut one, 1).await;
    let transport = two.transport.status();
    assert_eq!(transport.removal_reported().now_or_never(), None);

    one.removed.send_replace(Removed::from([2]));
    timeout(TIMEOUT, transport.removal_reported()).await.expect("no report in time");
    wait_for_rejection(&two, 1, "the connecting member was removed").await;
    assert!(
        eventually(|| !one.transport.status().connections().contains_key(&2)).await,
        "it is no longer a peer"
    );
    assert_eq!(one.transport.status().removal_reported().now_or_never(), None);

    let tls = authority.tls(CLUSTER, 2);
    for purpose in [Purpose::Raft, Purpose::Snapshot] {
        assert_eq!(rejection(one.address, &tls, hello(2, 1, purpose)).await, Rejection::Removed);
    }
    one.send(2, status_report(9));
    assert!(!one.transport.status().connections().contains_key(&2), "not even if raft still sends to it");
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_protocol_version_is_rejected_with_the_supported_ones() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);
    let mut connection = hostile::connect(one.address, &tls).await;
    // A hello of a later version: magic, newest protocol 9, oldest 7, unknown fields.
    frame::write_body(connection.writer.out(), Kind::Hello, b"APPLPEER\x09\x07tomorrow");
    connection.writer.flush().await.unwrap();
    let answer = connection.reader.frame(FRAME_BYTES_MAX).await.unwrap();
    assert_eq!(answer.kind, Kind::Rejection);
    assert_eq!(Rejection::read(&answer.body), Rejection::Protocol { oldest: 6, newest: 6 });
}

#[tokio::test]
async fn process_that_has_run_longer_replaces_a_copy() {
    let _clock = StoppedClock::new();
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);
    let copy = hello(2, 1, Purpose::Raft);
    let (_copy, answer) = connect_with(one.address, &tls, &copy).await;
    assert_eq!(answer.kind, Kind::Hello);
    one.wait_until(2, |peer| peer.inbound).await;
    let real = Hello { incarnation: 2, running_ms: 3_600_000, ..copy.clone() };
    let (_real, answer) = connect_with(one.address, &tls, &real).await;
    assert_eq!(answer.kind, Kind::Hello);
    one.wait_until(2, |peer| peer.inbound).await;
    assert_eq!(rejection(one.address, &tls, copy).await, Rejection::Superseded);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_address_is_tried_after_a_rejection() {
    let authority = Authority::new();
    let mut one = Spec::new(&authority, 1).start().await;
    let two = Spec::new(&authority, 2).start().await;
    let mut three = Spec::new(&authority, 3).start().await;
    // Another member uses the first address now.
    let addresses = vec![two.address.to_string(), three.address.to_string()];
    one.addresses.send_replace(Addresses::from([(3, addresses)]));
    one.send_until_received(&mut three, 1).await;
    let listener = bind().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap()), (3, three.address)]);
    let _connection = accept(&listener, &authority.tls(CLUSTER, 2), 2).await;
}
