//! Builds the table of ports for `status`, `report` and the web page: which port of a host is open to whom, and why.
//!
//! The clients of a row come only from the node's `AccessTable`. The host's list of rules adds authors and remarks. A rule that decides no
//! connection gets a row without clients, so that the user can find and remove it.
//!
//! A port is *published* if NAT sends its connections to another address or port. One row stands for *all other ports*, or the *rest*.
//! A *share* is the part of a row's clients that get the same decision, and its *cause* is what decides. For example, the row 5432/tcp
//! can have two shares: 10.0.0.0/8 passes because of a rule, and all other clients are denied by default.

mod without_clients;

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::access::{
    AccessDecision, AccessRow, AccessTable, Cause, DecidingRule, Peers, Ports, Share, Target, Unknown, Way,
};
use appliance_analysis::exposure::{HostExposure, RuleExposure};
use appliance_analysis::words::Author;
use appliance_resources::compact::CompactSort;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::packet::origin::Reference;
use appliance_resources::packet::{ICMP, TCP, UDP, WITH_PORTS};
use serde::Serialize;

use super::detail::Detail;
use super::forward_rows::{Forwards, is_forward, is_whole_address};
use super::reason::{Reason, groups, incoming_rules};

pub(crate) const NOT_KNOWN: &str = "not known";

/// One service, or one rule without clients.
pub(crate) struct PortRow<'a> {
    pub(crate) port: String,
    pub(crate) program: String,
    pub(crate) clients: String,
    pub(crate) state: PortState,
    pub(crate) reasons: Vec<Reason>,
    /// Whether every host of this type has the row, as for ping and the cluster's ports. `status` mentions such rows only below its table.
    pub(crate) is_standard: bool,
    /// The row of the access table that this row shows. `None` for a row without clients.
    pub(crate) source: Option<&'a AccessRow>,
    /// For a row of rules without clients: the protocol and the first port of these rules.
    first_port: Option<(u8, u16)>,
    /// The sort key: usually the first port of the row.
    position: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum PortState {
    Open,
    /// Some clients get in because no rule is enforced for them.
    Unfiltered,
    Closed,
    /// The row only lists rules that decide no connection.
    Idle,
    Unknown,
}

/// Turns the access table of one host into rows.
struct Reader<'a> {
    host: &'a HostExposure,
    table: &'a AccessTable,
    detail: Detail,
    is_unprotected: bool,
    /// The listed rules of the host, by their policy.
    rules: BTreeMap<&'a Reference, Vec<&'a RuleExposure>>,
    forwards: Forwards<'a>,
    /// The causes that decide in the row of all other ports. They recur in most rows, so they are not specific to one port.
    general: BTreeSet<&'a Cause>,
    /// Whether the row of all other ports admits some clients to the host itself.
    has_open_rest: bool,
}

/// The rows of a host, sorted by port. In the wide view, TCP and UDP keep separate rows.
pub(crate) fn of<'a>(host: &'a HostExposure, table: &'a AccessTable, detail: Detail) -> Vec<PortRow<'a>> {
    let reader = Reader::new(host, table, detail);

    let mut rows =
        Vec::from_iter(incoming(table).filter(|row| reader.is_listed(row)).map(|row| reader.row(row)));
    if !is_complete(table) {
        reader.add_unknown_services(&mut rows);
    }
    if !reader.is_unprotected {
        if table.rows.is_empty() {
            reader.add_failsafe_ports(&mut rows);
        }
        reader.add_other_rules(&mut rows);
    }

    rows.compact_sort_by_key(|row| row.position);
    if !detail.is_wide() {
        rows.dedup_by(|next, row| row.absorb_udp(next));
    }
    rows
}

/// The rows about one port, for `status PORT`. `port` is the type of an ICMP message, and 0 for a protocol without ports. A host with an
/// access table gets at least one row.
pub(crate) fn of_port(host: &HostExposure, protocol: u8, port: u16, detail: Detail) -> Vec<PortRow<'_>> {
    let Some(table) = &host.access else { return Vec::new() };
    let reader = Reader::new(host, table, detail);
    let name = match protocol {
        ICMP => Ports::Ping,
        _ if WITH_PORTS.contains(&protocol) => Ports::Range { protocol, first: port, last: port },
        _ => Ports::Protocol { protocol },
    };

    let mut rows = Vec::new();
    for source in incoming(table).filter(|row| row.target.ports.contains(protocol, port)) {
        let mut row = reader.row(source);
        if is_for_all_others(source) && source.target.at.is_all() {
            row.port = name.to_string();
        } else if is_for_all_others(source) && reader.forwards.in_row(source).next().is_some() {
            row.port = reader.detail.text(&Target { ports: name.clone(), ..source.target.clone() });
        }
        rows.push(row);
    }

    if rows.is_empty() {
        let unknown = reader.row_without_clients(name.to_string(), port);
        rows.push(PortRow { clients: NOT_KNOWN.to_owned(), state: PortState::Unknown, ..unknown });
    }

    // A user often asks about a port because a rule for it has no effect, so such rules are shown too.
    let is_idle_rule =
        |row: &PortRow<'_>| row.state == PortState::Idle && row.first_port == Some((protocol, port));
    rows.extend(of(host, table, Detail::Wide).into_iter().filter(is_idle_rule));
    rows
}

/// Keeps at most `limit` rows, and `limit` reasons in each. Returns how many rows and reasons were dropped.
pub(crate) fn shorten(rows: &mut Vec<PortRow<'_>>, limit: usize) -> usize {
    let mut more = rows.len().saturating_sub(limit);

    // A closed port must not take the place of an open one.
    for state in [PortState::Closed, PortState::Idle] {
        while rows.len() > limit
            && let Some(position) = rows.iter().rposition(|row| row.state == state)
        {
            rows.remove(position);
        }
    }
    rows.truncate(limit);

    for row in rows {
        more += row.reasons.len().saturating_sub(limit);
        row.reasons.truncate(limit);
    }
    more
}

/// Whether the access table covers all connections. It does not if it is empty, or if its calculation has reached a limit.
pub(crate) fn is_complete(table: &AccessTable) -> bool {
    !table.rows.is_empty() && !table.unknown.contains(&Unknown::LimitReached)
}

/// Why the table can be wrong, unless the problems of the host already say so.
pub(crate) fn doubts(table: &AccessTable) -> impl Iterator<Item = &Unknown> {
    let is_new = |unknown: &&Unknown| !matches!(unknown, Unknown::SilentHost | Unknown::OtherRules);
    table.unknown.iter().filter(is_new)
}

/// The rows for the addresses of the host, and for the ports that it publishes at other addresses.
pub(super) fn incoming(table: &AccessTable) -> impl Iterator<Item = &AccessRow> {
    table.rows.iter().filter(|row| match row.target.way {
        Way::Incoming => true,
        Way::Forwarded => is_published(row),
        Way::Outgoing => false,
    })
}

pub(super) fn is_of_cluster(host: &HostExposure, row: &AccessRow) -> bool {
    let Ports::Range { protocol: TCP, first, last } = row.target.ports else { return false };
    (first..=last).all(|port| host.exposure.cluster_ports.contains(&port))
}

impl<'a> Reader<'a> {
    fn new(host: &'a HostExposure, table: &'a AccessTable, detail: Detail) -> Reader<'a> {
        let mut rules: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for listed in host.exposure.endpoints.iter().flat_map(|endpoint| &endpoint.rules) {
            rules.entry(&listed.policy).or_default().push(listed);
        }

        let forwards =
            Forwards::new(groups(incoming_rules(&host.exposure).filter(|listed| is_forward(listed))));
        let rest = || incoming(table).filter(|row| is_for_all_others(row));
        let general = rest().flat_map(causes).collect();
        let has_open_rest = rest().any(|row| !row.access.admitted.is_nobody() && !is_published(row));
        let is_unprotected = host.state().is_unprotected();
        Reader { host, table, detail, is_unprotected, rules, forwards, general, has_open_rest }
    }

    /// Whether a row is shown. A closed port that neither a program nor a rule uses is left out, unless all other ports are open: it would
    /// then look like one of them.
    fn is_listed(&self, row: &AccessRow) -> bool {
        // For a forward of a whole address, the row of all other ports already says the same.
        let adds_nothing =
            self.forwards.in_row(row).any(|group| is_whole_address(group[0])) && row.target.program.is_none();

        let is_informative = !is_unused(row) && !adds_nothing;
        is_informative || self.has_open_rest || self.has_own_rule(row)
    }

    fn has_own_rule(&self, row: &AccessRow) -> bool {
        causes(row).any(|cause| is_rule_of_user(cause) && self.is_own(row, cause))
    }

    fn row(&self, row: &'a AccessRow) -> PortRow<'a> {
        let target = &row.target;

        let mut port = self.detail.text(target);
        if target.way == Way::Forwarded && target.at.is_all() {
            port += " to other addresses";
        }

        PortRow {
            port,
            program: self.program(row),
            clients: self.clients(row),
            state: state(row),
            reasons: self.reasons(row),
            is_standard: !self.has_own_rule(row) && self.is_standard(row),
            source: Some(row),
            first_port: None,
            position: match target.ports {
                Ports::Range { first, .. } => first.into(),
                Ports::AllOthers { .. } => u32::MAX,
                _ => 0,
            },
        }
    }

    fn clients(&self, row: &AccessRow) -> String {
        let mut text = self.detail.text(&row.access.admitted);

        // An `allow` beside a port forward can admit further clients, which reach the host itself and not the target.
        if self.forwards.in_row(row).next().is_some() {
            text += &self.remark(row, "not forwarded", |decision| decision.translation.is_none());
        }
        text += &self.remark(row, "only to some targets", |decision| decision.denied_targets > 0);
        text += &self.remark(row, "no replies", |decision| decision.is_one_way);

        match row.access.detour() {
            Some(detour) if row.access.admitted.is_nobody() => self.detail.text(&detour),
            Some(detour) => format!("{text}; {}", self.detail.text(&detour)),
            None => text,
        }
    }

    /// A remark in parentheses, with the admitted clients to which it applies. The text is empty if there are none.
    fn remark(&self, row: &AccessRow, words: &str, applies: fn(&AccessDecision) -> bool) -> String {
        let shares = Vec::from_iter(row.access.passing().filter(|share| applies(&share.decision)));

        if shares.is_empty() {
            String::new()
        } else if shares.len() == row.access.passing().count() {
            format!(" ({words})")
        } else {
            let clients = Peers(shares.iter().flat_map(|share| share.peers.0.clone()).collect());
            format!(" ({words}: {})", self.detail.text(&clients))
        }
    }

    /// Whether a cause belongs to this row, and not to all ports.
    fn is_own(&self, row: &AccessRow, cause: &Cause) -> bool {
        is_for_all_others(row) || !self.general.contains(cause)
    }

    /// Whether every host of this type has the row: see `PortRow::is_standard`.
    fn is_standard(&self, row: &AccessRow) -> bool {
        let is_ping = row.target.ports == Ports::Ping && row.access.admitted.is_anyone();
        let is_needed = causes(row).any(|cause| matches!(cause, Cause::Network | Cause::GuestService));

        // For a whole address, the row of all other ports says the same.
        if self.forwards.in_row(row).next().is_some() {
            return self.forwards.in_row(row).all(|group| is_whole_address(group[0]))
                && (is_of_cluster(self.host, row) || is_ping || (is_needed && row.target.program.is_none()));
        }

        is_of_cluster(self.host, row) || (!row.has_server() && (self.is_unprotected || is_ping || is_needed))
    }

    /// The cell that says what is behind a port: a program, or the target of NAT. It is empty if the host does not know the program.
    fn program(&self, row: &AccessRow) -> String {
        let mut names = BTreeSet::new();
        for translation in row.access.shares.iter().filter_map(|share| share.decision.translation) {
            match (translation.address, translation.port) {
                (Some(_), _) => names.insert("(published)".to_owned()),
                (None, Some(port)) => names.insert(format!("(redirected to {port})")),
                (None, None) => continue,
            };
        }

        // A forward diverts clients from the local program on that port, so the program is named only if some clients still reach it.
        let is_reached =
            names.is_empty() || row.access.passing().any(|share| share.decision.translation.is_none());
        if is_reached && let Some(program) = &row.target.program {
            // On its own host, `ctl` can name more programs than the node.
            let services = self.host.exposure.services.iter().chain(&self.host.exposure.protocols);
            let own = services.filter(|service| row.target.ports.contains(service.protocol, service.port));

            names.extend(own.map(|service| service.process.clone()));
            names.insert(program.clone());
            names.remove("");
        }
        first_names(names, NAMED_MAX)
    }

    /// The reasons of a row: first what admits its clients, and then the rules that keep others out. A default is named only if it closes
    /// the port for all.
    fn reasons(&self, row: &AccessRow) -> Vec<Reason> {
        let access = &row.access;
        if access.admitted.is_nobody() && access.detour().is_some() && !causes(row).any(is_rule_of_user) {
            return vec![Reason::new("the host forwards to the target")];
        }

        let is_published = is_published(row);
        let is_named = |decision: &&AccessDecision| {
            let is_own_deny = is_rule_of_user(&decision.cause) && self.is_own(row, &decision.cause);
            // The clients that a forward does not translate, such as those of the other IP version, do not explain why it is closed.
            let is_for_server = !is_published || decision.translation.is_some();

            decision.passes() || is_own_deny || (access.admitted.is_nobody() && is_for_server)
        };

        // Rules for all clients come first, because the rule beside the word "anyone" must not be one for a few clients.
        let names_clients = |share: &Share| share.peers.0.iter().all(|part| !part.addresses.only.is_empty());
        let mut shares = Vec::from_iter(&access.shares);
        shares.compact_sort_by_key(|share| (!share.decision.passes(), names_clients(share)));

        let mut seen = BTreeSet::new();
        let mut reasons = Vec::new();
        for decision in shares.into_iter().map(|share| &share.decision).filter(is_named) {
            if seen.insert(&decision.cause) {
                reasons.push(self.reason(&row.target.ports, &decision.cause));
            }
        }

        // A forward translates even if something else decides about the connection.
        for group in self.forwards.in_row(row) {
            let reason = Reason::of_rules(group).at(&row.target.ports);
            if reasons.iter().all(|named| (&named.text, named.end) != (&reason.text, reason.end)) {
                reasons.push(reason);
            }
        }
        reasons
    }

    fn reason(&self, ports: &Ports, cause: &Cause) -> Reason {
        match cause {
            Cause::Rule(rule) => match self.listed(rule) {
                group if group.is_empty() => Reason::new(rule),
                group => Reason::of_rules(&group).at(ports),
            },
            Cause::Ssh | Cause::Failsafe => Reason::of_failsafe(self.host, ports, cause),
            Cause::Unprotected if !self.is_unprotected => Reason::new("open until the problems are solved"),
            _ => Reason::new(cause),
        }
    }

    /// The entries in the host's list of rules that belong to a deciding rule. A command that was repeated with `--for` has separate
    /// entries for each expiry time.
    fn listed(&self, rule: &DecidingRule) -> Vec<&'a RuleExposure> {
        let is_meant = |listed: &&RuleExposure| match rule.number {
            Some(number) => listed.number == number,
            None => listed.rule.options().expires.map(|end| end.to_string()) == rule.expires,
        };
        self.rules.get(&rule.policy).into_iter().flatten().copied().filter(is_meant).collect()
    }
}

impl<'a> PortRow<'a> {
    /// The row of the access table behind this row, if it includes this port.
    pub(crate) fn source_with(&self, protocol: u8, port: u16) -> Option<&'a AccessRow> {
        self.source.filter(|source| source.target.ports.contains(protocol, port))
    }

    /// Whether its ports are closed, and no program listens there.
    pub(crate) fn is_unused(&self) -> bool {
        self.source.is_some_and(is_unused)
    }

    /// Whether the row is only about DHCP, IGMP or the DNS of guests.
    pub(crate) fn is_housekeeping(&self) -> bool {
        self.is_standard && self.source.is_some_and(AccessRow::is_housekeeping)
    }

    /// Merges the UDP row `next` into this TCP row if both are open to the same clients by the same rule. Returns whether it has done so.
    fn absorb_udp(&mut self, next: &PortRow<'_>) -> bool {
        let (Some(tcp), Some(udp)) = (self.source, next.source) else { return false };
        let Ports::Range { protocol: TCP, first, last } = tcp.target.ports else { return false };

        let is_pair = udp.target.ports == Ports::Range { protocol: UDP, first, last }
            && tcp.target.at.is_all()
            && udp.target.at.is_all()
            && tcp.access == udp.access
            && self.state == PortState::Open
            && self.reasons.iter().chain(&next.reasons).all(|reason| reason.drops.is_empty())
            && (next.program.is_empty() || next.program == self.program);
        if is_pair {
            self.port = numbers_text(first, last);
        }
        is_pair
    }
}

pub(crate) fn causes(row: &AccessRow) -> impl Iterator<Item = &Cause> {
    row.access.shares.iter().map(|share| &share.decision.cause)
}

/// A range of ports without its protocol.
pub(super) fn numbers_text(first: u16, last: u16) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

fn state(AccessRow { access, .. }: &AccessRow) -> PortState {
    let is_bypassed = access.admitted.is_nobody() && access.detour().is_some();

    if access.passing().any(is_unfiltered) || is_bypassed {
        PortState::Unfiltered
    } else if access.admitted.is_nobody() {
        PortState::Closed
    } else {
        PortState::Open
    }
}

fn is_unused(row: &AccessRow) -> bool {
    state(row) == PortState::Closed && !row.has_server()
}

fn is_for_all_others(row: &AccessRow) -> bool {
    matches!(row.target.ports, Ports::AllOthers { .. })
}

fn is_published(row: &AccessRow) -> bool {
    !row.access.nat_targets().is_empty()
}

fn always_stays_open(row: &AccessRow) -> bool {
    causes(row).all(|cause| matches!(cause, Cause::Ssh | Cause::Failsafe | Cause::Cluster))
}

fn is_unfiltered(share: &Share) -> bool {
    matches!(share.decision.cause, Cause::Unprotected | Cause::Observed | Cause::NotEnforced)
}

fn is_rule_of_user(cause: &Cause) -> bool {
    match cause {
        Cause::Rule(rule) => Author::of(&rule.policy) != Author::Protect,
        _ => *cause == Cause::ManyRules,
    }
}
