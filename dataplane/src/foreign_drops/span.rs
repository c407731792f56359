//! A range of priorities at one hook in which other tables can drop packets, such as -1 to 1 around the chain INPUT of iptables.
//!
//! It is as narrow as possible, so that routing, IPVS and our own chains lie outside of it.

use crate::nft::ruleset::WATCH;
use crate::nft::script::hook_point;
use crate::nft::{Hook, HookPoint};

/// The priorities at which the kernel tracks connections, and calls all chains for NAT.
const CONNTRACK: i32 = -200;
const DESTINATION_NAT: i32 = -100;
const SOURCE_NAT: i32 = 100;

/// The chains between two priorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(super) point: HookPoint,
    pub(super) before: i32,
    pub(super) after: i32,
    /// Whether it contains a table of iptables-legacy, which causes no trace events.
    pub(super) has_legacy: bool,
}

impl Span {
    /// The span of one base chain. The kernel calls all NAT chains at a fixed priority, whatever their own priorities are.
    pub(super) fn around(hook: Hook) -> Span {
        let priority = match hook.point {
            _ if !hook.is_nat => hook.priority,
            HookPoint::Prerouting | HookPoint::Output => DESTINATION_NAT,
            _ => SOURCE_NAT,
        };
        Span {
            point: hook.point,
            before: priority.saturating_sub(1),
            after: priority.saturating_add(1),
            has_legacy: false,
        }
    }

    /// One span for both, if `next` begins inside of this one.
    pub(super) fn join(self, next: Span) -> Option<Span> {
        let has_legacy = self.has_legacy || next.has_legacy;
        (self.point == next.point && next.before <= self.after).then_some(Span {
            after: next.after,
            has_legacy,
            ..self
        })
    }

    /// Whether the packets have a state of connection tracking when they enter.
    pub(super) fn is_tracked(self) -> bool {
        self.before > CONNTRACK || !matches!(self.point, HookPoint::Prerouting | HookPoint::Output)
    }

    /// The name of one of our chains for this span, such as `watch/input/-1_1/before`. The name contains the priorities, because the
    /// priority of an existing chain cannot change.
    pub(super) fn chain(self, purpose: &str) -> String {
        format!("{WATCH}{}/{}_{}/{purpose}", hook_point(self.point), self.before, self.after)
    }
}
