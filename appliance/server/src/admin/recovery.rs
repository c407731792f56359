//! The two repairs of a member. `POST /cluster/recover` makes it a new cluster of its own after the quorum is lost. `POST /cluster/reseed`
//! replaces its data by a copy from the other members.
//!
//! Both write a request to the data directory and restart the node, which does the work before it opens the store.

use std::time::Duration;

use appliance_cluster::data_dir::node_identity;
use appliance_cluster::recovery::{quorum_probe, recover, reseed};
use appliance_cluster::status::cluster_status::reachable_within;
use appliance_consensus::Status as RaftStatus;
use appliance_consensus::transport::OutboundState;
use appliance_protocol::members::{Done, Recovery};
use appliance_resources::{Message, Status};
use bytes::Bytes;
use http::StatusCode;

use crate::admin::{conflict, decode};
use crate::api::{Answer, Api};
use crate::call::Call;
use crate::response;

/// Makes a new cluster of this member alone, with its data.
pub(crate) async fn recover(api: &Api, call: &Call<'_>, body: &Bytes) -> Answer {
    let cluster = api.cluster();
    let request: Recovery = decode(body)?;
    if request.cluster != cluster.cluster_id {
        return Err(conflict(format!(
            "the request must contain the id of the cluster: this member belongs to cluster {}, not to {:?}",
            cluster.cluster_id, request.cluster
        )));
    }
    check_quorum_lost(&cluster.records.raft().status(), cluster.tick, cluster.member.0, request.force)
        .map_err(conflict)?;

    // Raft's connections can fail while the API of the other members still answers.
    let identity = node_identity::load(&cluster.data_dir).map_err(Status::internal)?;
    let identity = identity.ok_or_else(|| Status::internal("this node has no identity file"))?;
    if let Some(member) = quorum_probe::find_quorum(&cluster.data_dir, &identity).await {
        let message = Message::from(format!("{member} reports that the cluster has a quorum, "))
            .then("so a recovery would make a second cluster. Nothing was changed. ")
            .then("Repair the connection to the other members; ")
            .mention("cluster status")
            .then(" shows the cause");
        return Err(conflict(message));
    }

    recover::request(&cluster.data_dir).map_err(Status::internal)?;
    cluster.restart.request(format!("recovery, {}", requested_by(call)));
    accepted("this member restarts as the only member of a new cluster, with its current data")
}

/// Replaces the data of this member by a copy from the other members.
pub(crate) fn reseed(api: &Api, call: &Call<'_>) -> Answer {
    let cluster = api.cluster();
    if cluster.removed {
        return Err(conflict(reseed::removed()));
    }

    let (mut status, connections) = (cluster.records.raft().status(), cluster.transport.connections());
    // A voter that has just stopped still has a recent contact, but no connection.
    status.peers.retain(|id, _| {
        connections.get(id).is_some_and(|peer| matches!(peer.outbound, OutboundState::Connected { .. }))
    });
    check_others_have_majority(&status, cluster.tick, cluster.member.0, &cluster.node_name)
        .map_err(conflict)?;

    let reason = requested_by(call);
    reseed::request(&cluster.data_dir, &reason).map_err(Status::internal)?;
    cluster.restart.request(format!("replacing the data of this member, {reason}"));
    accepted(
        Message::from("this member restarts and copies the data from the other members; ")
            .then("the host keeps enforcing its last rules"),
    )
}

fn requested_by(call: &Call<'_>) -> String {
    format!("requested by {} at {}", call.caller.name(), call.caller.address)
}

/// Refuses a recovery unless the quorum is lost for good. During an election the cluster has no quorum either, and a
/// recovery would split a healthy cluster.
fn check_quorum_lost(status: &RaftStatus, tick: Duration, own: u64, force: bool) -> Result<(), Message> {
    if status.has_quorum() {
        return Err(
            Message::from("the cluster has a quorum; to remove lost members, use ").mention("member remove")
        );
    }

    let answering = |voters: &[u64]| {
        voters.iter().filter(|voter| **voter == own || is_alive(status, tick, **voter)).count()
    };
    let lacks_majority = |voters: &[u64]| !voters.is_empty() && answering(voters) <= voters.len() / 2;
    // During a change of the Raft group, a quorum needs a majority of the new voters and a majority of the outgoing voters.
    if force || lacks_majority(&status.voters) || lacks_majority(&status.outgoing_voters) {
        return Ok(());
    }
    Err(format!(
        "{} of {} voters answer, which is enough for a quorum. An election may be in progress, so try again in a \
         few seconds. If the error stays, repair the connections between the members. With --force (in the body \
         \"force\": true), this member leaves the other voters and becomes a new cluster",
        answering(&status.voters),
        status.voters.len()
    ).into())
}

/// Whether the cluster status shows the member as reachable, or the member has sent a message within two election timeouts.
fn is_alive(status: &RaftStatus, tick: Duration, member: u64) -> bool {
    let election_timeout = tick.saturating_mul(appliance_consensus::Config::new(1, "").election_ticks);
    let limit = reachable_within(tick).max(election_timeout.saturating_mul(2));
    status.peers.get(&member).is_some_and(|peer| tick.saturating_mul(peer.last_contact_ticks) <= limit)
}

/// Refuses to replace the data of this member unless the other members have a copy and can add a member. This member
/// still counts as a voter then, but does not vote, so the others need a majority without it.
fn check_others_have_majority(
    status: &RaftStatus,
    tick: Duration,
    own: u64,
    name: &str,
) -> Result<(), Message> {
    let others: Vec<u64> = status.voters.iter().copied().filter(|voter| *voter != own).collect();
    if others.is_empty() {
        return Err(
            Message::from("this member has the only copy of the data; use ").mention("snapshot restore")
        );
    }

    let reachable = others.iter().filter(|voter| is_alive(status, tick, **voter)).count();
    let needed = status.voters.len() / 2 + 1;
    if others.len() < needed {
        let problem = format!(
            "the other voters are no majority of the {} voters, so they could not add this member again. First run ",
            status.voters.len()
        );
        return Err(Message::from(problem)
            .ctl(format!("member demote {name}"))
            .then(", then repeat this command, and finally run ")
            .ctl(format!("member promote {name}")));
    }

    // A replica has no contact with the voters, so only the check of the quorum applies to it.
    if reachable < needed && !status.is_replica {
        return Err(format!(
            "only {reachable} of the {} other voters answer, but {needed} are needed: this member may have the \
             only copy of the newest data",
            others.len()
        ).into());
    }
    if !status.has_quorum() {
        return Err("the cluster has no quorum now, so it could not add this member again; try again in a few seconds"
            .into());
    }
    Ok(())
}

fn accepted(message: impl Into<Message>) -> Answer {
    Ok(response::json(StatusCode::ACCEPTED, &Done::new(message)))
}

#[cfg(test)]
mod tests {
    use appliance_consensus::PeerStatus;

    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    fn status(answering: &[(u64, u32)]) -> RaftStatus {
        let peer = |(id, last_contact_ticks): &(u64, u32)| {
            (*id, PeerStatus { last_contact_ticks: *last_contact_ticks, ..PeerStatus::default() })
        };
        RaftStatus {
            leader: Some(2),
            voters: std::iter::once(1).chain(answering.iter().map(|(id, _)| *id)).collect(),
            peers: answering.iter().map(peer).collect(),
            ..RaftStatus::default()
        }
    }

    #[test]
    fn recovery_needs_a_lost_quorum_or_force() {
        let electing = |answering: &[(u64, u32)]| RaftStatus { leader: None, ..status(answering) };
        assert!(
            check_quorum_lost(&status(&[(2, 1), (3, 5)]), TICK, 1, true)
                .unwrap_err()
                .to_string()
                .contains("has a quorum")
        );
        let election =
            check_quorum_lost(&electing(&[(2, 1), (3, 500)]), TICK, 1, false).unwrap_err().to_string();
        assert!(election.starts_with("2 of 3 voters answer") && election.contains("election"), "{election}");
        assert!(check_quorum_lost(&electing(&[(2, 1), (3, 500)]), TICK, 1, true).is_ok());
        assert!(check_quorum_lost(&electing(&[(2, 500), (3, u32::MAX)]), TICK, 1, false).is_ok());
        let learner = RaftStatus { voters: vec![2, 3, 4], ..electing(&[(2, 1), (3, 500), (4, 500)]) };
        assert!(check_quorum_lost(&learner, TICK, 1, false).is_ok(), "this member is a learner");
        let joint = RaftStatus { outgoing_voters: vec![1, 7, 8], ..electing(&[(2, 1), (3, 1)]) };
        assert!(
            check_quorum_lost(&joint, TICK, 1, false).is_ok(),
            "both voter sets of a membership change need a majority"
        );
    }

    /// Followers report to each other once a second, whatever the heartbeat interval is.
    #[test]
    fn member_that_the_status_shows_as_reachable_is_alive() {
        let is_alive_after = |ticks, tick| is_alive(&status(&[(2, ticks)]), Duration::from_millis(tick), 2);
        assert!(is_alive_after(30, 100) && !is_alive_after(31, 100));
        assert!(is_alive_after(100, 10), "one second, but ten election timeouts");
        assert!(is_alive_after(20, 1_000) && !is_alive_after(21, 1_000));
    }

    #[test]
    fn reseed_needs_a_quorum_of_other_members() {
        let check = |status: &RaftStatus| check_others_have_majority(status, TICK, 1, "n1");
        assert!(check(&status(&[(2, 1), (3, 5)])).is_ok());
        assert!(check(&status(&[(2, 1), (3, 500)])).unwrap_err().to_string().contains("only 1 of the 2"));
        assert!(check(&status(&[])).unwrap_err().to_string().contains("the only copy"));
        let leaderless = RaftStatus { leader: None, ..status(&[(2, 1), (3, 1)]) };
        assert!(check(&leaderless).unwrap_err().to_string().contains("no quorum now"));
    }

    #[test]
    fn reseed_needs_a_majority_without_this_member() {
        let check = |status: &RaftStatus| check_others_have_majority(status, TICK, 1, "n1");
        let two = check(&status(&[(2, 1)])).unwrap_err().to_string();
        assert!(two.contains("no majority of the 2 voters") && two.contains("member demote n1"), "{two}");
        assert!(
            check(&status(&[(2, 1), (3, 1), (4, 500)])).unwrap_err().to_string().contains("but 3 are needed")
        );
        assert!(check(&status(&[(2, 1), (3, 1), (4, 1)])).is_ok());
        assert!(check(&status(&[(2, 1), (3, 1), (4, 1), (5, 500)])).is_ok());
        // A learner has no vote.
        let learner = RaftStatus { voters: vec![2], ..status(&[(2, 1)]) };
        assert!(check(&learner).is_ok());
    }
}
