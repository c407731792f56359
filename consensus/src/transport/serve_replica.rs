//! Serves a replica that follows this member, on the connection that the replica opened.
//!
//! The first frame of the replica is its status. Then this member sends the committed entries that the replica does not have,
//! or a snapshot, and the answers to the replica's requests. The status of the replica shows which entries have arrived.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use raft::eraftpb::{Message, MessageType};
use tokio::{
    sync::{SemaphorePermit, watch},
    time::{Instant, Interval, interval, sleep, sleep_until},
};

use super::{
    compression::compress,
    connection::{Connection, ConnectionError, FrameReader, FrameWriter},
    outbound,
    peers::Peer,
    restricted::{Filter, Filtered},
    shared::Shared,
    snapshot::send::{TransferError, send_frames},
    wire::{
        frame::FRAME_BYTES_MAX,
        payload::{self, Endpoints},
    },
};
use crate::message::{
    GroupStatus, IncomingPayload, NumberedReport, Payload, Refusal, ReplicaUpdate, SharedUpdate, SnapshotBody,
};

/// The replica compares its data with the voters' data in this interval.
const GROUP_INTERVAL: Duration = Duration::from_secs(10);

/// The pause between two updates is this time multiplied by the number of replicas. Otherwise many small writes would use all processor
/// time of the member. The next update has all entries since the last one.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(20);

/// The shortest pause after raft's queue was full.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// How long a node waits for the leader's messages after it was added to the Raft group.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the replica until the connection ends.
pub(crate) async fn serve(shared: &Shared, peer: &Peer, connection: &mut Connection, is_restricted: bool) {
    let filter =
        is_restricted.then(|| Filter::new(peer.member, &shared.options.restrictions, &shared.write_charges));
    let Connection { reader, writer } = connection;
    let (commit, reported) = watch::channel(None);
    let Err(error) = tokio::select! {
        result = receive(shared, peer, reader, filter, &commit) => result.map_err(TransferError::from),
        result = send(shared, peer, writer, reported) => result,
    };
    tracing::info!("replica {:016x} does not follow this member any more: {error}", peer.member);
}

/// Passes the requests of the replica to raft. `commit` is the last committed entry that the replica reports.
async fn receive(
    shared: &Shared,
    peer: &Peer,
    reader: &mut FrameReader,
    mut filter: Option<Filter<'_>>,
    commit: &watch::Sender<Option<u64>>,
) -> Result<Infallible, ConnectionError> {
    let endpoints = Endpoints { from: peer.member, to: shared.options.member, follows: false };
    loop {
        let frame = reader.frame(FRAME_BYTES_MAX).await?;
        let mut payload = payload::read(&frame, endpoints)?;
        if let Some(filter) = &mut filter {
            filter.pace(frame.body.len()).await;
            payload = match filter.check(payload, |member| shared.raft.roles.borrow().group.contains(&member))
            {
                Filtered::Accepted(payload) => *payload,
                Filtered::Refused(id, refusal) => {
                    peer.push(Payload::Refused { id, refusal });
                    continue;
                }
                Filtered::Dropped => continue,
            };
        }
        match payload {
            IncomingPayload::Status(status) => {
                commit.send_replace(Some(status.commit));
            }
            IncomingPayload::Report(NumberedReport { report, .. }) if report.node == peer.member => {
                shared.report_of_replica(report);
            }
            IncomingPayload::Answer(answer) if answer.node == peer.member => {
                shared.questions.pass_answer(answer);
            }
            payload if !may_come_from_replica(&payload) => {
                tracing::debug!(
                    "replica {:016x} sent what only a member of the raft group may send",
                    peer.member
                );
            }
            payload if shared.raft.roles.borrow().is_replica => {
                // Only a member of the raft group forwards requests. Two replicas could forward one to each other for ever.
                if let Some(id) = payload::request_id(&payload) {
                    peer.push(Payload::Refused { id, refusal: Refusal::NoLeader });
                }
            }
            payload => shared.pass_to_raft(peer, payload),
        }
    }
}

/// Whether a replica may send this to raft. All other messages would change the log or the leader of a member. A node that has just
/// entered the raft group answers the leader on this connection.
fn may_come_from_replica(payload: &IncomingPayload) -> bool {
    use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgReadIndex};
    match payload {
        IncomingPayload::Message(message) => {
            matches!(message.msg_type, MsgAppendResponse | MsgHeartbeatResponse | MsgReadIndex)
        }
        payload => matches!(payload, IncomingPayload::Propose { .. } | IncomingPayload::Request { .. }),
    }
}

/// Sends the log and the queued answers to the replica. `reported` is the last committed entry that the replica reports.
async fn send(
    shared: &Shared,
    peer: &Peer,
    writer: &mut FrameWriter,
    mut reported: watch::Receiver<Option<u64>>,
) -> Result<Infallible, TransferError> {
    let closed = |_| ConnectionError::Closed;
    let commit = reported.wait_for(Option::is_some).await.map_err(closed)?.unwrap_or_default();
    tracing::info!("replica {:016x} follows this member after entry {commit}", peer.member);

    if shared.raft.roles.borrow().group.contains(&peer.member) {
        // It has just entered the Raft group, so the leader sends it the log. This connection helps only if the leader cannot
        // reach it.
        tokio::select! {
            () = sleep(LEADER_TIMEOUT) => {}
            error = writer.send_keepalives() => return Err(error.into()),
        }
    }

    let mut newest = shared.raft.newest.clone();
    let mut roles = shared.raft.roles.clone();
    let keepalive = interval(writer.keepalive);
    let mut updates = Updates { shared, peer, writer, reported, commit, group: None, keepalive };
    let replicas = Counted::new(&shared.raft.replicas);

    // `is_outdated` means that the replica may lack something. Its update waits until `next_update`, but answers are sent at once.
    let mut next_update = Instant::now();
    let mut is_outdated = true;
    let mut answers = Vec::new();
    loop {
        if is_outdated && Instant::now() >= next_update {
            let has_everything = updates.send_missing().await?;
            is_outdated = !has_everything;
            let pause = PAUSE_PER_REPLICA * replicas.0.load(Ordering::Relaxed);
            next_update = Instant::now() + if is_outdated { pause.max(BUSY_PAUSE) } else { pause };
        }
        tokio::select! {
            Ok(()) = newest.changed() => is_outdated = true,
            () = sleep_until(next_update), if is_outdated => {}
            Ok(()) = roles.changed() => is_outdated = true,
            () = peer.queued.notified() => {}
            _ = updates.keepalive.tick() => {
                updates.writer.send_keepalive().await?;
                is_outdated = true;
            }
        }
        while peer.has_queued() {
            peer.take(outbound::WRITE_BYTES, &mut answers);
            outbound::write(peer, updates.writer, &mut answers).await?;
        }
    }
}

/// The frames of a payload, compressed.
fn compressed(payload: &Payload) -> Vec<u8> {
    let mut frames = Vec::new();
    outbound::encode(&mut frames, payload);
    compress(&mut frames, 0);
    frames
}

/// Counts a replica as long as it follows this member.
struct Counted<'a>(&'a AtomicU32);

impl Counted<'_> {
    fn new(replicas: &AtomicU32) -> Counted<'_> {
        replicas.fetch_add(1, Ordering::Relaxed);
        Counted(replicas)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What was sent to the replica.
struct Updates<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    writer: &'a mut FrameWriter,
    /// The last committed entry that the replica reports.
    reported: watch::Receiver<Option<u64>>,
    /// The last entry that was sent.
    commit: u64,
    /// The last status of the raft group that was sent, and when.
    group: Option<(GroupStatus, Instant)>,
    /// Reset after each update, so that keepalives are sent only on an idle connection.
    keepalive: Interval,
}

impl<'a> Updates<'a> {
    /// Sends everything that the replica does not have. Returns whether it then has everything.
    async fn send_missing(&mut self) -> Result<bool, TransferError> {
        let mut permit = None;
        while let Some(next) = self.next_update().await {
            let Some(ReplicaUpdate { group, log, last }) = &next.update else { break };
            if permit.is_none() && matches!(log, Some(Payload::Snapshot { .. })) {
                // The store cannot purge while a snapshot exists. So drop this one while waiting for a permit, and ask for it again.
                drop(next);
                permit = Some(self.snapshot_permit().await?);
                continue;
            }

            if self.is_due(group) {
                outbound::encode(self.writer.out(), &Payload::Group(group.clone()));
                self.group = Some((group.clone(), Instant::now()));
            }
            match log {
                Some(Payload::Snapshot { message, state }) => {
                    self.send_snapshot(message, state, *last, permit.take()).await?;
                }
                Some(log) => self.writer.add_compressed(next.frames.get_or_init(|| compressed(log))),
                None => {}
            }

            if !self.writer.out().is_empty() {
                outbound::flush(self.peer, self.writer, 1).await?;
                self.keepalive.reset();
            }
            self.commit = *last;
            if self.commit >= self.shared.raft.newest.borrow().applied {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until few enough snapshots are being sent to replicas.
    async fn snapshot_permit(&mut self) -> Result<SemaphorePermit<'a>, TransferError> {
        let shared = self.shared;
        tokio::select! {
            permit = shared.replica_snapshots.acquire() => permit.map_err(|_| ConnectionError::Closed.into()),
            error = self.writer.send_keepalives() => Err(error.into()),
        }
    }

    /// What the replica needs next. `None`: this member is busy or has stopped.
    async fn next_update(&self) -> Option<Arc<SharedUpdate>> {
        let newest = self.shared.raft.newest.borrow().clone();
        if newest.after == self.commit && newest.update.is_some() {
            return Some(newest);
        }
        let update = self.shared.raft.update_after(self.commit).await;
        Some(Arc::new(SharedUpdate { update: Some(update?), ..SharedUpdate::default() }))
    }

    /// Whether to send the status of the group. A new leader is reported at once, new data of the voters at most every [`GROUP_INTERVAL`].
    fn is_due(&self, group: &GroupStatus) -> bool {
        self.group.as_ref().is_none_or(|(sent, at)| {
            sent.leader != group.leader || (sent != group && at.elapsed() >= GROUP_INTERVAL)
        })
    }

    /// Sends the state as of entry `index`, and waits until the replica has restored it.
    async fn send_snapshot(
        &mut self,
        message: &Message,
        state: &SnapshotBody,
        index: u64,
        permit: Option<SemaphorePermit<'_>>,
    ) -> Result<(), TransferError> {
        let bytes = send_frames(self.peer, self.writer, message, state).await?;
        drop(permit);
        tracing::info!("sent a snapshot of {bytes} bytes to replica {:016x}", self.peer.member);
        tokio::select! {
            applied = self.reported.wait_for(|commit| *commit >= Some(index)) => {
                applied.map(drop).map_err(|_| ConnectionError::Closed.into())
            }
            error = self.writer.send_keepalives() => Err(error.into()),
        }
    }
}
