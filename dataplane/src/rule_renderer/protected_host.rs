//! The rules that the endpoint of a protected host adds (`appliance_resources::protection`).
//!
//! Before NAT, the kernel does not know whether a container publishes a port. So `published` sends each new connection to an
//! address of the host through the chain of `input`, and sets a bit of the packet mark. With this bit, `input` does not evaluate
//! the packet again, and `forward-ingress` clears it. It is the bit of `output-translated`, which no arriving packet needs.

use appliance_resources::packet::LOOPBACK;
use appliance_resources::protection::{BRIDGE_SERVICES, Bridge};
use appliance_resources::stage::{InterfaceSide, Stage};

use crate::nft::{Chain, CtState, Element, Expr, Interim, Rule, Set, SetKind, Side};
use crate::rule_renderer::Table;

/// The label of the rules that leave a packet to another stage.
pub(crate) const OTHER_STAGE: &str = "for another stage";

const SERVICES: &str = "bridge_services";
const TO_CONTAINER: &str = "to_container";

/// The first rules of a base chain.
pub(super) fn before_dispatch(table: &Table<'_>, stage: Stage) -> Vec<Rule> {
    if table.structure.protected.is_none() {
        return Vec::new();
    }
    let clear = Rule::new("clear the mark", vec![clear(table)]);
    let known = Expr::CtState(vec![CtState::Established, CtState::Related]);
    match stage {
        Stage::Published => vec![clear, Rule::new(OTHER_STAGE, vec![known, Expr::accept()])],
        Stage::ForwardIngress => vec![clear],
        _ => Vec::new(),
    }
}

/// The rules that keep packets from the endpoint.
pub(super) fn before_endpoint(table: &mut Table<'_>, stage: Stage) -> Vec<Rule> {
    let Some(bridges) = &table.structure.protected else { return Vec::new() };
    let side =
        if stage.info().interface == InterfaceSide::Arriving { Side::Source } else { Side::Destination };
    let at = |name: &str| Expr::Interface { side, name: name.to_owned() };
    let mut rules = vec![Rule::new("loopback", vec![at(LOOPBACK), Expr::accept()])];
    if stage == Stage::Published {
        rules.extend(bridges.keys().map(|name| Rule::new(OTHER_STAGE, vec![at(name), Expr::accept()])));
    } else if stage == Stage::Input {
        let evaluated = Expr::MarkSet(table.structure.settings.marks.translated);
        rules.push(Rule::new(OTHER_STAGE, vec![evaluated, clear(table), Expr::accept()]));
        let ports = BRIDGE_SERVICES.map(|(protocol, port)| Element::ProtocolPort { protocol, port });
        table.add_set(SERVICES, Set::new(SetKind::ProtocolPorts, ports.into_iter().collect()));
        let service = Expr::ProtocolPortSet { side: Side::Destination, set: SERVICES.to_owned() };
        rules.extend(bridges.keys().map(|name| {
            Rule::new("DNS and DHCP for guests", vec![at(name), service.clone(), Expr::accept()])
        }));
    }
    rules
}

/// The expressions before the `goto` from `published` to the endpoint.
pub(super) fn to_own_address(table: &Table<'_>) -> [Expr; 2] {
    [Expr::OwnDestination, Expr::set_mark(table.structure.settings.marks.translated)]
}

/// The last rules of the endpoint in `forward-ingress`. Without them, a neighbour could avoid the policy for a published port with a
/// route to the address of the container.
pub(super) fn close_containers(table: &mut Table<'_>) -> Vec<Rule> {
    let Some(bridges) = &table.structure.protected else { return Vec::new() };
    let from_guest = |name: &String| {
        Rule::new(
            "from a guest",
            vec![Expr::Interface { side: Side::Source, name: name.clone() }, Expr::accept()],
        )
    };
    let mut rules: Vec<Rule> = bridges.keys().map(from_guest).collect();
    rules.push(Rule::new("published port", vec![Expr::Dnat, Expr::accept()]));
    rules.push(Rule::new("address of a container", vec![Expr::Counter, Expr::drop()]));
    table.add_chain(TO_CONTAINER, Chain::new(rules).with_interim(Interim::Whole));
    let containers = bridges.iter().filter(|(_, bridge)| **bridge == Bridge::Containers);
    let to = |name: &String| {
        vec![Expr::Interface { side: Side::Destination, name: name.clone() }, Expr::goto(TO_CONTAINER)]
    };
    containers.map(|(name, _)| Rule::new("to a container", to(name))).collect()
}

fn clear(table: &Table<'_>) -> Expr {
    Expr::clear_mark(table.structure.settings.marks.translated)
}
