//! The rules for the services of IPVS, the kernel's load balancer.
//!
//! IPVS takes a packet after our stage `input`, and discards its conntrack entry. So the kernel knows none of these connections: a FIN
//! or a SYN-ACK is invalid, and each other packet seems to be the first one.
//!
//! ```text
//!  client ──► input ──► IPVS ──► output ──► real server      each packet needs the rule that admits the client
//!  client ◄── output ◄────────────────────── server on this host
//!  client ◄── forward ◄── IPVS ◄──────────── real server in NAT mode
//! ```
//!
//! So the packets to and from a service are exempt from the check for invalid ones. On a protected host, the packets that IPVS passes on
//! need no further rule, because the policy has admitted their client.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_resources::packet::TCP;
use appliance_resources::packet::stage::Stage;

use crate::nft::{
    Chain, CtState, Element, Expr, Family, HookPoint, Interim, Op, Purpose, Rule, Set, SetKind, Side,
};
use crate::rule_renderer::TableBuilder;

/// IPVS translates the replies of real servers at this priority of the hook for forwarded packets.
const REPLY_PRIORITY: i32 = 100;

/// The beginnings of the names of the sets: the services, their addresses, and those together with the addresses of the real servers.
const SERVICES: &str = "ipvs_services";
const VIRTUAL: &str = "ipvs_virtual";
const DESTINATIONS: &str = "ipvs_destinations";

/// The label of the rules.
const BALANCED: &str = "balanced by IPVS";

pub(super) fn add_sets(table: &mut TableBuilder<'_>) {
    let ipvs = &table.options.ipvs;
    let virtual_addresses = BTreeSet::from_iter(ipvs.services.iter().map(|(_, service)| service.ip()));

    for family in families(table) {
        let has_family = |address: &IpAddr| Family::of_address(*address) == family;
        let services = ipvs.services.iter().filter(|(_, service)| has_family(&service.ip()));
        let services = services.map(|(protocol, service)| Element::AddressPort {
            address: service.ip(),
            protocol: *protocol,
            port: service.port(),
        });
        table
            .add_set(set_name(SERVICES, family), Set::new(SetKind::AddressPorts(family), services.collect()));

        for (name, addresses) in
            [(VIRTUAL, &virtual_addresses), (DESTINATIONS, &(&virtual_addresses | &ipvs.servers))]
        {
            let elements =
                addresses.iter().copied().filter(has_family).map(|address| Element::Net(address.into()));
            table.add_set(set_name(name, family), Set::new(SetKind::Addresses(family), elements.collect()));
        }
    }
}

/// The jump to a chain that runs `deny` for the invalid packets of a stage, except those of IPVS. `None` if the stage needs no exception.
pub(super) fn check_invalid(table: &mut TableBuilder<'_>, stage: Stage, deny: Expr) -> Option<Expr> {
    let mut rules = Vec::new();
    for family in families(table) {
        match stage {
            Stage::Input => {
                rules.push(rule(family, [service(Side::Destination, family), Expr::ret()]));

                // IPVS passes an error on to the real server, which needs it to find the MTU of the path.
                let errors =
                    Expr::IcmpType { family, op: Op::Eq, types: family.select(vec![3, 11], vec![1, 2, 3]) };
                rules.push(rule(
                    family,
                    [address(VIRTUAL, Side::Destination, family), errors, Expr::accept()],
                ));
            }
            Stage::Output => {
                let to_server = address(DESTINATIONS, Side::Destination, family);
                rules.push(rule(family, [service(Side::Source, family), Expr::ret()]));
                rules.push(rule(family, [to_server, Expr::ForeignSource, Expr::ret()]));
            }
            _ => {}
        }
    }
    if rules.is_empty() {
        return None;
    }

    let name = format!("invalid/{}", stage.info().name);
    rules.push(Rule::new(Purpose::Invalid, vec![Expr::Counter, deny]));
    table.add_chain(&name, Chain::new(rules).with_interim(Interim::Whole));
    Some(Expr::jump(name))
}

/// For a protected host: accepts the packets that IPVS sends to the real servers, and the replies of the servers on this host.
pub(super) fn accept_outgoing(table: &TableBuilder<'_>) -> Vec<Rule> {
    let mut rules = Vec::new();
    for family in families(table) {
        let to_server = address(DESTINATIONS, Side::Destination, family);
        rules.push(rule(family, [to_server, Expr::ForeignSource, Expr::accept()]));

        for is_reply in [Expr::TcpAck, Expr::L4Proto { op: Op::NotEq, protocol: TCP }] {
            rules.push(rule(family, [service(Side::Source, family), is_reply, Expr::accept()]));
        }
    }
    rules
}

/// For a protected host: accepts the forwarded replies that IPVS has translated. It discards the conntrack entry of a reply, and a
/// reply that never had one, such as a SYN-ACK, stays invalid.
pub(super) fn accept_replies(table: &TableBuilder<'_>) -> Vec<Rule> {
    let accept = |family| {
        let without_entry = Expr::CtState(vec![CtState::Invalid, CtState::Untracked]);
        rule(family, [without_entry, address(VIRTUAL, Side::Source, family), Expr::accept()])
    };

    families(table).into_iter().map(accept).collect()
}

/// What to add to the priority of a stage. Before IPVS, no rule can tell a reply from any other packet of a real server, so a protected
/// host filters forwarded packets after it.
pub(super) fn delay(table: &TableBuilder<'_>, hook: HookPoint) -> i32 {
    let has_services = table.structure.protected.is_some() && !table.options.ipvs.services.is_empty();

    if has_services && hook == HookPoint::Forward { 2 * REPLY_PRIORITY } else { 0 }
}

/// The matches for the later packets of balanced TCP connections. A rate limit would count each of them as a new connection.
pub(super) fn later_packets(table: &TableBuilder<'_>) -> Vec<Vec<Expr>> {
    let of_family = |family| vec![Expr::NfProto(family), service(Side::Destination, family), Expr::TcpAck];

    families(table).into_iter().map(of_family).collect()
}

/// The IP versions that need sets and rules. There are none on a host without services.
fn families(table: &TableBuilder<'_>) -> Vec<Family> {
    if table.options.ipvs.services.is_empty() { Vec::new() } else { Family::ALL.to_vec() }
}

fn rule(family: Family, exprs: impl IntoIterator<Item = Expr>) -> Rule {
    Rule::new(BALANCED, [Expr::NfProto(family)].into_iter().chain(exprs).collect())
}

fn service(side: Side, family: Family) -> Expr {
    Expr::AddressPortSet { side, op: Op::Eq, family, set: set_name(SERVICES, family) }
}

fn address(set: &str, side: Side, family: Family) -> Expr {
    Expr::AddressSet { side, op: Op::Eq, family, set: set_name(set, family) }
}

fn set_name(prefix: &str, family: Family) -> String {
    format!("{prefix}{}", family.version())
}
