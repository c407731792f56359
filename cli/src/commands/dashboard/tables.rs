//! Turns the tables and plans of a node into the words of the terminal, so that the page has no wording of its own.
//!
//! The words go into a field `shown`, and replace the data from which they are made.

use appliance_analysis::access::AccessTable;
use appliance_analysis::exposure::HostExposure;
use appliance_protocol::enforcement::LaggingHost;
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::queries::impact::ImpactStatus;
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::facts::open_ports::{OpenPorts, PORTS_MAX};
use crate::facts::port_rows::{self, PortRow};
use crate::facts::reason::{Reason, dropped};
use crate::facts::service_lines::ServiceLines;
use crate::views::words::ending;
use crate::{facts, output};

const ROWS_MAX: usize = 100;

/// Completes each host in the status of an Exposure.
pub(super) fn add_ports(status: &mut Value) {
    let Ok(exposure) = ExposureStatus::deserialize(&*status) else { return };

    for (position, host) in exposure.hosts.iter().enumerate() {
        status["hosts"][position]["shown"] = ports(host);
        status["hosts"][position]["access"].take();
    }
}

/// Completes the status of an Impact. An older node sends no plan, so the page gets the text of a pipe.
pub(super) fn add_plan(status: &mut Value) {
    let Ok(impact) = ImpactStatus::deserialize(&*status) else { return };

    status["shown"] = match &impact.plan {
        Some(plan) => json!({"tables": facts::plan::tables(plan, false), "text": ""}),
        None => json!({"tables": [], "text": output::impact::render(&impact)}),
    };
    status["plan"].take();
}

/// Completes the status of a Trace with a sentence about the hosts on the way that do not enforce the current rules.
pub(super) fn add_lagging(status: &mut Value) {
    let Ok(hosts) = Vec::<LaggingHost>::deserialize(&status["lagging"]) else { return };

    status["shown"] = json!(facts::trace::not_enforced(&hosts));
    status["lagging"].take();
}

fn ports(host: &HostExposure) -> Value {
    let mut notes = match &host.access {
        Some(table) => port_rows::doubts(table).map(|doubt| format!("Unknown: {doubt}")).collect(),
        None => vec!["The node is too old to tell who can reach these ports.".to_owned()],
    };
    let faults = ServiceLines { exposure: &host.exposure, limit: PORTS_MAX }.faults();
    notes.extend(faults.iter().map(|fact| format!("{}: {}", fact.kind.title(), fact.text.for_people())));

    let empty = AccessTable::default();
    let table = host.access.as_ref().unwrap_or(&empty);
    let OpenPorts { to_anyone, to_some, .. } = OpenPorts::of(host, PORTS_MAX);

    let mut rows = port_rows::of(host, table, false);
    rows.retain(|row| !row.is_housekeeping());
    let more = port_rows::shorten(&mut rows, ROWS_MAX);

    let rows = Vec::from_iter(rows.iter().map(row));
    json!({"rows": rows, "moreRows": more, "notes": notes, "toAnyone": to_anyone, "toSome": to_some})
}

fn row(PortRow { port, program, clients, state, reasons, .. }: &PortRow<'_>) -> Value {
    let reasons = Vec::from_iter(reasons.iter().map(reason));
    json!({"port": port, "program": program, "clients": clients, "state": state, "reasons": reasons})
}

fn reason(reason: &Reason) -> Value {
    let mut remarks = Vec::from_iter(reason.end.map(|end| ending(end, OffsetDateTime::now_utc().into())));
    remarks.extend(reason.problem.clone());
    remarks.extend(dropped(&reason.drops));

    json!({"text": reason.text, "isCommand": reason.is_command, "remark": remarks.join(", ")})
}
