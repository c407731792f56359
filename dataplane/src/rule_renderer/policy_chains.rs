//! The chains of policies and profiles: one for each direction, shared by all endpoints.
//!
//! A rule becomes several kernel rules if it needs one for each family or for each kind of port match, and none if it
//! cannot match. A packet that matches no rule returns to the endpoint chain.

use std::sync::Arc;

use appliance_resources::packet::stage::{OnAllow, OnDeny};
use appliance_resources::{Action, Kind, PolicyType, ResourceKey};

use crate::nft::rule_label::words;
use crate::nft::{Chain, Expr, Family, LogPrefix, Rule, RuleLabel, Set, SetKind};
use crate::policy::rules::{PolicyRule, Rules, name_hash};
use crate::rule_renderer::index::{Item, PartNames, divide};
use crate::rule_renderer::rule_matches::kernel_rules;
use crate::rule_renderer::{TableBuilder, ipvs, missing_lists, names, protected_host};

/// How long a limit counts as full after the last source for which it had no room. Monitoring needs some minutes to see it.
const FULL_LIMIT_SECONDS: u32 = 600;

/// The chain of a policy or profile that an endpoint chain jumps to.
#[derive(Clone)]
pub(super) struct RuleChain {
    pub(super) rules: Arc<Rules>,
    direction: PolicyType,
    /// The same for all stages in which a policy applies.
    pub(super) allow: OnAllow,
    deny: OnDeny,
}

impl RuleChain {
    /// `allow` and `deny` are the actions of the stage. If nothing in the policy can reject a packet, all stages share the chain that
    /// drops.
    pub(super) fn new(
        table: &TableBuilder<'_>,
        rules: &Arc<Rules>,
        direction: PolicyType,
        allow: OnAllow,
        deny: OnDeny,
    ) -> RuleChain {
        let deny = if table.structure.settings.reject || rules.has_reject() { deny } else { OnDeny::Drop };
        RuleChain { rules: Arc::clone(rules), direction, allow, deny }
    }

    /// The jump to this chain. `policy_lists::add_chains` renders the chain later.
    pub(super) fn jump(self, table: &mut TableBuilder<'_>) -> Expr {
        let name = self.name();
        table.used.insert(name.clone(), self);
        Expr::jump(name)
    }

    fn name(&self) -> String {
        names::rules(&self.rules.key, self.direction, self.deny)
    }
}

/// The kernel rules for one rule of a policy or profile.
fn render_rule(table: &mut TableBuilder<'_>, chain: &RuleChain, index: usize) -> Vec<Rule> {
    let (rules, rule) = (&chain.rules, &chain.rules.rules(chain.direction)[index]);
    let mut actions = actions(table, chain, rule);
    if let Some(to_limit) = limit(table, &rules.key, chain.direction, index, rule, &actions) {
        actions = vec![to_limit];
    }

    let label = RuleLabel::Policy { direction: chain.direction, index, policy: (*rules.key).clone() };
    let mut rendered = missing_lists::wider_rules(table, rule, &label);
    rendered.extend(kernel_rules(table, rule, &label, &actions));
    rendered
}

/// The kernel rules for all rules of a policy or profile, in one sequence.
pub(super) fn plain(table: &mut TableBuilder<'_>, chain: &RuleChain) -> Vec<Rule> {
    (0..chain.rules.rules(chain.direction).len()).flat_map(|index| render_rule(table, chain, index)).collect()
}

/// The same, but many rules are divided into parts (`index`).
pub(super) fn divided(table: &mut TableBuilder<'_>, chain: &RuleChain) -> Vec<Rule> {
    let own = chain.rules.rules(chain.direction);
    let sizes = table.options.parts;
    if !sizes.divides(own.len()) {
        return plain(table, chain);
    }

    let name = |index: usize| format!("rule {index}");
    let item = |&index: &usize| {
        let may_end = own[index].action == Action::Pass;
        // The Pass rule of a profile sets no bit, so its `return` would end only a part.
        let stays = may_end && chain.rules.key.kind == Kind::Profile;
        Item { name: name(index), conditions: (!stays).then(|| &own[index..=index]), may_end }
    };

    let owner = chain.name();
    let indexes = Vec::from_iter(0..own.len());
    let mut rules = Vec::new();
    for section in sizes.sections(&indexes, |_| 1, |index| name_hash(&name(*index))) {
        let items = section.iter().map(item).collect();
        rules.extend(divide(table, PartNames::of(&owner), items, |table, at, _| {
            render_rule(table, chain, section[at])
        }));
    }
    rules
}

/// Adds the chain for the rate limit of a rule, and returns the verdict that goes there. `None` if the rule has no limit. The chain
/// drops the new connections of a source that exceeds the limit, and runs `accept` for all other packets.
pub(super) fn limit(
    table: &mut TableBuilder<'_>,
    key: &ResourceKey,
    direction: PolicyType,
    index: usize,
    rule: &PolicyRule,
    accept: &[Expr],
) -> Option<Expr> {
    let limit = rule.options.limit?;
    let name = names::limit(key, direction, index);
    let label = RuleLabel::Policy { direction, index, policy: key.clone() };
    let with_label = |exprs| Rule::new(label.clone(), exprs);

    // These packets must not count, because the limit has seen their connection already.
    let counted_before = if rule.is_before_nat { protected_host::was_published(table) } else { None };
    let uncounted = ipvs::later_packets(table).into_iter().chain(counted_before);
    let mut rules = Vec::from_iter(uncounted.map(|matches| with_label([&matches, accept].concat())));

    let full = names::full_limit(&name, limit);
    table.add_set(full.clone(), Set::timed(SetKind::RecordedFamilies));
    for family in Family::ALL {
        let set = names::sources(&name, limit, family);
        table.add_set(set.clone(), Set::timed(SetKind::Sources(family)));
        let over = Expr::OverLimit { family, set: set.clone(), limit };
        rules.push(with_label(vec![
            Expr::NfProto(family),
            Expr::FirstPacket,
            over,
            Expr::Counter,
            Expr::drop(),
        ]));

        // A source that found no room in the set is not limited. This rule records that, so that the node can report it.
        let record = Expr::RecordFamily { set: full.clone(), seconds: FULL_LIMIT_SECONDS };
        rules.push(Rule::new(
            RuleLabel::FullLimit { policy: key.clone() },
            vec![Expr::NfProto(family), Expr::FirstPacket, Expr::Uncounted { family, set, limit }, record],
        ));
    }

    rules.push(with_label(accept.to_vec()));
    table.add_chain(&name, Chain::new(rules));
    Some(Expr::goto(name))
}

/// The statements and the verdict of a rule.
fn actions(table: &TableBuilder<'_>, chain: &RuleChain, rule: &PolicyRule) -> Vec<Expr> {
    let settings = &table.structure.settings;
    let mut exprs = vec![Expr::Counter];
    match rule.action {
        Action::Allow => exprs.extend(allow(chain.allow, settings.marks.accepted)),
        Action::Deny if rule.options.rejects && chain.deny == OnDeny::DenyAction => exprs.push(Expr::Reject),
        Action::Deny => exprs.push(table.deny(chain.deny)),
        Action::Pass => {
            // In a policy, it skips the rest of the tier; in a profile, only the rest of the profile.
            if chain.rules.key.kind != Kind::Profile {
                exprs.push(Expr::set_mark(settings.marks.pass));
            }
            exprs.push(Expr::ret());
        }
        Action::Log => {
            exprs.extend(settings.log_rate.map(Expr::Limit));
            exprs.push(Expr::Log(log_prefix(&settings.log_prefix, &chain.rules.key, &chain.rules.tier)));
        }
    }
    exprs
}

fn allow(action: OnAllow, accepted: u32) -> Vec<Expr> {
    let mark = Expr::set_mark(accepted);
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
            Some('k') => text.push_str(words::short_kind(key.kind)),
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
