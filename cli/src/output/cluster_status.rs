//! The details of `cluster status -o wide` and `member list -o wide`: the state of Raft, and a table of members.

use appliance_protocol::status::{ClusterStatus, History, MemberRole, MemberStatus};
use time::OffsetDateTime;

use super::printable;
use super::table::Table;
use crate::cluster_status::certificate_left;
use crate::duration;

/// The state of Raft, and that of each member.
pub(crate) fn details(status: &ClusterStatus, now: OffsetDateTime) -> String {
    format!("{}\n{}", summary(status), members(status, now).render())
}

/// Cluster id, quorum, leader and revision.
fn summary(status: &ClusterStatus) -> String {
    let name = |id: &str| status.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
    let yes_or_no = if status.quorum { "yes" } else { "NO" };
    let (reachable, all) = (status.reachable_voters(), status.voters().count());
    let leader = status.leader.as_deref().map_or_else(|| "none".to_string(), name);
    let number =
        |number: Option<u64>| number.map_or_else(|| "unknown".to_string(), |number| number.to_string());
    let quorum = match status.is_removed() {
        true => "this node was removed from the cluster".to_string(),
        false => {
            format!("{yes_or_no}: {reachable} of {all} voters reachable, {} needed", status.quorum_size())
        }
    };
    let mut lines = vec![
        ("Cluster", status.cluster.clone()),
        ("Quorum", quorum),
        ("Leader", format!("{leader}, term {}", number(status.term))),
        ("Revision", format!("{} on {}", number(status.revision), name(&status.node))),
    ];
    lines.extend(status.feature_level.map(|level| ("Features", format!("level {level}"))));
    lines.extend(status.history.as_ref().map(|usage| ("History", history(usage))));
    lines.extend(status.quorum.then(|| ("Restart", restarts(status))));

    lines.iter().map(|(title, text)| format!("{:<10}{}\n", format!("{title}:"), printable(text))).collect()
}

/// Which members can be restarted now, for example for an upgrade.
fn restarts(status: &ClusterStatus) -> String {
    let needed = status.voters().filter(|voter| !status.can_restart(voter));
    match needed.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "safe for any one member".into(),
        names => format!("stops writes if it is {names}; the rules stay in force"),
    }
}

fn history(history: &History) -> String {
    let History { bytes, limit_bytes, oldest_revision, oldest_time, complete_revision } = history;
    let (used, limit) = (bytes.div_ceil(1 << 20), limit_bytes >> 20);
    let mut text = format!("{used} of {limit} MiB, since revision {oldest_revision}");
    text.extend(oldest_time.as_ref().map(|time| format!(" of {time}")));
    if complete_revision > oldest_revision {
        text.push_str(&format!("; large objects since revision {complete_revision}"));
    }
    text
}

/// One row for each member.
pub(crate) fn members(status: &ClusterStatus, now: OffsetDateTime) -> Table {
    let headings = "NAME ROLE CONTACT APPLIED LAG ENFORCED ENFORCEMENT REPORTED CERTIFICATE ID LAST TERM REVISION VERSION LEVEL SITE PEER API";
    let rows = status.members.iter().map(|member| row(status, member, now));

    Table::new(&Vec::from_iter(headings.split(' ')), rows.collect())
}

/// Adds a row for each host that has not returned after a recovery.
pub(crate) fn with_absent_hosts(mut table: Table, status: &ClusterStatus) -> Table {
    for host in &status.not_returned {
        let cell = |heading: &str| match heading {
            "NAME" => host.name.clone(),
            "ROLE" if host.restricted => "restricted".to_string(),
            "CONTACT" => "NOT RETURNED".to_string(),
            "ID" => host.id.clone(),
            _ => String::new(),
        };
        table.rows.push(table.headings.iter().map(|heading| cell(heading)).collect());
    }
    table
}

fn row(status: &ClusterStatus, member: &MemberStatus, now: OffsetDateTime) -> Vec<String> {
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    let role = match member {
        MemberStatus { leader: true, .. } => "leader".to_string(),
        MemberStatus { restricted: true, role, .. } if *role == MemberRole::Replica => {
            "restricted".to_string()
        }
        MemberStatus { role, .. } => role.to_string(),
    };
    let state = match (member.diverged, &member.enforcement) {
        (true, _) => "DIVERGED".to_string(),
        (false, state) => state.as_ref().map(ToString::to_string).unwrap_or_default(),
    };
    let mut row = vec![
        member.name.clone(),
        role,
        contact(status, member),
        number(member.applied),
        number(member.lag),
        number(member.enforced_revision),
        state,
        member.reported_ms.map(|age| format!("{} ago", duration::humanize(age))).unwrap_or_default(),
        certificate_left(member, now).map(remaining).unwrap_or_default(),
    ];
    row.extend([member.id.clone(), number(member.last), number(member.term), number(member.revision)]);
    let level = member.feature_level.map(|level| level.to_string()).unwrap_or_default();
    let version = member.version.clone().unwrap_or_default();
    row.extend([version, level, member.site.clone(), member.peer.join(","), member.api.join(",")]);
    row
}

fn contact(status: &ClusterStatus, member: &MemberStatus) -> String {
    match (status.is_answering(member), member.reachable, member.last_contact_ms) {
        (true, ..) => "here".to_string(),
        (false, true, Some(milliseconds)) => format!("{} ago", duration::humanize(milliseconds)),
        (false, true, None) => "yes".to_string(),
        (false, false, _) if status.is_uninformed() => "unknown".to_string(),
        (false, false, Some(milliseconds)) => format!("LOST {} ago", duration::humanize(milliseconds)),
        (false, false, None) => "NEVER".to_string(),
    }
}

fn remaining(left: time::Duration) -> String {
    match u64::try_from(left.whole_milliseconds()) {
        Ok(milliseconds) => duration::humanize(milliseconds),
        Err(_) => "EXPIRED".to_string(),
    }
}
