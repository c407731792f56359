//! Tests that members exchange messages in the right order, also after restarts and changes of addresses.

use raft::eraftpb::MessageType;

use super::*;
use crate::{
    message::ProposalId,
    message::Refusal,
    transport::{connection_status::OutboundState, queue::QUEUE_BYTES_MAX},
};

fn id(number: u8) -> ProposalId {
    ProposalId::from_bytes(&[number; ProposalId::BYTES]).unwrap()
}

fn is_connected(peer: &crate::transport::PeerConnections) -> bool {
    matches!(peer.outbound, OutboundState::Connected { .. }) && peer.inbound
}

#[tokio::test(flavor = "multi_thread")]
async fn member_receives_messages_and_proposals_of_another_member() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    one.send_until_received(&mut two, 1).await;
    two.send_until_received(&mut one, 2).await;

    one.send(2, Payload::Message(message(MessageType::MsgHeartbeat, 1, 2)));
    one.send(2, append(1, 2, 7, 100));
    one.send(2, Payload::Propose { id: id(9), command: b"a=1".to_vec() });
    let received = [two.receive().await, two.receive().await, two.receive().await];
    let kinds = received.map(|incoming| match (incoming.from, incoming.payload) {
        (1, IncomingPayload::Message(message)) => format!("{:?} {}", message.msg_type, message.index),
        (1, IncomingPayload::Propose { id: same, command }) => format!("{} {command:?}", same == id(9)),
        other => format!("{other:?}"),
    });
    assert_eq!(kinds, ["MsgHeartbeat 0", "MsgAppend 7", "true [97, 61, 49]"]);

    // The sender counts a frame after it was sent. The receiver may get the frame before that.
    one.wait_until(2, |peer| is_connected(peer) && peer.sent >= 3).await;
    let connections = one.connections(2);
    assert!(connections.sent_bytes > 100, "{connections:?}");
    assert!(connections.clock_ms.is_some_and(|clock| clock > 1_700_000_000_000), "{connections:?}");
}

#[tokio::test]
async fn heartbeat_is_sent_before_a_backlog_of_100_megabytes() {
    let _clock = StoppedClock::new();
    let authority = Authority::new();
    // The peer's port is open, but no process accepts connections yet.
    let listener = bind().await;
    let mut one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);
    one.wait_until(2, |peer| {
        matches!(peer.outbound, OutboundState::NoAddress | OutboundState::Connecting { .. })
    })
    .await;
    for index in 0..400 {
        one.send(2, append(1, 2, index, 256 * 1_024));
    }
    one.send(2, Payload::Message(message(MessageType::MsgHeartbeat, 1, 2)));
    let queued = one.connections(2).queued_bytes;
    assert!((8 << 20..QUEUE_BYTES_MAX).contains(&queued), "{queued}");

    let two = Spec { listener: Some(listener), ..Spec::new(&authority, 2) };
    let mut two = two.start().await;
    let first = two.receive().await;
    let IncomingPayload::Message(first) = first.payload else { panic!("{first:?}") };
    assert_eq!(first.msg_type, MessageType::MsgHeartbeat);
    let second = two.receive().await;
    let IncomingPayload::Message(second) = second.payload else { panic!("{second:?}") };
    assert_eq!((second.msg_type, second.index), (MessageType::MsgAppend, 0), "then the backlog in its order");
    one.wait_for_unreachable(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_an_unreachable_leader_is_refused_at_once() {
    let authority = Authority::new();
    let mut one = Spec::new(&authority, 1).start().await;
    // The socket does not listen, and keeps other tests from taking its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(unused_address()).unwrap();
    one.set_addresses(&[(2, closed.local_addr().unwrap())]);
    one.send(2, Payload::Propose { id: id(1), command: vec![0; 100] });
    let incoming = one.receive().await;
    let IncomingPayload::Refused { id: refused, refusal: Refusal::NoLeader } = incoming.payload else {
        panic!("{incoming:?}");
    };
    assert_eq!((incoming.from, refused), (2, id(1)));
    one.wait_for_unreachable(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_member_refuses_requests_and_drops_messages() {
    let authority = Authority::new();
    let mut two = Spec { inputs_max: 1, ..Spec::new(&authority, 2) }.start().await;
    // This fills the queue of raft.
    two.raft.unreachable(9);
    let mut one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(2, two.address)]);
    two.set_addresses(&[(1, one.address)]);
    one.wait_until(2, is_connected).await;
    two.wait_until(1, is_connected).await;

    one.send(2, append(1, 2, 1, 100));
    one.send(2, Payload::Propose { id: id(3), command: vec![0; 100] });
    let incoming = one.receive().await;
    let IncomingPayload::Refused { id: refused, refusal: Refusal::Busy } = incoming.payload else {
        panic!("{incoming:?}");
    };
    assert_eq!(refused, id(3));
    two.wait_until(1, |peer| peer.dropped >= 2).await;

    two.wait_for_unreachable(9).await;
    one.send_until_received(&mut two, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_is_found_at_its_new_address() {
    let authority = Authority::new();
    let mut one = Spec::new(&authority, 1).start().await;
    let mut two = Spec::new(&authority, 2).start().await;
    one.set_addresses(&[(2, two.address)]);
    one.send_until_received(&mut two, 1).await;
    two.transport.stop().await;

    // Member 2 starts at a new address that member 1 does not know. It connects to member 1 and advertises the address.
    let listener = bind().await;
    let advertise = watch::Sender::new(vec![listener.local_addr().unwrap().to_string()]);
    let moved = Spec { incarnation: 2, listener: Some(listener), advertise, ..Spec::new(&authority, 2) };
    let mut moved = moved.start().await;
    moved.set_addresses(&[(1, one.address)]);
    one.send_until_received(&mut moved, 2).await;
    moved.transport.stop().await;

    let mut again = Spec { incarnation: 3, ..Spec::new(&authority, 2) }.start().await;
    one.set_addresses(&[(2, again.address)]);
    one.send_until_received(&mut again, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn address_that_changes_during_the_handshake_is_announced() {
    let authority = Authority::new();
    let listener = bind().await;
    let tls = authority.tls(CLUSTER, 2);
    let spec = Spec::new(&authority, 1);
    let advertise = spec.advertise.clone();
    let one = spec.start().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);

    let (mut connection, first) = hostile::receive_hello(&listener, &tls).await;
    advertise.send_replace(vec![one.address.to_string()]);
    hostile::hello(2, 1, first.purpose).write(connection.writer.out());
    connection.writer.flush().await.unwrap();

    // Without keepalives, the member would soon connect again for that reason.
    tokio::spawn(async move { connection.writer.send_keepalives().await });
    let (_, second) =
        timeout(TIMEOUT, hostile::receive_hello(&listener, &tls)).await.expect("a new connection");
    assert_eq!(second.advertise, [one.address.to_string()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_member_announces_its_new_address() {
    let authority = Authority::new();
    let one = Spec::new(&authority, 1).start().await;
    let spec = Spec::new(&authority, 2);
    let advertise = spec.advertise.clone();
    let two = spec.start().await;
    two.set_addresses(&[(1, one.address)]);
    one.wait_until(2, |peer| peer.inbound).await;
    assert_eq!(one.connections(2).outbound, OutboundState::NoAddress);
    advertise.send_replace(vec![two.address.to_string()]);
    one.wait_until(2, is_connected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_process_of_a_member_is_accepted_only_after_the_end_of_the_first() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    one.send_until_received(&mut two, 1).await;
    two.send_until_received(&mut one, 2).await;

    let mut copy = Spec { incarnation: 2, ..Spec::new(&authority, 2) }.start().await;
    copy.set_addresses(&[(1, one.address)]);
    one.set_addresses(&[(2, copy.address)]);
    copy.wait_until(
        1,
        |peer| matches!(&peer.outbound, OutboundState::Rejected { reason } if reason.contains("a copy")),
    )
    .await;
    let incident = crate::transport::Incident::Copy { member: 2, address: "127.0.0.1".to_owned() };
    assert_eq!(one.transport.status().incidents(), [incident]);
    one.send_until_received(&mut two, 3).await;
    two.send_until_received(&mut one, 4).await;

    two.transport.stop().await;
    one.send_until_received(&mut copy, 5).await;
    copy.send_until_received(&mut one, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_change_without_closing_connections() {
    let (old, new) = (Authority::new(), Authority::new());
    let (mut one, mut two) = pair(&old).await;
    one.send_until_received(&mut two, 1).await;
    let sent = one.connections(2).sent;
    one.tls.send_replace(new.tls(CLUSTER, 1));
    two.tls.send_replace(new.tls(CLUSTER, 2));
    one.send_until_received(&mut two, 2).await;
    // The message used the existing connection.
    one.wait_until(2, |peer| peer.sent > sent).await;

    let mut three = Spec::new(&new, 3).start().await;
    three.set_addresses(&[(1, one.address)]);
    one.set_addresses(&[(2, two.address), (3, three.address)]);
    one.send_until_received(&mut three, 3).await;
    three.send_until_received(&mut one, 4).await;

    let four = Spec::new(&old, 4).start().await;
    four.set_addresses(&[(1, one.address)]);
    four.wait_until(1, |peer| matches!(&peer.outbound, OutboundState::Connecting { failure: Some(reason) } if reason.contains("certificate"))).await;
}

#[tokio::test]
async fn queued_messages_are_sent_before_the_transport_stops() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    one.send_until_received(&mut two, 1).await;

    let clock = StoppedClock::new();
    let Member { mut send, transport, .. } = one;
    send(vec![Outgoing { to: 2, payload: Payload::Message(message(MessageType::MsgTimeoutNow, 1, 2)) }]);

    let received = async {
        two.wait_for_payload(|payload| match payload {
            IncomingPayload::Message(message) if message.msg_type == MessageType::MsgTimeoutNow => Some(()),
            _ => None,
        })
        .await;
        // The tasks for the other members end only after a short pause.
        drop(clock);
    };
    tokio::join!(transport.stop(), received);
}

/// The source still takes the replica for a member. Only a status on a connection between members reaches its raft thread.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_left_the_group_sends_to_its_source_only_as_a_replica() {
    let authority = Authority::new();
    let roles = Roles { group: [2].into(), is_replica: true, ..Roles::default() };
    let mut replica = Spec { roles, ..Spec::new(&authority, 1) }.start().await;
    let mut source = Spec::new(&authority, 2).start().await;
    source.set_addresses(&[(1, replica.address)]);
    replica.set_addresses(&[(2, source.address)]);
    replica.wait_for_input(|input| matches!(input, Input::SetSource(Some(2))).then_some(())).await;
    replica.wait_until(2, |peer| peer.inbound).await;
    for number in 1..100 {
        replica.send(2, status_report(0));
        replica.send(2, Payload::Propose { id: id(number), command: b"a=1".to_vec() });
        let received = source.wait_for_payload(Some).await;
        assert!(matches!(received, IncomingPayload::Propose { .. }), "{received:?}");
    }
}
