//! Renders the timers that end local rules, the temporary rules of one host (`crate::local_rules`). A timer is a set whose members expire,
//! and a local rule matches only while that set has members. So the rule ends without a process, and whatever the wall clock says. The
//! saved ruleset has no members of timed sets, so a reboot ends these rules too.
//!
//! The calculation reads the end of a rule or a block from an annotation, which holds a time. So [`with_timer`] writes timer `n`
//! as `n` seconds after 1970, and [`End::decode`] reads it back. No other file knows this encoding.

use appliance_resources::AnyResource;
use appliance_resources::expiry::{EXPIRES, Time};

use crate::nft::{Expr, Set, SetKind};
use crate::rule_renderer::TableBuilder;

/// When a rule or a block stops applying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// At this date and time.
    At(Time),
    /// When the set of this timer becomes empty.
    Timer(u16),
}

impl End {
    /// Reads the end that the calculation has found for a rule or a block.
    pub(super) fn decode(table: &TableBuilder<'_>, end: Time) -> End {
        match u16::try_from(end.0) {
            Ok(timer) if table.options.timers.contains(&timer) => End::Timer(timer),
            _ => End::At(end),
        }
    }

    /// The match for the packets before this end.
    pub(super) fn not_reached(self) -> Expr {
        match self {
            End::At(time) => Expr::Before(time),
            End::Timer(timer) => Expr::NfProtoSet { set: set(timer) },
        }
    }
}

/// Prepares a local policy or block for the calculation, by writing the number of its timer into the annotation for its end.
pub(crate) fn with_timer(mut object: AnyResource, timer: u16) -> AnyResource {
    let end = Time(timer.into()).to_string();
    match &mut object {
        AnyResource::GlobalNetworkPolicy(policy) => {
            for rule in policy.spec.ingress.iter_mut().chain(&mut policy.spec.egress) {
                rule.metadata.get_or_insert_default().annotations.insert(EXPIRES.to_owned(), end.clone());
            }
        }
        AnyResource::GlobalNetworkSet(block) => {
            block.metadata.annotations.insert(EXPIRES.to_owned(), end);
        }
        _ => {}
    }
    object
}

/// Whether an end stands for a timer, and not for a time.
pub(crate) fn is_timer(end: Time) -> bool {
    u16::try_from(end.0).is_ok()
}

/// The name of the set of a timer.
pub(crate) fn set(timer: u16) -> String {
    format!("timer_{timer}")
}

/// Adds the sets of all timers.
pub(super) fn render(table: &mut TableBuilder<'_>) {
    for timer in &table.options.timers {
        table.add_set(set(*timer), Set::timed(SetKind::Families));
    }
}
