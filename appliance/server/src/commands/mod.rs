//! `POST /apis/appliance/v1/commands`: `protect`, `allow`, `block`, `rollback` and their opposites.
//!
//! This file collects what the planner cannot read from the store. The registry plans and writes. `ssh_search` asks hosts
//! for their SSH ports, `sync` completes a rules file, and `local_rules` runs the commands that concern only this host.

mod local_rules;
mod ssh_search;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use appliance_agent::{listeners, own_network};
use appliance_analysis::evaluator::Changes;
use appliance_lists::refresh::Refresh;
use appliance_lists::state::Followed;
use appliance_planner::block::{Block, Unblock};
use appliance_planner::list::List;
use appliance_planner::list_source::Origin;
use appliance_planner::local;
use appliance_planner::nat::{HostFacts, NatRules};
use appliance_planner::plan::Plan;
use appliance_planner::protect::{Protect, SshSearch};
use appliance_planner::request::{Defaults, Request};
use appliance_planner::rollback::reason;
use appliance_planner::rule::network::OwnHost;
use appliance_registry::error::ApiError;
use appliance_registry::options::{Freshness, WriteOptions};
use appliance_registry::policy_cache::prepared;
use appliance_registry::write::block_audit::Audit;
use appliance_registry::write::command::{Command, Done, NewTrial};
use appliance_registry::write::local::LocalCommand;
use appliance_registry::write::transaction::{Action, Change};
use appliance_registry::{planner_source, warnings};
use appliance_resources::command::{self as wire, CommandSpec, CommandStatus, CommandWarning, WarningReason};
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::{FailureCause, Kind, ResourceKey, Status};
use appliance_storage::{Author, Op, Revision};
use bytes::Bytes;
use serde_json::json;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::effects::Baseline;
use crate::queries::{self, exposure};
use crate::request::{Scope, Verb};
use crate::response::body;
use crate::verbs::trials::hosts;
use crate::verbs::{create, transaction};

/// Limit for the body: a list with a million of the longest networks.
const BODY_BYTES_MAX: usize = 48 * 1024 * 1024;

/// A viewer can run a command that changes nothing, but must not make the node read a long list.
pub(crate) fn body_bytes_max(call: &Call<'_>) -> usize {
    if transaction::authorise(call).is_ok() { BODY_BYTES_MAX } else { body::BODY_BYTES_MAX }
}

pub(crate) async fn run(api: &Api, call: &Call<'_>, body: Bytes) -> Answer {
    let options = call.write_options("CreateOptions")?;
    // After a refusal, a request with an id looks for its earlier result with a write, which a restricted host must not send.
    let mut author = if api.cluster().restricted { call.author()? } else { call.author_with_request_id()? };
    let Parsed { mut request, now, trial, shows_objects, local, warning } = parse(api, call, body)?;
    if let Request::Rules(rules) = request.main_part() {
        rules.own_host = describe_own_host(api, false).await;
    }
    if let Some(duration) = local {
        let command = LocalCommand { request: &request, now, duration, dry_run: options.dry_run };
        return respond(local_rules::run(api, call, &command, shows_objects).await?, warning);
    }
    // The members, the history and the warnings have no condition in the write.
    if let Err(error) = api.registry.wait_until_fresh(Freshness::Latest).await {
        return Err(without_retry_of_ban(error, call, &request));
    }
    match request.main_part() {
        Request::Protect(protect) => add_hosts(api, call, protect).await?,
        Request::Rules(rules) => rules.with_local_rules = local_rules::hosts_with_rules(api).await?,
        Request::Nat(rules, facts) => *facts = facts_for_nat(api, call, &[rules]).await?,
        Request::Sync(file) => {
            sync::add_members(api, call, file).await?;
            if file.nat().next().is_some() {
                file.facts = facts_for_nat(api, call, &Vec::from_iter(file.nat())).await?;
            }
        }
        Request::Rollback(rollback) => {
            planner_source::read_past(&api.registry, rollback).await?;
            if author.reason.is_empty() {
                let undone = rollback.undone();
                author.reason = reason(undone.unwrap_or(rollback.revision), undone.is_some());
            }
        }
        _ => {}
    }
    let refreshes = download_lists(api, call, &mut request, now, trial.is_none() && !options.dry_run).await?;
    let trial = new_trial(api, trial, &author, &options).await?;
    // Whoever can read the rules can compare them with a file, so a check in CI needs no credential that can write.
    let only_compares = options.dry_run && matches!(request, Request::Sync(_));
    let command = Command {
        request: &request,
        now,
        trial: trial.as_ref(),
        authorise: &|change| if only_compares { Ok(()) } else { authorise(call, change) },
    };
    let mut baseline = None;
    if request.can_have_side_effects() {
        baseline = Some(Box::pin(Baseline::read(&api.registry, Changes::new(), now)).await);
    }
    let mut result = api.write(call, author).command(&command, &options).await;
    for refresh in refreshes {
        refresh.finish(&mut result).await;
    }
    let mut done = result?;
    if matches!(request, Request::NeverBlock(_)) && !options.dry_run {
        correct_blocks(api, &mut done).await;
    }
    let Done { plan, revision, unstored } = done;
    let mut status = match plan {
        Some(mut plan) => {
            for message in call.warnings.take() {
                plan.warn(WarningReason::TestFails, message);
            }
            if request.end().is_some_and(|end| end <= call.now.into()) {
                let message = format!(
                    "the end of this command has passed already: it counts from {now}, but the clock of {} shows {}",
                    api.options.node_name,
                    Time::from(call.now)
                );
                plan.warn(WarningReason::NotEnforced, message);
            }
            if let Some(baseline) = baseline {
                Box::pin(baseline.check(&mut plan)).await;
            }
            warn_of_kept_rules(api, &mut plan);
            if plan.is_change() {
                warn_of_objects(api, call, &request, &mut plan, revision, &unstored);
            }
            if let Request::Sync(file) = &request
                && file.checks_ssh
                && options.dry_run
            {
                Box::pin(sync::warn_of_ssh(api, file, &mut plan)).await?;
            }
            plan.into_status(shows_objects)
        }
        None => CommandStatus { changed: Some(true), ..CommandStatus::default() },
    };
    status.revision = revision.0;
    if let Some(trial) = trial
        && status.changed == Some(true)
        && !options.dry_run
    {
        api.wait_in_force(&trial.name, revision).await;
        status.trial = Some(trial.name);
    }
    respond(status, warning)
}

fn warn_of_kept_rules(api: &Api, plan: &mut Plan) {
    if !api.keeps_last_rules() {
        return;
    }

    let message = format!(
        "{} keeps its last rules. It enforces this command when the cluster closes at least as much as they do, or after: \
         appliance ctl cluster resume",
        api.options.node_name
    );
    plan.warn(WarningReason::NotEnforced, message);
}

/// A program that bans runs its commands one after the other, so retries without a quorum would delay its local bans. The node has
/// waited for an election already, and a client at the socket has no other node to ask.
fn without_retry_of_ban(error: ApiError, call: &Call<'_>, request: &Request) -> ApiError {
    let has_owner = matches!(
        request,
        Request::Block(Block::Addresses { by: Some(_), .. })
            | Request::Unblock(Unblock::Addresses { by: Some(_), .. })
    );
    if !has_owner || !call.caller.is_at_socket() {
        return error;
    }
    let mut status = error.status().clone();
    if status.cause() == FailureCause::NoQuorum
        && let Some(details) = &mut status.details
    {
        details.retry_after_seconds = None;
    }
    status.into()
}

/// A command without the texts of its addresses, which can be large.
struct Parsed {
    request: Request,
    now: Time,
    trial: Option<String>,
    shows_objects: bool,
    /// With `local`, how long its objects last.
    local: Option<Duration>,
    /// The warning about empty lists in the request.
    warning: Option<CommandWarning>,
}

fn read_spec(call: &Call<'_>, body: Bytes) -> Result<(CommandSpec, Option<CommandWarning>), ApiError> {
    let object = queries::read_object(call, wire::KIND, &body)?;
    let warning = wire::Command::check_empty_lists(&object).map_err(Status::bad_request)?;
    let command = wire::Command::from_value(object).map_err(Status::bad_request)?;
    Ok((command.spec, warning))
}

fn parse(api: &Api, call: &Call<'_>, body: Bytes) -> Result<Parsed, ApiError> {
    let (spec, warning) = read_spec(call, body)?;

    let mut local = None;
    if spec.local {
        local_rules::authorise(call)?;
        local = Some(local::duration(&spec).unwrap_or_default());
    }
    let now = match &spec.now {
        Some(text) => text.parse().map_err(|why| Status::bad_request(format!("spec.now {why}")))?,
        None => call.now.into(),
    };
    let request =
        Request::parse(&spec, Defaults { host: own_host(api, call), now }).map_err(Status::bad_request)?;
    Ok(Parsed { request, now, trial: spec.trial, shows_objects: spec.show_objects, local, warning })
}

/// The response, with the warning of [`Parsed`].
fn respond(mut status: CommandStatus, warning: Option<CommandWarning>) -> Answer {
    status.warnings.extend(warning);
    queries::created(wire::KIND, &json!({}), &status)
}

/// The host on which the client runs, if it uses the socket.
fn own_host<'a>(api: &'a Api, call: &Call<'_>) -> Option<&'a str> {
    call.caller.is_at_socket().then_some(&api.options.node_name)
}

/// A script can add an interface or a container just before a rule, and the store does not have that yet.
async fn describe_own_host(api: &Api, needs_listeners: bool) -> Option<Box<OwnHost>> {
    let (name, reader) = (api.options.node_name.clone(), api.registry.reader().clone());
    let read = move || {
        let network = own_network::read(&reader, &name).ok()?.summary();
        let listening = if needs_listeners || !network.nat.is_empty() {
            listeners::ports().ok()?
        } else {
            BTreeSet::new()
        };
        Some(Box::new(OwnHost { name, network, listening }))
    };
    tokio::task::spawn_blocking(read).await.ok()?
}

/// Asks these hosts for their SSH ports, which no forward may take. A viewer, who can only compare a file, gets the stored ports.
async fn facts_for_nat(api: &Api, call: &Call<'_>, rules: &[&NatRules]) -> Result<HostFacts, ApiError> {
    let members = api.cluster().records.members_local()?;
    let mut hosts = BTreeSet::from_iter(members.into_iter().map(|member| member.name));
    hosts.retain(|host| rules.iter().any(|rules| rules.needs_ssh_ports_of(host)));

    let mut ssh = BTreeMap::new();
    if !hosts.is_empty() && transaction::authorise(call).is_ok() {
        ssh = ssh_search::ask(api, call, hosts, true).await?;
    }
    ssh_search::add_session(api, call, &mut ssh);

    let cluster_ports = api.cluster().always_open.borrow().inbound.clone();
    Ok(HostFacts { own: describe_own_host(api, true).await, ssh, cluster_ports })
}

/// Finds the members to protect, and asks them for their SSH ports.
async fn add_hosts(api: &Api, call: &Call<'_>, protect: &mut Protect) -> Result<(), ApiError> {
    let members = exposure::members(api, &protect.named, protect.named.is_empty())?;
    let names: BTreeSet<String> = members.into_iter().map(|member| member.name).collect();
    protect.hosts = if protect.searches_ssh() || protect.names_interfaces() {
        ssh_search::ask(api, call, names, protect.searches_ssh()).await?
    } else {
        names.into_iter().map(|name| (name, SshSearch::default())).collect()
    };
    ssh_search::add_session(api, call, &mut protect.hosts);
    Ok(())
}

async fn download_lists<'a>(
    api: &'a Api,
    call: &Call<'_>,
    request: &mut Request,
    sent: Time,
    is_stored: bool,
) -> Result<Vec<Refresh<'a>>, ApiError> {
    let mut refreshes = Vec::new();
    if let Request::Sync(file) = request {
        let stored = |name: &str| Some(Followed::read(api.registry.reader(), name).ok()??.spec);
        for (line, list) in file.lists_to_download(stored) {
            let refresh = download(api, call, list, sent, is_stored).await;
            refreshes.push(refresh.map_err(|error| sync::on_line(line, &error))?);
        }
    } else if let Some(list) = request.list_to_download() {
        refreshes.push(download(api, call, list, sent, is_stored).await?);
    }
    Ok(refreshes)
}

/// Checks the role first, because even a dry run makes the node send requests. `sent` is the time of the client.
async fn download<'a>(
    api: &'a Api,
    call: &Call<'_>,
    list: &mut List,
    sent: Time,
    is_stored: bool,
) -> Result<Refresh<'a>, ApiError> {
    let kind = if matches!(list.origin, Origin::Urls(_)) { Kind::ListSource } else { Kind::GlobalNetworkSet };
    call.authorise(Verb::Update, &Scope { kind, namespace: None, name: None })?;
    let mut now = prepared::now(api.registry.reader());
    if call.now < EARLIEST {
        now = now.max(sent);
    }
    // This is rare, and must not make the future of each request larger.
    Box::pin(Refresh::begin(api.cluster(), list, now, is_stored)).await
}

/// Applies `never-block` to the stored blocks before the response. The leader would do it some seconds later.
async fn correct_blocks(api: &Api, done: &mut Done) {
    let Some(plan) = done.plan.as_mut().filter(|plan| plan.is_change()) else { return };
    let mut audit = Audit::default();
    match Box::pin(audit.update(&api.registry, &api.options.node_name)).await {
        Ok(blocks) if blocks.is_empty() => {}
        Ok(blocks) => {
            let names = first_names(blocks.iter().map(|key| &key.name), NAMED_MAX);
            plan.results.push(ResultLine::new(ResultAction::TakeOut, names, true));
        }
        Err(error) => plan.warn(
            WarningReason::Kept,
            format!("the leader will change the stored blocks, because this node could not: {error}"),
        ),
    }
    for finding in audit.findings() {
        plan.warn(WarningReason::Kept, finding);
    }
    done.revision = api.registry.reader().revision();
}

async fn new_trial(
    api: &Api,
    duration: Option<String>,
    author: &Author,
    options: &WriteOptions,
) -> Result<Option<NewTrial>, ApiError> {
    let Some(duration) = duration else { return Ok(None) };
    let absent = if options.dry_run { BTreeSet::new() } else { hosts::absent(api.cluster()).await? };
    Ok(Some(NewTrial { name: create::generate_name("t-", create::name_bytes(author, 0)?), duration, absent }))
}

fn authorise(call: &Call<'_>, Change { key, action }: &Change) -> Result<(), ApiError> {
    let verb = if matches!(action, Action::Delete(_)) { Verb::Delete } else { Verb::Update };
    call.authorise(
        verb,
        &Scope { kind: key.kind, namespace: key.namespace.clone(), name: Some(key.name.clone()) },
    )
}

/// Adds those warnings of a transaction that the planner does not have: all for the objects of users, which a rollback writes, and
/// those about failsafe ports for `protect`.
fn warn_of_objects(
    api: &Api,
    call: &Call<'_>,
    request: &Request,
    plan: &mut Plan,
    revision: Revision,
    unstored: &[Op],
) {
    let (reader, kept) = (api.registry.reader(), &api.for_warnings);
    let mut written: Vec<ResourceKey> = plan.changes().map(|step| step.key.clone()).collect();
    let reason = match request {
        Request::Protect(_) => {
            written.retain(|key| key.kind == Kind::FelixConfiguration);
            WarningReason::ClosesMore
        }
        Request::Rollback(_) => {
            for message in warnings::unprotected::after_write(reader, kept, revision, unstored) {
                plan.warn(WarningReason::OpensMore, message);
            }
            WarningReason::Other
        }
        _ => return,
    };
    for message in warnings::after_write(reader, kept, unstored, &written, &api.ssh_ports(call)) {
        plan.warn(reason, message);
    }
}
