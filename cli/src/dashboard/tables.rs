//! Renders the port tables and the plans in a node's response for the web page. It uses the wording of the terminal, so that the page needs
//! none of its own.
//!
//! The rendered text goes into a new field `shown`, and the raw data from which it was made is removed.

use appliance_analysis::access::{AccessTable, Unknown};
use appliance_analysis::exposure::HostExposure;
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::queries::impact::ImpactStatus;
use appliance_resources::Message;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::facts;
use crate::facts::clock::Clock;
use crate::facts::detail::Detail;
use crate::facts::open_ports::{OpenPorts, PORTS_MAX};
use crate::facts::port_rows::{self, PortRow, PortState};
use crate::facts::reason::{Reason, dropped};
use crate::facts::service_lines::ServiceLines;
use crate::response::decode;
use crate::views::status::{defaults, forwarding_note};

const ROWS_MAX: usize = 100;

/// Completes each host in the status of an Exposure.
pub(super) fn add_ports(status: &mut Value) {
    let Ok(exposure) = decode::<ExposureStatus>(status) else { return };

    for (position, host) in exposure.hosts.iter().enumerate() {
        status["hosts"][position]["shown"] = ports(host);
        status["hosts"][position]["access"].take();
    }
}

/// Completes the status of an Impact.
pub(super) fn add_plan(status: &mut Value) {
    add_plan_without(status, None);
}

/// Like `add_plan`, but the plan leaves out `host`.
pub(super) fn add_plan_without(status: &mut Value, host: Option<&String>) {
    let Ok(ImpactStatus { mut plan, .. }) = decode(status) else { return };

    plan.change.groups.retain_mut(|group| {
        group.hosts.retain(|name| Some(name) != host);
        !group.hosts.is_empty()
    });
    status["shown"] = json!({"tables": facts::plan::tables(&plan, Detail::Short)});
    status["plan"].take();
}

fn ports(host: &HostExposure) -> Value {
    let faults = ServiceLines { exposure: &host.exposure, limit: PORTS_MAX }.faults();
    let forwarding = forwarding_note(host, |limit| limit);
    let notes = faults
        .iter()
        .chain(&forwarding)
        .map(|fact| Message::from(format!("{}: ", fact.title)).then(&fact.text));

    let empty = AccessTable::default();
    let table = host.access.as_ref().unwrap_or(&empty);
    let OpenPorts { state, to_anyone, to_some } = OpenPorts::of(host, PORTS_MAX);

    let mut rows = port_rows::of(host, table, Detail::Short);
    rows.retain(|row| !row.is_housekeeping());
    let more = port_rows::shorten(&mut rows, ROWS_MAX);

    let summary = json!({"toAnyone": to_anyone, "toSome": to_some});
    json!({
        "defaults": defaults(host).map(|(direction, text, _)| json!({"direction": direction, "text": text})),
        "rows": Vec::from_iter(rows.iter().map(row)),
        "moreRows": more,
        "summary": (state != PortState::Unknown).then_some(summary),
        "unknown": Vec::from_iter(table.unknown.iter().map(Unknown::to_string)),
        "notes": Vec::from_iter(notes),
        "problems": facts::host::all_problems(host),
    })
}

fn row(PortRow { port, program, clients, state, reasons, .. }: &PortRow<'_>) -> Value {
    let reasons = Vec::from_iter(reasons.iter().map(reason));
    json!({"port": port, "program": program, "clients": clients, "state": state, "reasons": reasons})
}

fn reason(reason: &Reason) -> Value {
    let mut remarks =
        Vec::from_iter(reason.end.map(|end| Clock::relative(OffsetDateTime::now_utc()).ending(end)));
    remarks.extend(reason.problem.clone());
    remarks.extend(dropped(&reason.drops));

    json!({"text": reason.text, "isCommand": reason.is_command, "remark": remarks.join(", ")})
}
