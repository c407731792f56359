//! Warns of a rule that has no effect because a rule of an earlier policy in the same tier decides its packets first, and so *hides* it.
//!
//! Policies with the same order are sorted by name, so `allow-web` comes before `deny-attackers`, and admits the attackers to the web port.
//! An Allow that is only an exception from a wider Deny gets no warning, because that order is the only one with a meaning.

use std::cmp::Ordering;
use std::sync::OnceLock;

use appliance_analysis::effects::{loses_all_packets, loses_by_name};
use appliance_dataplane::policy::{by_name, endpoint_selector};
use appliance_resources::rule::overlap::{Comparer, Conditions};
use appliance_resources::{Action, Kind, PolicySpec, PolicyType, ResourceKey, Selector};
use serde::Deserialize;

use super::decoded::ObjectCache;
use super::labelled::Metadata;
use super::objects::Objects;
use super::selectors::Matcher;
use super::{WARNINGS_MAX, Written};

/// With more policies, comparing all of them would make each write slow. Then they are not compared.
pub(super) const POLICIES_MAX: usize = 500;
/// The same limit for the size of all policies of a kind.
const POLICY_BYTES_MAX: u64 = 1024 * 1024;

const KINDS: [Kind; 2] = [Kind::GlobalNetworkPolicy, Kind::NetworkPolicy];

/// The part of a policy that the comparison needs.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    metadata: Metadata,
    spec: PolicySpec,
    /// The selector for its endpoints, which is parsed once for all writes. `None` if it is invalid.
    #[serde(skip)]
    selector: OnceLock<Option<Selector>>,
}

impl AsRef<Metadata> for Stored {
    fn as_ref(&self) -> &Metadata {
        &self.metadata
    }
}

/// A policy whose rules are ready for the comparison.
struct Policy<'a> {
    key: ResourceKey,
    spec: &'a PolicySpec,
    selector: &'a Selector,
    /// The rules of each direction in `types`.
    rules: Vec<(PolicyType, Vec<Conditions<'a>>)>,
}

pub(super) fn check(
    objects: &Objects<'_>,
    decoded: &ObjectCache<Stored>,
    written: &Written<'_>,
    matcher: &Matcher<'_>,
    comparer: &Comparer,
) -> Vec<String> {
    let count = |kind: &Kind| objects.count(*kind, POLICIES_MAX).max(written.of_kind(*kind).count());
    let writes_policy = KINDS.iter().any(|kind| written.of_kind(*kind).next().is_some());
    if !writes_policy || KINDS.iter().map(count).sum::<usize>() > POLICIES_MAX {
        return Vec::new();
    }

    // Read the policies, and sort them in the order in which hosts evaluate them.
    let small = KINDS.into_iter().filter(|kind| objects.bytes(*kind) <= POLICY_BYTES_MAX);
    let stored: Vec<_> =
        small.map(|kind| (kind, objects.all_from(decoded, kind, POLICIES_MAX).unwrap_or_default())).collect();
    let policies =
        stored.iter().flat_map(|(kind, all)| all.iter().filter_map(|stored| Policy::new(*kind, stored)));
    let mut policies: Vec<Policy<'_>> = policies.collect();
    policies.sort_unstable_by(|a, b| {
        a.order().partial_cmp(&b.order()).unwrap_or(Ordering::Equal).then_with(|| by_name(&a.key, &b.key))
    });

    // Compare each policy with the earlier ones. A pair gets a warning only if the write has at least one of the two.
    let mut all_earlier = Vec::new();
    let mut written_earlier = Vec::new();
    let mut warnings = Vec::new();
    for later in &policies {
        let is_written = written.contains(&later.key);
        let earlier: &[&Policy<'_>] = if is_written { &all_earlier } else { &written_earlier };
        warnings.extend(earlier.iter().filter(|earlier| earlier.has_same_stage(later)).find_map(|earlier| {
            earlier.hides_by_name(later, matcher, comparer).or_else(|| earlier.hides(later, comparer))
        }));
        if warnings.len() == WARNINGS_MAX {
            break;
        }

        all_earlier.push(later);
        if is_written {
            written_earlier.push(later);
        }
    }
    warnings
}

impl<'a> Policy<'a> {
    fn new(kind: Kind, Stored { metadata, spec, selector }: &'a Stored) -> Option<Policy<'a>> {
        let key = ResourceKey { kind, namespace: metadata.namespace.clone(), name: metadata.name.clone() };
        let selector = selector.get_or_init(|| endpoint_selector(spec, key.namespace.as_deref())).as_ref()?;
        let rules = |direction: &PolicyType| {
            (*direction, spec.rules(*direction).iter().map(Conditions::new).collect())
        };
        Some(Policy { key, spec, selector, rules: spec.types.iter().map(rules).collect() })
    }

    fn order(&self) -> f64 {
        self.spec.order.unwrap_or(f64::INFINITY)
    }

    fn has_same_stage(&self, other: &Policy<'_>) -> bool {
        self.spec.tier == other.spec.tier
            && self.spec.do_not_track == other.spec.do_not_track
            && self.spec.pre_dnat == other.spec.pre_dnat
    }

    /// Warns of a Deny of `later` whose packets this policy allows, if both have the same order and only their names make this one the
    /// first.
    fn hides_by_name(
        &self,
        later: &Policy<'_>,
        matcher: &Matcher<'_>,
        comparer: &Comparer,
    ) -> Option<String> {
        if self.order() != later.order() {
            return None;
        }

        let (path, hidden, hiding) = self.find_rules(later, comparer, |deny, earlier_rules| {
            if deny.rule.action != Action::Deny {
                return None;
            }
            // No packet of the Deny gets past the first rule that covers it.
            let covering =
                earlier_rules.iter().position(|rule| rule.decides() && comparer.covers(rule, deny));
            let is_exception =
                |allow: &Conditions<'_>| comparer.covers(deny, allow) && !comparer.covers(allow, deny);
            let hides = |rule: &Conditions<'_>| comparer.overlap(rule, deny) && !is_exception(rule);
            let reached = &earlier_rules[..covering.map_or(earlier_rules.len(), |index| index + 1)];
            reached.iter().position(|rule| rule.rule.action == Action::Allow && hides(rule))
        })?;

        let share_endpoint = self.selects_all_of(later)
            || later.selects_all_of(self)
            || matcher.endpoints().any(|endpoint| {
                [self, later].iter().all(|policy| policy.selector.matches(&endpoint.metadata.labels))
            });
        share_endpoint.then(|| {
            loses_by_name(
                &format!("{}: {path}[{hidden}]", later.key),
                &format!("{} {path}[{hiding}]", self.key),
            )
        })
    }

    /// Warns of a rule of `later` that no packet reaches, because a rule of this policy decides all of its packets.
    fn hides(&self, later: &Policy<'_>, comparer: &Comparer) -> Option<String> {
        let only_later_sees_forwarded = later.spec.apply_on_forward && !self.spec.apply_on_forward;
        if !self.selects_all_of(later) || only_later_sees_forwarded {
            return None;
        }

        // Two policies often repeat a rule on purpose, so only another action gets a warning.
        let (path, hidden, hiding) = self.find_rules(later, comparer, |rule, own| {
            let first = own.iter().position(|own| own.decides() && comparer.covers(own, rule))?;
            (own[first].rule.action != rule.rule.action).then_some(first)
        })?;
        Some(loses_all_packets(
            &format!("{}: {path}[{hidden}]", later.key),
            &format!("{} {path}[{hiding}]", self.key),
        ))
    }

    /// Finds the first rule of `later` that a rule of this policy hides. `find` gets a rule of `later` and this policy's rules for the same
    /// direction, and returns the index of the hiding rule. The result is the path of the list of rules, the index of the hidden rule, and
    /// the index of the hiding one.
    fn find_rules(
        &self,
        later: &Policy<'_>,
        comparer: &Comparer,
        find: impl Fn(&Conditions<'_>, &[Conditions<'_>]) -> Option<usize>,
    ) -> Option<(&'static str, usize, usize)> {
        later.rules.iter().find_map(|(direction, rules)| {
            let (_, own) = self.rules.iter().find(|(own, _)| own == direction)?;
            let mut rules = rules.iter().enumerate().take_while(|_| !comparer.is_exhausted());
            rules.find_map(|(index, rule)| Some((direction.rules_path(), index, find(rule, own)?)))
        })
    }

    /// Whether this policy applies to each endpoint of the other one, also to future ones. Selectors in rules have the same
    /// meaning only in the same namespace.
    fn selects_all_of(&self, other: &Policy<'_>) -> bool {
        self.key.namespace == other.key.namespace
            && (self.selector == other.selector || *self.selector == Selector::all())
    }
}
