//! The node's own warnings about a planned command. They need its clock, its state or the evaluator, which the planner lacks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::diagnosis::{OpenedPorts, block_gap};
use appliance_analysis::effects::Change;
use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::PreparedPolicy;
use appliance_cluster::records::host_network;
use appliance_planner::block::Block;
use appliance_planner::plan::{ObjectPlan, Operation, StatedRule};
use appliance_planner::request::Request;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::{ExpandedChange, States};
use appliance_registry::warnings;
use appliance_registry::write::command::{Command, Done};
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::expiry::Time;
use appliance_resources::name_list::first_names;
use appliance_resources::{Kind, Message};

use crate::api::Api;
use crate::call::Call;
use crate::host_facts;
use crate::queries::effects::Baseline;
use crate::queries::{self, ssh_access};

/// Upper limit for the hosts that the warning about SSH names.
const NARROWED_HOSTS_MAX: usize = 10;

/// With more rules in one command, the hosts are not asked for their sockets.
const DIAGNOSED_RULES_MAX: usize = 32;

/// Upper limit for the hosts, besides this one, whose networks are compared with a block.
const DIAGNOSED_HOSTS_MAX: usize = 16;

/// Returns the warnings for a command that has been planned and, except in a dry run, written. `baseline` has the policy before the write,
/// if the command can have side effects.
pub(super) async fn run(
    api: &Api,
    call: &Call<'_>,
    command: &Command<'_>,
    done: &Done,
    baseline: Option<Baseline>,
    is_dry_run: bool,
) -> Result<Vec<CommandWarning>, ApiError> {
    let Some(plan) = &done.plan else { return Ok(Vec::new()) };

    let mut found = with_reason(WarningReason::TestFails, call.warnings.take());
    if command.request.end().is_some_and(|end| end <= call.now.into()) {
        let message = format!(
            "the end of this command has passed already: it counts from {}, but the clock of {} shows {}",
            command.facts.now,
            api.options.node_name,
            Time::from(call.now)
        );
        found.push(CommandWarning::new(WarningReason::NotEnforced, message));
    }

    if let Some(baseline) = baseline {
        if let Some(before) = baseline.stored()
            && !is_dry_run
        {
            found.extend(Box::pin(of_sockets(api, plan, &before)).await);
        }
        found.extend(Box::pin(baseline.warnings(Change::of_plan(plan))).await);
    }
    // A block with `by` is the ban of a program, which gets no such check.
    if let Request::Block(Block::Addresses { nets, by: None, .. }) = command.request {
        let clients = Vec::from_iter(nets.iter().take(DIAGNOSED_RULES_MAX).map(|net| net.addr()));
        found.extend(of_block(api, &clients)?);
    }
    if api.keeps_last_rules() {
        let message = Message::from(&api.options.node_name)
            .then(" keeps its last rules. It enforces this command ")
            .then("when it follows the cluster again, at the latest after: ")
            .ctl("cluster resume");
        found.push(CommandWarning::new(WarningReason::NotEnforced, message));
    }

    if plan.is_change() {
        found.extend(of_objects(api, call, command.request, plan, done));
    }
    if is_dry_run && matches!(command.request, Request::Sync(file) if file.checks_ssh) {
        found.extend(Box::pin(of_narrowed_ssh(api, command, plan)).await?);
    }
    Ok(found)
}

/// Warns if a new rule admits clients that the listening program does not accept. The hosts are asked for their sockets.
async fn of_sockets(api: &Api, plan: &ObjectPlan, before: &PreparedPolicy) -> Vec<CommandWarning> {
    if plan.stated_rules.len() > DIAGNOSED_RULES_MAX {
        return Vec::new();
    }

    let added = plan.stated_rules.iter().filter_map(|rule| {
        let StatedRule::Added { policy, .. } = rule else { return None };
        match plan.changes().find(|step| step.key == *policy).map(|step| &step.operation) {
            Some(Operation::Put(written)) => Some(written),
            _ => before.object(policy),
        }
    });
    let opened = OpenedPorts::of_policies(before, added, &api.options.node_name);

    opened.warnings(&host_facts::ask(api, opened.inquiry()).await)
}

/// Warns if blocked clients can still reach containers or virtual machines. The caller skips this check for bans, which programs such as
/// fail2ban add too often.
fn of_block(api: &Api, clients: &[IpAddr]) -> Result<Option<CommandWarning>, ApiError> {
    let members = queries::traffic::members(api)?;
    let hosts = members.iter().take(DIAGNOSED_HOSTS_MAX).chain([&api.options.node_name]);

    let mut networks = Vec::new();
    for host in hosts {
        networks
            .extend(host_network::read(api.registry.reader(), host)?.map(|network| (host.as_str(), network)));
    }

    let gap = block_gap(clients, networks.iter().map(|(host, network)| (*host, network)));
    Ok(gap.map(|text| CommandWarning::new(WarningReason::NotEnforced, text)))
}

/// Adds the warnings that a write in YAML would get and that the planner lacks. A rollback gets all of them, because it writes the objects
/// of users. `protect` gets those about failsafe ports.
fn of_objects(
    api: &Api,
    call: &Call<'_>,
    request: &Request,
    plan: &ObjectPlan,
    done: &Done,
) -> Vec<CommandWarning> {
    let reader = api.registry.reader();
    let kept = &api.for_warnings;
    let of_written = |reason, is_checked: fn(Kind) -> bool| {
        let keys = plan.changes().map(|step| &step.key);
        let keys = Vec::from_iter(keys.filter(|key| is_checked(key.kind)).cloned());
        with_reason(reason, warnings::after_write(reader, kept, &done.unstored, &keys, &api.ssh_ports(call)))
    };

    match request {
        Request::Protect(_) => of_written(WarningReason::ClosesMore, |kind| kind == Kind::FelixConfiguration),
        Request::Rollback(_) => {
            let opened = warnings::unprotected::after_write(reader, kept, done.revision, &done.unstored);
            let all_kinds = |_| true;
            [with_reason(WarningReason::OpensMore, opened), of_written(WarningReason::Other, all_kinds)]
                .concat()
        }
        _ => Vec::new(),
    }
}

/// Warns of the hosts on which fewer clients can reach SSH after the plan. Blocks are left to the planner, because they close SSH on
/// purpose.
async fn of_narrowed_ssh(
    api: &Api,
    command: &Command<'_>,
    plan: &ObjectPlan,
) -> Result<Vec<CommandWarning>, ApiError> {
    let changes = Change::of_plan(plan).into_objects();
    if changes.is_empty() {
        return Ok(Vec::new());
    }

    let change = api.registry.expand(changes)?;
    let members = command.facts.hosts.clone();
    let stored = api.registry.policy().await?;
    let hosts = queries::calculate(move |may_continue| {
        // An open trial can be kept or can revert, so both results count.
        let reverted = (!change.on_trial.is_empty())
            .then(|| ExpandedChange { on_trial: Changes::new(), ..change.clone() });

        let mut direct = BTreeSet::new();
        let mut forwarded = BTreeSet::new();
        for change in [change].into_iter().chain(reverted) {
            let States { before, after } = change.states_with(&stored.policy, Changes::new());
            forwarded.extend(ssh_access::hosts_losing_forwards(&before, &after, &members, may_continue));
            direct.extend(ssh_access::narrowed_hosts(&before, &after, members.clone(), may_continue));
        }
        (&forwarded - &direct, direct)
    });
    let (only_forwarded, direct) = hosts.await?;

    // `sync` refuses a change with the reason `NarrowsSsh`. Scripts rely on `sync` to remove a forward, so a lost forward to SSH only gets
    // a warning.
    let found = [(WarningReason::NarrowsSsh, direct), (WarningReason::ClosesMore, only_forwarded)];
    let warning = |(reason, hosts)| {
        let message = format!(
            "fewer clients can reach SSH on {} after this change",
            first_names(hosts, NARROWED_HOSTS_MAX)
        );
        CommandWarning { is_in_plan: true, ..CommandWarning::new(reason, message) }
    };
    Ok(found.into_iter().filter(|(_, hosts)| !hosts.is_empty()).map(warning).collect())
}

fn with_reason(reason: WarningReason, messages: Vec<impl Into<Message>>) -> Vec<CommandWarning> {
    messages.into_iter().map(|message| CommandWarning::new(reason, message)).collect()
}
