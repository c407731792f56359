//! The operations that change our nftables table. A `Transaction` is a list of them that the kernel commits completely or not at all.
//!
//! `plan` never mixes changes of set members with other changes, because netlink can change members much faster than
//! nft.

use std::time::Duration;

use crate::nft::elements::{Delta, Elements};
use crate::nft::ruleset::{Expr, Hook, Rule, Set, SetKind, Verdict};

/// One change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Creates the table if it does not exist, and activates it if it is dormant, because nft also sets the flags.
    AddTable,
    /// Deletes the table with all its objects.
    DeleteTable,
    /// Creates a set with its members.
    AddSet {
        /// Its name.
        name: String,
        /// Kind and members.
        set: Set,
    },
    /// Deletes a set that no rule uses.
    DeleteSet {
        /// Its name.
        name: String,
    },
    /// Changes members of an existing set. Removals are first, so that an overlapping prefix can replace another.
    ChangeSet {
        /// Its name.
        name: String,
        /// Its kind, which determines the format of the members.
        kind: SetKind,
        /// The added and removed members.
        delta: Delta,
    },
    /// Replaces all members of a set.
    RefillSet {
        /// Its name.
        name: String,
        /// Kind and members.
        set: Set,
    },
    /// Replaces all members of a timed set. The kernel removes the new ones after `timeout`.
    FillTimedSet {
        /// Its name.
        name: String,
        /// Its kind.
        kind: SetKind,
        /// The new members; none to empty the set.
        members: Elements,
        /// At least one second. Fractions are rounded up.
        timeout: Duration,
    },
    /// Creates an empty verdict map.
    AddMap {
        /// Its name.
        name: String,
    },
    /// Deletes a verdict map that no rule uses.
    DeleteMap {
        /// Its name.
        name: String,
    },
    /// Adds an interface to a verdict map.
    AddMapElement {
        /// The map's name.
        map: String,
        /// The interface.
        interface: String,
        /// The verdict for its packets.
        verdict: Verdict,
    },
    /// Deletes an interface from a verdict map.
    DeleteMapElement {
        /// The map's name.
        map: String,
        /// The interface.
        interface: String,
    },
    /// Creates an empty chain. A base chain is called as soon as the transaction is committed.
    AddChain {
        /// Its name.
        name: String,
        /// The hook of a base chain.
        hook: Option<Hook>,
    },
    /// Deletes all rules of a chain.
    FlushChain {
        /// Its name.
        name: String,
    },
    /// Deletes an empty chain that nothing uses.
    DeleteChain {
        /// Its name.
        name: String,
    },
    /// Appends a rule to a chain.
    AddRule {
        /// The chain's name.
        chain: String,
        /// The rule.
        rule: Rule,
    },
    /// Deletes an object of a kind that this program never creates.
    DeleteForeignObject {
        /// The kind, as nft writes it.
        kind: String,
        /// Its name.
        name: String,
    },
}

impl Operation {
    /// Whether it adds the rule of [`Expr::Hold`], which needs a transaction of its own.
    pub(crate) fn adds_hold(&self) -> bool {
        matches!(self, Operation::AddRule { rule, .. } if rule.exprs == [Expr::Hold])
    }
}

/// Operations that are committed together, in order.
pub type Transaction = Vec<Operation>;

/// Whether all operations change members of existing sets.
pub(crate) fn changes_only_members(transaction: &[Operation]) -> bool {
    transaction.iter().all(|operation| matches!(operation, Operation::ChangeSet { .. }))
}
