//! Builds the chains that count the first packets of connections at both ends of a span, and trace samples of them. These chains
//! never drop or change a packet. A *span* is a range of priorities at one hook in which other tables can drop packets, such as -1 to 1
//! around the chain INPUT of iptables. The *follower* is the code that collects the trace events of each packet.
//!
//! ```text
//!  before ──► entered: count ──► pick: is the trace on? ──► choose: which class? ──► rate limits ──► start: set nftrace
//!  (the chains of other tables)
//!  after  ──► left: count ─────► passed: the connection is not pending any more
//! ```
//!
//! For that example, the rules of the first line begin like this, with shortened names:
//!
//! ```text
//!  before  (hook input, priority -1):  ct state invalid,established,related accept;  not TCP: goto entered;  TCP SYN: goto entered
//!  entered:                            counter jump pick;  accept
//! ```
//!
//! A connection is *pending* if its first packet has entered a span and has not left it. The source port is ignored. For example,
//! if ufw drops the SYN of 192.0.2.7 to port 443, that client is pending at this port, and its next SYN is recognised as a retry.
//!
//! Only a few packets in a second can be traced. So the packets are divided into *classes* with separate rate limits, as in traffic
//! shaping. For example, a port scan exhausts the limit of the class [`OTHER`], but cannot hide a retry in the class [`REPEATED`].
//!
//! Without a trace, `pick` and `passed` are empty. The members of [`SWITCH`] expire, so the kernel ends a trace without any process.

use std::collections::BTreeSet;

use appliance_resources::packet::{LOOPBACK, TCP, UDP};

use crate::foreign_drops::schedule::Watch;
use crate::foreign_drops::span::Span;
use crate::nft::PacketKey::{Client, ClientAndServer, Server, Translation};
use crate::nft::family::nfproto_name;
use crate::nft::ruleset::WATCH;
use crate::nft::{
    Actual, Chain, CtState, Element, Elements, Expr, Family, Hook, Interim, KeyUse, Op, PacketKey, Per,
    RateLimit, Rule, Ruleset, Set, SetKind, Side,
};

/// The set of the address families whose packets are traced.
pub(crate) const SWITCH: &str = "watch/on";
/// The set of the destination ports that our own rules name.
const NAMED_PORTS: &str = "watch/ports";

/// The chain that records the destination that a traced packet had before DNAT, because trace events lack it.
pub(super) const TRANSLATED: &str = "watch/translated";
/// The chain that marks a connection as pending.
const REMEMBER: &str = "watch/remember";
/// The chain that takes this mark away.
const PASSED: &str = "watch/passed";

// The chains that each span has. The diagram above shows how they are connected.
pub(super) const BEFORE: &str = "before";
pub(super) const ENTERED: &str = "entered";
const PICK: &str = "pick";
const CHOOSE: &str = "choose";
pub(super) const START: &str = "start";
const AFTER: &str = "after";
pub(super) const LEFT: &str = "left";

/// The sets of the pending connections, and how long a connection stays in them.
const PENDING: &str = "pending";
const PENDING_SECONDS: u32 = 4;
/// How many connections can become pending in a second, so that a scan does not fill the sets.
const PENDING_RATE: u32 = 1_500;
/// How often in a second the same connection can become pending. A deleted member stays in its hash bucket until the kernel collects
/// it, so without this limit, each connection of a busy client would have to search past hundreds of its earlier ones.
const PENDING_RATE_PER_CONNECTION: u32 = 10;

/// The sets that [`TRANSLATED`] fills, and how long a destination stays in them.
pub(super) const ORIGINALS: &str = "originals";
const ORIGINAL_SECONDS: u32 = 5;

/// The packets of one class that each span traces in a second.
const CLASS_RATE: u32 = 25;
/// The same on a host with iptables-legacy, which can write each traced packet to the kernel's log.
const LEGACY_CLASS_RATE: u32 = 6;

/// Upper limits for the ports in [`NAMED_PORTS`], and for the length of a range whose ports are included.
const NAMED_PORTS_MAX: usize = 2_000;
const NAMED_RANGE_MAX: usize = 16;

/// A class of packets, which has a chain with its own rate limits.
struct Class {
    name: &'static str,
    /// Limits that keep one client or server from using the whole rate of the class. For example, `(Client, 5)` allows five packets
    /// in a second for each source address.
    rates_per_key: &'static [(PacketKey, u32)],
}

/// Packets to a port that our rules name. A scan of other ports does not get here, even if it has many sources.
const NAMED: Class = Class { name: "named", rates_per_key: &[(ClientAndServer, 2), (Server, 5)] };
/// Retries of pending connections. Connections that pass do not get here.
const REPEATED: Class =
    Class { name: "repeated", rates_per_key: &[(ClientAndServer, 2), (Client, 15), (Server, 5)] };
/// Packets of connections that are not pending.
const OTHER: Class = Class { name: "other", rates_per_key: &[(Client, 5), (Server, 5)] };

/// The rules of a chain, each as its expressions.
type RuleExprs = Vec<Vec<Expr>>;

/// Adds the chains and sets to a table that has the policy.
pub(crate) fn add_rules(ruleset: &mut Ruleset, watch: &Watch) {
    // `passed` and each `pick` begin empty. During a trace, the steps below replace them.
    set_chain(ruleset, PASSED, Vec::new());
    for span in &watch.spans {
        add_counters(ruleset, *span);
    }

    if watch.trace_ends.is_some() {
        let rate =
            if watch.spans.iter().any(|span| span.has_legacy) { LEGACY_CLASS_RATE } else { CLASS_RATE };
        add_shared_objects(ruleset);
        for span in &watch.spans {
            add_sampling(ruleset, *span, rate);
        }
    }
}

/// Removes these chains and sets from a listed table.
pub(crate) fn remove(table: &mut Actual) {
    table.sets.retain(|name, _| !name.starts_with(WATCH));
    table.chains.retain(|name, _| !name.starts_with(WATCH));
}

/// The name of a set that exists once for each IP version, such as `watch/pending-ipv4`.
pub(super) fn set_name(purpose: &str, family: Family) -> String {
    format!("{WATCH}{purpose}-{}", nfproto_name(family))
}

/// Adds the base chains at both ends of a span, and the chains that count the first packets there.
fn add_counters(ruleset: &mut Ruleset, span: Span) {
    for (base, priority, counting) in [(BEFORE, span.before, ENTERED), (AFTER, span.after, LEFT)] {
        let rules = select_first_packets(span, &span.chain(counting));
        ruleset
            .chains
            .insert(span.chain(base), Chain::base(Hook::filter(span.point, priority), labelled(rules)));
    }

    // Each `accept` causes the event by which the follower knows where the packet is.
    for (counting, next) in [(ENTERED, span.chain(PICK)), (LEFT, PASSED.to_owned())] {
        let rules = vec![vec![Expr::Counter, Expr::jump(next)], vec![Expr::accept()]];
        set_chain(ruleset, &span.chain(counting), rules);
    }
    set_chain(ruleset, &span.chain(PICK), Vec::new());
}

/// The rules that send the first packets of connections to a chain. Before connection tracking, only the header can tell.
fn select_first_packets(span: Span, chain: &str) -> RuleExprs {
    let mut rules = Vec::new();
    if span.is_tracked() {
        let others = vec![CtState::Invalid, CtState::Established, CtState::Related];
        rules.push(vec![Expr::CtState(others), Expr::accept()]);
    }

    rules.push(vec![Expr::L4Proto { op: Op::NotEq, protocol: TCP }, Expr::goto(chain)]);
    rules.push(vec![Expr::TcpSyn, Expr::goto(chain)]);
    rules
}

/// Adds the sets and chains that the traces of all spans share.
fn add_shared_objects(ruleset: &mut Ruleset) {
    let ports = named_ports(ruleset);
    ruleset.sets.insert(NAMED_PORTS.to_owned(), Set::new(SetKind::ProtocolPorts, ports));
    ruleset.sets.insert(SWITCH.to_owned(), Set::timed(SetKind::Families));

    let mut remember = return_if_over_rate(ruleset, "frequent", ClientAndServer, PENDING_RATE_PER_CONNECTION);
    remember
        .extend(use_sets(ruleset, PENDING, ClientAndServer, KeyUse::Renew(PENDING_SECONDS)).map(Vec::from));
    set_chain(ruleset, REMEMBER, remember);

    let passed = use_sets(ruleset, PENDING, ClientAndServer, KeyUse::Delete).map(Vec::from);
    set_chain(ruleset, PASSED, passed.into());

    let mut translated = Vec::new();
    for protocol in [TCP, UDP] {
        for [family, record] in use_sets(ruleset, ORIGINALS, Translation, KeyUse::Renew(ORIGINAL_SECONDS)) {
            translated.push(vec![family, Expr::L4Proto { op: Op::Eq, protocol }, record]);
        }
    }
    set_chain(ruleset, TRANSLATED, translated);
}

/// Adds the chains that choose the packets to trace in one span, up to `rate` in a second for each class.
fn add_sampling(ruleset: &mut Ruleset, span: Span, rate: u32) {
    // The trace of a packet from the loopback interface can have begun at the output hook. Such a packet may not reach `start` in this
    // span, so `pick` records the destination that it had before DNAT.
    let looped = vec![Expr::interfaces(Side::Source, LOOPBACK), Expr::Dnat, Expr::jump(TRANSLATED)];
    let pick = vec![Expr::NfProtoSet { set: SWITCH.to_owned() }, Expr::goto(span.chain(CHOOSE))];
    set_chain(ruleset, &span.chain(PICK), vec![looped, pick]);

    // A packet to a named port that exceeds the limits of its class returns, and continues as any other packet.
    let is_named = Expr::ProtocolPortSet { side: Side::Destination, set: NAMED_PORTS.to_owned() };
    let mut choose = vec![vec![is_named, Expr::jump(span.chain(NAMED.name))]];
    for [family, is_pending] in use_sets(ruleset, PENDING, ClientAndServer, KeyUse::Find) {
        choose.push(vec![family, is_pending, Expr::goto(span.chain(REPEATED.name))]);
    }
    choose.push(vec![limit(PENDING_RATE), Expr::jump(REMEMBER)]);
    choose.push(vec![Expr::goto(span.chain(OTHER.name))]);
    set_chain(ruleset, &span.chain(CHOOSE), choose);

    for class in [NAMED, REPEATED, OTHER] {
        add_class(ruleset, span, &class, rate);
    }

    let start = vec![vec![Expr::Trace], vec![Expr::Dnat, Expr::jump(TRANSLATED)], vec![Expr::accept()]];
    set_chain(ruleset, &span.chain(START), start);
}

/// Adds the chain that starts the trace of a packet, unless the packet exceeds a limit of its class.
fn add_class(ruleset: &mut Ruleset, span: Span, class: &Class, rate: u32) {
    let mut rules = Vec::new();
    for (number, (key, key_rate)) in class.rates_per_key.iter().enumerate() {
        rules.extend(return_if_over_rate(ruleset, &format!("{}{number}", class.name), *key, *key_rate));
    }

    rules.push(vec![limit(rate), Expr::goto(span.chain(START))]);
    set_chain(ruleset, &span.chain(class.name), rules);
}

/// The rules that leave the chain if more than `rate` packets in a second have the same key.
fn return_if_over_rate(ruleset: &mut Ruleset, purpose: &str, key: PacketKey, rate: u32) -> RuleExprs {
    let by_family = use_sets(ruleset, purpose, key, KeyUse::OverRate(rate));
    by_family.map(|[family, is_over]| vec![family, is_over, Expr::ret()]).into()
}

/// Adds a set for each IP version. Returns two expressions for each: the match on that version, and the `usage` of its set.
fn use_sets(ruleset: &mut Ruleset, purpose: &str, key: PacketKey, usage: KeyUse) -> [[Expr; 2]; 2] {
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

/// Adds a regular chain, or replaces the one with this name.
fn set_chain(ruleset: &mut Ruleset, name: &str, rules: RuleExprs) {
    ruleset.chains.insert(name.to_owned(), Chain::new(labelled(rules)).with_interim(Interim::Empty));
}

fn labelled(rules: RuleExprs) -> Vec<Rule> {
    rules.into_iter().map(|exprs| Rule::new("observes other tables", exprs)).collect()
}
