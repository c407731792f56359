//! Warns if a value of a new rule has two possible meanings, and says which one applies. An address in `--except` can be a client or a
//! server, and a name can be a host or a list.
//!
//! These are warnings and not results, because scripts read the results.

use appliance_resources::command::WarningReason;
use appliance_resources::rule::cidr::net_text;
use ipnet::IpNet;

use super::exception::Sides;
use super::id::{Ends, RuleId};
use crate::list;
use crate::peers::Peers;
use crate::plan::ObjectPlan;
use crate::source::{PlanError, Source, is_host};
use crate::text::{NAMED_MAX, first_names};

pub(super) fn warn(
    source: &dyn Source,
    id: &RuleId,
    ends: &Ends,
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    clients_or_servers(id, plan);
    hosts_or_lists(source, id, ends, plan)
}

/// In a rule with `--forward`, warns of each exception that is taken for one end although it also fits the other.
fn clients_or_servers(id: &RuleId, plan: &mut ObjectPlan) {
    let Some(forward) = &id.forward else { return };
    let Sides { mut clients, mut servers } = id.exception();

    // A user who names only the clients does not mean a server, and needs no warning.
    let names_only_clients = forward.to.is_anywhere() && !id.other.is_anywhere();
    clients.nets.retain(|net| may_have(&forward.to, net));
    if !clients.is_anywhere() && !names_only_clients {
        let message = format!(
            "--except takes {} as a client, and not as a server. An exception is a server only if it is an address within --to, and \
             not within --from",
            first_names(clients.values(), NAMED_MAX)
        );
        plan.warn(WarningReason::Other, message);
    }

    servers.nets.retain(|net| may_have(&id.other, net));
    if !servers.is_anywhere() {
        let message = format!(
            "--except takes {} as a server, and not as a client. To except a client, give a --from that contains its address",
            first_names(servers.nets.iter().map(net_text), NAMED_MAX)
        );
        plan.warn(WarningReason::Other, message);
    }
}

/// Whether one end of a rule can contain an address of this network.
fn may_have(end: &Peers, net: &IpNet) -> bool {
    !Peers::of_nets([*net]).are_addresses_outside(end)
}

/// Warns of each name that is both a host and a list.
fn hosts_or_lists(
    source: &dyn Source,
    id: &RuleId,
    ends: &Ends,
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    let hosts =
        [&ends.own.hosts[..], &ends.other.hosts, &ends.forwarded_to.hosts, &ends.except.hosts].concat();

    for name in id.names() {
        if !is_host(source, name)? {
            continue;
        }

        if !hosts.contains(name) {
            plan.warn(
                WarningReason::Other,
                format!("in this rule, {name} is the list, and not the host with that name"),
            );
        } else if source.get(&list::part_key(name, 0))?.is_some_and(|part| part.block().is_none()) {
            let message =
                format!("in this rule, {name} is the host; for the list with that name, write list:{name}");
            plan.warn(WarningReason::Other, message);
        }
    }
    Ok(())
}
