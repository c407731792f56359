//! Reads from a rule of another table what `foreign_drops` needs: whether it drops packets, where it jumps, and whether it is a ban.

use appliance_host::netlink::wire::{Message, be64, text};
use appliance_host::nf_tables::{Expression, Loaded, MatchKind, Operator, RULE_CHAIN, docker_matches};
use appliance_resources::network::docker::Match;

use crate::nft::netlink::{RULE_HANDLE, comment};

/// A rule of another table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OtherRule {
    pub(crate) chain: String,
    pub(crate) handle: u64,
    pub(crate) comment: String,
    pub(crate) drops: bool,
    /// The chain to which it jumps or goes.
    pub(crate) target: Option<String>,
    /// The map from which it takes its verdict.
    pub(crate) verdict_map: Option<String>,
    /// Whether it counts exactly the packets that get its verdict.
    pub(crate) is_counted: bool,
    /// Whether it applies only to listed source addresses, or beyond a rate.
    pub(crate) picks_clients: bool,
    pub(crate) docker_matches: Vec<Match>,
}

impl OtherRule {
    pub(super) fn read(message: &Message<'_>) -> Option<OtherRule> {
        let expressions = Expression::all_of(message);

        Some(OtherRule {
            chain: text(message.attribute(RULE_CHAIN)?),
            handle: be64(message.attribute(RULE_HANDLE)?)?,
            comment: comment(message)
                .or_else(|| expressions.iter().find_map(iptables_comment))
                .unwrap_or_default(),
            drops: expressions.iter().any(Expression::drops),
            target: expressions.iter().find_map(Expression::chain).map(str::to_owned),
            verdict_map: expressions.iter().find_map(verdict_map),
            is_counted: counted_packets(&expressions).is_some(),
            picks_clients: picks_clients(&expressions),
            docker_matches: docker_matches::read(&expressions),
        })
    }
}

/// The value of a counter that follows all conditions of the rule.
pub(super) fn counted_packets(rule: &[Expression]) -> Option<u64> {
    use Expression::{Constant, Counter, Log, Reject, Target, Verdict};

    let is_action = |expression: &Expression| {
        matches!(expression, Constant { .. } | Verdict(_) | Reject | Target(_) | Log)
    };
    match rule.iter().rfind(|expression| !is_action(expression))? {
        Counter { packets } => Some(*packets),
        _ => None,
    }
}

fn iptables_comment(expression: &Expression) -> Option<String> {
    let Expression::Match(found) = expression else { return None };
    let MatchKind::Comment(text) = &found.kind else { return None };
    Some(text.clone())
}

fn verdict_map(expression: &Expression) -> Option<String> {
    let Expression::VerdictMap { set, .. } = expression else { return None };
    Some(set.clone())
}

/// Whether a rule applies only to single source addresses, to a set of them, or to the packets beyond a rate. A network or a negated
/// address does not count, because it can stand for all clients of a service.
fn picks_clients(rule: &[Expression]) -> bool {
    // A condition is a load, an optional mask and a comparison. These two variables remember the first two steps.
    let mut has_source = false;
    let mut is_masked = false;

    rule.iter().any(|expression| match expression {
        Expression::Load { value: value @ (Loaded::Network { .. } | Loaded::Transport { .. }), .. } => {
            has_source |= is_whole_source(*value);
            is_masked = false;
            false
        }
        Expression::Bitwise { .. } => {
            is_masked = true;
            false
        }
        Expression::Compare { operator: Operator::Equal, .. } => {
            std::mem::take(&mut has_source) && !is_masked
        }
        Expression::Compare { .. }
        | Expression::Range { .. }
        | Expression::Lookup { is_negated: true, .. } => {
            has_source = false;
            false
        }
        Expression::Lookup { .. }
        | Expression::Map { .. }
        | Expression::VerdictMap { .. }
        | Expression::UpdateSet => std::mem::take(&mut has_source),
        Expression::Limit { is_over } => *is_over,
        Expression::ConnectionLimit => true,
        Expression::Match(found) => found.kind == MatchKind::Clients,
        _ => false,
    })
}

/// Whether this is the source address of an IPv4 or IPv6 header.
fn is_whole_source(value: Loaded) -> bool {
    matches!(value, Loaded::Network { offset: 12, length: 4 } | Loaded::Network { offset: 8, length: 16 })
}
