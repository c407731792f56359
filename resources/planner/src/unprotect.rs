//! Plans `unprotect`, which opens all ports of hosts again. It deletes their endpoints, and the failsafe ports that `protect` has added.
//! The rules of `allow` and `deny` stay.

use std::collections::BTreeSet;

use appliance_resources::command::WarningReason;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::{AnyResource, HostEndpoint, Kind, Message, ResourceKey, protection};

use crate::plan::ObjectPlan;
use crate::source::{PlanError, Source, as_configuration, as_endpoint};
use crate::text::command;

/// Plans the hosts. If no protected host remains, it also deletes the policies that protected hosts share.
pub(crate) fn plan(hosts: &BTreeSet<String>, source: &dyn Source) -> Result<ObjectPlan, PlanError> {
    let mut plan = ObjectPlan::default();
    for host in hosts {
        plan_host(host, source, &mut plan)?;
    }

    // Look for protected endpoints that remain, including those of an open trial.
    let stored = source.list(Kind::HostEndpoint, "")?;
    let mut others_stay = false;
    for endpoint in stored.iter().chain(source.on_trial().values().flatten()).filter_map(as_endpoint) {
        let (name, host) = (&endpoint.metadata.name, &endpoint.spec.node);
        let is_deleted = hosts.contains(host) && protection::is_own_endpoint(endpoint);
        // An endpoint with finalizers is still enforced.
        others_stay |= endpoint.is_protected() && (!is_deleted || !endpoint.metadata.finalizers.is_empty());
        if hosts.contains(host) && !is_deleted {
            plan.warn(
                WarningReason::Kept,
                format!("HostEndpoint({name}) and its policies still apply to {host}"),
            );
        }
    }
    if !plan.is_change() || others_stay {
        return Ok(plan);
    }

    plan.depends_on_endpoints = true;
    for policy in protection::policies() {
        // A policy that a user has changed stays.
        if let Some(stored) = source.get(&policy.key())?.filter(|stored| stored.policy() == policy.policy()) {
            plan.delete(&stored);
        }
    }
    Ok(plan)
}

/// Deletes the endpoint that `protect` has written for a host, and removes the protection from the host's FelixConfiguration.
fn plan_host(host: &str, source: &dyn Source, plan: &mut ObjectPlan) -> Result<(), PlanError> {
    let key = protection::endpoint_key(host);
    let (stored, node) = (source.get(&key)?, source.get(&ResourceKey::global(Kind::Node, host))?);
    let Some(endpoint) =
        stored.as_ref().and_then(as_endpoint).filter(|endpoint| protection::is_own_endpoint(endpoint))
    else {
        if node.is_none() {
            let message = Message::from(format!("there is no host {host}; "))
                .mention("status --all")
                .then(" lists them");
            return Err(message.into());
        }
        plan.depend_on(key, stored.as_ref());
        let is_changed = false;
        plan.report(ResultLine::new(ResultAction::Unprotect, host, is_changed));
        return Ok(());
    };

    plan.delete(&endpoint.clone().into());
    if let Some(stored) = source.get(&protection::configuration_key(host))? {
        if let Some(rest) = as_configuration(&stored).cloned().and_then(protection::without_protection) {
            plan.put(rest.into(), Some(&stored));
        } else {
            plan.delete(&stored);
        }
    }
    let is_changed = true;
    plan.report(ResultLine::new(ResultAction::Unprotect, host, is_changed));

    if !endpoint.spec.guest_bridges.is_empty() {
        let protect = command(["protect", host, "--guests", &endpoint.spec.guest_bridges.join(",")]);
        plan.warn(
            WarningReason::Replaced,
            Message::from("the next protection needs the guest bridges again: ").then(protect),
        );
    }
    if let Some(node) = &node {
        warn_of_lost_labels(endpoint, node, plan);
    }
    Ok(())
}

/// Warns of the labels that only the deleted endpoint has. The next `protect` starts with the labels of the Node, which the role of an
/// operator cannot write.
fn warn_of_lost_labels(endpoint: &HostEndpoint, node: &AnyResource, plan: &mut ObjectPlan) {
    for (key, value) in &endpoint.metadata.labels {
        if protection::check_label(key, value).is_ok() && node.meta().labels.get(key) != Some(value) {
            let message = format!(
                "{} lacks the label {key}={value}, so the next protect needs it in --label",
                node.key()
            );
            plan.warn(WarningReason::Replaced, message);
        }
    }
}
