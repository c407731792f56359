//! The chains that count and trace first packets around other tables. They drop and change nothing.
//!
//! ```text
//!  before ──► entered: counter ──► pick: @watch/on ──► choose ──► a lane: limits ──► start: set nftrace
//!  (the chains of other tables)
//!  after  ──► left: counter ──► passed: the attempt is not pending
//! ```
//!
//! Without a trace, `pick` and `passed` are empty. The members of the set expire, so the kernel ends a trace without any process.

use std::collections::BTreeSet;

use appliance_resources::packet::{LOOPBACK, TCP, UDP};

use crate::foreign_drops::schedule::Watch;
use crate::foreign_drops::span::Span;
use crate::nft::PacketKey::{Attempt, Client, Server, Translation};
use crate::nft::family::nfproto_name;
use crate::nft::ruleset::WATCH;
use crate::nft::{
    Actual, Chain, CtState, Element, Elements, Expr, Family, Hook, Interim, KeyUse, Op, PacketKey, Per,
    RateLimit, Rule, Ruleset, Set, SetKind, Side,
};

/// The set of the address families whose packets are traced.
pub(crate) const SWITCH: &str = "watch/on";
const NAMED_PORTS: &str = "watch/ports";
/// Records the destination that a traced packet had before DNAT, which its events lack.
pub(super) const TRANSLATED: &str = "watch/translated";
const REMEMBER: &str = "watch/remember";
const PASSED: &str = "watch/passed";

// The chains of each span.
pub(super) const BEFORE: &str = "before";
pub(super) const ENTERED: &str = "entered";
pub(super) const LEFT: &str = "left";
pub(super) const START: &str = "start";
const PICK: &str = "pick";

/// The sets of the attempts that have entered a span and have not left it.
const PENDING: &str = "pending";
/// New pending attempts in a second, so that a scan does not fill their set.
const PENDING_RATE: u32 = 1_500;
const PENDING_SECONDS: u32 = 4;
/// How often in a second one attempt becomes pending. A deleted member stays in its hash bucket until the kernel collects it, so
/// without this limit, each connection of a busy client would have to search past hundreds of its earlier ones.
const PENDING_SHARE: u32 = 10;
/// The sets that [`TRANSLATED`] fills.
pub(super) const ORIGINALS: &str = "originals";
const ORIGINAL_SECONDS: u32 = 5;

/// The packets that each lane of a span traces in a second.
const LANE_RATE: u32 = 25;
/// The same on a host with iptables-legacy, which can write each traced packet to the kernel's log.
const LEGACY_LANE_RATE: u32 = 6;
/// Further ports, and those of wider ranges, do not use the lane for named ports.
const NAMED_PORTS_MAX: usize = 2_000;
const NAMED_RANGE_MAX: usize = 16;

/// A class of packets with a rate of its own, so that the other classes cannot hide it.
struct Lane {
    name: &'static str,
    /// The packets that one value of each key may use in a second.
    shares: &'static [(PacketKey, u32)],
}

/// For the ports in our rules. A scan of other ports does not get here, even if it has many sources.
const NAMED: Lane = Lane { name: "named", shares: &[(Attempt, 2), (Server, 5)] };
/// For a client whose last attempt was lost. Connections that pass do not get here.
const REPEATED: Lane = Lane { name: "repeated", shares: &[(Attempt, 2), (Client, 15), (Server, 5)] };
const OTHER: Lane = Lane { name: "other", shares: &[(Client, 5), (Server, 5)] };

/// The expressions of some rules.
type Rules = Vec<Vec<Expr>>;

/// Adds the chains and sets to a table that has the policy.
pub(crate) fn add_rules(ruleset: &mut Ruleset, watch: &Watch) {
    add_chain(ruleset, PASSED, Vec::new());
    for span in &watch.spans {
        add_counters(ruleset, *span);
    }

    if watch.trace_ends.is_some() {
        let rate = if watch.spans.iter().any(|span| span.has_legacy) { LEGACY_LANE_RATE } else { LANE_RATE };
        add_shared_part(ruleset);
        for span in &watch.spans {
            add_sampling(ruleset, *span, rate);
        }
    }
}

/// Removes them from a listed table.
pub(crate) fn remove(table: &mut Actual) {
    table.sets.retain(|name, _| !name.starts_with(WATCH));
    table.chains.retain(|name, _| !name.starts_with(WATCH));
}

pub(super) fn set_name(purpose: &str, family: Family) -> String {
    format!("{WATCH}{purpose}-{}", nfproto_name(family))
}

fn add_counters(ruleset: &mut Ruleset, span: Span) {
    for (base, priority, counting) in [(BEFORE, span.before, ENTERED), ("after", span.after, LEFT)] {
        let mut rules = if_opening(&span.chain(counting));
        if span.is_tracked() {
            let others = vec![CtState::Invalid, CtState::Established, CtState::Related];
            rules.insert(0, vec![Expr::CtState(others), Expr::accept()]);
        }
        ruleset
            .chains
            .insert(span.chain(base), Chain::base(Hook::filter(span.point, priority), labelled(rules)));
    }

    // Each `accept` causes the event by which the follower knows where the packet is.
    for (counting, next) in [(ENTERED, span.chain(PICK)), (LEFT, PASSED.to_owned())] {
        add_chain(
            ruleset,
            &span.chain(counting),
            vec![vec![Expr::Counter, Expr::jump(next)], vec![Expr::accept()]],
        );
    }
    add_chain(ruleset, &span.chain(PICK), Vec::new());
}

/// Leads the packets to a chain that can open a connection, judging by their header.
fn if_opening(chain: &str) -> Rules {
    let conditions = [Expr::L4Proto { op: Op::NotEq, protocol: TCP }, Expr::TcpSyn];
    conditions.map(|condition| vec![condition, Expr::goto(chain)]).into()
}

/// Adds what the traces of all spans use.
fn add_shared_part(ruleset: &mut Ruleset) {
    let ports = named_ports(ruleset);
    ruleset.sets.insert(NAMED_PORTS.to_owned(), Set::new(SetKind::ProtocolPorts, ports));
    ruleset.sets.insert(SWITCH.to_owned(), Set::timed(SetKind::Families));

    let mut remember = Vec::new();
    for [family, is_over] in keyed(ruleset, "frequent", Attempt, KeyUse::OverRate(PENDING_SHARE)) {
        remember.push(vec![family, is_over, Expr::ret()]);
    }
    remember.extend(keyed(ruleset, PENDING, Attempt, KeyUse::Renew(PENDING_SECONDS)).map(Vec::from));
    add_chain(ruleset, REMEMBER, remember);

    let passed = keyed(ruleset, PENDING, Attempt, KeyUse::Delete).map(Vec::from);
    add_chain(ruleset, PASSED, passed.into());

    let mut translated = Vec::new();
    for protocol in [TCP, UDP] {
        for [family, record] in keyed(ruleset, ORIGINALS, Translation, KeyUse::Renew(ORIGINAL_SECONDS)) {
            translated.push(vec![family, Expr::L4Proto { op: Op::Eq, protocol }, record]);
        }
    }
    add_chain(ruleset, TRANSLATED, translated);
}

fn add_sampling(ruleset: &mut Ruleset, span: Span, rate: u32) {
    let choose = span.chain("choose");
    let pick = vec![Expr::NfProtoSet { set: SWITCH.to_owned() }, Expr::goto(&choose)];
    // Such a packet may be traced since the output hook, and then needs no lane.
    let looped = vec![Expr::interfaces(Side::Source, LOOPBACK), Expr::Dnat, Expr::jump(TRANSLATED)];
    add_chain(ruleset, &span.chain(PICK), vec![looped, pick]);

    let start = vec![vec![Expr::Trace], vec![Expr::Dnat, Expr::jump(TRANSLATED)], vec![Expr::accept()]];
    add_chain(ruleset, &span.chain(START), start);

    let is_named = Expr::ProtocolPortSet { side: Side::Destination, set: NAMED_PORTS.to_owned() };
    let mut rules = vec![vec![is_named, Expr::jump(span.chain(NAMED.name))]];
    for [family, is_pending] in keyed(ruleset, PENDING, Attempt, KeyUse::Find) {
        rules.push(vec![family, is_pending, Expr::goto(span.chain(REPEATED.name))]);
    }
    rules.push(vec![limit(PENDING_RATE), Expr::jump(REMEMBER)]);
    rules.push(vec![Expr::goto(span.chain(OTHER.name))]);
    add_chain(ruleset, &choose, rules);

    for lane in [NAMED, REPEATED, OTHER] {
        add_lane(ruleset, span, &lane, rate);
    }
}

fn add_lane(ruleset: &mut Ruleset, span: Span, lane: &Lane, rate: u32) {
    let mut rules = Vec::new();
    for (number, (key, share)) in lane.shares.iter().enumerate() {
        let purpose = format!("{}{number}", lane.name);
        for [family, is_over] in keyed(ruleset, &purpose, *key, KeyUse::OverRate(*share)) {
            rules.push(vec![family, is_over, Expr::ret()]);
        }
    }

    rules.push(vec![limit(rate), Expr::goto(span.chain(START))]);
    add_chain(ruleset, &span.chain(lane.name), rules);
}

/// Adds a set for each IP version. Returns for each the match on that version, and the expression with its set.
fn keyed(ruleset: &mut Ruleset, purpose: &str, key: PacketKey, usage: KeyUse) -> [[Expr; 2]; 2] {
    Family::ALL.map(|family| {
        let set = set_name(purpose, family);
        ruleset.sets.insert(set.clone(), Set::timed(SetKind::Packets(family, key)));
        [Expr::NfProto(family), Expr::PacketSet { set, family, key, usage }]
    })
}

/// The destination ports that occur in the rules, before or after NAT.
fn named_ports(ruleset: &Ruleset) -> Elements {
    let mut named = BTreeSet::new();
    for expr in ruleset.chains.values().flat_map(|chain| chain.rules.iter()).flat_map(|rule| &rule.exprs) {
        match expr {
            Expr::Port { side: Side::Destination, op: Op::Eq, ports } => {
                let ranges = ports.iter().map(|range| range.min..=range.max);
                named.extend(ranges.filter(|range| range.len() <= NAMED_RANGE_MAX).flatten());
            }
            Expr::TranslateDestination { port, .. } => named.extend(*port),
            _ => {}
        }
    }

    let members = |port| [TCP, UDP].map(|protocol| Element::ProtocolPort { protocol, port });
    named.into_iter().take(NAMED_PORTS_MAX).flat_map(members).collect()
}

fn limit(rate: u32) -> Expr {
    Expr::Limit(RateLimit { rate, per: Per::Second, burst: rate })
}

fn add_chain(ruleset: &mut Ruleset, name: &str, rules: Rules) {
    ruleset.chains.insert(name.to_owned(), Chain::new(labelled(rules)).with_interim(Interim::Empty));
}

fn labelled(rules: Rules) -> Vec<Rule> {
    rules.into_iter().map(|exprs| Rule::new("observes other tables", exprs)).collect()
}
