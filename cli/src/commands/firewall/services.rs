//! `services`: lists the service names, such as `ssh`, that `allow` and `deny` accept on this machine, with their ports. It needs no node.

use appliance_planner::ports::Ports;
use appliance_resources::Message;
use serde_json::json;

use crate::args::firewall::ListServices;
use crate::environment::Environment;
use crate::exit::{CommandError, ExitStatus};
use crate::services::{self, Services};
use crate::views::page::{INDENT, Page};
use crate::views::screen::{Screen, Tone};
use crate::views::table::plain;

/// What one name stands for.
struct Row<'a> {
    name: &'a str,
    /// Empty if a command cannot use the name.
    ports: Vec<Ports>,
    source: String,
    notes: Vec<String>,
}

pub(crate) fn run(args: &ListServices, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let services = Services::of_this_machine();
    let is_list = args.names.is_empty();
    let names = if is_list { services.names() } else { args.names.iter().map(String::as_str).collect() };

    let mut rows = Vec::new();
    for name in names {
        let source = services.source(name).unwrap_or_default();
        rows.push(match services.resolve(&[name.to_owned()]) {
            Ok(resolved) => Row { name, ports: resolved.ports, source, notes: resolved.notes },
            Err(why) if is_list => Row { name, ports: Vec::new(), source, notes: vec![why.to_string()] },
            Err(why) => return Err(why.into()),
        });
    }

    if is_list {
        // The list warns once of the files that could not be read, instead of in each row.
        for unread in services.unread() {
            env.console.warn(unread);
        }
        for row in &mut rows {
            row.notes.retain(|note| !services.unread().contains(note));
        }
    }

    let format = args.format.output;
    env.console.print(
        format,
        || json!({"services": Vec::from_iter(rows.iter().map(Row::data))}),
        |screen| view(screen, &rows, !is_list || format.is_wide()),
    );
    Ok(ExitStatus::Success)
}

impl Row<'_> {
    fn port_list(&self) -> String {
        if self.ports.is_empty() { "-".to_owned() } else { services::list(&self.ports) }
    }

    fn data(&self) -> serde_json::Value {
        let ports = Vec::from_iter(self.ports.iter().map(Ports::to_string));
        json!({"name": self.name, "ports": ports, "source": self.source, "notes": self.notes})
    }
}

/// The table. Without `has_details`, it has no sources, and only marks the names that have notes.
fn view(screen: Screen, rows: &[Row<'_>], has_details: bool) -> Page {
    let mut page = Page::new(screen);
    let mut cells = Vec::new();
    for row in rows {
        let ports = row.port_list().replace(',', ", ");
        cells.push(if has_details {
            vec![plain(row.name), plain(ports), plain(&row.source)]
        } else {
            vec![plain(row.name), plain(if row.notes.is_empty() { ports } else { ports + " (note)" })]
        });
    }
    page.table(if has_details { &["NAME", "PORTS", "SOURCE"] } else { &["NAME", "PORTS"] }, &cells);

    page.separate();
    if has_details {
        for note in rows.iter().flat_map(|row| &row.notes) {
            page.message(INDENT, format!("Note: {note}"), Tone::Warning);
        }
    } else {
        page.message(INDENT, "The names in /etc/services work too.", Tone::Faint);
        let advice = Message::from("For the source and the notes of a name: ").ctl("services NAME");
        page.message(INDENT, advice, Tone::Faint);
    }
    page
}
