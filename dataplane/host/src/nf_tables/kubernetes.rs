//! Reads whether this host is a node of Kubernetes, and which networks the pods of its cluster have.

use std::collections::BTreeSet;

use appliance_resources::host::nat::NatCondition;
use appliance_resources::host::source_nat::SourceTarget;
use ipnet::IpNet;

use super::branches::{Branch, Effect};
use super::condition::Condition;
use super::expression::Expression;
use super::extensions::MatchKind;
use super::ruleset::{Ruleset, Table};

/// The table of kube-proxy in its nftables mode.
const PROXY_TABLE: &str = "kube-proxy";

/// Chains that kube-proxy has in its modes iptables and IPVS, and those of the kubelet.
const CHAINS: [&str; 5] =
    ["KUBE-SERVICES", "KUBE-PROXY-CANARY", "KUBE-FIREWALL", "KUBE-KUBELET-CANARY", "KUBE-IPTABLES-HINT"];

/// The chains with which kube-proxy asks for masquerading.
const MARKING_CHAINS: [&str; 2] = ["KUBE-MARK-MASQ", "mark-for-masquerade"];

/// The comment of flannel's rules. Its older versions have no chain of their own.
const FLANNEL_COMMENT: &str = "flanneld masq";

impl Ruleset {
    /// Whether kube-proxy or a kubelet has rules.
    pub(crate) fn has_kubernetes_rules(&self) -> bool {
        let has_chain = |table: &Table| CHAINS.iter().any(|chain| table.chains.contains_key(*chain));

        self.tables.values().any(|table| table.name == PROXY_TABLE || has_chain(table))
    }

    /// The networks that kube-proxy and flannel take for those of all pods. kube-proxy can be told the subnet of its node instead.
    pub(crate) fn pod_networks(&self) -> BTreeSet<IpNet> {
        let mut found = BTreeSet::new();
        for table in self.tables.values() {
            for (name, chain) in &table.chains {
                for rule in &chain.rules {
                    if marks_clients_of_service(table, name, rule) {
                        found.extend(table.branches(rule).iter().flat_map(excluded_sources));
                    } else if is_of_flannel(table, name, rule) {
                        found.extend(table.branches(rule).iter().flat_map(masqueraded_sources));
                    }
                }
            }
        }

        let is_subnet = |net: &IpNet| found.iter().any(|other: &IpNet| other != net && other.contains(net));
        found.iter().copied().filter(|net| !is_subnet(net)).collect()
    }
}

/// Whether this is a rule with which kube-proxy masquerades the clients of a ClusterIP that are no pods. Its excluded source is the
/// network of the pods. In the IPVS mode, one such rule serves all services.
fn marks_clients_of_service(table: &Table, chain: &str, rule: &[Expression]) -> bool {
    let is_of_service = if table.name == PROXY_TABLE {
        chain == "services" || chain.starts_with("service-")
    } else {
        chain == "KUBE-SERVICES" || chain.starts_with("KUBE-SVC-")
    };

    is_of_service && rule.iter().filter_map(Expression::chain).any(|chain| MARKING_CHAINS.contains(&chain))
}

fn is_of_flannel(table: &Table, chain: &str, rule: &[Expression]) -> bool {
    let is_its_comment = |expression: &Expression| match expression {
        Expression::Match(found) => {
            matches!(&found.kind, MatchKind::Comment(text) if text == FLANNEL_COMMENT)
        }
        _ => false,
    };

    chain == "FLANNEL-POSTRTG"
        || ["flannel-ipv4", "flannel-ipv6"].contains(&table.name.as_str())
        || rule.iter().any(is_its_comment)
}

/// The networks in negated conditions on the source, as in `! -s 10.244.0.0/16`.
fn excluded_sources(branch: &Branch) -> Vec<IpNet> {
    let excluded = |condition: &Condition| sources(&condition.clone().negated_if(true));
    branch.conditions.iter().flat_map(excluded).collect()
}

/// The sources that a rule of flannel masquerades, which are the network of all pods. Its other rules can name the subnet of only this
/// node.
fn masqueraded_sources(branch: &Branch) -> Vec<IpNet> {
    if branch.effect != Effect::Source(SourceTarget::Masquerade) {
        return Vec::new();
    }
    branch.conditions.iter().flat_map(sources).collect()
}

fn sources(condition: &Condition) -> Vec<IpNet> {
    match condition {
        Condition::Packet(NatCondition::Source(nets)) => nets.clone(),
        _ => Vec::new(),
    }
}
