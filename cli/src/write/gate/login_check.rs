//! The lock-out check: asks the node before a write whether the change would close the operator's SSH access. A warning in the response to
//! the write could come too late.
//!
//! Each `of_…` function checks one kind of write, prints the warnings and returns the risk. A write in YAML also gets the other warnings
//! about its effect here. If the check fails or takes too long, the risk is unknown, and a warning says so.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use appliance_protocol::queries::impact::{ImpactFlags, ImpactRequest};
use appliance_protocol::queries::login_check::{Login, LoginCheck, Risk};
use appliance_resources::command::{CommandSpec, CommandStatus, CommandWarning, ListSpec, WarningReason};
use appliance_resources::{Kind, Message, ResourceKey, TrialSpec, parse_net};
use serde_json::Value;
use tokio::time::timeout;

use crate::client::Client;
use crate::client::api_path::object_path;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::CommandError;
use crate::object;
use crate::write::change::{self, Change, SHORT_LIST_MAX, has_long_list, impact_request};
use crate::write::forecast::Forecast;

/// If the sets of a change have more networks than this, the request could be too large, so they are shortened for the check.
const NETS_MAX: usize = 100_000;

/// A check during a trial may take the duration of the trial divided by this, because the confirmation must still arrive.
pub(crate) const PARTS_OF_TRIAL: u32 = 10;

/// How long a write waits for one step of its check. The node ends its search after 10 s, and the remaining time is for the other
/// warnings, which take longer in a debug build.
const TIME_LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 45 } else { 15 });

/// The result of a check.
struct Finding {
    risk: Risk,
    warnings: Vec<CommandWarning>,
    closed_logins: Vec<Login>,
}

/// The addresses whose logins the node checks. Only the entries that contain one of them matter in a long list.
struct CheckedAddresses(BTreeSet<IpAddr>);

/// Checks a write in YAML that stores all of its objects or none, and prints all warnings about it.
pub(super) async fn of_transaction(
    env: &mut Environment,
    client: &Client,
    changes: &[Change],
) -> Result<Risk, ClientError> {
    let finding = with_effects(client, changes).await?;

    if finding.risk != Risk::None
        && let Ok(forecast) = ask_forecast(env, client, changes, Forecast::default()).await
        && !forecast.refused.is_empty()
    {
        // The node will refuse the transaction, so nothing is written.
        return Ok(Risk::None);
    }
    Ok(finding.print(env))
}

/// Checks a write in YAML that continues after a refused object. `known` has the objects that `ctl` refuses by itself. Also returns the
/// forecast on which the risk depends, if there is one.
pub(super) async fn of_batch(
    env: &mut Environment,
    client: &Client,
    changes: &[Change],
    known: Forecast,
) -> Result<(Risk, Option<Forecast>), ClientError> {
    let mut finding = with_effects(client, &known.written(changes)).await?;

    // If the node refuses some objects, the rest can have another risk than the whole batch. The forecast says which it will refuse.
    let may_be_risky_in_part =
        changes.len() > 1 && client.knows_ssh() && changes.iter().any(Change::is_about_packets);
    if finding.risk == Risk::None && !may_be_risky_in_part {
        return Ok((finding.print(env), None));
    }

    let known_refusals = known.refused.len();
    match ask_forecast(env, client, changes, known).await {
        Ok(forecast) => {
            if forecast.refused.len() > known_refusals {
                finding = with_effects(client, &forecast.written(changes)).await?;
            }
            Ok((finding.print(env), Some(forecast)))
        }
        Err(error) if error.is_connection() => Err(error),
        // Without the forecast, a risk that was found still counts, but "no risk" becomes "unknown".
        Err(error) => match finding.print(env) {
            Risk::None => Ok((failed(env, error), None)),
            risk => Ok((risk, None)),
        },
    }
}

/// Checks updates that are repeated if another client has changed the object, so that their versions do not matter.
pub(super) async fn of_updates(
    env: &mut Environment,
    client: &Client,
    changes: &[Change],
) -> Result<Risk, ClientError> {
    let mut changes = changes.to_vec();
    for change in &mut changes {
        object::take_version(&mut change.object);
    }

    let (risk, _) = of_batch(env, client, &changes, Forecast::default()).await?;
    Ok(risk)
}

/// Checks a command such as `deny`. Prints only the warnings about a lock-out, because the response to the command has the others.
pub(super) async fn of_command(
    env: &mut Environment,
    client: &Client,
    spec: &CommandSpec,
    preview: Option<&CommandStatus>,
    dry_run: impl AsyncFn(&CommandSpec) -> Result<CommandStatus, ClientError>,
) -> Result<Risk, ClientError> {
    if !client.knows_ssh() || needs_no_check(client, spec).await {
        return Ok(Risk::None);
    }
    if let Some(preview) = preview {
        return Ok(of_planned(env, client, change::of_status(preview)).await);
    }

    let rule = spec.allow.as_ref().or(spec.deny.as_ref());
    let is_large = |list: &ListSpec| list.download.is_some() || list.addresses.len() > SHORT_LIST_MAX;
    let has_list = spec.refresh.is_some()
        || spec.list.as_ref().is_some_and(is_large)
        || rule.is_some_and(|rule| rule.download.is_some() || has_long_list(rule));
    let mut spec = CommandSpec { show_objects: true, ..spec.clone() };
    if !has_list {
        return Ok(of_planned(env, client, change::of_status(&dry_run(&spec).await?)).await);
    }

    // With a list, a failed dry run does not end the command. The real write must still be sent, because the node records a failed download
    // only then.
    let preview = async {
        CheckedAddresses::ask(client).await?.shorten_command(&mut spec);
        dry_run(&spec).await
    };
    Ok(match preview.await {
        Ok(preview) => of_planned(env, client, change::of_status(&preview)).await,
        Err(error) => failed(env, error),
    })
}

/// Whether the command only opens, or only changes blocks. The node refuses a block that cuts off the operator.
async fn needs_no_check(client: &Client, spec: &CommandSpec) -> bool {
    let CommandSpec { allow, block, unblock, never_block, refresh, export, .. } = spec;
    if let Some(rule) = allow {
        return !rule.remove
            && spec.instead_of.is_none()
            && rule.addresses.is_none()
            && rule.download.is_none();
    }
    if let Some(refresh) = refresh {
        let path = object_path(&ResourceKey::global(Kind::ListSource, &refresh.list));
        return client.get(&path).await.is_ok_and(|source| source["spec"]["block"] == true);
    }
    *export || block.is_some() || unblock.is_some() || never_block.is_some()
}

/// Checks the objects that the planner has made of a command.
pub(super) async fn of_planned(env: &mut Environment, client: &Client, changes: Vec<Change>) -> Risk {
    without_effects(client, changes).await.unwrap_or_else(Finding::failed).print(env)
}

/// Checks whether confirming a trial would lock the operator out.
pub(super) async fn of_trial(env: &mut Environment, client: &Client, trial: &TrialSpec) -> Risk {
    let change = ImpactRequest::of_confirmation(trial);
    let finding = within(trial.duration() / PARTS_OF_TRIAL, ask_for_risk(client, change)).await;
    finding.unwrap_or_else(Finding::failed).print(env)
}

/// Whether the node is sure that these changes can lock nobody out, and that the cluster does not require a trial.
pub(super) async fn is_harmless(client: &Client, changes: Vec<Change>) -> bool {
    let flags = ImpactFlags { risk: true, trial: true, ..ImpactFlags::default() };
    let check = ask(client, impact_request(changes), flags).await;

    check.is_ok_and(|check| check.needs_trial.is_some_and(|reasons| reasons.is_empty()))
}

/// Prints the result of a check that was part of another request.
pub(super) fn print(env: &mut Environment, check: LoginCheck) -> Risk {
    Finding::of(check).print(env)
}

/// Warns that a batch has written other objects than those that were examined.
pub(crate) fn warn_of_invalid_check(env: &mut Environment) {
    Finding::unknown("the check assumed that other objects would be written too").print(env);
}

/// Warns that an error has prevented the check.
fn failed(env: &mut Environment, error: ClientError) -> Risk {
    Finding::failed(error).print(env)
}

pub(super) fn why_failed(error: ClientError) -> Message {
    match error {
        // The check is no write, so nothing can have changed.
        ClientError::OutcomeUnknown(why) => why_failed(ClientError::ConnectionLost(why)),
        error => CommandError::from(error).message,
    }
}

/// Asks for the risk and for the warnings about other effects. Fails only if the write would not reach a node either.
async fn with_effects(client: &Client, changes: &[Change]) -> Result<Finding, ClientError> {
    let changes = Vec::from_iter(changes.iter().filter(|change| change.is_about_packets()).cloned());
    let result = if changes.is_empty() || has_long_lists(&changes) {
        without_effects(client, changes).await
    } else {
        let flags = ImpactFlags { effects: true, risk: true, ..ImpactFlags::default() };
        ask(client, impact_request(changes), flags).await.map(Finding::of)
    };

    match result {
        Ok(finding) => Ok(finding),
        // The node would have had no login to check.
        Err(_) if !client.knows_ssh() => Ok(Finding::NONE),
        Err(error) if error.is_connection() => Err(error),
        Err(error) => Ok(Finding::failed(error)),
    }
}

/// Asks only for the risk of a lock-out, with long lists shortened.
async fn without_effects(client: &Client, mut changes: Vec<Change>) -> Result<Finding, ClientError> {
    changes.retain(Change::is_about_packets);
    if changes.is_empty() || !client.knows_ssh() {
        return Ok(Finding::NONE);
    }

    if has_long_lists(&changes) {
        let checked = CheckedAddresses::ask(client).await?;
        for change in &mut changes {
            if let Some(Value::Array(nets)) = change.object.pointer_mut("/spec/nets") {
                checked.shorten(nets, |net| net.as_str().unwrap_or_default());
            }
        }
    }
    ask_for_risk(client, impact_request(changes)).await
}

fn has_long_lists(changes: &[Change]) -> bool {
    let lists = changes.iter().filter_map(|change| change.object["spec"]["nets"].as_array());
    lists.map(Vec::len).sum::<usize>() > NETS_MAX
}

/// Asks which changes the node will refuse. Discards the warnings of these dry runs, because the write gets its own.
async fn ask_forecast(
    env: &mut Environment,
    client: &Client,
    changes: &[Change],
    known: Forecast,
) -> Result<Forecast, ClientError> {
    env.console.print_warnings();
    let forecast = within(TIME_LIMIT, known.ask(client, changes)).await;
    env.console.warnings().withdraw();
    forecast
}

async fn ask_for_risk(client: &Client, change: ImpactRequest) -> Result<Finding, ClientError> {
    let flags = ImpactFlags { risk: true, ..ImpactFlags::default() };
    let mut finding = Finding::of(ask(client, change, flags).await?);
    // Only the warnings about a lock-out or about the check itself are kept. With an unknown risk, all are kept.
    if finding.risk != Risk::Unknown {
        finding.warnings.retain(|warning| {
            matches!(warning.reason, WarningReason::CutsOffOperator | WarningReason::NotChecked)
        });
    }
    Ok(finding)
}

async fn ask(client: &Client, change: ImpactRequest, flags: ImpactFlags) -> Result<LoginCheck, ClientError> {
    within(TIME_LIMIT, client.query(&change.login_check(flags))).await
}

pub(super) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let response = timeout(limit, Box::pin(request)).await;
    response.map_err(|_| ClientError::Local("the node has not answered in time".into()))?
}

impl Finding {
    const NONE: Finding = Finding { risk: Risk::None, warnings: Vec::new(), closed_logins: Vec::new() };

    fn of(LoginCheck { closed_logins, warnings, risk, .. }: LoginCheck) -> Finding {
        // A check that gives no result is not a safe one.
        Finding { risk: risk.unwrap_or(Risk::Unknown), warnings, closed_logins }
    }

    fn unknown(why: impl Into<Message>) -> Finding {
        Finding::of(LoginCheck::unknown(why))
    }

    fn failed(error: ClientError) -> Finding {
        Finding::unknown(why_failed(error))
    }

    fn print(self, env: &mut Environment) -> Risk {
        env.console.warn_of(&self.warnings);

        let outcome = env.console.outcome();
        let mut record = outcome.record();
        record.closed_logins = self.closed_logins;
        record.needs_way_back = matches!(self.risk, Risk::CutsOffOperator { .. });
        self.risk
    }
}

impl CheckedAddresses {
    async fn ask(client: &Client) -> Result<CheckedAddresses, ClientError> {
        let check = ask(client, ImpactRequest::default(), ImpactFlags::default()).await?;
        Ok(CheckedAddresses(check.checked_addresses))
    }

    fn shorten_command(&self, spec: &mut CommandSpec) {
        if let Some(rule) = spec.allow.as_mut().or(spec.deny.as_mut())
            && let Some(addresses) = &mut rule.addresses
        {
            self.shorten(addresses, String::as_str);
        }
        if let Some(list) = &mut spec.list {
            self.shorten(&mut list.addresses, String::as_str);
        }
    }

    /// Removes the networks without one of the addresses. The last entry stays, because the node refuses an empty list.
    fn shorten<T>(&self, list: &mut Vec<T>, text: impl Fn(&T) -> &str) {
        let last = list.pop();
        list.retain(|entry| {
            let Some(net) = parse_net(text(entry)) else { return true };
            let mut checked_in_net = self.0.range(net.network()..=net.broadcast());
            checked_in_net.next().is_some()
        });
        list.extend(last);
    }
}

#[test]
fn long_list_keeps_the_entries_with_a_checked_address() {
    let addresses: [IpAddr; 2] = ["192.0.2.7", "fd00::1"].map(|text| text.parse().unwrap());
    let mut list =
        ["192.0.2.0/24", "192.0.2.8", "fd00::/8", "fe00::/16", "10.0.0.0/8"].map(str::to_owned).to_vec();

    CheckedAddresses(addresses.into()).shorten(&mut list, String::as_str);
    assert_eq!(list, ["192.0.2.0/24", "fd00::/8", "10.0.0.0/8"]);
}
