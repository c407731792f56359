//! Marks the packets of rules with `--past-docker`, so that one rule in iptables can accept them (`appliance_host::past_docker`).
//!
//! ```text
//!  nat-published     ──► before NAT, a new connection of such a rule to a port of the host gets a label
//!  nat-before-docker ──► a new forwarded connection of such a rule gets it too; each packet of a connection with the label gets a mark
//!  FORWARD of iptables
//!  nat-after-docker  ──► clears the mark
//! ```
//!
//! The mark is the bit of `output-translated`, which no forwarded packet needs. It changes no verdict in our own table. So each matching
//! rule with the option marks a connection, even if an earlier rule has already allowed it.

use appliance_host::past_docker::{MARKING_CHAIN, chain_with_mark};
use appliance_resources::ResourceKey;
use appliance_resources::packet::stage::{PolicyClass, Stage};

use crate::nft::{CtState, Expr, Hook, HookPoint, Rule};
use crate::policy::desired::{PolicyRule, Structure};
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::nat::{add_chain, forwarded_rules};
use crate::rule_renderer::rule_matches::kernel_rules;

const CLEARING_CHAIN: &str = "nat-after-docker";
const PORT_FORWARDS: &str = "nat/forwards_past_docker";
const PUBLISHED_CHAIN: &str = "nat-published";
const PUBLISHED_PORTS: &str = "nat/published_past_docker";
const PURPOSE: &str = "past Docker";

/// The priority of the table `filter` of iptables.
const IPTABLES_PRIORITY: i32 = 0;

/// The bit in the label of a connection that passes Docker's policy.
const PASSES: u8 = 98;

/// A rule with the key of its policy.
type KeyedRule<'a> = (&'a ResourceKey, &'a PolicyRule);

pub(super) fn render(table: &mut TableBuilder<'_>) {
    let structure = table.structure;
    let forwarded = rules_with_option(structure, PolicyClass::Forward);

    // A policy for forwarded connections also applies to the host, but its option is not about the published ports.
    let mut of_ports = rules_with_option(structure, PolicyClass::Normal);
    of_ports.retain(|(key, _)| forwarded.iter().all(|(other, _)| other != key));

    if forwarded.is_empty() && of_ports.is_empty() && !structure.nat.iter().any(|nat| nat.past_docker) {
        return;
    }

    let mark = structure.settings.marks.translated;
    let clear = Rule::new("clear the mark", vec![Expr::clear_mark(mark)]);
    let mut rules = vec![clear.clone()];

    // A kernel without labels would refuse the whole table. The node reports the missing chain.
    if table.options.labels {
        let name = chain_with_mark(mark);
        add_labelling_chain(table, &name, &forwarded);
        add_chain_for_ports(table, &of_ports);

        rules.push(Rule::new(PURPOSE, vec![Expr::CtState(vec![CtState::New]), Expr::jump(name)]));
        rules.push(Rule::new(PURPOSE, vec![Expr::HasLabel(PASSES), Expr::set_mark(mark)]));
    }

    let hook = |priority| Some(Hook::filter(HookPoint::Forward, priority));
    add_chain(table, MARKING_CHAIN, hook(IPTABLES_PRIORITY - 1), rules);
    add_chain(table, CLEARING_CHAIN, hook(IPTABLES_PRIORITY + 1), vec![clear]);
}

/// Adds the chain that labels the new forwarded connections of the rules and of the NAT with the option.
fn add_labelling_chain(table: &mut TableBuilder<'_>, name: &str, forwarded: &[KeyedRule<'_>]) {
    let structure = table.structure;
    let label = [Expr::SetLabel(PASSES), Expr::ret()];

    let mut rules = Vec::new();
    let mut forwards = Vec::new();
    for nat in structure.nat.iter().filter(|nat| nat.past_docker) {
        let chain = if nat.forward().is_some() { &mut forwards } else { &mut rules };
        chain.extend(forwarded_rules(table, nat, &label));
    }
    for (_, rule) in forwarded {
        rules.extend(kernel_rules(table, rule, &PURPOSE.into(), &label));
    }

    // The target stays closed for a neighbour that connects to the target's own address.
    if !forwards.is_empty() {
        add_chain(table, PORT_FORWARDS, None, forwards);
        rules.push(Rule::new(PURPOSE, vec![Expr::Dnat, Expr::jump(PORT_FORWARDS)]));
    }
    add_chain(table, name, None, rules);
}

/// Adds the chains that label the new connections to published ports, before NAT. Such a connection goes to an address of the host, and
/// is forwarded only if NAT sends it on. So the label opens no direct path to a container.
fn add_chain_for_ports(table: &mut TableBuilder<'_>, of_ports: &[KeyedRule<'_>]) {
    if of_ports.is_empty() {
        return;
    }

    let mut rules = Vec::new();
    for (_, rule) in of_ports {
        rules.extend(kernel_rules(table, rule, &PURPOSE.into(), &[Expr::SetLabel(PASSES), Expr::ret()]));
    }
    add_chain(table, PUBLISHED_PORTS, None, rules);

    let published = Stage::Published.info();
    let to_host = vec![Expr::CtState(vec![CtState::New]), Expr::OwnDestination, Expr::jump(PUBLISHED_PORTS)];
    let hook = Hook::filter(published.hook, published.priority - 1);
    add_chain(table, PUBLISHED_CHAIN, Some(hook), vec![Rule::new(PURPOSE, to_host)]);
}

/// The ingress rules with the option among those that the endpoint `*` has in these policies.
fn rules_with_option(structure: &Structure, class: PolicyClass) -> Vec<KeyedRule<'_>> {
    let endpoint = structure.any_interface.as_ref().and_then(|key| structure.endpoints.get(key));
    let tiers = endpoint.and_then(|endpoint| endpoint.tiers.get(&class));
    let policies = tiers.into_iter().flatten().flat_map(|tier| tier.ingress.iter());

    let rules = policies.flat_map(|policy| policy.ingress.iter().map(|rule| (&*policy.key, rule)));
    rules.filter(|(_, rule)| rule.options.past_docker).collect()
}
