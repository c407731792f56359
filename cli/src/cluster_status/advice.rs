//! Derives advice for the operator from the status of a cluster, such as which host to start when the quorum is lost.

use appliance_protocol::OpenEnum;
use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_protocol::status::{ClusterStatus, MemberRole, MemberStatus};
use appliance_resources::EnforcementState::{Disabled, Disarmed, Enforcing, Failed, WaitingForSync};
use appliance_resources::Message;
use appliance_resources::expiry::Time;
use appliance_resources::host::state::GapKind;
use time::OffsetDateTime;

use super::certificate_left;
use crate::facts::clock::Clock;

/// Certificates are renewed long before this, so a shorter remaining time is a problem.
const CERTIFICATE_DAYS_MIN: i64 = 14;

/// The problems that follow from the status, the most urgent first. `accepts_two_voters` stands for `cluster check --accept two-voters`.
pub(crate) fn advice(status: &ClusterStatus, accepts_two_voters: bool, clock: Clock) -> Vec<Problem> {
    let mut advice = Vec::new();
    if status.is_removed() {
        let is_restricted = status.member(&status.node).is_some_and(|own| own.restricted);
        let flags = format!(" --restricted --node-name {}", status.answering_name());
        return vec![Problem::new(
            ProblemKind::Removed,
            [status.answering_name()],
            Message::from(status.answering_name())
                .then(" was removed from the cluster, so it does not know the current status; ")
                .then("ask another member. To join again, run ")
                .mention(format!("token create{}", if is_restricted { &flags } else { "" }))
                .then(" on a member, and ")
                .mention("join HOST:6443")
                .then(" on this host."),
        )];
    }
    if status.quorum {
        advice.extend(status.missing().map(|member| advice_missing(member, clock)));
    } else {
        let steps = if status.is_uninformed() {
            vec![advice_on_replica(status)]
        } else {
            advice_quorum(status, clock)
        };
        advice.extend(steps.into_iter().map(|step| Problem::of_cluster(ProblemKind::NoQuorum, step)));
    }
    for member in status.members.iter().filter(|member| member.role != MemberRole::Removed) {
        let found = advice_member(member, clock.now).into_iter();
        advice.extend(found.map(|(kind, text)| Problem::new(kind, [&member.name], text)));
    }
    if status.quorum {
        let has_chosen_two = status.voters().count() == 2 && accepts_two_voters;
        if !has_chosen_two {
            advice.extend(
                advice_few_voters(status).map(|text| Problem::of_cluster(ProblemKind::FewVoters, text)),
            );
        }
        advice.extend(advice_feature_level(status));
    }
    advice
}

/// Advice for a cluster with several members but only one or two voters.
fn advice_few_voters(status: &ClusterStatus) -> Option<Message> {
    let learner = status
        .members
        .iter()
        .find(|member| member.role == MemberRole::Learner && status.is_reachable(member));
    let has_candidate =
        status.reachable_members().any(|member| member.role == MemberRole::Replica && !member.restricted);

    let risk = match status.voters().count() {
        1 if learner.is_some() => Message::from(
            "Only one host votes. If it fails, nobody can change the rules, and recent changes can be lost.",
        ),
        2 => Message::from("Only two hosts vote. If one of them fails, nobody can change the rules."),
        _ => return None,
    };

    // The cluster promotes hosts by itself as soon as three of them can vote.
    let will_promote = status.reachable_members().filter(|member| !member.restricted).count() >= 3;
    let promote = match will_promote {
        true => {
            " A host that has just joined begins to vote within a minute. Otherwise let another host vote: "
        }
        false => " Let another host vote: ",
    };

    Some(match learner {
        Some(learner) => risk.then(promote).ctl(format!("member promote {}", learner.name)),
        None if has_candidate => risk
            .then(" A host that has just joined begins to vote within a minute. Otherwise add another one: ")
            .ctl("token create"),
        None => risk.then(" Add a third host: ").ctl("token create"),
    })
}

/// The names of the members that keep the cluster below the highest feature level that another member supports.
pub(crate) fn members_below_highest_level(status: &ClusterStatus) -> Vec<&str> {
    let level = |member: &MemberStatus| member.feature_level.unwrap_or(0);
    let Some(highest) = status.members.iter().map(level).max() else { return Vec::new() };
    let cluster_is_at_highest = status.feature_level.is_some_and(|current| current >= highest);
    if cluster_is_at_highest {
        return Vec::new();
    }
    let below = status.members.iter().filter(|member| level(member) < highest);
    below.map(|member| member.name.as_str()).collect()
}

fn advice_feature_level(status: &ClusterStatus) -> Option<Problem> {
    let below = members_below_highest_level(status);
    let text = format!(
        "Upgrade {}: until then the cluster refuses rules that need the newer version. If these hosts are switched off: ",
        below.join(", ")
    );

    let text = Message::from(text).ctl("cluster raise-feature-level");
    (!below.is_empty()).then(|| Problem::new(ProblemKind::OldVersion, below, text))
}

/// Advice for a replica that reaches no leader, and therefore knows nothing about the other members.
fn advice_on_replica(status: &ClusterStatus) -> Message {
    let group = status.members.iter().filter(|member| member.is_in_group());
    let names: Vec<&str> = group.map(|member| member.name.as_str()).collect();
    let name = status.answering_name();

    Message::from(format!("{name} gets no answer from the cluster, "))
        .then("so it does not know which hosts run. Run ")
        .mention("cluster status")
        .then(" on one of these hosts: ")
        .then(format!("{}. ", names.join(", ")))
        .then(what_works_without_quorum())
}

/// Advice for a cluster without a quorum: a summary, and then the steps to try, with `recover` as the last resort.
fn advice_quorum(status: &ClusterStatus, clock: Clock) -> Vec<Message> {
    let (reachable, all, needed) = (status.reachable_voters(), status.voters().count(), status.quorum_size());
    let summary = format!(
        "A change of the rules needs {needed} of the {all} hosts that vote, and this host reaches {reachable}. "
    );
    let summary = Message::from(summary).then(what_works_without_quorum());

    if reachable >= needed {
        return vec![
            summary,
            Message::from("Check again in a few seconds, because the hosts may be reorganising. If nothing changes, they")
                .then(" cannot connect to each other: check port 2380 between the hosts, in both directions."),
        ];
    }

    let lost: Vec<String> = status
        .missing()
        .filter(|member| member.role == MemberRole::Voter)
        .map(|member| describe_location(member, clock))
        .collect();
    vec![
        summary,
        format!(
            "Start {} of these hosts (`systemctl start appliance`), or repair the network to them: {}.",
            needed - reachable,
            lost.join(", ")
        )
        .into(),
        Message::from("If they are running, check their logs")
            .then(". If they have new addresses, start this node with --join ADDRESS:6443."),
        Message::from(match all {
            // One member of two has no quorum, so it cannot give the other a new copy of the data.
            2 => "Only if the host is lost permanently, or its log says that its data is unusable, run on this host: ",
            _ => "Only if they are lost permanently, run on a reachable host: ",
        })
        .ctl("recover"),
    ]
}

fn what_works_without_quorum() -> Message {
    Message::from("All hosts keep enforcing their rules, and `appliance status` still works.")
}

fn describe_location(member: &MemberStatus, clock: Clock) -> String {
    let address = member.peer.first().map(|address| format!("{address}, ")).unwrap_or_default();
    format!("{} ({address}{})", member.name, contact(member, clock))
}

fn contact(member: &MemberStatus, clock: Clock) -> String {
    match member.last_contact_ms {
        Some(milliseconds) => format!("last contact {}", clock.ago(milliseconds / 1_000)),
        None => "no contact since this node started".to_string(),
    }
}

fn advice_missing(member: &MemberStatus, clock: Clock) -> Problem {
    let failure = member.failure.as_ref().map(|failure| format!("; {failure}")).unwrap_or_default();
    let text =
        Message::from(format!("{} is not reachable ({}{failure}): ", member.name, contact(member, clock)))
            .then("run `systemctl start appliance` there. If it is lost permanently")
            .then(", remove it before you add another host: ")
            .ctl(format!("member remove {}", member.name));

    Problem::new(ProblemKind::Unreachable, [&member.name], text)
}

/// Advice about the data, the enforcement, the certificate and the lag of one member.
fn advice_member(member: &MemberStatus, now: Time) -> Vec<(ProblemKind, Message)> {
    let name = &member.name;
    let mut advice = Vec::new();
    if member.diverged {
        advice.push((
            ProblemKind::Diverged,
            Message::from(format!("The data of {name} differs from that of the other hosts"))
                .then(", so it serves no requests. It fetches a new copy automatically as soon as ")
                .then("the cluster works without it; its log shows the progress."),
        ));
    }

    match &member.enforcement {
        Some(state) if *state == Disarmed => advice.push((
            ProblemKind::Disarmed,
            Message::from(format!("{name} reports {state}, so it accepts all traffic. "))
                .then("To close it, run there: ")
                .shell("appliance arm"),
        )),
        // An alarm of the cluster already names all hosts that keep their last rules, and the command for them.
        Some(_) if member.host_state.as_ref().is_some_and(|state| state.has_gap(GapKind::LostChanges)) => {}
        Some(state) if *state != Enforcing && *state != Disabled && *state != OpenEnum::default() => {
            let problem = if *state == WaitingForSync {
                format!("{name} is still waiting for the cluster's rules. If this lasts, run ")
            } else if *state == Failed {
                format!("{name} cannot put its rules in force. For the reason: ")
            } else {
                format!("{name} reports {state}. For the reason: ")
            };

            advice.push((ProblemKind::NotEnforced, Message::from(problem).mention(format!("status {name}"))));
        }
        _ => {}
    }

    let now = OffsetDateTime::from_unix_timestamp(now.0.cast_signed()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    match certificate_left(member, now).map(|left| left.whole_days()) {
        Some(days) if days < 0 => advice.push((ProblemKind::Certificate, Message::from(format!(
            "The certificate of {name} has expired by the clock of this host, which shows {}. If that is right, other members reject \
             {name}: set its clock, and check its log.",
            now.date()
        )))),
        Some(days) if days < CERTIFICATE_DAYS_MIN => advice.push((ProblemKind::Certificate, Message::from(format!(
            "The certificate of {name} expires in {days} days and was not renewed automatically. On {name}, check the clock with \
             `timedatectl`, and read `journalctl -u appliance`."
        )))),
        _ => {}
    }

    if member.lags() && member.reachable {
        let lag = member.lag.unwrap_or(0);
        advice.push((ProblemKind::Lag, Message::from(format!("{name} is {lag} changes behind the other hosts. "))
                .then("If this does not decrease, its disk or its network is too slow. To stop it from voting: ")
                .ctl(format!("member demote {name}"))));
    }
    advice
}

#[cfg(test)]
mod tests {
    use appliance_protocol::OpenEnum::{Known, Unknown};
    use appliance_protocol::status::MemberRole::{self, Learner, Voter};

    use super::super::tests::{NOW, status};

    fn texts(status: &super::ClusterStatus) -> Vec<String> {
        super::advice(status, false, super::Clock::relative(NOW))
            .iter()
            .map(|problem| problem.text.to_string())
            .collect()
    }

    #[test]
    fn healthy_cluster_has_no_advice() {
        let status = status(true, &[("a", false, 5, 5), ("b", true, 5, 5), ("c", true, 5, 5)]);
        assert_eq!(texts(&status), [] as [String; 0]);
    }

    #[test]
    fn replica_without_a_leader_names_the_members_to_ask() {
        let mut status = status(false, &[("a", false, 5, 5), ("b", false, 5, 5), ("c", false, 5, 5)]);
        status.members[0].role = Known(MemberRole::Replica);
        let advice = texts(&status).join("; ");
        assert!(advice.contains("a gets no answer") && advice.contains("these hosts: b, c."), "{advice}");
        assert!(!advice.contains("systemctl start"), "it does not know whether they run: {advice}");
    }

    #[test]
    fn advice_for_few_voters_is_to_promote_or_to_add_a_host() {
        let advice = |roles: &[MemberRole]| {
            let mut status = status(true, &[("a", false, 5, 5), ("b", true, 5, 5), ("c", true, 5, 5)]);
            status.members.truncate(roles.len());
            for (member, role) in status.members.iter_mut().zip(roles) {
                member.role = Known(*role);
            }
            texts(&status).join("; ")
        };
        let one = advice(&[Voter, Learner, Learner]);
        assert!(one.starts_with("Only one host votes.") && one.ends_with("member promote b"), "{one}");
        assert!(advice(&[Voter, Voter, Learner]).ends_with("member promote c"));
        assert!(advice(&[Voter, Voter]).ends_with("token create"));
        assert_eq!(advice(&[Voter]), "");
    }

    #[test]
    fn unreachable_member_is_named_with_the_reason() {
        let mut status = status(true, &[("a", false, 5, 5), ("b", true, 5, 5), ("c", false, 5, 5)]);
        status.members[2].failure = Some("at c:2380: timed out".to_string());
        let advice = texts(&status).join("; ");
        assert!(
            advice.starts_with(
                "c is not reachable (last contact 5 min ago; at c:2380: timed out): run `systemctl start"
            ),
            "{advice}"
        );
    }

    #[test]
    fn lost_quorum_names_the_hosts_to_start() {
        let status = status(false, &[("a", false, 5, 5), ("b", false, 5, 5), ("c", false, 5, 5)]);
        let advice = texts(&status);
        assert!(
            advice[0].starts_with(
                "A change of the rules needs 2 of the 3 hosts that vote, and this host reaches 1."
            ),
            "{advice:?}"
        );
        assert_eq!(
            advice[1],
            "Start 1 of these hosts (`systemctl start appliance`), or repair the network to them: b (b:2380, last contact 5 min \
             ago), c (c:2380, last contact 5 min ago)."
        );
        assert!(advice[3].ends_with("appliance recover"));
    }

    #[test]
    fn one_of_two_voters_recovers_if_the_data_of_the_other_is_unusable() {
        let status = status(false, &[("a", false, 5, 5), ("b", false, 5, 5)]);
        let advice = texts(&status);
        assert!(advice[3].contains("its log says that its data is unusable"), "{advice:?}");
        assert!(advice[3].ends_with("appliance recover"), "{advice:?}");
    }

    #[test]
    fn removed_node_gives_no_advice_about_others() {
        let mut status = status(false, &[("a", false, 5, 5), ("b", false, 5, 5)]);
        status.members[0].role = Known(MemberRole::Removed);
        let advice = texts(&status);
        assert!(advice.len() == 1 && advice[0].starts_with("a was removed from the cluster"), "{advice:?}");
    }

    #[test]
    fn enough_voters_without_quorum_suggest_an_election() {
        let status = status(false, &[("a", false, 5, 5), ("b", true, 5, 5), ("c", false, 5, 5)]);
        assert!(texts(&status)[1].starts_with("Check again in a few seconds"));
    }

    #[test]
    fn certificates_divergence_and_lag_have_advice() {
        let mut status = status(true, &[("a", false, 5, 5), ("b", true, 5, 5), ("c", true, 5, 5)]);
        status.members[0].certificate_expires = Some("2026-01-05T12:00:00Z".to_string());
        status.members[1].diverged = true;
        status.members[2].lag = Some(5_000);
        status.members[2].enforcement = Some(Unknown("Failing".to_string()));
        let advice = texts(&status);
        for (line, expected) in advice.iter().zip([
            "expires in 4 days",
            "automatically",
            "reports Failing",
            "is 5000 changes behind",
        ]) {
            assert!(line.contains(expected), "{line}");
        }
        assert_eq!(advice.len(), 4);
    }
}
