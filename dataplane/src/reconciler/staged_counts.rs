//! Adds up how many packets staged policies would have denied.
//!
//! The kernel counts them in the rules of `rule_renderer::staged_chains`. A counter begins again when its rule is written
//! again, so the differences between two listings are added. Packets between the last listing and a change are lost.

use std::collections::BTreeMap;

use appliance_resources::compact::CollectMap;
use appliance_resources::{ResourceKey, StagedReport};

use crate::filtered_endpoints;
use crate::nft::RuleLabel;
use crate::nft::fingerprint::label_in_line;
use crate::policy::Structure;
use crate::rule_renderer::staged_label;

/// The counts since the start of the node.
#[derive(Debug, Default)]
pub(super) struct StagedCounts {
    /// The counters of the last listing, by the chain and the line of their rule.
    last: BTreeMap<(String, usize), u64>,
    total: BTreeMap<ResourceKey, u64>,
}

impl StagedCounts {
    /// Adds the counters in nft's text listing of the table. Policies that are not in `structure` any more are forgotten.
    pub(super) fn add(&mut self, listing: &str, structure: &Structure) {
        let staged = structure.policies.iter().filter(|rules| rules.is_staged()).map(|rules| &*rules.key);
        let by_label: BTreeMap<String, &ResourceKey> =
            staged.map(|key| (staged_label(key), key)).collect_map();

        let earlier_total = |key: &ResourceKey| self.total.get(key).copied().unwrap_or(0);
        self.total = by_label.values().map(|key| ((*key).clone(), earlier_total(key))).collect_map();

        let last = std::mem::take(&mut self.last);
        let mut chain = "";
        let mut line_in_chain = 0;
        for line in listing.lines() {
            line_in_chain += 1;
            if let Some(name) = filtered_endpoints::chain(line) {
                chain = name;
                line_in_chain = 0;
            }

            let Some(packets) = packets(line) else { continue };
            let Some(RuleLabel::Staged { policy, .. }) = label_in_line(line) else { continue };
            let Some(total) = by_label.get(&policy).and_then(|key| self.total.get_mut(*key)) else {
                continue;
            };

            // A counter that has become smaller belongs to a rule that was written again.
            let place = (chain.to_owned(), line_in_chain);
            let before = last.get(&place).copied().filter(|before| *before <= packets);
            *total += packets - before.unwrap_or(0);
            self.last.insert(place, packets);
        }
    }

    /// The counts for the report.
    pub(super) fn report(&self) -> Vec<StagedReport> {
        let report = |(key, packets): (&ResourceKey, &u64)| StagedReport {
            kind: key.kind.name().to_owned(),
            name: key.name.clone(),
            namespace: key.namespace.clone(),
            packets: *packets,
        };
        self.total.iter().map(report).collect()
    }
}

/// The value of the counter in the line of a rule.
fn packets(line: &str) -> Option<u64> {
    let (_, counter) = line.split_once("counter packets ")?;
    counter.split_once(' ')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use appliance_resources::Kind;

    use super::*;
    use crate::policy::policy_list::{Edit, PolicyList};
    use crate::policy::rules::{Order, Rules};

    fn listing(first: u64, second: u64) -> String {
        let rule = |packets| {
            format!(
                "\t\tmeta l4proto 6 counter packets {packets} bytes 60 return comment \"1111111111111111 staged sgnp/web: ingress 0\"\n"
            )
        };
        format!(
            "table inet appliance {{\n\tchain hep/a/input/staged-0 {{\n{}\t}}\n\tchain hep/b/input/staged-0 {{\n{}\
             \t\tcounter packets 9 bytes 9 accept comment \"2222222222222222 ingress 0 gnp/web\"\n\t}}\n}}\n",
            rule(first),
            rule(second)
        )
    }

    #[test]
    fn counts_of_all_rules_are_added_and_survive_a_rewritten_rule() {
        let key = ResourceKey::global(Kind::StagedGlobalNetworkPolicy, "web");
        let mut policies = PolicyList::default();
        policies.edit(Edit::Add, &Arc::new(Rules::empty(key.into(), "", Order::new(None))));
        let structure = Structure { policies: Arc::new(policies), ..Structure::default() };
        let mut counts = StagedCounts::default();
        for (first, second, expected) in [(0, 0, 0), (2, 3, 5), (2, 4, 6), (1, 4, 7)] {
            counts.add(&listing(first, second), &structure);
            assert_eq!(counts.report()[0].packets, expected);
        }
        counts.add(&listing(9, 9), &Structure::default());
        assert_eq!(counts.report(), []);
    }
}
