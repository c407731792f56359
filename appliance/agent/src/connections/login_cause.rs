//! Describes why a login or a tunnel does not reach its server, for the warning about a lock-out. An example is "no rule allows it".

use std::net::SocketAddr;

use appliance_analysis::evaluator::{ConnectionEvaluation, Reason};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_planner::as_command;
use appliance_resources::{Message, ResourceKey};

/// Why a host denies a connection.
pub(super) fn of_denial(prepared: &PreparedPolicy, connection: &ConnectionEvaluation<'_>) -> Message {
    let stage = connection.reply.as_ref().unwrap_or(&connection.request).decided_by();

    let (object, text) = match stage.map(|stage| (stage.reason, stage.steps.last())) {
        Some((Reason::Rule, Some(step))) => {
            (step.policy, format!("{} denies it", name_of(prepared, step.policy)))
        }
        Some((Reason::Blocked(block), _)) => (block, format!("{block} blocks the address")),
        Some((Reason::Unusable(object), _)) => (object, format!("{object} cannot be enforced")),
        _ => return "no rule allows it".into(),
    };
    Message::from(text).about(object, "")
}

/// Why a packet with this translation misses its server.
pub(super) fn of_nat(translated_to: Option<SocketAddr>) -> Message {
    match translated_to {
        Some(target) => format!("a port forward leads it to {target}").into(),
        None => "no port forward leads it to the server".into(),
    }
}

/// The command that has written a policy, or else its kind and name.
fn name_of(prepared: &PreparedPolicy, key: &ResourceKey) -> String {
    match prepared.object(key).and_then(as_command::of_policy) {
        Some(command) => format!("`{command}`"),
        None => key.to_string(),
    }
}
