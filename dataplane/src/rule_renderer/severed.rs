//! Renders the chains that drop the packets of *severed* TCP connections where no endpoint filters them. A connection is severed when the
//! node has ended it by marking its conntrack entry (`crate::connections`).
//!
//! Blocking an address also ends its connections on a host without endpoints. If the kernel cannot close the socket, only the mark keeps
//! the connection from continuing once the block is over. So these chains exist even while nothing is blocked.

use appliance_resources::packet::TCP;
use appliance_resources::packet::stage::Stage;

use crate::nft::{Chain, Expr, Op, Rule};
use crate::rule_renderer::base_chains::hook;
use crate::rule_renderer::{TableBuilder, endpoint_chains};

pub(super) fn render(table: &mut TableBuilder<'_>) {
    add_chain(table, "severed-forward", Stage::ForwardEgress);
    let structure = table.structure;
    // The chain for input is not needed if the endpoint `*` covers all interfaces and no endpoint only observes. Each packet then meets the
    // same rule in the chain of its endpoint.
    if structure.any_interface.is_none() || structure.endpoints.values().any(|endpoint| endpoint.is_observed)
    {
        add_chain(table, "severed-input", Stage::WorkloadToHost);
    }
}

/// Adds a base chain just after `last`, the last stage of its hook, so that an endpoint can reject the packet first.
fn add_chain(table: &mut TableBuilder<'_>, name: &str, last: Stage) {
    let mut hook = hook(table, last);
    hook.priority += 1;
    let exprs = vec![Expr::Severed, Expr::L4Proto { op: Op::Eq, protocol: TCP }, Expr::drop()];

    // Without this rule, each packet would pay for the lookup that tells whether the host is disarmed.
    let known = Rule::new(endpoint_chains::KNOWN, vec![Expr::Established, Expr::accept()]);

    // `TableBuilder::add_chain` would add the chains and sets for samples to a host without any policy.
    table.ruleset.chains.insert(name.to_owned(), Chain::base(hook, vec![known, Rule::new("severed", exprs)]));
}
