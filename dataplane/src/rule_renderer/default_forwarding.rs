//! The last rules of a protected host in `forward-ingress`. They decide about the forwarded connections that no policy has decided, as the
//! setting [`Forwarding`] says.
//!
//! Unless forwarding is open, these rules end with a drop. So an interface that the host does not know, or does not know yet, is closed.

use appliance_resources::protection::Forwarding;

use crate::nft::{Chain, Expr, Interim, Purpose, Rule};
use crate::policy::desired::Protected;
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::protected_host::{containers, from, is_evaluated, to};

const TO_CONTAINER: &str = "to_container";
const TO_NAMED_BRIDGE: &str = "to_named_bridge";
const ONLY_GUESTS: &str = "forward_only_guests";

const PUBLISHED: &str = "published port";
const FROM_GUEST: &str = "from a guest";
const WITHIN_BRIDGE: &str = "within a bridge";

pub(super) fn render(table: &mut TableBuilder<'_>, host: &Protected) -> Vec<Rule> {
    match host.scope.forwarding {
        Forwarding::Open => close_containers(table, host, Expr::accept()),
        Forwarding::Guests => {
            let chain = Chain::new(only_guests(table, host));
            table.add_chain(ONLY_GUESTS, chain.with_interim(Interim::Whole));

            let mut rules = close_containers(table, host, Expr::goto(ONLY_GUESTS));
            rules.push(Rule::new("all other interfaces", vec![Expr::goto(ONLY_GUESTS)]));
            rules
        }
        Forwarding::Closed => {
            let within_bridges = host.bridges.keys().map(|name| within_bridge(name));
            [published(table)].into_iter().chain(within_bridges).chain([closed()]).collect()
        }
    }
}

fn only_guests(table: &TableBuilder<'_>, host: &Protected) -> Vec<Rule> {
    let mut rules = vec![published(table)];
    rules.extend(host.guests.iter().map(|name| Rule::new(FROM_GUEST, vec![from(name), Expr::accept()])));

    // The stages `workload-egress` and `workload-ingress` deny what the policy of a workload does not allow.
    if table.closes_unknown_workloads() {
        for prefix in &table.structure.settings.workload_prefixes {
            let sides = [from, to].map(|side| side(&format!("{prefix}*")));
            rules.extend(sides.map(|side| Rule::new(Purpose::OtherStage, vec![side, Expr::accept()])));
        }
    }

    // A connection that another program has translated is not between two machines of the bridge, although it may leave where it arrived.
    if !host.other_bridges.is_empty() {
        rules.push(Rule::new(Purpose::ForwardingClosed, vec![Expr::Dnat, Expr::Counter, Expr::drop()]));
    }
    rules.extend(host.other_bridges.iter().map(|name| within_bridge(name)));

    rules.push(closed());
    rules
}

/// The rules that drop packets which are addressed directly to a container. Without them, a neighbour with a route to the container's
/// address could avoid the policy for a published port. `if_translated` is the verdict for the packets that NAT has sent there.
fn close_containers(table: &mut TableBuilder<'_>, host: &Protected, if_translated: Expr) -> Vec<Rule> {
    let admitted = host.bridges.iter().filter(|(_, bridge)| host.scope.reaches_containers(**bridge));
    let admitted = admitted.map(|(name, _)| name);
    let accept_from = |name: &String| Rule::new(FROM_GUEST, vec![from(name), Expr::accept()]);
    let send_to = |chain: &str, name: &String| Rule::new("to a container", vec![to(name), Expr::goto(chain)]);

    let mut rules = Vec::from_iter(admitted.map(accept_from));
    rules.push(Rule::new(PUBLISHED, vec![Expr::Dnat, if_translated]));
    rules.push(Rule::new(Purpose::ContainerAddress, vec![Expr::Counter, Expr::drop()]));

    // The containers of the named bridges keep reaching each other, but gain no access to the other containers.
    if !host.named_bridges.is_empty() {
        let with_named = host.named_bridges.iter().map(accept_from).chain(rules.clone()).collect();
        table.add_chain(TO_NAMED_BRIDGE, Chain::new(with_named).with_interim(Interim::Whole));
    }
    table.add_chain(TO_CONTAINER, Chain::new(rules).with_interim(Interim::Whole));

    let to_named = host.named_bridges.iter().map(|name| send_to(TO_NAMED_BRIDGE, name));
    containers(host).map(|name| send_to(TO_CONTAINER, name)).chain(to_named).collect()
}

/// Accepts a translated connection to an address of the host, which the stage `published` has allowed.
fn published(table: &TableBuilder<'_>) -> Rule {
    Rule::new(PUBLISHED, vec![Expr::Dnat, is_evaluated(table), Expr::accept()])
}

/// With the module br_netfilter, bridged packets meet the hook for forwarded ones.
fn within_bridge(name: &str) -> Rule {
    Rule::new(WITHIN_BRIDGE, vec![from(name), to(name), Expr::accept()])
}

fn closed() -> Rule {
    Rule::new(Purpose::ForwardingClosed, vec![Expr::Counter, Expr::drop()])
}
