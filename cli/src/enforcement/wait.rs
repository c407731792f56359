//! `--wait`: waits until every member reports that it enforces a revision, and checks the written objects.
//!
//! If enforcement is switched off on a member (`Disabled`, `Disarmed`), or if its version is too old, the wait ends at once with an
//! error. A member that two machines claim to be does not count as enforcing, because its report speaks for only one of them. A member
//! without a connection counts if the node says that none of the changes which it lacks can affect it.

use std::collections::BTreeSet;
use std::time::Instant;

use appliance_protocol::OpenEnum::Known;
use appliance_protocol::enforcement::EnforcementQuery;
use appliance_protocol::path;
use appliance_protocol::status::MemberStatus;
use appliance_resources::EnforcementState::{Disabled, Disarmed, Enforcing};
use appliance_resources::{Kind, Message, ResourceKey};

use crate::args::WriteFlags;
use crate::client::Client;
use crate::client::api_path::{collection_of, collection_path, object_path, with_query};
use crate::console::outcome::WayBack;
use crate::enforcement::node_reports::{NodeReport, NotEnforced, has_endpoint, node_of, not_enforced};
use crate::enforcement::tick;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::facts::lagging;
use crate::output::first_names;
use crate::{cluster_status, object};

/// The name of a member that does not enforce a revision, and the reason.
type Behind = (String, Message);

/// How far the members are with enforcing one revision.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Enforced,
    /// These members do not enforce the revision yet.
    Waiting(Vec<Behind>),
    /// Enforcement is switched off on these members.
    Blocked(Vec<Behind>),
    /// These members enforce no change until they are upgraded.
    TooOld(Vec<Behind>),
}

/// Checks, at the end of a command that writes, whether the hosts enforce the change. Without `--wait`, only the short check of `tick`
/// runs.
///
/// With `--wait`, waits until every member enforces `revision`. The error names the members that do not, or the
/// `written` objects that a member does not enforce.
///
/// Revision 0 means that nothing was written. The command may repeat one whose wait has failed, so it waits for the last change.
pub(crate) async fn until_enforced(
    client: &Client,
    flags: &WriteFlags,
    revision: u64,
    written: &[ResourceKey],
) -> Result<(), CommandError> {
    if flags.dry_run.is_some() {
        return Ok(());
    }
    client.outcome().record().way_back.get_or_insert(WayBack::Undo);

    if !flags.wait {
        tick::check_command(client).await;
        return Ok(());
    }

    let result = wait(client, flags, revision, written).await;
    if result.is_err() {
        tick::check_command(client).await;
        // The wait reports a failed save as its error.
        client.outcome().record().unsaved.clear();
    }
    result
}

async fn wait(
    client: &Client,
    flags: &WriteFlags,
    revision: u64,
    written: &[ResourceKey],
) -> Result<(), CommandError> {
    // If nothing has changed, wait for the last change of policy too. An unchanged object has its old revision, which does not cover the
    // earlier commands of a script.
    let has_changed = client.outcome().record().changed;
    let mut target = if revision == 0 { None } else { Some(revision) };
    if target.is_none() || !has_changed {
        let last_change = cluster_status::read(&client.get(path::STATUS).await?)?.policy_revision;
        target = target.max(last_change);
    }
    let Some(revision) = target else { return Ok(()) };

    let started = Instant::now();
    let activity = client.progress().begin(format_args!("waiting until all hosts enforce change {revision}"));
    loop {
        // The list of Nodes would be wrong here, because it still contains removed members.
        let status = cluster_status::read(&client.get(path::STATUS).await?)?;
        let reports = client.get(&collection_path(Kind::NodeReport, None)).await?;
        let reports = &NodeReport::read_list(&reports);
        let unaffected = unaffected(client, &status.members, reports, revision).await;
        match progress(&status.members, reports, &unaffected, revision) {
            Progress::Enforced => {
                if reports.iter().any(|report| !report.save_problems.is_empty()) {
                    check_saves(client).await?;
                }
                check_written(client, written, reports, &unaffected).await?;
                return check_modules(client, reports).await;
            }
            Progress::Blocked(members) => {
                let problem = format!("revision {revision} is stored, but enforcement is switched off on ");
                return Err(with_reasons(problem, &members).into());
            }
            Progress::TooOld(members) => {
                let problem = format!("revision {revision} is stored, but not enforced by ");
                return Err(with_reasons(problem, &members).into());
            }
            Progress::Waiting(members) if started.elapsed() >= flags.timeout => {
                let seconds = flags.timeout.as_secs();
                let problem =
                    format!("revision {revision} is stored but not yet enforced after {seconds} s by ");
                return Err(with_reasons(problem, &members).into());
            }
            Progress::Waiting(waiting) => {
                let total = status.members.len();
                let names = waiting.iter().map(|(name, _)| awaited(name, reports));
                let done = total.saturating_sub(waiting.len());
                activity.update(format_args!(
                    "{done} of {total} hosts enforce it; waiting for {}",
                    first_names(names, 3)
                ));

                tokio::time::sleep(tick::pause_after(started.elapsed())).await
            }
        }
    }
}

/// The name of a member for the progress line, with a remark if it is not connected.
fn awaited(name: &str, reports: &[NodeReport]) -> String {
    let is_connected = reports.iter().any(|report| report.node == name && report.disconnected.is_none());
    if is_connected { name.to_owned() } else { format!("{name} (not answering)") }
}

/// The disconnected members that the wait can ignore, because no change that they lack affects them. The set is empty if the node cannot
/// tell.
async fn unaffected<'a>(
    client: &Client,
    members: &'a [MemberStatus],
    reports: &[NodeReport],
    revision: u64,
) -> BTreeSet<&'a str> {
    let mut silent = BTreeSet::from_iter(members.iter().map(|member| member.name.as_str()));
    for report in reports.iter().filter(|report| report.disconnected.is_none()) {
        silent.remove(report.node.as_str());
    }
    if silent.is_empty() {
        return BTreeSet::new();
    }

    // All earlier changes count too, because scripts rely on their last `--wait`.
    let query = EnforcementQuery { revision: Some(revision), ..EnforcementQuery::default() };
    let Ok(enforcement) = tick::ask(client, query).await else { return BTreeSet::new() };
    for host in &enforcement.lagging {
        silent.remove(host.name.as_str());
    }
    silent
}

fn with_reasons(problem: String, members: &[Behind]) -> Message {
    let members =
        members.iter().map(|(name, reason)| Message::from(format!("{name} (")).then(reason).then(")"));

    Message::from(problem).then(Message::join(members, ", "))
}

/// Fails if a node does not enforce one of the objects, or if the node of an endpoint is not a member.
async fn check_written(
    client: &Client,
    written: &[ResourceKey],
    reports: &[NodeReport],
    unaffected: &BTreeSet<&str>,
) -> Result<(), CommandError> {
    let not_enforced = not_enforced(reports);
    let mut problems = Vec::new();
    for target in written {
        let id = target.to_string();
        problems.extend(not_enforced.iter().filter(|refused| refused.object == id).map(ToString::to_string));
        let is_endpoint = matches!(target.kind, Kind::HostEndpoint | Kind::WorkloadEndpoint);
        if is_endpoint && !has_endpoint(reports, &id) {
            let endpoint = client.get(&object_path(target)).await?;
            // A new leader has no report of a member that was silent before the election.
            if !unaffected.contains(node_of(&endpoint)) {
                problems.push(NotEnforced::without_member(id, &endpoint).to_string());
            }
        }
    }
    not_enforced_error(&problems)
}

/// Fails if a rule of the command needs a module that a kernel lacks. This asks the node, because only the node knows which objects a
/// command such as `allow` has written.
async fn check_modules(client: &Client, reports: &[NodeReport]) -> Result<(), CommandError> {
    if reports.iter().all(|report| report.missing_modules.is_empty()) {
        return Ok(());
    }

    let mut problems = Vec::new();
    for (host, gaps) in tick::ask(client, tick::of_command(client)).await?.missing_modules {
        problems.extend(gaps.iter().map(|gap| format!("on {host}, {}", gap.message)));
    }
    not_enforced_error(&problems)
}

/// Fails if a host that the command concerns cannot save its rules for the next boot.
async fn check_saves(client: &Client) -> Result<(), CommandError> {
    let unsaved = tick::ask(client, tick::of_command(client)).await?.unsaved;

    lagging::unsaved(&unsaved)
        .map_or(Ok(()), |problem| Err(Message::from("the change is in force, but ").then(problem).into()))
}

fn not_enforced_error(problems: &[String]) -> Result<(), CommandError> {
    match problems {
        [] => Ok(()),
        problems => Err(format!("stored, but not enforced:\n  {}", problems.join("\n  ")).into()),
    }
}

/// The current resource version of a collection.
pub(crate) async fn collection_version(client: &Client, collection: &str) -> Result<String, ClientError> {
    let list = client.get(&with_query(collection, &[("limit", Some("1"))])).await?;
    Ok(object::version(&list).to_string())
}

/// The revision in which an object was deleted after `after`. The response to a deletion does not contain it, so this
/// reads the history of the collection.
pub(crate) async fn deletion_revision(
    client: &Client,
    target: &ResourceKey,
    after: &str,
) -> Result<u64, ClientError> {
    let field = format!("metadata.name={}", target.name);
    let options =
        [("watch", Some("true")), ("resourceVersion", Some(after)), ("fieldSelector", Some(field.as_str()))];
    let mut events = client.watch(&with_query(&collection_of(target), &options)).await?;
    while let Some(event) = events.next().await? {
        if event["type"] == "DELETED" {
            return Ok(object::version(&event["object"]).parse().unwrap_or(0));
        }
    }
    Err(ClientError::ConnectionLost("the watch ended before the deletion event".to_string()))
}

/// Decides from the reports whether all members enforce `revision`, and gives a reason for each member that does not.
fn progress(
    members: &[MemberStatus],
    reports: &[NodeReport],
    unaffected: &BTreeSet<&str>,
    revision: u64,
) -> Progress {
    // A member is *contested* if two machines claim to be it. A node without a connection cannot withdraw what it has reported, so only
    // connected nodes can mark a member as contested.
    let current = reports.iter().filter(|report| report.disconnected.is_none());
    let contested: BTreeSet<&String> = current.flat_map(|report| &report.contested_members).collect();

    let mut waiting = Vec::new();
    let mut blocked = Vec::new();
    let mut too_old = Vec::new();
    for MemberStatus { id, name, .. } in members {
        let report = reports.iter().find(|report| report.node == *name);
        let state = report.map(|report| report.state.to_string()).filter(|state| !state.is_empty());
        let state = state.as_deref().unwrap_or("no report");
        let reached = report.map_or(0, |report| report.revision);

        let reason = match report {
            Some(NodeReport { state: Known(Disabled | Disarmed), .. }) => {
                blocked.push((name.clone(), state.into()));
                continue;
            }
            _ if contested.contains(id) => {
                "two machines claim to be this host; see `appliance cluster check`".into()
            }
            Some(NodeReport { state: Known(Enforcing), .. }) if reached >= revision => continue,
            _ if unaffected.contains(name.as_str()) => continue,
            Some(report) if report.disconnected.is_some() => {
                format!("not connected, at revision {reached}").into()
            }
            Some(report) if report.is_too_old() => {
                let reason = "its version is too old for the cluster, so it needs an upgrade";
                too_old.push((name.clone(), reason.into()));
                continue;
            }
            Some(report) if report.lost_changes.is_some() => {
                Message::from("the cluster has lost changes; see ").mention("cluster resume --help")
            }
            _ => format!("{state} at revision {reached}").into(),
        };
        waiting.push((name.clone(), reason));
    }

    if !blocked.is_empty() {
        Progress::Blocked(blocked)
    } else if !too_old.is_empty() {
        Progress::TooOld(too_old)
    } else if !waiting.is_empty() {
        Progress::Waiting(waiting)
    } else {
        Progress::Enforced
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn report(name: &str, state: &str, revision: u64) -> NodeReport {
        NodeReport::read(
            &json!({"metadata": {"name": name}, "status": {"state": state, "revision": revision}}),
        )
    }

    fn check(reports: &[NodeReport], revision: u64) -> Progress {
        let member = |name: &str| MemberStatus {
            id: format!("id-{name}"),
            name: name.to_owned(),
            ..MemberStatus::default()
        };
        progress(&["a", "b"].map(member), reports, &BTreeSet::new(), revision)
    }

    fn only(name: &str, reason: &str) -> Vec<Behind> {
        vec![(name.to_owned(), reason.into())]
    }

    #[test]
    fn progress_line_marks_a_member_that_is_down() {
        let mut reports = [report("a", "Enforcing", 9), report("b", "Enforcing", 9)];
        reports[1].rest.disconnected = Some("2026-01-01T00:00:00Z".to_owned());

        assert_eq!(["a", "b"].map(|name| awaited(name, &reports)), ["a", "b (not answering)"]);
    }

    #[test]
    fn member_does_not_count_while_a_connected_node_sees_two_machines_for_it() {
        let mut reports = [report("a", "Enforcing", 9), report("b", "Enforcing", 9)];
        reports[0].rest.contested_members = vec!["id-b".to_owned()];
        let reason = "two machines claim to be this host; see `appliance cluster check`";
        assert_eq!(check(&reports, 9), Progress::Waiting(only("b", reason)));

        reports[0].rest.disconnected = Some("2026-01-01T00:00:00Z".to_owned());
        assert_eq!(check(&reports, 9), Progress::Enforced);
    }

    #[test]
    fn every_member_must_enforce_the_revision() {
        let both = [report("a", "Enforcing", 9), report("b", "Enforcing", 12)];
        assert_eq!(check(&both, 9), Progress::Enforced);
        let behind = only("a", "Enforcing at revision 9");
        assert_eq!(check(&both, 10), Progress::Waiting(behind));
        let mut lost = report("a", "Enforcing", 9);
        lost.rest.disconnected = Some("2026-01-01T00:00:00Z".to_string());
        let waiting = Progress::Waiting(only("a", "not connected, at revision 9"));
        assert_eq!(check(&[lost, report("b", "Enforcing", 12)], 10), waiting);
        let silent = only("b", "no report at revision 0");
        assert_eq!(check(&both[..1], 9), Progress::Waiting(silent));
        let disarmed = [report("a", "Disarmed", 9), report("b", "Enforcing", 1)];
        assert_eq!(check(&disarmed, 9), Progress::Blocked(only("a", "Disarmed")));
    }
}
