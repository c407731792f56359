//! The chains of a live trace. They exist only during the trace, and they drop and change nothing.
//!
//! ```text
//!  prerouting, output ──► meta nfproto @live/on ──► live/flows ──► live/start: limit, set nftrace
//! ```
//!
//! The members of the set expire, so the kernel stops tracing without any process. The other chains only cause events: that a
//! packet belongs to an established connection, and that it has passed all tables.

use appliance_resources::packet::TCP;
use appliance_resources::packet::live_trace::Flow;

use crate::nft::{
    Actual, Chain, CtState, Expr, Family, Hook, HookPoint, Op, Per, PortRange, RateLimit, Rule, Ruleset, Set,
    SetKind, Side,
};

/// The beginning of all names.
pub(super) const PREFIX: &str = "live/";
/// The set of the address families whose packets are traced.
pub(crate) const SWITCH: &str = "live/on";
const FLOWS: &str = "live/flows";
pub(super) const START: &str = "live/start";
pub(super) const ARRIVED: &str = "live/prerouting";
pub(super) const ESTABLISHED: &str = "live/established";
pub(super) const DELIVERED: &str = "live/input";
pub(super) const SENT: &str = "live/postrouting";

pub(super) const LOOPBACK: &str = "lo";

/// After the reassembly of fragments, and before the `raw` tables.
const FIRST: i32 = -399;
/// After connection tracking.
const TRACKED: i32 = -199;
const LAST: i32 = i32::MAX - 1;

const RATE: RateLimit = RateLimit { rate: 20, per: Per::Second, burst: 5 };

/// Adds the chains that trace these packets while the set has members.
pub fn add_rules(ruleset: &mut Ruleset, flows: &[Flow]) {
    let rule = |exprs| Rule::new("live trace", exprs);
    let base = |point, priority, rules| Chain::base(Hook::filter(point, priority), rules);
    let switch = rule(vec![Expr::NfProtoSet { set: SWITCH.to_owned() }, Expr::goto(FLOWS)]);
    // The trace of such a packet has begun at the output hook.
    let looped =
        rule(vec![Expr::Interface { side: Side::Source, name: LOOPBACK.to_owned() }, Expr::accept()]);
    let known = rule(vec![Expr::CtState(vec![CtState::Established]), Expr::goto(ESTABLISHED)]);

    let chains = [
        (ARRIVED, base(HookPoint::Prerouting, FIRST, vec![looped, switch.clone()])),
        ("live/output", base(HookPoint::Output, FIRST, vec![switch])),
        (FLOWS, Chain::new(flows.iter().map(start_if).map(rule).collect())),
        (START, Chain::new(vec![rule(vec![Expr::Limit(RATE), Expr::Trace])])),
        ("live/prerouting-tracked", base(HookPoint::Prerouting, TRACKED, vec![known.clone()])),
        ("live/output-tracked", base(HookPoint::Output, TRACKED, vec![known])),
        (ESTABLISHED, Chain::new(vec![rule(vec![Expr::accept()])])),
        (DELIVERED, base(HookPoint::Input, LAST, Vec::new())),
        (SENT, base(HookPoint::Postrouting, LAST, Vec::new())),
    ];

    ruleset.chains.extend(chains.map(|(name, chain)| (name.to_owned(), chain)));
    ruleset.sets.insert(SWITCH.to_owned(), Set::timed(SetKind::Families));
}

/// The rule that starts the trace for the packets of one flow.
fn start_if(flow: &Flow) -> Vec<Expr> {
    let (op, family) = (Op::Eq, Family::of_address(flow.source.ip()));
    let mut exprs = vec![Expr::NfProto(family), Expr::L4Proto { op, protocol: flow.protocol }];
    for (side, end) in [(Side::Source, flow.source), (Side::Destination, flow.destination)] {
        exprs.push(Expr::Address { side, op, net: end.ip().into() });
        if end.port() != 0 {
            exprs.push(Expr::Port { side, op, ports: vec![PortRange { min: end.port(), max: end.port() }] });
        }
    }
    exprs.extend(flow.icmp_type.map(|kind| Expr::IcmpType { family, op, types: vec![kind] }));

    // The state of the connection is not known yet, and a busy connection must not use up the rate.
    exprs.extend((flow.protocol == TCP).then_some(Expr::TcpSyn));
    exprs.push(Expr::goto(START));
    exprs
}

/// Removes the chains and the set from a listed table.
pub(crate) fn remove(table: &mut Actual) {
    if table.sets.remove(SWITCH).is_some() {
        table.chains.retain(|name, _| !name.starts_with(PREFIX));
    }
}
