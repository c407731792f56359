//! The plan that `--impact` prints is the difference between the tables before and after the command has really run.

use appliance_analysis::access::{Access, AccessChange, AccessDecision, ChangedRow, Connection};
use appliance_resources::packet::{ECHO_REQUEST, ICMP, TCP};
use serde_json::Value;

use super::table::Tables;
use crate::coverage::Coverage;
use crate::facts::Facts;
use crate::model::Model;
use crate::names::{HOSTS, OFFICE, WEB};
use crate::observed::packet;
use crate::verdicts::Probe;

/// Ping, VRRP and a port that no command names. The model has none of them, but rules for `any` and protections change them.
const FURTHER_SERVICES: [(u8, u16); 3] = [(ICMP, ECHO_REQUEST as u16), (112, 0), (TCP, 9_000)];

/// The model and the tables at one moment.
pub(crate) struct State {
    pub(crate) model: Model,
    pub(crate) tables: Tables,
}

pub(crate) fn check(
    plan: Option<&Value>,
    before: &State,
    after: &State,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let change = read(plan, &after.model)?;
    let states = [before, after].map(|state| (&state.model, state.model.in_force()));

    for probe in after.model.probes() {
        if !states.iter().all(|(model, facts)| is_comparable(model, facts, probe)) {
            continue;
        }

        let packet = packet(&probe);
        let mut connections = vec![Connection::of(&packet)];
        if probe.other == OFFICE && probe.port == WEB {
            connections
                .extend(FURTHER_SERVICES.map(|service| with_service(Connection::of(&packet), service)));
        }

        for connection in connections {
            let groups =
                change.groups.iter().filter(|group| group.hosts.iter().any(|host| host == probe.host));
            let rows = groups.flat_map(|group| &group.rows);
            let rows = Vec::from_iter(rows.filter(|row| row.target.may_contain(&connection)));

            let [Some((_, earlier)), Some((_, later))] =
                [before, after].map(|state| state.tables[probe.host].decision_for(&connection))
            else {
                return Err(format!("a table of {} lacks {connection:?}", probe.host));
            };
            let [earlier, later] = [&earlier.decision, &later.decision];
            if let Some(fault) = fault_of(&rows, &connection, earlier, later) {
                let rows = Vec::from_iter(
                    rows.iter().map(|row| format!("{:#}: {:#} -> {:#}", row.target, row.before, row.after)),
                );
                return Err(format!(
                    "{fault}: {connection:?} at {} goes from {earlier:?} to {later:?}, but the plan has {rows:?}",
                    probe.host
                ));
            }

            if !earlier.has_effect_of(later) {
                coverage.add_shown(
                    "plan",
                    states.iter().flat_map(|(model, facts)| model.situations(facts, probe)),
                );
            }
        }
    }
    Ok(())
}

/// The simulated hosts answer no question, and the plan must say so for each host that it lists.
fn read(plan: Option<&Value>, model: &Model) -> Result<AccessChange, String> {
    let Some(plan) = plan else { return Ok(AccessChange::default()) };
    let change: AccessChange = serde_json::from_value(plan["change"].clone())
        .map_err(|error| format!("the node has sent no plan: {error}"))?;

    for group in &change.groups {
        let doubts = plan["unknown"].to_string();
        let mut members = group.hosts.iter().filter(|host| model.members.contains_key(host.as_str()));
        if group.unknown.is_empty() && !members.all(|host| doubts.contains(host)) {
            return Err(format!("the plan does not say that {:?} have not answered", group.hosts));
        }
    }
    Ok(change)
}

/// A table leaves out the blocks, and a plan lacks the local rules of a silent host.
fn is_comparable(model: &Model, facts: &Facts, probe: Probe) -> bool {
    model.is_known_to_node(facts, probe)
        && model.decide(facts, probe).1 != "blocked"
        && (probe.host != HOSTS[0] || model.local.is_empty())
}

fn with_service(mut connection: Connection<'_>, (protocol, port): (u8, u16)) -> Connection<'_> {
    connection.protocol = protocol;
    connection.server.set_port(port);
    if protocol != TCP {
        connection.client.set_port(0);
    }
    connection
}

/// Rows may overlap, as in a table. Then each of them must be right.
fn fault_of(
    rows: &[&ChangedRow],
    connection: &Connection<'_>,
    earlier: &AccessDecision,
    later: &AccessDecision,
) -> Option<&'static str> {
    if rows.is_empty() {
        return (!earlier.has_effect_of(later)).then_some("a plan lacks a change");
    }

    rows.iter().find_map(|row| fault_of_row(row, connection, earlier, later))
}

fn fault_of_row(
    row: &ChangedRow,
    connection: &Connection<'_>,
    earlier: &AccessDecision,
    later: &AccessDecision,
) -> Option<&'static str> {
    let agrees = |access: &Access, expected: &AccessDecision| {
        access.share_of(connection).is_some_and(|share| share.decision.has_effect_of(expected))
            && connection.is_with(&access.admitted) == Some(expected.passes())
    };
    let is_rerouted = earlier.passes() && later.passes() && earlier.translation != later.translation;

    if !agrees(&row.before, earlier) {
        Some("a plan differs from the table before the command")
    } else if !agrees(&row.after, later) {
        Some("a plan differs from the table after the command")
    } else if connection.is_with(&row.gained) != Some(!earlier.passes() && later.passes()) {
        Some("a plan is wrong about who gains access")
    } else if !is_rerouted && connection.is_with(&row.lost) != Some(earlier.passes() && !later.passes()) {
        Some("a plan is wrong about who loses access")
    } else {
        None
    }
}
