//! Receives what a member sends on a connection that it opened, and passes it to raft.
//!
//! It never waits for raft's queue. When that is full, raft messages are dropped, which raft handles, and requests are
//! answered as busy. So a fast peer cannot fill the memory.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{
    accepted::Replaced,
    connection::{Connection, ConnectionError, FrameReader},
    peers::Peer,
    serve_replica,
    shared::Shared,
    snapshot,
    wire::{
        frame::FRAME_BYTES_MAX,
        hello::Purpose,
        payload::{self, Endpoints, PayloadError},
        rejection::Rejection,
    },
};
use crate::{
    message::{IncomingPayload, NodeReport},
    panics::lock,
    status::Roles,
};

/// How long a replica lets another replica follow it. That is enough to send the records of the current members. The other replica needs
/// them if all members that it knows were replaced while it was off.
const REPLICA_FOLLOWED_MAX: Duration = Duration::from_secs(10);

/// A connection whose client was identified as a member.
pub(crate) struct InboundConnection {
    pub(crate) connection: Connection,
    pub(crate) peer: Arc<Peer>,
    pub(crate) purpose: Purpose,
    /// The process that opened it.
    pub(crate) incarnation: u64,
    pub(crate) restriction: Restriction,
    /// Returns when a newer connection replaces this one.
    pub(crate) replaced: Replaced,
}

/// What restricted the client when it connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restriction {
    None,
    /// Its member record, which can change while the connection is open.
    Record,
    /// Its certificate, which cannot change.
    Certificate,
}

/// Receives until the connection ends, a newer one replaces it, the member is removed, or its restriction begins or ends.
pub(crate) async fn serve(shared: &Shared, inbound: InboundConnection) {
    let InboundConnection { mut connection, peer, purpose, incarnation, restriction, replaced } = inbound;
    let is_restricted = restriction != Restriction::None;
    update_status(shared, &peer);
    let mut removed = shared.removed.clone();
    let mut restricted = shared.options.restrictions.nodes.clone();
    let mut roles = shared.raft.roles.clone();

    let receiving = async {
        match purpose {
            Purpose::Raft => receive_messages(shared, &peer, &mut connection).await,
            Purpose::Snapshot => snapshot::receive::receive(shared, peer.member, &mut connection).await,
            Purpose::Follow { keepalive_seconds } => {
                connection.use_for_replica(Duration::from_secs(keepalive_seconds.into()));
                let serving = serve_replica::serve(shared, &peer, &mut connection, is_restricted);
                if shared.raft.roles.borrow().is_replica {
                    let _ = timeout(REPLICA_FOLLOWED_MAX, serving).await;
                } else {
                    serving.await;
                }
            }
            Purpose::Probe => {}
        }
    };

    // The first of these events ends the connection. For some of them, the client is told the reason.
    let rejection = tokio::select! {
        () = receiving => None,
        Ok(_) = removed.wait_for(|removed| removed.contains(&peer.member)) => Some(Rejection::Removed),
        // The result holds the lock. Taking it again would block for ever if the Raft thread waits for it.
        Ok(roles) = roles.wait_for(|roles| check_role(roles, peer.member, purpose, is_restricted).is_err()) => {
            check_role(&roles, peer.member, purpose, is_restricted).err()
        }
        Ok(_) = restricted.wait_for(|nodes| nodes.contains(&peer.member) != is_restricted),
            if restriction != Restriction::Certificate => {
            // A removal ends the restriction too.
            shared.removed.borrow().contains(&peer.member).then_some(Rejection::Removed)
        }
        _ = replaced => None,
        () = peer.replaced(incarnation) => None,
        () = shared.stopping() => None,
    };

    if let Some(rejection) = rejection {
        tracing::info!("closing the connection from {:016x}: {rejection}", peer.member);
        connection.reject(&rejection).await;
    } else {
        connection.writer.close().await;
    }

    if shared.removed.borrow().contains(&peer.member) {
        lock(&shared.accepted).remove(peer.member);
    }
    update_status(shared, &peer);
    // An empty report tells the leader that the replica has left this member.
    if matches!(purpose, Purpose::Follow { .. }) && !peer.connections().follows {
        shared.report_of_replica(NodeReport { node: peer.member, report: None });
    }
}

/// Checks whether the roles of both nodes fit the purpose of a connection from `member`.
pub(crate) fn check_role(
    roles: &Roles,
    member: u64,
    purpose: Purpose,
    is_restricted: bool,
) -> Result<(), Rejection> {
    let is_outside = is_restricted || (roles.knows_members && !roles.group.contains(&member));
    match purpose {
        Purpose::Raft | Purpose::Snapshot if is_outside => Err(Rejection::NotInGroup),
        // A replica has nothing to pass on if it follows nobody, or follows the very node that asks.
        Purpose::Follow { .. } if roles.is_replica && roles.source.is_none_or(|source| source == member) => {
            Err(Rejection::Replica)
        }
        _ => Ok(()),
    }
}

fn update_status(shared: &Shared, peer: &Peer) {
    let accepted = lock(&shared.accepted);
    peer.update(|connections| {
        connections.inbound = accepted.has_raft(peer.member);
        connections.follows = accepted.is_followed_by(peer.member);
    });
    shared.peers.changed.notify_one();
}

async fn receive_messages(shared: &Shared, peer: &Peer, connection: &mut Connection) {
    let member = peer.member;
    shared.log_dedup.clear(&format!("from {member:016x}"));
    let Err(error) = tokio::select! {
        result = pass_to_raft(shared, peer, &mut connection.reader) => result,
        error = connection.writer.send_keepalives() => Err(error),
    };
    if let ConnectionError::Payload(error) = error {
        let warning = format!("connection from member {member:016x} closed: {error}");
        shared.log_dedup.warn(&format!("sent by {member:016x}"), &warning);
    } else {
        tracing::info!("connection from member {member:016x} ended: {error}");
    }
}

async fn pass_to_raft(
    shared: &Shared,
    peer: &Peer,
    reader: &mut FrameReader,
) -> Result<Infallible, ConnectionError> {
    let endpoints = Endpoints { from: peer.member, to: shared.options.member, follows: false };
    loop {
        let frame = reader.frame(FRAME_BYTES_MAX).await?;
        match payload::read(&frame, endpoints) {
            Ok(IncomingPayload::Report(report)) => shared.receive_report(peer.member, report),
            Ok(IncomingPayload::ReportReceived { node, number }) => shared.report_confirmed(node, number),
            Ok(IncomingPayload::Question(question)) => shared.questions.receive(question),
            Ok(IncomingPayload::Answer(answer)) => shared.questions.pass_answer(answer),
            Ok(payload) => shared.pass_to_raft(peer, payload),
            Err(PayloadError::ForReplica) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
