//! Asks the node before a write whether it cuts off the operator, because a warning in its response could come too late.
//!
//! A write in YAML gets the other warnings about its effect in the same way. The write itself reports all errors, so a check that
//! fails has no result.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::tracer::KINDS;
use appliance_protocol::queries::impact::{JoinImpact, LoginCheck};
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::packet::origin::Reference;
use appliance_resources::{TrialSpec, parse_net};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::client::Client;
use crate::commands::transaction::Change;
use crate::environment::Environment;
use crate::response::decode;

pub(super) const IMPACTS: &str = "/apis/appliance/v1/impacts";

/// With more networks in its sets, a change can be too large for a request.
const NETS_MAX: usize = 100_000;

/// A check may use only this part of a trial, because the confirmation must still arrive.
pub(super) const PARTS_OF_TRIAL: u32 = 10;

/// The addresses that the check evaluates. A long list needs only its entries with these.
pub(super) struct CheckedAddresses(BTreeSet<IpAddr>);

/// The `spec` of an Impact.
pub(super) fn impact_spec(changes: Vec<Change>) -> Value {
    let (deleted, written): (Vec<Change>, Vec<Change>) =
        changes.into_iter().partition(|change| change.operation == "delete");
    let objects: Vec<Value> = written.into_iter().map(|change| change.object).collect();
    let delete: Vec<Reference> = deleted.iter().map(|change| Reference::from(&change.target)).collect();
    json!({"objects": objects, "delete": delete})
}

/// Prints all warnings about a write in YAML. Returns whether the write cuts off the operator.
pub(super) async fn warn(
    env: &mut Environment,
    client: &Client,
    changes: impl IntoIterator<Item = Change>,
) -> bool {
    let changes = about_packets(changes);
    if has_long_lists(&changes) {
        return warn_of_cut_off(env, client, changes).await;
    }
    if changes.is_empty() {
        return false;
    }

    let warnings =
        warnings_of(ask_at(client, &format!("{IMPACTS}?effects=true"), impact_spec(changes)).await);
    env.console.warn_of(&warnings);
    warnings.iter().any(is_cut_off)
}

/// Warns only if the changes cut off the operator, and returns whether they do.
pub(super) async fn warn_of_cut_off(env: &mut Environment, client: &Client, changes: Vec<Change>) -> bool {
    let mut changes = about_packets(changes);
    if changes.is_empty() || !client.knows_ssh() {
        return false;
    }

    if has_long_lists(&changes) {
        let Some(checked) = CheckedAddresses::ask(client).await else { return false };
        for change in &mut changes {
            if let Some(Value::Array(nets)) = change.object.pointer_mut("/spec/nets") {
                checked.shorten(nets, |net| net.as_str().unwrap_or_default());
            }
        }
    }
    print_cut_off(env, ask(client, impact_spec(changes)).await)
}

/// The same for the confirmation of a trial.
pub(super) async fn warn_of_trial(env: &mut Environment, client: &Client, trial: &TrialSpec) -> bool {
    let spec = json!({"objects": trial.put, "delete": trial.delete});
    let status = timeout(trial.duration() / PARTS_OF_TRIAL, ask(client, spec)).await;
    print_cut_off(env, status.unwrap_or_default())
}

/// Warns of what the labels of a host that has joined open or close through the existing rules.
pub(super) async fn warn_of_join(env: &mut Environment, client: &Client, host: &str) {
    let status: JoinImpact = ask_at(client, IMPACTS, json!({"joined": host})).await;
    env.console.warn_of(&status.warnings);
}

fn about_packets(changes: impl IntoIterator<Item = Change>) -> Vec<Change> {
    changes.into_iter().filter(|change| KINDS.contains(&change.target.kind)).collect()
}

fn has_long_lists(changes: &[Change]) -> bool {
    let lists = changes.iter().filter_map(|change| change.object["spec"]["nets"].as_array());
    lists.map(Vec::len).sum::<usize>() > NETS_MAX
}

async fn ask(client: &Client, spec: Value) -> LoginCheck {
    ask_at(client, IMPACTS, spec).await
}

async fn ask_at<Status: DeserializeOwned + Default>(client: &Client, path: &str, mut spec: Value) -> Status {
    spec["sshOnly"] = true.into();
    let response = client.create(path, &json!({"spec": spec})).await.unwrap_or_default();
    decode(&response["status"]).unwrap_or_default()
}

fn print_cut_off(env: &mut Environment, check: LoginCheck) -> bool {
    let mut warnings = warnings_of(check);
    warnings.retain(is_cut_off);
    env.console.warn_of(&warnings);
    !warnings.is_empty()
}

fn is_cut_off(warning: &CommandWarning) -> bool {
    warning.reason == WarningReason::CutsOffOperator
}

/// The warnings of the node, or one for the logins that an older node has found.
fn warnings_of(LoginCheck { closed_logins, warnings, .. }: LoginCheck) -> Vec<CommandWarning> {
    if !warnings.is_empty() {
        return warnings;
    }
    let Some(first) = closed_logins.first() else { return warnings };

    let of_client = closed_logins.iter().filter(|login| login.from == first.from);
    let servers: Vec<String> = of_client.map(|login| login.to.to_string()).collect();
    let client = first.from.as_ref().map(|from| format!(" for your address {from}")).unwrap_or_default();
    let message = format!(
        "this change closes SSH at {}{client}, so it can lock you out. Keep SSH open with `protect --ssh-from`, or \
         with a rule",
        servers.join(", ")
    );
    vec![CommandWarning::new(WarningReason::CutsOffOperator, message)]
}

impl CheckedAddresses {
    /// `None` if there is nothing to check, or if the node is too old to tell.
    pub(super) async fn ask(client: &Client) -> Option<CheckedAddresses> {
        let addresses = ask(client, json!({})).await.checked_addresses;
        (!addresses.is_empty()).then_some(CheckedAddresses(addresses))
    }

    /// Removes the networks without one of the addresses. The last entry stays, because the node refuses an empty list.
    pub(super) fn shorten<T>(&self, list: &mut Vec<T>, text: impl Fn(&T) -> &str) {
        let last = list.pop();
        list.retain(|entry| {
            parse_net(text(entry))
                .is_none_or(|net| self.0.range(net.network()..=net.broadcast()).next().is_some())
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
