//! Finds the rows of the table of ports in which a port forward stands.
//!
//! A row names the rule that decides, which can be an `allow` beside the forward. So the forward is recognised by its ports, its address
//! and its target.

use appliance_analysis::access::{AccessRow, Ports, Translation};
use appliance_analysis::exposure::RuleExposure;
use appliance_resources::nat::admission;
use appliance_resources::{Port, Rule, parse_net};

/// Whether a rule for connections to the host admits the clients of a port forward.
pub(super) fn is_forward(listed: &RuleExposure) -> bool {
    listed.forwards_to.is_some() || admission::nat_name(&listed.policy.name).is_some()
}

/// Whether the rule of a forward is that of `port-forward any`. Each other forward has a protocol.
pub(super) fn is_whole_address(listed: &RuleExposure) -> bool {
    listed.rule.protocol.is_none()
}

/// Whether the forward of this rule translates some connections of a row. An older node does not name the target.
pub(super) fn translates_in(listed: &RuleExposure, row: &AccessRow) -> bool {
    let is_target = |found: Translation| {
        listed.forwards_to.is_none_or(|target| {
            // A row does not name a port that stays.
            let keeps_port =
                |port| listed.rule.protocol.is_some_and(|own| row.target.ports.contains(own.number(), port));

            found.address == target.address
                && (found.port == target.port
                    || (found.port.is_none() && target.port.is_some_and(keeps_port)))
        })
    };
    let mut translations = row.access.shares.iter().filter_map(|share| share.decision.translation);

    translations.any(is_target) && has_port_of(&listed.rule, row) && is_at_address_of(&listed.rule, row)
}

/// Whether a row can include an address of the host that the rule names, or the rule names none.
pub(super) fn is_at_address_of(rule: &Rule, row: &AccessRow) -> bool {
    let nets = &rule.destination.nets;
    let is_in_row = |text: &String| {
        let single = parse_net(text).filter(|net| net.prefix_len() == net.max_prefix_len());

        single.is_none_or(|net| row.target.at.contains(net.addr()) != Some(false))
    };

    nets.is_empty() || nets.iter().any(is_in_row)
}

fn has_port_of(rule: &Rule, row: &AccessRow) -> bool {
    let Some(protocol) = rule.protocol.map(|protocol| protocol.number()) else { return true };

    rule.destination.ports.iter().any(|port| match *port {
        Port::Range { min, max } => {
            Ports::Range { protocol, first: min, last: max }.overlaps(&row.target.ports)
        }
        Port::Named(_) => false,
    })
}
