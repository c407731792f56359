//! The chains of policies and profiles: one for each direction, shared by all endpoints.
//!
//! A rule becomes several kernel rules if it needs one for each family or for each kind of port match, and none if it
//! cannot match. A packet that matches no rule returns to the endpoint chain.

use appliance_resources::stage::{OnAllow, OnDeny};
use appliance_resources::{Action, Kind, PolicyType, ResourceKey};

use crate::nft::{Chain, Expr, Family, LogPrefix, Rule, Set, SetKind};
use crate::policy::desired::{PolicyRule, Rules, Structure};
use crate::rule_renderer::index::{Item, divide};
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::{Table, names};

/// The chain of a policy or profile that an endpoint chain jumps to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RuleChain<'a> {
    pub(crate) key: &'a ResourceKey,
    pub(crate) direction: PolicyType,
    /// The same for all stages in which a policy applies.
    pub(crate) allow: OnAllow,
    pub(crate) deny: OnDeny,
}

impl RuleChain<'_> {
    /// Its name in the table.
    pub(crate) fn name(&self) -> String {
        names::rules(self.key, self.direction, self.deny)
    }
}

/// Adds the chains that endpoint chains jump to.
pub(crate) fn render(table: &mut Table<'_>) {
    let structure = table.structure;
    for chain in std::mem::take(&mut table.used) {
        let Some(rules) = structure.rules.get(chain.key) else { continue };
        let rendered = rendered(table, &chain, rules);
        table.add_chain(chain.name(), rendered);
    }
}

/// Whether a rule of a policy rejects packets, whatever the settings say.
pub(crate) fn has_reject_rule(rules: &Rules) -> bool {
    rules.ingress.iter().chain(&rules.egress).any(|rule| rule.options.rejects)
}

/// Whether a policy has a Pass rule.
pub(crate) fn has_pass_rule(structure: &Structure, direction: PolicyType, key: &ResourceKey) -> bool {
    let rules = structure.rules.get(key).map(|rules| rules.rules(direction));
    rules.unwrap_or_default().iter().any(|rule| rule.action == Action::Pass)
}

/// The direction in Calico's words.
pub(crate) fn direction(direction: PolicyType) -> &'static str {
    match direction {
        PolicyType::Ingress => "ingress",
        PolicyType::Egress => "egress",
    }
}

fn rendered(table: &mut Table<'_>, chain: &RuleChain<'_>, rules: &Rules) -> Chain {
    let mut items = Vec::new();
    for (index, rule) in rules.rules(chain.direction).iter().enumerate() {
        let label = label(chain.key, chain.direction, index);
        let mut actions = actions(table, chain, &rules.tier, rule);
        if let Some(to_limit) = limit(table, chain.key, chain.direction, index, rule, &actions) {
            actions = vec![to_limit];
        }
        // In a part, the `return` of a Pass rule would end only that part.
        let conditions = (rule.action != Action::Pass).then(|| std::slice::from_ref(rule));
        items.push(Item {
            name: format!("rule {index}"),
            conditions,
            rules: kernel_rules(table, rule, &label, &actions),
        });
    }
    Chain::new(divide(table, &chain.name(), items))
}

/// For a rule with a limit: adds a chain that drops the new connections of a source beyond it, and runs `accept` for the others.
/// Returns the verdict that goes there.
pub(super) fn limit(
    table: &mut Table<'_>,
    key: &ResourceKey,
    way: PolicyType,
    index: usize,
    rule: &PolicyRule,
    accept: &[Expr],
) -> Option<Expr> {
    let limit = rule.options.limit?;
    let (name, label) = (names::limit(key, direction(way), index), label(key, way, index));
    let mut rules = Vec::new();
    for family in Family::ALL {
        let set = names::sources(&name, limit, family);
        table.add_set(set.clone(), Set::timed(SetKind::Sources(family)));
        let over = Expr::OverLimit { family, set, limit };
        rules.push(Rule::new(
            &label,
            vec![Expr::NfProto(family), Expr::FirstPacket, over, Expr::Counter, Expr::drop()],
        ));
    }
    rules.push(Rule::new(&label, accept.to_vec()));
    table.add_chain(&name, Chain::new(rules));
    Some(Expr::goto(name))
}

/// Direction and number are first, because a long label is cut at the end.
pub(crate) fn label(key: &ResourceKey, way: PolicyType, index: usize) -> String {
    format!("{} {index} {}", direction(way), names::object(key))
}

fn actions(table: &Table<'_>, chain: &RuleChain<'_>, tier: &str, rule: &PolicyRule) -> Vec<Expr> {
    let settings = &table.structure.settings;
    let mut exprs = vec![Expr::Counter];
    match rule.action {
        Action::Allow => exprs.extend(allow(chain.allow, settings.marks.accepted)),
        Action::Deny if rule.options.rejects && chain.deny == OnDeny::DenyAction => exprs.push(Expr::Reject),
        Action::Deny => exprs.push(table.deny(chain.deny)),
        Action::Pass => {
            // In a policy, it skips the rest of the tier; in a profile, only the rest of the profile.
            if chain.key.kind != Kind::Profile {
                exprs.push(Expr::SetMark { keep: u32::MAX, set: settings.marks.pass });
            }
            exprs.push(Expr::ret());
        }
        Action::Log => {
            exprs.extend(settings.log_rate.map(Expr::Limit));
            exprs.push(Expr::Log(log_prefix(&settings.log_prefix, chain.key, tier)));
        }
    }
    exprs
}

fn allow(action: OnAllow, accepted: u32) -> Vec<Expr> {
    let mark = Expr::SetMark { keep: u32::MAX, set: accepted };
    match action {
        OnAllow::NextStage | OnAllow::EndpointToHostAction => vec![Expr::accept()],
        OnAllow::SkipHostEndpoint => vec![mark, Expr::accept()],
        OnAllow::SkipHostEndpointUntracked => vec![Expr::NoTrack, mark, Expr::accept()],
    }
}

/// The configured prefix with the values of Calico's placeholders. Other text after a `%` stays as it is.
fn log_prefix(configured: &str, key: &ResourceKey, tier: &str) -> LogPrefix {
    let mut text = String::new();
    let mut characters = configured.chars();
    while let Some(character) = characters.next() {
        if character != '%' {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('t') => text.push_str(tier),
            Some('k') => text.push_str(names::short_kind(key.kind)),
            Some('n') => text.push_str(&key.name),
            Some('p') => text.push_str(&key.full_name()),
            Some(other) => text.extend(['%', other]),
            None => text.push('%'),
        }
    }
    LogPrefix::new(&format!("{text}: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_in_the_log_prefix_are_replaced() {
        let global = ResourceKey::global(Kind::GlobalNetworkPolicy, "web");
        let namespaced = ResourceKey::namespaced(Kind::NetworkPolicy, "shop", "web");
        assert_eq!(log_prefix("fw-%t-%k-%n", &global, "default").as_str(), "fw-default-gnp-web: ");
        assert_eq!(log_prefix("%k %p 100%% %x %", &namespaced, "").as_str(), "np shop/web 100%% %x %: ");
    }
}
