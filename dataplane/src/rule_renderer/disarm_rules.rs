//! The first rule of each base chain, which accepts every packet while an operator has disarmed this host.
//!
//! The rule always exists, so the command needs only to fill the set. The members expire, so the kernel closes the host
//! again without any process.

use crate::nft::{Expr, Rule, Ruleset, Set, SetKind};

/// The set of the address families whose packets are not filtered.
pub(crate) const DISARMED: &str = "disarmed";

/// Adds the set, and the rule to each base chain.
pub(super) fn add(ruleset: &mut Ruleset) {
    ruleset.sets.insert(DISARMED.to_owned(), Set::timed(SetKind::Families));
    for chain in ruleset.chains.values_mut().filter(|chain| chain.hook.is_some()) {
        chain.rules_mut().insert(0, rule());
    }
}

/// The first rule of each base chain.
pub(super) fn rule() -> Rule {
    Rule::new("disarmed", vec![Expr::NfProtoSet { set: DISARMED.to_owned() }, Expr::accept()])
}
