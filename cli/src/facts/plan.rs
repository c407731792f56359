//! Turns a plan, which says what a change opens and closes, into tables of text for the terminal and the web page.
//!
//! A table has one row for each service whose clients change. A *loser* is a client that has used the service, and loses its access. The
//! short form cuts long lists, and the wide form (`-o wide`) has everything.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::access::{
    AccessRow, Cause, ChangedRow, HostGroup, LostClient, Ports, Share, Target, Unknown, Way,
};
use appliance_protocol::queries::plan::Plan;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::{IGMP, UDP};
use serde::{Deserialize, Serialize};

use super::detail::Detail;

/// Upper limits in the short form: for the clients in one cell, the rows in one table, and the services in the line `Unchanged`.
const LOSERS_MAX: usize = 3;
const ROWS_MAX: usize = 40;
const UNCHANGED_MAX: usize = 12;

/// What a change does on a group of hosts that all have the same rows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PlanTable {
    pub(crate) hosts: Vec<String>,
    pub(crate) title: String,
    pub(crate) rows: Vec<PlanRow>,
    /// The open services that stay as they are.
    pub(crate) unchanged: String,
    /// Why rows or clients can be missing.
    pub(crate) unknown: Vec<String>,
}

/// One service: who reaches it `now` and `afterwards`, and which real clients it `loses`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PlanRow {
    pub(crate) sign: Sign,
    pub(crate) port: String,
    pub(crate) program: String,
    pub(crate) now: String,
    pub(crate) afterwards: String,
    pub(crate) loses: String,
    /// The clients in `loses`, as data.
    pub(crate) losers: Vec<LostClient>,
}

/// What happens to a service as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sign {
    #[serde(rename = "+")]
    Opens,
    #[serde(rename = "-")]
    Closes,
    #[default]
    #[serde(rename = "~")]
    Changes,
}

/// Chooses between the short and the wide form of each text.
#[derive(Clone, Copy)]
struct Wording {
    detail: Detail,
}

/// One table for each group of hosts, and one for the losers that fit no row. There is no table if the change opens and closes nothing.
pub(crate) fn tables(plan: &Plan, detail: Detail) -> Vec<PlanTable> {
    let wording = Wording { detail };
    let mut tables = Vec::from_iter(plan.change.groups.iter().map(|group| wording.table(plan, group)));

    if !plan.other_losers.is_empty() {
        let rows = plan.other_losers.iter().map(|(port, losers)| PlanRow {
            port: port.clone(),
            loses: wording.losers(losers),
            losers: losers.clone(),
            ..PlanRow::default()
        });
        let title = "Further connections that this change stops".to_owned();
        tables.push(PlanTable { title, rows: rows.collect(), ..PlanTable::default() });
    }
    tables
}

impl Wording {
    fn table(self, plan: &Plan, group: &HostGroup) -> PlanTable {
        PlanTable {
            hosts: group.hosts.clone(),
            title: format!("{} after this change", first_names(&group.hosts, self.detail.limit(NAMED_MAX))),
            rows: self.rows(&group.rows),
            unchanged: self.unchanged(group),
            unknown: self.unknown(plan, group),
        }
    }

    fn rows(self, all: &[ChangedRow]) -> Vec<PlanRow> {
        let mut rows = Vec::new();
        let mut omitted = 0;
        for row in all.iter().filter(|row| self.detail.is_wide() || !is_implied(row, all)) {
            let is_important = !row.losers.is_empty() || row.target.program.is_some() || is_rest(row);
            if is_important || rows.len() < self.detail.limit(ROWS_MAX) {
                rows.push(self.row(row, all));
            } else {
                omitted += 1;
            }
        }

        if omitted > 0 {
            rows.push(PlanRow { port: format!("and {omitted} more"), ..PlanRow::default() });
        }
        rows
    }

    fn row(self, row: &ChangedRow, all: &[ChangedRow]) -> PlanRow {
        let sign = match (row.before.admitted.is_nobody(), row.after.admitted.is_nobody()) {
            (true, false) => Sign::Opens,
            (false, true) => Sign::Closes,
            _ => Sign::Changes,
        };

        // The targets of NAT are no help in a row that closes for everybody.
        let is_published = !row.before.nat_targets().is_empty();
        let omits_targets = is_published && sign == Sign::Closes && !self.detail.is_wide();

        let now = if omits_targets {
            self.detail.text(&row.before.admitted)
        } else {
            self.detail.text(&row.before)
        };
        let mut afterwards = self.detail.text(&row.after);
        // The two texts can be equal although the clients differ: a list or a label keeps its name when its addresses change, and a long
        // text is cut. The cell then names the difference.
        if now == afterwards {
            for (word, peers) in [("without", &row.lost), ("with", &row.gained)] {
                if !peers.is_nobody() {
                    afterwards += &format!(", {word} {}", self.detail.text(peers));
                }
            }
        }

        let program = if omits_targets {
            "(published)".to_owned()
        } else {
            row.target.program.clone().unwrap_or_default()
        };
        PlanRow {
            sign,
            port: self.port(&row.target, all),
            program,
            now,
            afterwards,
            loses: self.losers(&row.losers),
            losers: row.losers.clone(),
        }
    }

    fn port(self, target: &Target, all: &[ChangedRow]) -> String {
        let way = match target.way {
            Way::Incoming => "",
            Way::Outgoing => "outgoing: ",
            Way::Forwarded => "forwarded: ",
        };

        let text = format!("{way}{}", self.detail.text(target));
        let Ports::AllOthers { except } = &target.ports else { return text };

        // The row of all other ports names its exceptions. The short form omits those that another row or the line `Unchanged` has.
        let is_evident = |ports: &Ports| {
            target.way == Way::Incoming
                || ports.contains(IGMP, 0)
                || all.iter().any(|row| row.target.way == target.way && row.target.ports.overlaps(ports))
        };
        let named = except.iter().filter(|ports| self.detail.is_wide() || !is_evident(ports));
        let named = first_names(named.map(Ports::to_string), self.detail.limit(NAMED_MAX));
        if named.is_empty() { text } else { format!("{text} (not {named})") }
    }

    /// The cell with the clients that lose access. The role `viewer` gets no addresses, so its cell has only their number.
    fn losers(self, losers: &[LostClient]) -> String {
        match losers.iter().map(client).collect::<Option<Vec<_>>>() {
            Some(clients) => first_names(clients, self.detail.limit(LOSERS_MAX)),
            None if losers.len() == 1 => "1 client".to_owned(),
            None => format!("{} clients", losers.len()),
        }
    }

    /// The services that stay open. The short form lists them only if "all other ports" change.
    fn unchanged(self, group: &HostGroup) -> String {
        let is_incoming_rest = |row: &ChangedRow| row.target.way == Way::Incoming && is_rest(row);
        if !self.detail.is_wide() && !group.rows.iter().any(is_incoming_rest) {
            return String::new();
        }

        let has_cause =
            |row: &AccessRow, cause| row.access.passing().any(|share| share.decision.cause == cause);
        let goes_to_other_machine = |share: &Share| {
            share.decision.translation.is_some_and(|translation| translation.address.is_some())
        };

        let mut services = Vec::new();
        let mut has_cluster = false;
        for row in group.unchanged.iter().filter(|row| self.detail.is_wide() || !row.is_housekeeping()) {
            let port = self.port(&row.target, &[]);
            match row.target.program.as_deref() {
                _ if has_cause(row, Cause::Cluster) && !self.detail.is_wide() => has_cluster = true,
                _ if has_cause(row, Cause::Ssh) => services.push(format!("{port} (SSH)")),
                _ if row.access.passing().all(goes_to_other_machine) => services.push(port),
                None | Some("") => services.push(port),
                Some(program) => services.push(format!("{port} ({program})")),
            }
        }

        let mut parts = vec![first_names(services, self.detail.limit(UNCHANGED_MAX))];
        if has_cluster {
            parts.push("the cluster's ports".to_owned());
        }
        parts.retain(|part| !part.is_empty());
        parts.join(", ")
    }

    /// The reasons why the table can be incomplete. In a table of several hosts, each reason names the hosts for which it holds.
    fn unknown(self, plan: &Plan, group: &HostGroup) -> Vec<String> {
        let mut reasons: BTreeMap<Unknown, BTreeSet<&String>> = BTreeMap::new();
        for host in &group.hosts {
            let own = plan.unknown.iter().filter(|(_, hosts)| hosts.contains(host)).map(|(reason, _)| reason);
            for reason in own.chain(&group.unknown) {
                reasons.entry(*reason).or_default().insert(host);
            }
        }

        let lines = reasons.into_iter().map(|(reason, hosts)| match group.hosts.len() {
            1 => reason.to_string(),
            _ => format!("{reason} ({})", first_names(hosts, self.detail.limit(NAMED_MAX))),
        });
        lines.collect()
    }
}

/// Whether a row only repeats the row of all other ports. DHCP and IGMP get such rows, because they stay open for some packets while all
/// other ports open or close.
pub(super) fn is_implied(row: &ChangedRow, all: &[ChangedRow]) -> bool {
    let mut shares = row.before.passing().chain(row.after.passing());
    let is_for_network = shares.any(|share| share.decision.cause == Cause::Network);

    let is_side_effect =
        row.is_housekeeping() || is_forwarded_dhcp(row) || (is_for_network && row.target.program.is_none());
    let has_rest_row = || all.iter().any(|other| other.target.way == row.target.way && is_rest(other));
    is_side_effect && !is_rest(row) && row.losers.is_empty() && has_rest_row()
}

/// Whether this is the row of all other ports.
pub(super) fn is_rest(row: &ChangedRow) -> bool {
    matches!(row.target.ports, Ports::AllOthers { .. })
}

/// Whether the row exists only because a block lets forwarded DHCP pass.
fn is_forwarded_dhcp(row: &ChangedRow) -> bool {
    let Ports::Range { protocol: UDP, first, last } = row.target.ports else { return false };
    let is_dhcp = (first..=last).all(|port| DHCP.iter().any(|dhcp| dhcp.destination == port));
    let mut shares = row.before.shares.iter().chain(&row.after.shares);

    row.target.way == Way::Forwarded
        && is_dhcp
        && shares.all(|share| !matches!(share.decision.cause, Cause::Rule(_) | Cause::ManyRules))
}

/// `10.0.0.2 (web1, connected)`. `None` without an address.
pub(super) fn client(loser: &LostClient) -> Option<String> {
    let address = loser.address?;

    let mut remarks = Vec::from_iter(loser.name.as_deref());
    if loser.is_yours {
        remarks.push("YOU");
    } else if loser.is_connected {
        remarks.push("connected");
    }
    Some(if remarks.is_empty() { address.to_string() } else { format!("{address} ({})", remarks.join(", ")) })
}
