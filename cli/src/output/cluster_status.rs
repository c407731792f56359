//! The text of `cluster status` in a pipe: a summary, a table of members, and advice.

use appliance_protocol::status::{ClusterStatus, History, MemberRole, MemberStatus};
use appliance_resources::Message;
use time::OffsetDateTime;

use super::printable;
use super::table::Table;
use crate::cluster_status::advice::{advice, has_problem};
use crate::cluster_status::certificate_left;
use crate::duration;

/// If more replicas than this have no problem, the table only counts them.
const REPLICAS_LISTED_MAX: usize = 5;

/// The whole output of `cluster status`. `refused` lists the objects that nodes do not enforce, and `uncovered` the open interfaces of
/// protected hosts.
pub(crate) fn status(
    status: &ClusterStatus,
    refused: &[Message],
    uncovered: &[Message],
    now: OffsetDateTime,
    wide: bool,
) -> Message {
    let notes = [&Message::all_received(&status.note_parts, &status.notes), uncovered].concat();
    let alarms = Message::all_received(&status.alarm_parts, &status.alarms);
    let advice = advice(status, now);
    let problems = [("Alarms", &alarms[..]), ("Not enforced", refused), ("What to do", &advice)];

    let mut text = details(status, now, wide);
    for (title, lines) in [("Notes", &notes[..])].into_iter().chain(problems) {
        if !lines.is_empty() {
            text += format!("{title}:\n");
            text += list("  - ", lines);
        }
    }
    if problems.iter().all(|(_, lines)| lines.is_empty()) {
        text += "No problems found.\n";
    }
    text
}

/// The state of Raft, and that of each member.
pub(crate) fn details(status: &ClusterStatus, now: OffsetDateTime, wide: bool) -> Message {
    summary(status).then("\n").then(members_with_summary(status, now, wide).render())
}

/// A list with one line for each message. Control characters are replaced, so that a text from a host cannot add a line.
pub(crate) fn list(bullet: &str, messages: &[Message]) -> Message {
    let line = |message: &Message| Message::from(bullet).then(message.clone().printable()).then("\n");
    Message::join(messages.iter().map(line), "")
}

/// Cluster id, quorum, leader and revision.
fn summary(status: &ClusterStatus) -> Message {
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

    let line = |(title, text): (&str, String)| format!("{:<10}{}\n", format!("{title}:"), printable(&text));
    let text = Message::join(lines.into_iter().map(line), "");
    if status.quorum { text.then("Restart:  ").then(restarts(status).printable()).then("\n") } else { text }
}

/// Which members can be restarted now, for example for an upgrade.
fn restarts(status: &ClusterStatus) -> Message {
    let needed = status.voters().filter(|voter| !status.can_restart(voter));
    match needed.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "safe for any one member".into(),
        names => Message::from(format!("stops writes if it is {names}; "))
            .either("policy stays in force", "the rules stay in force"),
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

/// One row for each member. A cluster can have thousands of replicas, so those without a problem share one row.
fn members_with_summary(status: &ClusterStatus, now: OffsetDateTime, wide: bool) -> Table {
    let is_healthy = |member: &&MemberStatus| {
        member.role == MemberRole::Replica && status.is_reachable(member) && !has_problem(member, now)
    };
    let healthy = status.members.iter().filter(is_healthy).count();
    if healthy <= REPLICAS_LISTED_MAX {
        return members(status, now, wide);
    }

    let listed = status.members.iter().filter(|member| !is_healthy(member)).cloned().collect();
    let mut table = members(&ClusterStatus { members: listed, ..status.clone() }, now, wide);

    // The shared row fills the columns NAME, ROLE and CONTACT, and leaves the others empty.
    let cells = [format!("({healthy} hosts)"), "replica".to_string(), "yes".to_string()].into_iter();
    let empty = std::iter::repeat_n(String::new(), table.headings.len());
    table.rows.push(cells.chain(empty).take(table.headings.len()).collect());
    table
}

/// One row for each member.
pub(crate) fn members(status: &ClusterStatus, now: OffsetDateTime, wide: bool) -> Table {
    let mut headings = vec![
        "NAME",
        "ROLE",
        "CONTACT",
        "APPLIED",
        "LAG",
        "ENFORCED",
        "ENFORCEMENT",
        "REPORTED",
        "CERTIFICATE",
    ];
    if wide {
        headings.extend(["ID", "LAST", "TERM", "REVISION", "VERSION", "LEVEL", "SITE", "PEER", "API"]);
    }
    Table::new(&headings, status.members.iter().map(|member| row(status, member, now, wide)).collect())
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

fn row(status: &ClusterStatus, member: &MemberStatus, now: OffsetDateTime, wide: bool) -> Vec<String> {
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
    if wide {
        row.extend([member.id.clone(), number(member.last), number(member.term), number(member.revision)]);
        let level = member.feature_level.map(|level| level.to_string()).unwrap_or_default();
        let version = member.version.clone().unwrap_or_default();
        row.extend([version, level, member.site.clone(), member.peer.join(","), member.api.join(",")]);
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: usize, role: &str, enforcement: &str) -> MemberStatus {
        MemberStatus {
            name: format!("h{number}"),
            role: serde_json::from_value(role.into()).unwrap(),
            reachable: true,
            enforcement: serde_json::from_value(enforcement.into()).unwrap(),
            ..MemberStatus::default()
        }
    }

    #[test]
    fn alarm_keeps_the_words_of_a_user_in_one_line() {
        let mut cluster = ClusterStatus::default();
        cluster.add_alarms([Message::from("case 'appliance ctl x until\nits last policy.': ").ctl("test")]);
        let text = |cluster: &ClusterStatus| status(cluster, &[], &[], OffsetDateTime::UNIX_EPOCH, false);
        let line = |command| format!("  - case 'appliance ctl x until its last policy.': {command}\n");

        assert!(text(&cluster).to_string().contains(&line("appliance ctl test")));
        assert!(text(&cluster).for_people().contains(&line("appliance test")));

        let of_older_node = ClusterStatus { alarm_parts: Vec::new(), ..cluster };
        assert!(text(&of_older_node).for_people().contains(&line("appliance ctl test")));
    }

    #[test]
    fn replicas_without_a_problem_share_one_row() {
        let mut members = vec![member(1, "voter", "Enforcing")];
        members.extend((2..1_002).map(|number| member(number, "replica", "Enforcing")));
        members[7] = member(8, "replica", "Failed");
        members[8].reachable = false;
        let status = ClusterStatus { node: "h1".to_string(), members, ..ClusterStatus::default() };
        let now = OffsetDateTime::UNIX_EPOCH;

        let table = members_with_summary(&status, now, true);

        let names: Vec<&str> = table.rows.iter().map(|row| row[0].as_str()).collect();
        assert_eq!(names, ["h1", "h8", "h9", "(998 hosts)"]);
        assert!(table.rows.iter().all(|row| row.len() == table.headings.len()));
        assert_eq!(super::members(&status, now, false).rows.len(), 1_001, "`member list` shows them all");
    }
}
