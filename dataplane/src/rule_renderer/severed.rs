//! Drops the packets of severed TCP connections that no endpoint filters.
//!
//! A block ends connections also on an unprotected host. If the kernel cannot close the socket, only the mark in the conntrack
//! entry keeps the connection from continuing after the block. So these chains exist without any block.

use appliance_resources::packet::TCP;
use appliance_resources::packet::stage::Stage;

use crate::nft::{Chain, Expr, Op, Rule};
use crate::rule_renderer::Table;
use crate::rule_renderer::base_chains::hook;

pub(super) fn render(table: &mut Table<'_>) {
    add_chain(table, "severed-forward", Stage::ForwardEgress);
    let structure = table.structure;
    // Otherwise each packet meets the same rule in the chain of its endpoint.
    if structure.any_interface.is_none() || structure.endpoints.values().any(|endpoint| endpoint.is_observed)
    {
        add_chain(table, "severed-input", Stage::WorkloadToHost);
    }
}

/// The chain comes after the last stage of its hook, because an endpoint may reject the packet instead.
fn add_chain(table: &mut Table<'_>, name: &str, last: Stage) {
    let mut hook = hook(table, last);
    hook.priority += 1;
    let exprs = vec![Expr::Severed, Expr::L4Proto { op: Op::Eq, protocol: TCP }, Expr::drop()];
    // `Table::add_chain` would add the chains and sets for samples to a host without any policy.
    table.ruleset.chains.insert(name.to_owned(), Chain::base(hook, vec![Rule::new("severed", exprs)]));
}
