//! Shortens a list of decisions by joining neighbours that differ in one field. For example, "allow 80/tcp from A" and "allow 80/tcp from B"
//! become "allow 80/tcp from A and B". Different ports stay apart, as in our commands.

use appliance_resources::address::Ranges;

use super::decision::Decision;
use crate::model::packets::{Field, WITH_PORTS};

/// Joins the decisions for one field after the other. Each packet keeps its verdict.
pub(super) fn neighbours(mut decisions: Vec<Decision>) -> Vec<Decision> {
    for field in [Field::Protocol, Field::Leaving, Field::Arriving, Field::Source, Field::Destination] {
        let join = |run: &[Decision]| match run {
            [only] => only.clone(),
            _ => run[0]
                .with(run[0].packets.with(field, Ranges::union(run.iter().map(|one| &one.packets[field])))),
        };
        decisions = decisions.chunk_by(|one, next| differ_only_in(field, one, next)).map(join).collect();
    }
    decisions
}

fn differ_only_in(field: Field, one: &Decision, other: &Decision) -> bool {
    // A named set stays apart so that it keeps its name. Ping stays apart because a protected host has another default for it.
    let can_join = |values: &Ranges| {
        if field == Field::Protocol { Ranges::of(WITH_PORTS).covers(values) } else { values.name().is_none() }
    };
    (one.verdict, &one.comment, &one.doubt, one.kind)
        == (other.verdict, &other.comment, &other.doubt, other.kind)
        && Field::ALL
            .into_iter()
            .all(|compared| compared == field || one.packets[compared] == other.packets[compared])
        && can_join(&one.packets[field])
        && can_join(&other.packets[field])
}
