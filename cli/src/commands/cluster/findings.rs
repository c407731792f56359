//! Finds problems in the reports of the hosts, such as an unprotected host, for `cluster check` and `cluster status`. The
//! thresholds are those of `images/monitoring/alerts.yml`.

use appliance_protocol::problem::{Problem, ProblemKind};
use appliance_protocol::status::ClusterStatus;
use appliance_resources::Message;
use appliance_resources::expiry::Time;
use appliance_resources::host::drop_problem::DROP_PROBLEMS_MAX;
use appliance_resources::host::state::{GapKind, HostState, Protection};

use crate::enforcement::node_reports::NodeReport;

/// A node repairs its rules when another program has changed them. Fewer repairs than this are not reported, because a restart of another
/// firewall can cause them.
const REPAIRS_MIN: u64 = 3;

/// Repairs are reported only if the last one is this recent. A report has no times for the earlier ones.
const REPAIRS_RECENT_SECONDS: u64 = 3_600;

/// One problem for each member whose protection needs an operator, and for each whose rules another program overrules or keeps changing.
pub(crate) fn of_reports(status: &ClusterStatus, reports: &[NodeReport], now: Time) -> Vec<Problem> {
    let mut findings = Vec::new();
    for member in &status.members {
        let Some(state) = &member.host_state else { continue };
        let mut add = |kind, text| findings.push(Problem::new(kind, [&member.name], text));
        protection(&member.name, state).into_iter().for_each(|(kind, text)| add(kind, text));
        // A gap is a reason why a host is not fully protected. These kinds are listed because their messages include a remedy.
        for gap in state.gaps.iter().filter(|gap| {
            matches!(
                gap.kind,
                GapKind::Guests
                    | GapKind::Inherited
                    | GapKind::RenamedInterface
                    | GapKind::FullLimit
                    | GapKind::LocalRule
                    | GapKind::DnsName
            )
        }) {
            add(
                ProblemKind::PartlyProtected,
                Message::from(format!("{} is only partly protected: ", member.name)).then(gap.text()),
            );
        }
        for gap in state.gaps.iter().filter(|gap| matches!(gap.kind, GapKind::PastDocker | GapKind::Unsaved))
        {
            let kind =
                if gap.kind == GapKind::Unsaved { ProblemKind::Unsaved } else { ProblemKind::OtherFirewall };
            add(kind, Message::from(format!("{}: ", member.name)).then(gap.text()));
        }
        for problem in state.drop_problems.iter().take(DROP_PROBLEMS_MAX) {
            add(
                ProblemKind::OtherFirewall,
                Message::from(format!("On {}, ", member.name)).then(problem.text()),
            );
        }
    }
    let reports = reports.iter().filter(|report| status.member(&report.node).is_some());
    findings
        .extend(reports.filter_map(|report| {
            Some(Problem::new(ProblemKind::Drift, [&report.node], drift(report, now)?))
        }));
    findings
}

/// The warning about a site whose loss would stop all writes. With fewer than three voters, the loss of any voter does that.
pub(crate) fn of_sites(status: &ClusterStatus) -> Option<Message> {
    let site = status.quorum_site.as_ref()?;
    if status.voters().count() < 3 {
        return None;
    }

    Some(
        Message::from(format!(
            "if the site {site} fails, too few hosts that vote remain, and nobody can change the rules. "
        ))
        .then("Spread these hosts over three sites with ")
        .mention("member promote")
        .then(" and ")
        .mention("member demote")
        .then(". To accept this risk: ")
        .ctl("cluster check --accept one-site"),
    )
}

/// The finding about a host that is not protected, or not completely or permanently.
fn protection(host: &str, state: &HostState) -> Option<(ProblemKind, Message)> {
    match state.protection {
        Protection::Open if state.is_unprotected() => Some((
            ProblemKind::Unprotected,
            Message::from(format!("{host} is unprotected: all its ports are open. Run "))
                .mention(format!("protect {host}"))
                .then("."),
        )),
        Protection::Observed => Some((
            ProblemKind::Unprotected,
            Message::from(format!("{host} is unprotected: it is only observed, "))
                .then("and accepts all traffic. To enforce its rules: ")
                .ctl(format!("protect {host}")),
        )),
        Protection::OnTrial => Some((
            ProblemKind::OnTrial,
            Message::from(format!("{host} is protected only on trial. To keep its protection: "))
                .ctl("trial confirm"),
        )),
        Protection::Partial if state.has_gap(GapKind::Ipv6) => Some((
            ProblemKind::PartlyProtected,
            Message::from(format!("{host} is only partly protected: it accepts all traffic over IPv6. "))
                .then("Remove `ipv6Support: false` from the FelixConfiguration that this command names: ")
                .ctl(format!("get nodereport {host} -o yaml")),
        )),
        // An open interface and --no-enforce can be intended. The status of the cluster has advice for the other gaps.
        Protection::Protected
        | Protection::Partial
        | Protection::Open
        | Protection::Disarmed
        | Protection::Unknown => None,
    }
}

/// The finding about another program that keeps changing the rules of a host.
fn drift(report: &NodeReport, now: Time) -> Option<Message> {
    let node = &report.node;
    let drift = &report.drift;
    let last = drift.last_repair.as_deref()?.parse::<Time>().ok()?;
    let repairs = drift.repairs;
    (repairs >= REPAIRS_MIN && now.0.saturating_sub(last.0) < REPAIRS_RECENT_SECONDS).then(|| {
        Message::from(format!("Another program has changed the rules of {node} {repairs} times. "))
            .then("Stop it, or remove `flush ruleset` from its configuration. To see which it is: ")
            .ctl(format!("describe nodereport {node}"))
    })
}

#[test]
fn drift_counts_if_it_is_repeated_and_recent() {
    let now = time::macros::datetime!(2027-01-01 12:00 UTC).into();
    let finds = |repairs: u64, at: &str| {
        let status = serde_json::json!({"status": {"drift": {"repairs": repairs, "lastRepair": format!("2027-01-01T{at}:00Z")}}});
        drift(&NodeReport::read(&status), now).is_some()
    };
    assert_eq!([finds(3, "11:30"), finds(2, "11:30"), finds(30, "10:30")], [true, false, false]);
}
