//! Warns before a write that closes SSH. A warning in the response to the write could come too late.

use appliance_analysis::tracer::KINDS;
use appliance_resources::packet::origin::Reference;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::Client;
use crate::commands::transaction::Change;
use crate::environment::Environment;
use crate::response::decode;

pub(super) const IMPACTS: &str = "/apis/appliance/v1/impacts";

/// A new SSH connection that the change denies.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    from: Option<String>,
    to: String,
}

/// The `spec` of an Impact.
pub(super) fn impact_spec(changes: Vec<Change>) -> Value {
    let (deleted, written): (Vec<Change>, Vec<Change>) =
        changes.into_iter().partition(|change| change.operation == "delete");
    let objects: Vec<Value> = written.into_iter().map(|change| change.object).collect();
    let delete: Vec<Reference> = deleted.iter().map(|change| Reference::from(&change.target)).collect();
    json!({"objects": objects, "delete": delete})
}

/// Prints the warning. The write itself reports all errors, and a node of an older version cannot answer.
pub(super) async fn warn(env: &mut Environment, client: &Client, changes: impl IntoIterator<Item = Change>) {
    if !client.knows_ssh() {
        return;
    }
    let changes: Vec<Change> =
        changes.into_iter().filter(|change| KINDS.contains(&change.target.kind)).collect();
    if changes.is_empty() {
        return;
    }
    let mut spec = json!({"spec": impact_spec(changes)});
    spec["spec"]["sshOnly"] = true.into();
    let answer = client.create(IMPACTS, &spec).await.unwrap_or_default();
    let closed: Vec<Login> = decode(&answer["status"]["closedLogins"]).unwrap_or_default();
    let Some(first) = closed.first() else { return };
    let of_client = closed.iter().filter(|login| login.from == first.from);
    let servers: Vec<&str> = of_client.map(|login| login.to.as_str()).collect();
    let client = first.from.as_ref().map(|from| format!(" for your address {from}")).unwrap_or_default();
    env.console.err(&format!(
        "Warning: this change closes SSH at {}{client}, so it can lock you out. Allow the port in a policy or add it to \
         failsafeInboundHostPorts. With --confirm 60s, a change ends by itself unless you can log in again\n",
        servers.join(", ")
    ));
}
