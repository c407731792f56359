//! Sends samples of the denied packets to the node.
//!
//! ```text
//!  … counter meta mark set ID goto denied ──► counter jump sample/denied ──► limit for each source, limit for all, log
//!                                             drop
//! ```
//!
//! A rule that denies a packet writes its [`id`] into the packet mark, which a denied packet does not need any more. So the node
//! knows the rule of each sample. The counter in the chain `denied` has the exact total, because no change of policy rewrites that chain.
//!
//! Endpoints that are observed or have staged policies also send samples of their new connections, and a host with
//! `--outgoing observe` sends those of its outgoing ones.

use appliance_resources::packet::TCP;
use appliance_resources::rule::options::Limit;
use sha2::{Digest as _, Sha256};

use crate::nft::{
    Chain, Expr, Family, Interim, LogPrefix, Op, Per, Purpose, RateLimit, Rule, Set, SetKind, Verdict,
};
use crate::rule_renderer::{TableBuilder, names, trial_rules};

/// The chains that end denied packets.
pub(crate) const DENIED: &str = "denied";
const REJECTED: &str = "rejected";

/// The beginning of the chains that log.
const SAMPLE: &str = "sample/";

/// The prefixes of the samples, which `nft::netlink::samples` reads.
const OF_DENIED: &str = "denied";
const OF_NEW: &str = "new";
const OF_TRANSLATED: &str = "translated";

/// The rate limits for samples. One source must not use up the rate of all.
const EACH_SOURCE: Limit = Limit { connections: 100, seconds: 5, per_64: false };
const ALL_SOURCES: RateLimit = RateLimit { rate: 1_000, per: Per::Second, burst: 1_000 };

/// The number that stands for the rules with this label. Among 10,000 labels, two have the same with a probability of 1 %.
/// Hosts save and exchange these numbers, so all versions must calculate the same.
pub(crate) fn id(label: &str) -> u32 {
    Sha256::digest(label).first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// Whether this chain, also of a trial, ends denied packets.
pub(crate) fn denies(chain: &str) -> bool {
    [DENIED, REJECTED].contains(&chain.trim_start_matches(trial_rules::PREFIX))
}

/// The names of all such chains.
pub(crate) fn denying_chains() -> impl Iterator<Item = String> {
    [DENIED, REJECTED]
        .into_iter()
        .flat_map(|name| [name.to_owned(), format!("{}{name}", trial_rules::PREFIX)])
}

/// Whether this chain only logs. It is saved without its rules, because the next kernel may lack their modules.
pub(crate) fn logs(chain: &str) -> bool {
    chain.trim_start_matches(trial_rules::PREFIX).starts_with(SAMPLE)
}

/// Leads a rule that denies to the chain that takes samples. A rejection always needs its chain, which chooses the response.
pub(super) fn redirect(rule: &mut Rule, takes_samples: bool) {
    let chain = match rule.exprs.last() {
        Some(Expr::Verdict(Verdict::Drop)) if takes_samples => DENIED,
        Some(Expr::Reject) => REJECTED,
        _ => return,
    };

    let end = [Expr::SetMark { keep: 0, set: id(rule.label()) }, Expr::goto(chain)];
    let exprs = rule.exprs_mut();
    exprs.pop();
    exprs.reserve_exact(end.len());
    exprs.extend(end);
}

/// Adds the chains to which [`redirect`] has led rules.
pub(super) fn render(table: &mut TableBuilder<'_>) {
    let goes_to = |name: &str| {
        let end = Expr::goto(name);
        table
            .ruleset
            .chains
            .values()
            .flat_map(|chain| chain.rules.iter())
            .any(|rule| rule.exprs.last() == Some(&end))
    };
    let (drops, rejects) = (goes_to(DENIED), table.structure.rejects() && goes_to(REJECTED));

    if drops {
        add_last_chain(table, DENIED, vec![vec![Expr::drop()]]);
    }
    if rejects {
        // With `fwmark_reflect`, the answer would be routed by the mark.
        let clear = vec![Expr::SetMark { keep: 0, set: 0 }];
        // The kernel limits the rate of ICMP errors, but not that of resets.
        let reset = vec![Expr::L4Proto { op: Op::Eq, protocol: TCP }, Expr::TcpReset];
        add_last_chain(table, REJECTED, vec![clear, reset, vec![Expr::Reject]]);
    }
}

/// Adds the chain in which denied packets end: it takes a sample, and then runs the rules in `end`.
fn add_last_chain(table: &mut TableBuilder<'_>, name: &'static str, end: Vec<Vec<Expr>>) {
    let mut rules = Vec::new();
    if table.options.samples {
        rules.push(Rule::new(Purpose::AllDenied, vec![Expr::Counter, logging_chain(table, OF_DENIED)]));
    }
    rules.extend(end.into_iter().map(|exprs| Rule::new(name, exprs)));
    // `add_chain` would redirect the last rule too.
    table.ruleset.chains.insert(name.to_owned(), Chain::new(rules));
}

/// The expressions that send a sample of a new connection to the node. The node cannot read these from connection tracking, which
/// forgets a connection to a closed port at once.
pub(super) fn of_new_connection(table: &mut TableBuilder<'_>) -> Option<Vec<Expr>> {
    table.options.samples.then(|| vec![Expr::FirstPacket, logging_chain(table, OF_NEW)])
}

/// Adds the chain that logs samples with this prefix, and returns the jump to it.
fn logging_chain(table: &mut TableBuilder<'_>, prefix: &str) -> Expr {
    let name = format!("{SAMPLE}{prefix}");

    let mut rules = Vec::new();
    for family in Family::ALL {
        let set = names::sources(&name, EACH_SOURCE, family);
        table.add_set(set.clone(), Set::timed(SetKind::Sources(family)));
        let over = Expr::OverLimit { family, set, limit: EACH_SOURCE };
        rules
            .push(Rule::new("enough samples of this source", vec![Expr::NfProto(family), over, Expr::ret()]));
    }

    if prefix == OF_NEW {
        // The packet alone does not say whether its client has used another destination.
        let sample = Expr::Sample(LogPrefix::new(OF_TRANSLATED));
        rules.push(Rule::new("sample after DNAT", vec![Expr::Dnat, Expr::Limit(ALL_SOURCES), sample]));
        rules.push(Rule::new("after DNAT", vec![Expr::Dnat, Expr::ret()]));
    }

    rules.push(Rule::new("sample", vec![Expr::Limit(ALL_SOURCES), Expr::Sample(LogPrefix::new(prefix))]));
    table.add_chain(&name, Chain::new(rules).with_interim(Interim::Empty));
    Expr::jump(name)
}
