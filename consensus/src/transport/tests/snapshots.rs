//! Snapshots arrive completely or not at all, need little memory, and raft always gets a report.

use std::{
    fs,
    io::Write,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use raft::eraftpb::{ConfState, Snapshot, SnapshotMetadata};

use super::{
    hostile::{accept, connect_with, hello},
    *,
};
use crate::{
    message::SnapshotBody,
    transport::{
        OutboundState,
        connection::Connection,
        snapshot::chunks::BodyChecksum,
        wire::frame::{self, FRAME_BYTES_MAX, Kind},
        wire::hello::Purpose,
        wire::payload,
        wire::rejection::Rejection,
    },
};

const MIB: usize = 1_024 * 1_024;

fn snapshot_message(from: u64, to: u64, index: u64) -> Message {
    let mut snapshot = Snapshot::default();
    let mut metadata = SnapshotMetadata { index, term: 3, ..SnapshotMetadata::default() };
    metadata.set_conf_state(ConfState { voters: vec![from], learners: vec![to], ..ConfState::default() });
    snapshot.set_metadata(metadata);
    let mut message = message(MessageType::MsgSnapshot, from, to);
    message.set_snapshot(snapshot);
    message
}

/// The state at an index: the index, then this many MiB. Also returns how many bytes were read.
fn body(index: u64, mib: usize) -> (SnapshotBody, Arc<AtomicUsize>) {
    let written = Arc::new(AtomicUsize::new(0));
    let count = written.clone();
    let body = move |out: &mut dyn Write| {
        out.write_all(&index.to_le_bytes()).map_err(|error| error.to_string())?;
        for at in 0..mib {
            out.write_all(&[at as u8; MIB]).map_err(|error| error.to_string())?;
            count.fetch_add(MIB, Ordering::Relaxed);
        }
        Ok(())
    };
    (Arc::new(body), written)
}

fn snapshot(to: u64, index: u64, body: SnapshotBody) -> Outgoing {
    Outgoing { to, payload: Payload::Snapshot { message: snapshot_message(1, to, index), state: body } }
}

async fn receive_snapshot(member: &mut Member) -> (Message, PathBuf) {
    member
        .wait_for_payload(|payload| match payload {
            IncomingPayload::Snapshot { message, state } => Some((message, state)),
            _ => None,
        })
        .await
}

fn incoming(member: &Member) -> Vec<PathBuf> {
    let entries = fs::read_dir(member.folder.path().join("incoming"));
    entries.into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_of_64_megabytes_arrives_as_a_file() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    let (body, _) = body(7, 64);
    (one.send)(vec![snapshot(2, 7, body.clone()), Outgoing { to: 2, payload: status_report(1) }]);
    let (message, file) = receive_snapshot(&mut two).await;
    assert_eq!(message, snapshot_message(1, 2, 7));
    assert_eq!(incoming(&two), std::slice::from_ref(&file));
    let mut expected = Vec::new();
    body(&mut expected).unwrap();
    assert!(fs::read(&file).unwrap() == expected, "the file is the state");
    assert_eq!(one.snapshot_result().await, (2, true));
    assert!(one.connections(2).sent_bytes > 64 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_receiver_uses_little_memory_of_the_sender() {
    let (mut one, listener, tls) = member_and_test_peer().await;
    let (body, written) = body(7, 64);
    let _raft = accept(&listener, &tls, 2).await;
    (one.send)(vec![snapshot(2, 7, body)]);
    let Connection { mut reader, mut writer } = accept(&listener, &tls, 2).await;
    let keepalives = tokio::spawn(async move { writer.send_keepalives().await });
    let begin = reader.frame(FRAME_BYTES_MAX).await.unwrap();
    assert_eq!(begin.kind, Kind::Snapshot);
    // Waits until all buffers are full.
    let mut before = 0;
    loop {
        sleep(Duration::from_millis(500)).await;
        let now = written.load(Ordering::Relaxed);
        if now == before && now > 0 {
            break;
        }
        before = now;
    }
    assert!(
        before < 24 * MIB,
        "{before} of 64 MiB were read from the state, although the peer reads nothing"
    );
    let mut checksum = BodyChecksum::default();
    loop {
        let frame = timeout(TIMEOUT, reader.frame(FRAME_BYTES_MAX)).await.unwrap().unwrap();
        match frame.kind {
            Kind::Chunk => checksum.add(&frame.body),
            Kind::End => {
                assert_eq!(frame.body[..], checksum.to_bytes());
                break;
            }
            _ => {}
        }
    }
    assert_eq!(checksum.bytes(), 8 + 64 * MIB as u64);
    keepalives.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_state_is_reported_and_leaves_no_file() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    let failing: SnapshotBody = Arc::new(|out: &mut dyn Write| {
        out.write_all(&[1; 3 * MIB]).map_err(|error| error.to_string())?;
        Err("the disk has failed".to_owned())
    });
    (one.send)(vec![snapshot(2, 7, failing)]);
    assert_eq!(one.snapshot_result().await, (2, false));
    let panicking: SnapshotBody = Arc::new(|_: &mut dyn Write| panic!("injected: a state that panics"));
    (one.send)(vec![snapshot(2, 8, panicking)]);
    assert_eq!(one.snapshot_result().await, (2, false));
    assert!(eventually(|| incoming(&two).is_empty()).await);

    (one.send)(vec![snapshot(2, 9, body(9, 1).0)]);
    let (message, _) = receive_snapshot(&mut two).await;
    assert_eq!(message.get_snapshot().get_metadata().index, 9, "only the one that did not fail");
    assert_eq!(one.snapshot_result().await, (2, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_fails_its_check_is_rejected() {
    let authority = Authority::new();
    let (mut one, mut two) = pair(&authority).await;
    // First one with the state of another index, then a damaged one.
    (one.send)(vec![snapshot(2, 7, body(8, 1).0)]);
    assert_eq!(one.snapshot_result().await, (2, false));
    (one.send)(vec![snapshot(2, u64::MAX, body(u64::MAX, 1).0)]);
    assert_eq!(one.snapshot_result().await, (2, false));
    assert_eq!(incoming(&two), [] as [PathBuf; 0]);
    two.send(1, status_report(1));
    assert!(matches!(two.inputs.try_recv(), None | Some(Input::Unreachable(_))), "raft received nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_that_cannot_write_sends_the_reason() {
    let authority = Authority::new();
    let listener = bind().await;
    let mut sender = Spec::new(&authority, 1).start().await;
    let two = Spec { listener: Some(listener), ..Spec::new(&authority, 2) }.start().await;
    sender.set_addresses(&[(2, two.address)]);
    // A file is in the place of the directory.
    fs::write(two.folder.path().join("incoming"), b"not a directory").unwrap();
    (sender.send)(vec![snapshot(2, 7, body(7, 32).0)]);
    assert_eq!(sender.snapshot_result().await, (2, false));

    // The sender gets the reason, although it was still writing.
    let tls = authority.tls(CLUSTER, 1);
    let hello = hello(1, 2, Purpose::Snapshot);
    let (mut connection, answer) = connect_with(two.address, &tls, &hello).await;
    assert_eq!(answer.kind, Kind::Hello);
    let begin = Payload::Snapshot { message: snapshot_message(1, 2, 7), state: body(7, 0).0 };
    payload::write(connection.writer.out(), &begin).unwrap();
    frame::write_body(connection.writer.out(), Kind::Chunk, &[0; 1_000]);
    connection.writer.flush().await.unwrap();
    let rejection = loop {
        let frame = connection.reader.frame(FRAME_BYTES_MAX).await.unwrap();
        if frame.kind == Kind::Rejection {
            break Rejection::read(&frame.body).to_string();
        }
    };
    assert!(rejection.contains("cannot create the directory"), "{rejection}");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_snapshot_leaves_no_file() {
    let authority = Authority::new();
    let two = Spec::new(&authority, 2).start().await;
    let tls = authority.tls(CLUSTER, 1);
    let begin = Payload::Snapshot { message: snapshot_message(1, 2, 7), state: body(7, 0).0 };
    let mut wrong_checksum = Vec::new();
    frame::write_body(&mut wrong_checksum, Kind::End, &BodyChecksum::default().to_bytes());
    let mut wrong_kind = Vec::new();
    payload::write(&mut wrong_kind, &status_report(1)).unwrap();
    for end in [Vec::new(), wrong_checksum, wrong_kind, vec![0xff; 20]] {
        let (mut connection, answer) = connect_with(two.address, &tls, &hello(1, 2, Purpose::Snapshot)).await;
        assert_eq!(answer.kind, Kind::Hello);
        payload::write(connection.writer.out(), &begin).unwrap();
        frame::write_body(connection.writer.out(), Kind::Chunk, &7_u64.to_le_bytes());
        connection.writer.flush().await.unwrap();
        assert!(eventually(|| incoming(&two).len() == 1).await, "the file is being written");
        connection.writer.out().extend_from_slice(&end);
        connection.writer.flush().await.unwrap();
        drop(connection);
        assert!(eventually(|| incoming(&two).is_empty()).await, "the file is removed");
    }
    assert!(two.inputs.try_recv().is_none(), "raft received none of them");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_fails_when_the_receiver_stops_and_the_next_one_arrives() {
    let authority = Authority::new();
    let listener = bind().await;
    let mut one = Spec::new(&authority, 1).start().await;
    let tls = authority.tls(CLUSTER, 2);
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);
    let raft = accept(&listener, &tls, 2).await;
    (one.send)(vec![snapshot(2, 7, body(7, 16).0)]);
    let mut connection = accept(&listener, &tls, 2).await;
    connection.reader.frame(FRAME_BYTES_MAX).await.unwrap();
    drop((connection, raft, listener));
    assert_eq!(one.snapshot_result().await, (2, false));
    one.wait_until(2, |peer| matches!(peer.outbound, OutboundState::Connecting { .. })).await;

    let mut two = Spec { incarnation: 2, ..Spec::new(&authority, 2) }.start().await;
    one.set_addresses(&[(2, two.address)]);
    (one.send)(vec![snapshot(2, 8, body(8, 2).0)]);
    receive_snapshot(&mut two).await;
    assert_eq!(one.snapshot_result().await, (2, true));
}

#[tokio::test]
async fn newer_snapshot_replaces_one_that_is_being_sent() {
    let _clock = StoppedClock::new();
    let (mut one, listener, tls) = member_and_test_peer().await;
    let _raft = accept(&listener, &tls, 2).await;
    (one.send)(vec![snapshot(2, 7, body(7, 64).0)]);
    let mut first = accept(&listener, &tls, 2).await;
    first.reader.frame(FRAME_BYTES_MAX).await.unwrap();

    (one.send)(vec![snapshot(2, 8, body(8, 1).0)]);
    let mut second = accept(&listener, &tls, 2).await;
    let begin = second.reader.frame(FRAME_BYTES_MAX).await.unwrap();
    let endpoints = payload::Endpoints { from: 1, to: 2, follows: false };
    let index = payload::read_snapshot(&begin, endpoints).unwrap().get_snapshot().get_metadata().index;
    assert_eq!(index, 8);
    while second.reader.frame(FRAME_BYTES_MAX).await.unwrap().kind != Kind::End {}
    assert!(one.inputs.take_snapshot_reports().is_empty(), "the replaced snapshot is not reported");
    frame::write_body(second.writer.out(), Kind::Accepted, &[]);
    second.writer.flush().await.unwrap();
    assert_eq!(one.snapshot_result().await, (2, true));
    assert!(one.inputs.take_snapshot_reports().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_without_a_receiver_is_reported_as_failed() {
    let authority = Authority::new();
    let mut one = Spec::new(&authority, 1).start().await;
    // This member itself, an invalid id, a member without an address.
    for receiver in [1, 0, 9] {
        (one.send)(vec![snapshot(receiver, 7, body(7, 1).0)]);
        assert_eq!(one.snapshot_result().await, (receiver, false));
    }
    // A member that is removed while its snapshot waits.
    let listener = bind().await;
    one.set_addresses(&[(2, listener.local_addr().unwrap())]);
    (one.send)(vec![snapshot(2, 7, body(7, 1).0)]);
    let _for_raft_and_snapshot = [listener.accept().await.unwrap(), listener.accept().await.unwrap()];
    one.removed.send_replace(Removed::from([2]));
    assert_eq!(one.snapshot_result().await, (2, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_waits_for_room_in_the_queue_of_raft() {
    let authority = Authority::new();
    let mut two = Spec { inputs_max: 1, ..Spec::new(&authority, 2) }.start().await;
    // This fills the queue of raft.
    two.raft.unreachable(9);
    let mut one = Spec::new(&authority, 1).start().await;
    one.set_addresses(&[(2, two.address)]);
    (one.send)(vec![snapshot(2, 7, body(7, 1).0)]);
    let is_complete =
        || incoming(&two).iter().any(|file| file.extension().is_some_and(|name| name == "snapshot"));
    assert!(eventually(is_complete).await);
    sleep(Duration::from_millis(100)).await;
    assert!(one.inputs.take_snapshot_reports().is_empty(), "raft has not received the snapshot yet");

    receive_snapshot(&mut two).await;
    assert_eq!(one.snapshot_result().await, (2, true));
}

#[test]
fn old_snapshots_are_removed_and_other_files_stay() {
    let folder = TempDir::new().unwrap();
    for name in ["1-2-3-0.part", "1-2-3-0.snapshot", "notes.txt"] {
        fs::write(folder.path().join(name), b"old").unwrap();
    }
    crate::transport::snapshot::receive::remove_old_files(folder.path());
    let left: Vec<_> =
        fs::read_dir(folder.path()).unwrap().flatten().map(|entry| entry.file_name()).collect();
    assert_eq!(left, ["notes.txt"]);
    crate::transport::snapshot::receive::remove_old_files(&folder.path().join("not there"));
}
