//! A Command with `local`: changes only this host, and responds when its kernel has the change.

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_agent::connections::blocked;
use appliance_agent::disarm_reporter;
use appliance_analysis::effects::Change;
use appliance_planner::block::Block;
use appliance_planner::request::Request;
use appliance_registry::error::ApiError;
use appliance_registry::write::local::{LocalCommand, LocalDone};
use appliance_resources::command::{CommandStatus, CommandWarning, WarningReason};
use appliance_resources::{
    DisarmSpec, EnforcementState, Kind, Message, NodeReportStatus, ResourceKey, Status,
};
use appliance_storage::{Author, Key};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::api::Api;
use crate::call::Call;
use crate::host_reports;
use crate::queries::effects::Baseline;

/// After its start, a node waits ten seconds for a leader before it enforces its own copy of the policy.
const ENFORCEMENT_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) fn authorise(call: &Call<'_>) -> Result<(), ApiError> {
    if call.caller.is_at_socket() {
        return Ok(());
    }
    Err(Status::forbidden_path("only root on the host itself can use --local".to_owned()).into())
}

/// The hosts on which local rules can override a rule of the cluster.
pub(crate) async fn hosts_with_rules(api: &Api) -> Result<BTreeSet<String>, ApiError> {
    let mut hosts = BTreeSet::new();
    // Each local command leaves a Disarm, so most clusters need no request to the leader.
    if api.registry.reader().has_any(&Key::from(ResourceKey::prefix(Kind::Disarm, None))) {
        hosts = Box::pin(host_reports::with_local_rules(api.cluster())).await?;
    }
    if !api.registry.local_rules().changes().is_empty() {
        hosts.insert(api.options.node_name.clone());
    }
    Ok(hosts)
}

pub(crate) async fn run(
    api: &Api,
    call: &Call<'_>,
    command: &LocalCommand<'_>,
    shows_objects: bool,
) -> Result<CommandStatus, ApiError> {
    let author = call.author()?;
    let earlier_rules = api.registry.local_rules().changes();
    let LocalDone { plan, commands } = api.write(call, author.clone()).local_command(command)?;

    let mut status = plan.status(shows_objects);
    if !command.dry_run && !commands.is_empty() {
        record(api, call, &author, command, &commands, &mut status);
        if !wait_until_enforced(api).await {
            let message = Message::from("the kernel does not have this change yet; ")
                .mention("status")
                .then(" says why, and `appliance disarm` needs no node");
            status.warn([CommandWarning::new(WarningReason::NotEnforced, message)]);
        } else if let Request::Block(Block::Addresses { nets, .. }) = command.request {
            let (nets, open) = (nets.clone(), api.cluster().always_open.borrow().clone());
            if let Ok(Err(error)) = spawn_blocking(move || blocked::end_connections_of(nets, &open)).await {
                let message = format!("open connections can continue after the block: {error}");
                status.warn([CommandWarning::new(WarningReason::Kept, message)]);
            }
        }
    }

    // A local command changes nothing in the store, so the kernel need not wait for this.
    if command.request.can_have_side_effects() {
        let baseline = Box::pin(Baseline::read(&api.registry, earlier_rules, command.facts.now)).await;
        status.warn(Box::pin(baseline.warnings(Change::of_plan(&plan))).await);
    }

    let revision = api.registry.reader().revision().0;
    Ok(CommandStatus { changed: Some(!commands.is_empty()), revision, ..status })
}

/// A full disk must not prevent the change.
fn record(
    api: &Api,
    call: &Call<'_>,
    author: &Author,
    command: &LocalCommand<'_>,
    lines: &[String],
    status: &mut CommandStatus,
) {
    let is_disarmed = api.options.report.borrow().state == EnforcementState::Disarmed;
    for line in lines {
        tracing::warn!("{} ran appliance ctl {line}", author.name);
        let record = DisarmSpec {
            time: command.facts.now.to_string(),
            command: format!("ctl {line}"),
            login: author.name.clone(),
            ssh: call.session().unwrap_or_default().to_owned(),
            reason: author.reason.clone(),
            ..DisarmSpec::default()
        };
        if let Err(error) = disarm_reporter::append(&api.cluster().data_dir, record, is_disarmed) {
            let message = format!("the history will lack this command: {error}");
            status.warn([CommandWarning::new(WarningReason::Other, message)]);
        }
    }
}

async fn wait_until_enforced(api: &Api) -> bool {
    let (mut report, wanted) = (api.options.report.clone(), api.registry.local_rules().subscribe());
    if report.borrow().state == EnforcementState::Disabled {
        return false;
    }
    let is_enforced = |report: &NodeReportStatus| {
        let wanted = wanted.borrow();
        matches!(report.state, EnforcementState::Enforcing | EnforcementState::Disarmed)
            && report
                .local_rules
                .iter()
                .map(|rule| &rule.message)
                .eq(wanted.values().flat_map(|local| &local.description))
    };
    matches!(timeout(ENFORCEMENT_TIMEOUT, report.wait_for(is_enforced)).await, Ok(Ok(_)))
}
