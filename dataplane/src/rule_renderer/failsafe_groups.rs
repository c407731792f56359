//! Joins the failsafe ports that differ only in their networks, because `protect` writes one for each port, client and interface.

use std::collections::BTreeMap;

use ipnet::IpNet;

use crate::nft::{Expr, Family, Op, Side};
use crate::policy::desired::Failsafe;
use crate::rule_renderer::TableBuilder;
use crate::rule_renderer::rule_matches::in_nets;

/// Up to this number, each failsafe port keeps its own rule. Such a rule needs no set, so the interim ruleset has it too.
const SEPARATE_MAX: usize = 256;

/// The failsafe ports of one kernel rule.
pub(super) struct FailsafeGroup<'a> {
    first: &'a Failsafe,
    /// The networks of the other host, which have one IP version. Empty for all addresses.
    nets: Vec<IpNet>,
}

impl<'a> FailsafeGroup<'a> {
    pub(super) fn all(failsafes: &[&'a Failsafe]) -> Vec<FailsafeGroup<'a>> {
        if failsafes.len() <= SEPARATE_MAX {
            return failsafes
                .iter()
                .map(|first| FailsafeGroup { first, nets: Vec::from_iter(first.net) })
                .collect();
        }

        let mut groups = BTreeMap::new();
        for open in failsafes {
            let key = (open.protocol, open.port, &open.interface, open.net.as_ref().map(Family::of));
            groups
                .entry(key)
                .or_insert(FailsafeGroup { first: open, nets: Vec::new() })
                .nets
                .extend(open.net);
        }
        groups.into_values().collect()
    }

    /// `None` for both IP versions.
    pub(super) fn family(&self) -> Option<Family> {
        self.nets.first().map(Family::of)
    }

    /// The matches for the packets that have the port on one side, and the other host on the side `remote`.
    pub(super) fn matches(&self, table: &mut TableBuilder<'_>, port: Side, remote: Side) -> Vec<Expr> {
        let mut matches = Vec::from_iter(self.family().map(Expr::NfProto));
        matches.push(Expr::L4Proto { op: Op::Eq, protocol: self.first.protocol });
        matches.push(Expr::port(port, self.first.port));
        matches.extend(self.family().and_then(|family| in_nets(table, remote, family, &self.nets)));
        matches.extend(self.first.interface.iter().map(|pattern| Expr::interfaces(remote, pattern)));
        matches
    }

    pub(super) fn label(&self) -> String {
        let clients = match &self.nets[..] {
            [] => String::new(),
            [net] => format!(" for {net}"),
            nets => format!(" for {} networks", nets.len()),
        };
        let interface = self.first.interface.as_ref().map(|pattern| format!(" on {pattern}"));

        format!("failsafe port{clients}{}", interface.unwrap_or_default())
    }
}
