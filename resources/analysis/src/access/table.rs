//! The table of who can reach what on one host, which `status` shows. Each row has a service, such as `5432/tcp`, and the peers that reach it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::focus::Focus;
use super::inventory::Inventory;
use super::row::{AccessRow, Connection, Share, Unknown, Way};
use super::search::HostSearch;
use super::state::State;
use crate::tracer::PreparedPolicy;

/// Who can reach what on one host, apart from the blocked addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessTable {
    /// The rows, sorted by way and port. Rows that overlap have the same access.
    pub rows: Vec<AccessRow>,
    /// Why rows can be missing or wrong.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown: BTreeSet<Unknown>,
}

impl AccessTable {
    /// The table of a host that enforces the policy. Without an inventory, the stored description of its network counts.
    pub fn new(
        policy: &PreparedPolicy,
        host: &str,
        inventory: Option<&Inventory>,
        may_continue: &dyn Fn() -> bool,
    ) -> AccessTable {
        let inventory = Inventory::best(&[policy], host, inventory);

        AccessTable::of(State::new(policy, host, &inventory.network), host, &inventory, may_continue)
    }

    /// The table of a host whose kernel does not have our rules.
    pub fn without_enforcement(
        policy: &PreparedPolicy,
        host: &str,
        inventory: Option<&Inventory>,
        may_continue: &dyn Fn() -> bool,
    ) -> AccessTable {
        let inventory = Inventory::best(&[policy], host, inventory);
        let state = State::new(policy, host, &inventory.network).without_enforcement().without_own_nat();

        AccessTable::of(state, host, &inventory, may_continue)
    }

    /// The row of a connection, and the part of that row with its peer and its decision. `None` if the table does not tell.
    pub fn decision_for(&self, connection: &Connection<'_>) -> Option<(&AccessRow, &Share)> {
        let mut rows = self.rows.iter().filter(|row| row.target.may_contain(connection));
        let row = rows.next()?;
        let share = row.access.share_of(connection)?;

        rows.all(|other| other.access == row.access).then_some((row, share))
    }

    fn of(
        state: State<'_>,
        host: &str,
        inventory: &Inventory,
        may_continue: &dyn Fn() -> bool,
    ) -> AccessTable {
        let states = [state.without_blocks()];
        let search = HostSearch::new(host, inventory, &states, &Focus::everything(), may_continue);

        let mut rows = Vec::new();
        for way in Way::ALL {
            let cells = search.decisions::<1>(way);
            let found = search.rows(&cells, |cells, places| Some(search.access(cells, places, 0)));
            rows.extend(found.into_iter().map(|(target, access)| AccessRow { target, access }));
        }
        AccessTable { rows, unknown: search.unknown() }
    }
}
