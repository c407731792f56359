//! Finds the rules of a host that decide about no connection.
//!
//! A few packets show for most rules that they have an effect. For each of the others, the host is compared with itself: the rule
//! has no effect if no verdict depends on whether it allows or denies.
//!
//! Those other rules are the *suspects*. One comparison tries a *group* of them together, at first all. If a verdict depends on the group,
//! each half of it is tried in turn.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::compact::CollectMap;
use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::network::HostNetwork;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Action, AnyResource, PolicyType, ResourceKey, Rule};

use crate::access::{AnyNetwork, State};
use crate::evaluator::OpenPorts;
use crate::tracer::PreparedPolicy;

/// Upper limit for the rules of an endpoint and a direction that are tried. The time grows with the square of their number.
const TRIED_RULES_MAX: usize = 2_000;

/// Upper limit for the rules of a host that are compared. The others count as effective.
const COMPARED_RULES_MAX: usize = 250;

/// Upper limit for the comparisons. One is enough unless the samples of some rule were misleading.
const COMPARISONS_MAX: usize = 16;

/// Upper limit for the steps of all comparisons together. Most steps evaluate one packet.
const STEPS_MAX: usize = 1_000_000;

/// A policy or profile, one of its lists, and a position in that list.
type RuleId<'a> = (&'a ResourceKey, PolicyType, usize);

/// Why a rule has no effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// An earlier rule or the end of an earlier tier decides.
    Hidden,
    /// The packets pass before any rule.
    Bypassed,
}

/// The rules without an effect, by their endpoint.
#[derive(Default)]
pub(super) struct IneffectiveRules<'a>(BTreeMap<(&'a ResourceKey, RuleId<'a>), Cause>);

/// A rule that decides about none of its samples at one endpoint.
struct Suspect<'a> {
    endpoint: &'a ResourceKey,
    /// The rules of the endpoint `*` can also apply at the interfaces of other endpoints.
    is_everywhere: bool,
    cause: Cause,
}

/// The host whose rules are in question.
pub(super) struct Search<'a> {
    pub(super) policy: &'a PreparedPolicy,
    pub(super) node: &'a str,
    pub(super) network: &'a HostNetwork,
}

impl<'a> IneffectiveRules<'a> {
    /// `None` if the rule has an effect, or if that is not known.
    pub(super) fn cause(&self, endpoint: &'a ResourceKey, rule: RuleId<'a>) -> Option<Cause> {
        self.0.get(&(endpoint, rule)).copied()
    }
}

impl Search<'_> {
    /// The endpoints must enforce their rules.
    pub(super) fn run<'e>(&self, endpoints: &[OpenPorts<'e>]) -> IneffectiveRules<'e> {
        let suspects = suspects(endpoints);
        let steps = Cell::new(0);
        let may_continue = || {
            steps.set(steps.get() + 1);
            steps.get() <= STEPS_MAX
        };

        let mut found = IneffectiveRules::default();
        let rules: Vec<RuleId<'e>> = suspects.keys().copied().collect();
        let mut groups = vec![rules.as_slice()];
        for _ in 0..COMPARISONS_MAX {
            let Some(group) = groups.pop().filter(|group| !group.is_empty()) else { break };
            let is_settled = |affected: &BTreeSet<ResourceKey>| {
                group.iter().flat_map(|rule| &suspects[rule]).all(|suspect| suspect.is_among(affected))
            };
            let Some(affected) = self.affected_endpoints(group, &is_settled, &may_continue) else { break };

            for rule in group {
                for suspect in suspects[rule].iter().filter(|suspect| !suspect.is_among(&affected)) {
                    found.0.insert((suspect.endpoint, *rule), suspect.cause);
                }
            }

            // Some rule of the group has an effect, but the others may have none.
            if !affected.is_empty() && group.len() > 1 {
                let (first, second) = group.split_at(group.len() / 2);
                groups.extend([second, first]);
            }
        }
        found
    }

    /// The endpoints at which a verdict depends on the action of one of these rules. `None` if the search has reached a limit.
    ///
    /// The search ends as soon as `is_settled` says that further endpoints make no difference.
    fn affected_endpoints(
        &self,
        rules: &[RuleId<'_>],
        is_settled: &dyn Fn(&BTreeSet<ResourceKey>) -> bool,
        may_continue: &dyn Fn() -> bool,
    ) -> Option<BTreeSet<ResourceKey>> {
        // A rule for a network that the host does not have at present is not ineffective.
        let network = AnyNetwork::new(self.node, self.network);
        let variants = [Action::Allow, Action::Deny].map(|action| self.with_action(rules, action));
        let states = variants.each_ref().map(|policy| network.state(policy)).map(State::with_enforcement);

        let affected = RefCell::new(BTreeSet::new());
        let has_ended = Cell::new(false);
        let is_complete = network.visit_changes(&states, &|| !has_ended.get() && may_continue(), |packet| {
            let [allowing, denying] = states.each_ref().map(|state| &state.evaluator);
            let endpoint = match (allowing.verdict(packet), denying.verdict(packet)) {
                (Verdict::Allow, Verdict::Deny) => denying.denying_endpoint(packet),
                (Verdict::Deny, Verdict::Allow) => allowing.denying_endpoint(packet),
                _ => None,
            };

            let Some(endpoint) = endpoint else { return };
            let is_new = affected.borrow_mut().insert(endpoint.clone());
            if is_new {
                has_ended.set(is_settled(&affected.borrow()));
            }
        });
        (is_complete || has_ended.get()).then(|| affected.into_inner())
    }

    /// The policy if all of these rules had this action.
    fn with_action(&self, rules: &[RuleId<'_>], action: Action) -> PreparedPolicy {
        let mut changed: BTreeMap<ResourceKey, AnyResource> = BTreeMap::new();
        for &(policy, direction, index) in rules {
            let Some(stored) = self.policy.objects().get(policy) else { continue };
            let object = changed.entry(policy.clone()).or_insert_with(|| stored.clone());
            let Some(rule) = rule_in(object, direction, index) else { continue };

            // A limit, a rejection or a DNS name is valid with only one action. Without its names, the rule matches more packets.
            rule.action = action;
            rule.metadata = None;
            rule.source.domains.clear();
            rule.destination.domains.clear();
        }

        let changes = changed.into_iter().map(|(key, object)| (key, Some(object))).collect_map();
        self.policy.with_changes(changes)
    }
}

impl Suspect<'_> {
    fn is_among(&self, endpoints: &BTreeSet<ResourceKey>) -> bool {
        endpoints.contains(self.endpoint) || (self.is_everywhere && !endpoints.is_empty())
    }
}

fn suspects<'e>(endpoints: &[OpenPorts<'e>]) -> BTreeMap<RuleId<'e>, Vec<Suspect<'e>>> {
    let mut suspects: BTreeMap<RuleId<'e>, Vec<Suspect<'e>>> = BTreeMap::new();
    for open in endpoints {
        for direction in [PolicyType::Ingress, PolicyType::Egress] {
            for ((policy, index), reason) in open.overruled(direction, TRIED_RULES_MAX) {
                // The profile that allows everything has no object whose action could change.
                if policy.name == DEFAULT_ALLOW_PROFILE {
                    continue;
                }

                let rule = (policy, direction, index);
                if suspects.len() == COMPARED_RULES_MAX && !suspects.contains_key(&rule) {
                    break;
                }

                suspects.entry(rule).or_default().push(Suspect {
                    endpoint: open.key(),
                    is_everywhere: open.interface() == ANY_INTERFACE,
                    cause: if reason.precedes_rules() { Cause::Bypassed } else { Cause::Hidden },
                });
            }
        }
    }
    suspects
}

fn rule_in(object: &mut AnyResource, direction: PolicyType, index: usize) -> Option<&mut Rule> {
    let (ingress, egress) = match object {
        AnyResource::GlobalNetworkPolicy(policy) => (&mut policy.spec.ingress, &mut policy.spec.egress),
        AnyResource::Profile(profile) => (&mut profile.spec.ingress, &mut profile.spec.egress),
        _ => return None,
    };

    match direction {
        PolicyType::Ingress => ingress.get_mut(index),
        PolicyType::Egress => egress.get_mut(index),
    }
}
