//! The NAT rules of all other tables, in the form in which a host reports them.
//!
//! nft cannot read them for us: its JSON omits the targets of iptables-nft, and an older nft crashes on the sets of a newer one.

use appliance_resources::host::nat::{NatCondition, NatMark, NatRule, NatTarget};
use appliance_resources::host::source_nat::{SourceCondition, SourceRule, SourceTarget};

use super::branches::Effect;
use super::condition::Condition;
use super::expression::Expression;
use super::extensions::Target;
use super::nat_walk::{Marking, Translation};
use super::ruleset::{Hook, Ruleset};

/// Upper limit for the values in the DNAT rules of one hook. One rule with an unknown target stands for the rest.
const VALUES_MAX: usize = 100_000;

/// The rules in the order in which a packet meets them. The targets have no interfaces yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct ForeignNat {
    /// DNAT for the packets that arrive.
    pub(crate) arriving: Vec<NatRule>,
    /// DNAT for the host's own connections.
    pub(crate) output: Vec<NatRule>,
    pub(crate) source: Vec<SourceRule>,
}

impl Ruleset {
    pub(crate) fn nat(&self) -> ForeignNat {
        let no_unknown_bits = 0;
        let arriving = self.translations(Hook::Prerouting, no_unknown_bits);
        let output = self.translations(Hook::Output, no_unknown_bits);

        // A condition of SNAT on the mark is known only for the bits whose changes the walks above have followed.
        let unknown_bits = arriving.unknown_bits | output.unknown_bits | self.bits_of_other_chains();
        let source = self.translations(Hook::Postrouting, unknown_bits);

        ForeignNat {
            arriving: destination_rules(arriving.found),
            output: destination_rules(output.found),
            source: source
                .found
                .into_iter()
                .map(source_rule)
                .filter(|rule| !masquerades_hairpin(rule))
                .collect(),
        }
    }

    /// The bits of the mark that the rules outside of NAT chains can change.
    fn bits_of_other_chains(&self) -> u32 {
        let changes_mark = |expression: &Expression| {
            matches!(
                expression,
                Expression::SetMark { .. } | Expression::Target(Target::Mark { .. } | Target::RestoreMark(_))
            )
        };

        let mut bits = 0;
        for table in self.tables.values() {
            // A chain that no hook leads to changes nothing. kube-proxy has such chains in an IP version without services.
            let others = table.chains_below(|_, chain| chain.place.is_some() && !chain.is_nat);

            let rules =
                others.values().flat_map(|chain| &chain.rules).filter(|rule| rule.iter().any(changes_mark));
            for change in rules.flat_map(|rule| table.branches(rule)).filter_map(|branch| branch.mark) {
                bits |= change.bits();
            }
        }
        bits
    }
}

/// Converts the translations at one hook. Consecutive rules that choose a target by chance become one rule with several targets.
fn destination_rules(translations: Vec<Translation>) -> Vec<NatRule> {
    let mut rules: Vec<NatRule> = Vec::new();
    for rule in translations.into_iter().map(destination_rule) {
        match (rules.last_mut(), &rule.target) {
            (Some(last), Some(target)) if is_choice_before(last, &rule) => {
                last.other_targets.push(target.clone());
                last.is_by_chance = rule.is_by_chance;
            }
            _ => rules.push(rule),
        }
    }

    let mut rules = without_affinity(rules);
    let mut values = 0;
    for (position, rule) in rules.iter().enumerate() {
        values += rule.size();
        if values > VALUES_MAX {
            // One rule with an unknown target replaces this rule and all later ones.
            let rest = NatRule::unknown(&rule.table);
            rules.truncate(position);
            rules.push(rest);
            break;
        }
    }
    rules
}

fn destination_rule(Translation { table, way, marks, effect }: Translation) -> NatRule {
    let target = if let Effect::Destination(target) = effect { target } else { None };
    let (chances, conditions): (Vec<_>, Vec<_>) =
        way.conditions.into_iter().partition(|condition| *condition == Condition::Chance);

    let marks = marks.into_iter().map(|Marking { conditions, keep, flip, .. }| NatMark {
        conditions: before_routing(conditions),
        keep,
        flip,
    });
    NatRule {
        table,
        conditions: before_routing(conditions),
        unless: way.unless.into_iter().map(before_routing).collect(),
        is_by_chance: !chances.is_empty(),
        marks: marks.filter(|mark| !is_for_hairpin(mark, target.as_ref())).collect(),
        target,
        ..NatRule::default()
    }
}

/// Converts conditions for a DNAT rule. Only those on the packet itself are known before routing.
fn before_routing(conditions: Vec<Condition>) -> Vec<NatCondition> {
    let convert = |condition| match condition {
        Condition::Packet(condition) => condition,
        _ => NatCondition::Unknown,
    };
    conditions.into_iter().map(convert).collect()
}

/// Whether a mark is only for a pod that connects to itself, which kube-proxy masquerades. Such marks are left out, because no other
/// host sees that connection, and each pod would need one.
fn is_for_hairpin(mark: &NatMark, target: Option<&NatTarget>) -> bool {
    let address = target.and_then(|target| target.address);
    address.is_some_and(|address| mark.conditions.contains(&NatCondition::Source(vec![address.into()])))
}

/// Whether a rule takes some of the connections that the next one would get.
fn is_choice_before(rule: &NatRule, next: &NatRule) -> bool {
    rule.is_by_chance
        && rule.target.is_some()
        && rule.conditions == next.conditions
        && has_same_context(rule, next)
}

/// Removes the rules that only choose among the targets of the next one, by a condition that is not known. Session affinity does so.
fn without_affinity(rules: Vec<NatRule>) -> Vec<NatRule> {
    let mut kept: Vec<NatRule> = Vec::new();
    for rule in rules.into_iter().rev() {
        let only_chooses = kept.last().is_some_and(|next| {
            let known = rule.conditions.iter().filter(|condition| **condition != NatCondition::Unknown);

            known.eq(&next.conditions)
                && has_same_context(&rule, next)
                && rule.target.is_some()
                && rule.targets().all(|target| next.targets().any(|other| other == target))
                && !next.is_by_chance
        });
        if !only_chooses {
            kept.push(rule);
        }
    }

    kept.reverse();
    kept
}

fn has_same_context(rule: &NatRule, other: &NatRule) -> bool {
    (&rule.table, &rule.unless, &rule.marks) == (&other.table, &other.unless, &other.marks)
}

fn source_rule(Translation { table, way, effect, .. }: Translation) -> SourceRule {
    SourceRule {
        table,
        conditions: after_routing(way.conditions),
        unless: way.unless.into_iter().map(after_routing).collect(),
        target: if let Effect::Source(target) = effect { target } else { SourceTarget::Unknown },
    }
}

/// Whether a rule is only for a container that connects to itself. Docker has such a rule for each published port.
fn masquerades_hairpin(rule: &SourceRule) -> bool {
    rule.conditions.iter().any(|condition| match condition {
        SourceCondition::Packet(NatCondition::Source(nets)) => {
            matches!(nets[..], [only] if only.prefix_len() == only.max_prefix_len())
                && rule.conditions.contains(&SourceCondition::Packet(NatCondition::Destination(nets.clone())))
        }
        _ => false,
    })
}

fn after_routing(conditions: Vec<Condition>) -> Vec<SourceCondition> {
    let convert = |condition| {
        let (condition, is_true) = match condition {
            Condition::Packet(condition) => (SourceCondition::Packet(condition), true),
            Condition::Leaving(name, leaves) => (SourceCondition::Leaving(name), leaves),
            Condition::FromHost(is_own) => (SourceCondition::FromHost, is_own),
            Condition::Mark { mask, value, is_equal } => (SourceCondition::Mark { mask, value }, is_equal),
            Condition::Tracked(_) | Condition::Chance => (SourceCondition::Unknown, true),
        };
        if is_true { condition } else { SourceCondition::Not(Box::new(condition)) }
    };
    conditions.into_iter().map(convert).collect()
}
