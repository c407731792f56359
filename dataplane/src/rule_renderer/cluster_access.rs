//! The rules of the ClusterAccess, at the beginning of `input`. They drop packets to the cluster's ports from all other networks,
//! also on a host without endpoints.

use appliance_resources::packet::TCP;
use ipnet::IpNet;

use crate::nft::{
    Chain, Element, Expr, Family, Interim, Op, PortRange, Purpose, Rule, Set, SetKind, Side, Verdict,
};
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::rule_matches::other_sources;

pub(crate) const CHAIN: &str = "cluster_access";

/// The rule for `input`, if there is a ClusterAccess. Adds the chain that it jumps to.
pub(super) fn rules(table: &mut TableBuilder<'_>) -> Vec<Rule> {
    let open = &table.options.always_open;
    let Some(nets) =
        table.structure.cluster_access.as_ref().filter(|_| !open.inbound.is_empty() && !open.awaits_members)
    else {
        return Vec::new();
    };

    let ports = open.inbound.iter().map(|port| PortRange { min: *port, max: *port }).collect();
    let to_ports = [
        Expr::L4Proto { op: Op::Eq, protocol: TCP },
        Expr::Port { side: Side::Destination, op: Op::Eq, ports },
    ];

    let loopback = Expr::Interface { side: Side::Source, name: "lo".to_owned() };
    let mut rules =
        vec![Rule::new("cluster access: this host", vec![loopback, Expr::Verdict(Verdict::Return)])];
    for (family, set) in [(Family::V4, "members4"), (Family::V6, "members6")] {
        let nets: Vec<IpNet> = nets.iter().filter(|net| Family::of(net) == family).copied().collect();
        if nets.iter().any(|net| net.prefix_len() == 0) {
            continue;
        }

        let members =
            open.sources.iter().map(|address| IpNet::from(*address)).filter(|net| Family::of(net) == family);
        table.add_set(set, Set::new(SetKind::Addresses(family), members.map(Element::Net).collect()));

        let mut exprs = vec![Expr::NfProto(family)];
        exprs.extend(other_sources(table, family, &nets));
        exprs.push(Expr::AddressSet { side: Side::Source, op: Op::NotEq, family, set: set.to_owned() });
        exprs.extend([Expr::Counter, Expr::drop()]);
        rules.push(Rule::new("cluster access: other networks", exprs));
    }

    table.add_chain(CHAIN, Chain::new(rules).with_interim(Interim::Whole));
    vec![Rule::new(Purpose::ClusterPorts, to_ports.into_iter().chain([Expr::jump(CHAIN)]).collect())]
}
