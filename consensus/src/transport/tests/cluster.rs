//! Three members with raft and the real transport.

use std::collections::BTreeSet;

use futures_util::FutureExt;

use super::*;
use crate::{
    config::Config,
    driver::handle::Raft,
    error::{ChangeError, ProposeError},
    message::{MemberChange, NodeReport, Origin},
    start,
    tests::{ELECTION_TICKS, folder_in_memory, map::Map},
    transport::{Delivery, NodeQuestion},
};

/// A member with its raft.
struct Node {
    raft: Raft,
    transport: TransportHandle,
    address: SocketAddr,
    addresses: watch::Sender<Addresses>,
    /// The reports that it received as the leader.
    reports: mpsc::Receiver<NodeReport>,
    _kept: (watch::Sender<PeerTls>, watch::Sender<Removed>, TempDir),
}

async fn node(authority: &Authority, member: u64, origin: Origin) -> Node {
    let folder = folder_in_memory();
    let listener = bind().await;
    let address = listener.local_addr().unwrap();
    let (tls, tls_receiver) = watch::channel(authority.tls(CLUSTER, member));
    let (addresses, addresses_receiver) = watch::channel(Addresses::new());
    let (removed, removed_receiver) = watch::channel(Removed::new());
    let (reports, received_reports) = mpsc::channel(100);
    let (questions, mut asked) = mpsc::channel::<NodeQuestion>(10);
    tokio::spawn(async move {
        while let Some(NodeQuestion { content, answer }) = asked.recv().await {
            answer([content, vec![member as u8]].concat());
        }
    });
    let options = Options {
        entry: None,
        restrictions: Restrictions::default(),
        member,
        cluster: CLUSTER,
        incarnation: 1,
        has_moved: false,
        learned: watch::Sender::default(),
        advertise: watch::channel(vec![address.to_string()]).1,
        incoming_dir: folder.path().join("incoming"),
        tls: tls_receiver,
        socket_priority: 0,
        replica_keepalive: Duration::from_secs(1),
        same_site: watch::channel(Removed::new()).1,
        report: watch::channel(vec![member as u8]).1,
        reports,
        questions,
    };
    let (send, new_transport) = crate::transport::new(options);
    // The log keeps few entries, so that a new member needs a snapshot.
    let config = Config {
        checkpoint_entries: 20,
        retained_entries: 5,
        election_ticks: ELECTION_TICKS,
        ..Config::new(member, folder.path())
    };
    let raft = start(config, Map::open(folder.path()), origin, send).unwrap();
    let transport = new_transport.serve(raft.clone(), Some(listener), addresses_receiver, removed_receiver);
    Node { raft, transport, address, addresses, reports: received_reports, _kept: (tls, removed, folder) }
}

/// Repeats a command until it is applied, because there is no leader during an election.
async fn propose(raft: &Raft, command: &str) -> Vec<u8> {
    let proposing = async {
        loop {
            match raft.propose(command.as_bytes().to_vec()).await {
                Ok(outcome) => return outcome,
                Err(ProposeError::NoLeader | ProposeError::Busy | ProposeError::Uncertain) => {
                    sleep(Duration::from_millis(50)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(TIMEOUT, proposing).await.expect("not applied in time")
}

async fn change(raft: &Raft, change: MemberChange) {
    let mut last = None;
    let changing = async {
        while let Err(error) = raft.change_members(change).await {
            assert_ne!(error, ChangeError::Stopped);
            last = Some(error);
            sleep(Duration::from_millis(100)).await;
        }
    };
    if timeout(TIMEOUT, changing).await.is_err() {
        panic!("not done in time: {change}: {last:?}: {:?}", raft.status());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_form_a_cluster_and_survive_the_loss_of_the_leader() {
    let authority = Authority::new();
    let founder = node(&authority, 1, Origin::NewCluster).await;
    for turn in 0..40 {
        propose(&founder.raft, &format!("a={turn}")).await;
    }
    let second = node(&authority, 2, Origin::Join).await;
    let third = node(&authority, 3, Origin::Join).await;
    let all: Addresses = [(1, &founder), (2, &second), (3, &third)]
        .into_iter()
        .map(|(id, node)| (id, vec![node.address.to_string()]))
        .collect();
    for (id, node) in [(1, &founder), (2, &second), (3, &third)] {
        let others = all.clone().into_iter().filter(|(other, _)| *other != id).collect();
        node.addresses.send_replace(others);
    }
    for id in [2, 3] {
        change(&founder.raft, MemberChange::AddLearner(id)).await;
        change(&founder.raft, MemberChange::Promote(id)).await;
    }
    // The status changes shortly after the answer.
    let joined = founder.raft.wait_status(|status| status.voters == [1, 2, 3]);
    assert!(timeout(TIMEOUT, joined).await.is_ok(), "{:?}", founder.raft.status());

    let nodes = [&founder, &second, &third];
    for (at, node) in nodes.iter().enumerate() {
        let before = propose(&node.raft, &format!("b={at}")).await;
        let expected = if at == 0 { String::new() } else { (at - 1).to_string() };
        assert_eq!(before, expected.into_bytes(), "each command sees the previous one");
    }
    for node in nodes {
        assert!(node.raft.read_index().await.is_ok());
    }

    // The leader loses its network.
    let Node { raft: leader, transport, .. } = founder;
    drop(transport);
    assert_eq!(propose(&second.raft, "b=x").await, b"2");
    assert_eq!(propose(&third.raft, "b=y").await, b"x");
    assert!(second.raft.read_index().await.is_ok());
    for raft in [leader, second.raft.clone(), third.raft.clone()] {
        raft.stop().await;
    }
    second.transport.stop().await;
    third.transport.stop().await;
}

/// Waits until a node has applied everything that `founder` has.
async fn wait_until_equal(founder: &Raft, raft: &Raft) {
    let applied = founder.read_index().await.expect("a leader");
    let caught_up = timeout(TIMEOUT, raft.wait_status(|status| status.applied >= applied)).await;
    assert!(caught_up.is_ok(), "not at entry {applied}: {:?}", raft.status());
}

/// Waits until the leader has received these reports, in any order.
async fn wait_for_reports(leader: &mut Node, reports: &[(u64, Option<Vec<u8>>)]) {
    let wanted = reports.iter().map(|(node, report)| NodeReport { node: *node, report: report.clone() });
    let mut missing: Vec<NodeReport> = wanted.collect();
    let received = async {
        while !missing.is_empty() {
            let report = leader.reports.recv().await;
            missing.retain(|missing| Some(missing) != report.as_ref());
        }
    };
    let result = timeout(TIMEOUT, received).await;
    assert!(result.is_ok(), "not received in time: {missing:?}");
}

#[tokio::test]
async fn leader_receives_reports_and_answers_of_all_nodes_and_the_end_of_a_connection() {
    let authority = Authority::new();
    let mut leader = node(&authority, 1, Origin::NewCluster).await;
    let member = node(&authority, 2, Origin::Join).await;
    let replica = node(&authority, 3, Origin::Join).await;
    let address = |node: &Node| vec![node.address.to_string()];
    leader.addresses.send_replace(Addresses::from([(2, address(&member))]));
    member.addresses.send_replace(Addresses::from([(1, address(&leader))]));
    change(&leader.raft, MemberChange::AddLearner(2)).await;
    // It knows only the learner, which passes its report on.
    replica.addresses.send_replace(Addresses::from([(2, address(&member))]));

    wait_for_reports(&mut leader, &[(2, Some(vec![2])), (3, Some(vec![3]))]).await;
    let ask = async |nodes: &[u64], time_limit| {
        let nodes = nodes.iter().copied().collect();
        leader.transport.status().ask_all(vec![9], Delivery::Once, &nodes, time_limit).await
    };
    let answers = BTreeMap::from([(1, vec![9, 1]), (2, vec![9, 2]), (3, vec![9, 3])]);

    // The nodes answer in order. So the first question has all its answers when it is polled again and notices its time limit.
    let mut incomplete = Box::pin(ask(&[1, 2, 3, 4], Duration::from_millis(10)));
    assert_eq!(incomplete.as_mut().now_or_never(), None);
    assert_eq!(ask(&[1, 2, 3], TIMEOUT).await, answers);
    assert_eq!(incomplete.await, answers, "node 4 does not exist");

    replica.transport.stop().await;
    wait_for_reports(&mut leader, &[(3, None)]).await;
}

#[tokio::test]
async fn lost_question_is_repeated_when_the_member_has_connected() {
    let authority = Authority::new();
    let leader = node(&authority, 1, Origin::NewCluster).await;
    let member = node(&authority, 2, Origin::Join).await;
    change(&leader.raft, MemberChange::AddLearner(2)).await;

    let transport = leader.transport.status();
    let expected = BTreeSet::from([2]);
    let mut answers = Box::pin(transport.ask_all(vec![9], Delivery::Repeatable, &expected, TIMEOUT));
    assert_eq!(answers.as_mut().now_or_never(), None);

    // The leader has no address of the member, so it drops the question.
    let is_dropped = || transport.connections().get(&2).is_none_or(|connections| connections.queued == 0);
    assert!(eventually(is_dropped).await, "the question is still queued");

    leader.addresses.send_replace(Addresses::from([(2, vec![member.address.to_string()])]));
    member.addresses.send_replace(Addresses::from([(1, vec![leader.address.to_string()])]));
    wait_until_equal(&leader.raft, &member.raft).await;

    assert_eq!(answers.await.get(&2), Some(&vec![9, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_follows_a_member_without_being_in_the_group() {
    let authority = Authority::new();
    let founder = node(&authority, 1, Origin::NewCluster).await;
    for turn in 0..40 {
        propose(&founder.raft, &format!("a={turn}")).await;
    }
    let replica = node(&authority, 2, Origin::Join).await;
    replica.addresses.send_replace(Addresses::from([(1, vec![founder.address.to_string()])]));

    // It receives a snapshot first.
    wait_until_equal(&founder.raft, &replica.raft).await;
    assert_eq!(propose(&replica.raft, "a=x").await, b"39", "the leader executes its commands");
    assert_eq!(propose(&founder.raft, "a=y").await, b"x");
    wait_until_equal(&founder.raft, &replica.raft).await;
    assert!(replica.raft.read_index().await.is_ok());
    let status = replica.raft.status();
    assert!(status.is_replica && status.has_quorum() && status.leader == Some(1), "{status:?}");
    assert_eq!((status.voters, status.learners), (vec![1], vec![]));

    // It enters the group with the same id, and leaves it again.
    founder.addresses.send_replace(Addresses::from([(2, vec![replica.address.to_string()])]));
    change(&replica.raft, MemberChange::AddLearner(2)).await;
    change(&founder.raft, MemberChange::Promote(2)).await;
    assert_eq!(propose(&replica.raft, "a=z").await, b"y");
    assert!(!replica.raft.status().is_replica);
    change(&replica.raft, MemberChange::Remove(2)).await;
    assert_eq!(propose(&replica.raft, "a=1").await, b"z");
    assert!(replica.raft.status().is_replica, "{:?}", replica.raft.status());

    founder.transport.stop().await;
    let lost = timeout(TIMEOUT, replica.raft.wait_status(|status| !status.has_quorum())).await;
    assert!(lost.is_ok(), "{:?}", replica.raft.status());
}
