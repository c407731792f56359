//! Each kind of connection and of payload from a restricted node.

use std::collections::BTreeSet;

use super::hostile::{connect_with, hello, wait_until_closed};
use super::*;
use crate::{
    message::{
        Answer, GroupStatus, LeaderRequest, MemberChange, NodeReport, NumberedReport, ProposalId, Question,
        Refusal,
    },
    transport::{
        RESTRICTED_COMMAND_BYTES_MAX, RESTRICTED_GROUP,
        connection::Connection,
        wire::{
            frame::{FRAME_BYTES_MAX, Kind},
            hello::Purpose,
            payload::{self, Endpoints},
            rejection::Rejection,
        },
    },
};

const MEMBER: u64 = 1;
const DEVICE: u64 = 20;
const FOLLOW: Purpose = Purpose::Follow { keepalive_seconds: 60 };

/// A leader, and the TLS settings of a device.
struct Scene {
    member: Member,
    tls: PeerTls,
    restricted: watch::Sender<BTreeSet<u64>>,
}

/// What restricts the device.
#[derive(Clone, Copy, Debug)]
enum By {
    Certificate,
    Record,
    Nothing,
}

impl Scene {
    /// Without `knows_members`, as after a restart, the member cannot refuse a node because of the group.
    async fn new(by: By, knows_members: bool) -> Scene {
        let authority = Authority::new();
        let (restricted, nodes) =
            watch::channel(BTreeSet::from_iter(matches!(by, By::Record).then_some(DEVICE)));
        let rebuild_command = Arc::new(|node: u64, command: &[u8]| match command.strip_prefix(b"own") {
            Some(rest) => Ok([format!("by {node}").as_bytes(), rest].concat()),
            None => Err("not its own record".to_owned()),
        });
        let roles =
            Roles { group: (1..4).collect(), leader: Some(MEMBER), knows_members, ..Roles::default() };
        let spec = Spec {
            restrictions: Restrictions { nodes, rebuild_command },
            roles,
            ..Spec::new(&authority, MEMBER)
        };
        let group = if matches!(by, By::Certificate) { RESTRICTED_GROUP } else { "appliance:node" };
        Scene { member: spec.start().await, tls: authority.tls_in_group(CLUSTER, DEVICE, group), restricted }
    }

    async fn rejection(&self, purpose: Purpose) -> Option<Rejection> {
        let (_, answer) = connect_with(self.member.address, &self.tls, &hello(DEVICE, MEMBER, purpose)).await;
        (answer.kind == Kind::Rejection).then(|| Rejection::read(&answer.body))
    }

    /// Follows the member, and sends these payloads.
    async fn send(&self, payloads: impl IntoIterator<Item = Payload>) -> Connection {
        let (mut connection, answer) =
            connect_with(self.member.address, &self.tls, &hello(DEVICE, MEMBER, FOLLOW)).await;
        assert_eq!(answer.kind, Kind::Hello);
        connection.use_for_replica(Duration::from_secs(60));
        for payload in [status_report(0)].into_iter().chain(payloads) {
            payload::write(connection.writer.out(), &payload).unwrap();
        }
        connection.writer.flush().await.unwrap();
        connection
    }

    /// What reaches raft before a read that is sent last.
    async fn until_read(&mut self) -> Vec<IncomingPayload> {
        let mut received = Vec::new();
        loop {
            match self.member.receive().await.payload {
                IncomingPayload::Message(read) if read.msg_type == MessageType::MsgReadIndex => {
                    return received;
                }
                other => received.push(other),
            }
        }
    }
}

fn read() -> Payload {
    let mut read = Message { term: 0, ..message(MessageType::MsgReadIndex, DEVICE, MEMBER) };
    read.set_entries(vec![Entry::default()].into());
    Payload::Message(read)
}

fn propose(node: u64, command: &[u8]) -> Payload {
    Payload::Propose { id: ProposalId::first(node, 1), command: command.to_vec() }
}

fn report(node: u64, report: Vec<u8>) -> Payload {
    Payload::Report(NumberedReport { number: 1, report: NodeReport { node, report: Some(report) } })
}

/// The next request of the device that the member refuses.
async fn refusal(connection: &mut Connection) -> Refusal {
    let endpoints = Endpoints { from: MEMBER, to: DEVICE, follows: true };
    loop {
        let frame =
            timeout(TIMEOUT, connection.reader.frame(FRAME_BYTES_MAX)).await.expect("a refusal").unwrap();
        if let Ok(IncomingPayload::Refused { refusal, .. }) = payload::read(&frame, endpoints) {
            return refusal;
        }
    }
}

/// Answers the member's requests for updates, so that it sends its refusals.
async fn refusals(
    scene: &mut Scene,
    connection: &mut Connection,
    count: usize,
) -> (Vec<Refusal>, Vec<IncomingPayload>) {
    let received = scene.until_read().await;
    let answering = async {
        loop {
            drop(scene.member.inputs.try_recv());
            sleep(POLL_INTERVAL).await;
        }
    };
    let mut refusals = Vec::new();
    tokio::select! {
        () = answering => {}
        () = async { while refusals.len() < count { refusals.push(refusal(connection).await) } } => {}
    }
    (refusals, received)
}

#[tokio::test(flavor = "multi_thread")]
async fn restricted_node_can_only_follow_and_probe() {
    for by in [By::Certificate, By::Record] {
        let scene = Scene::new(by, false).await;
        for purpose in [Purpose::Raft, Purpose::Snapshot] {
            assert_eq!(scene.rejection(purpose).await, Some(Rejection::NotInGroup), "{by:?} {purpose:?}");
        }
        for purpose in [FOLLOW, Purpose::Probe] {
            assert_eq!(scene.rejection(purpose).await, None, "{by:?} {purpose:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_replica_can_send_a_snapshot() {
    let scene = Scene::new(By::Nothing, true).await;
    assert_eq!(scene.rejection(Purpose::Snapshot).await, Some(Rejection::NotInGroup));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_on_the_connection_of_a_replica_ends_it() {
    let scene = Scene::new(By::Certificate, true).await;
    let mut connection = scene.send([]).await;
    crate::transport::wire::frame::write_body(connection.writer.out(), Kind::Snapshot, b"state");
    connection.writer.flush().await.unwrap();
    wait_until_closed(connection).await;
    assert!(
        !scene.member.folder.path().join("incoming").read_dir().is_ok_and(|mut files| files.next().is_some())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reads_reach_raft() {
    use MessageType::*;
    for by in [By::Certificate, By::Record] {
        let mut scene = Scene::new(by, true).await;
        let kinds =
            [MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgRequestVote, MsgRequestVoteResponse];
        let kinds = kinds.into_iter().chain([MsgRequestPreVote, MsgRequestPreVoteResponse, MsgTimeoutNow]);
        let others = [
            append(DEVICE, MEMBER, 1, 10),
            Payload::Refused { id: ProposalId::first(MEMBER, 1), refusal: Refusal::Busy },
            Payload::Group(GroupStatus::default()),
            Payload::ReportReceived { node: MEMBER, number: 1 },
            Payload::Question(Question { id: 1, asked_by: DEVICE, content: Vec::new() }),
            propose(MEMBER, b"own"),
            read(),
        ];
        let _connection =
            scene.send(kinds.map(|kind| Payload::Message(message(kind, DEVICE, MEMBER))).chain(others)).await;
        let received = scene.until_read().await;
        assert!(received.is_empty(), "{by:?}: {received:?}");
        assert!(scene.member.asked.try_recv().is_err(), "{by:?}: a question");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_members_and_leader_are_refused() {
    use MemberChange::*;
    let mut scene = Scene::new(By::Certificate, true).await;
    let changes = [
        AddLearner(DEVICE),
        Promote(DEVICE),
        Demote(2),
        Remove(2),
        Replace { lost: 2, by: DEVICE },
        Reseed { old: 2, new: DEVICE },
    ];
    let requests = changes.map(LeaderRequest::Change).into_iter().chain([LeaderRequest::Transfer(None)]);
    let requests = requests.map(|request| Payload::Request { id: ProposalId::first(DEVICE, 1), request });
    let mut connection = scene.send(requests.chain([read()])).await;
    let (refusals, received) = refusals(&mut scene, &mut connection, 7).await;
    assert!(refusals.iter().all(|refusal| matches!(refusal, Refusal::Invalid(_))), "{refusals:?}");
    assert!(received.is_empty(), "{received:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_are_rebuilt_or_refused() {
    let mut scene = Scene::new(By::Certificate, true).await;
    let large = [&b"own"[..], &[0; RESTRICTED_COMMAND_BYTES_MAX]].concat();
    let commands = [&b"policy"[..], &large, &large[..RESTRICTED_COMMAND_BYTES_MAX], b"own record"];
    let mut connection =
        scene.send(commands.map(|command| propose(DEVICE, command)).into_iter().chain([read()])).await;
    let (refusals, received) = refusals(&mut scene, &mut connection, 3).await;
    assert_eq!(refusals[0], Refusal::Invalid("not its own record".to_owned()));
    assert!(refusals[1..].iter().all(|refusal| format!("{refusal:?}").contains("the limit")), "{refusals:?}");
    assert!(
        matches!(&received[..], [IncomingPayload::Propose { command, .. }] if command == b"by 20 record"),
        "{received:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_of_commands_is_limited_over_all_connections() {
    let mut scene = Scene::new(By::Certificate, true).await;
    let (start, mut accepted) = (tokio::time::Instant::now(), 0);
    for _ in 0..3 {
        let mut connection = scene.send((0..100).map(|_| propose(DEVICE, b"own")).chain([read()])).await;
        let (refusals, received) = refusals(&mut scene, &mut connection, 1).await;
        assert_eq!(refusals, [Refusal::Busy]);
        accepted += received.len() as u64;
    }
    assert!((30..=31 + start.elapsed().as_secs() / 2).contains(&accepted), "{accepted}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_own_small_report_reaches_the_leader() {
    let mut scene = Scene::new(By::Certificate, true).await;
    let reports = [
        report(2, b"forged".to_vec()),
        report(DEVICE, b"own".to_vec()),
        report(DEVICE, vec![0; 2 << 20]),
        read(),
    ];
    let _connection = scene.send(reports).await;
    scene.until_read().await;
    let received = timeout(TIMEOUT, scene.member.received_reports.recv()).await.unwrap();
    assert_eq!(received, Some(NodeReport { node: DEVICE, report: Some(b"own".to_vec()) }));
    assert!(timeout(Duration::from_millis(300), scene.member.received_reports.recv()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn answer_reaches_only_a_member_of_the_group() {
    let mut scene = Scene::new(By::Certificate, true).await;
    let answer =
        |node, asked_by| Payload::Answer(Answer { question: 1, asked_by, node, content: Vec::new() });
    let _connection = scene.send([answer(DEVICE, 99), answer(3, 3), answer(DEVICE, 2), read()]).await;
    scene.until_read().await;
    let peers = scene.member.transport.status().connections();
    let addressed = |id| peers.get(&id).map_or(0, |peer| peer.queued as u64 + peer.dropped);
    assert_eq!([addressed(99), addressed(3)], [0, 0]);
    scene.member.wait_until(2, |peer| peer.queued as u64 + peer.dropped == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restriction_ends_an_open_connection_and_the_connections_to_the_node() {
    let scene = Scene::new(By::Nothing, true).await;
    let connection = scene.send([]).await;
    let listener = bind().await;
    scene.restricted.send_replace([DEVICE].into());
    scene.member.set_addresses(&[(DEVICE, listener.local_addr().unwrap())]);
    wait_until_closed(connection).await;
    assert_eq!(scene.member.transport.status().probe(DEVICE).await, None);
    assert!(
        timeout(Duration::from_millis(100), listener.accept()).await.is_err(),
        "the member has connected"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lifted_restriction_ends_a_filtered_connection() {
    let scene = Scene::new(By::Record, true).await;
    let connection = scene.send([]).await;

    scene.restricted.send_replace(BTreeSet::new());
    wait_until_closed(connection).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restricted_certificate_stays_filtered_without_a_record() {
    let mut scene = Scene::new(By::Certificate, true).await;
    let mut connection = scene.send([propose(DEVICE, b"other"), read()]).await;

    scene.restricted.send_replace(BTreeSet::new());
    let (refusals, received) = refusals(&mut scene, &mut connection, 1).await;
    assert!(matches!(refusals[..], [Refusal::Invalid(_)]), "{refusals:?}");
    assert!(received.is_empty(), "{received:?}");
}
