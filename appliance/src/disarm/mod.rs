//! The emergency commands: `appliance disarm` opens all ports of this host for a limited time, and `appliance arm` ends that time early.
//!
//! The commands change only the kernel (`appliance_dataplane::disarm`), so they work even if the node, its store or the disk has failed.
//! Only root on the host can run them. There is no API for this, because stolen credentials of the cluster must not open a host.

pub(crate) mod args;
mod record;

use std::time::Duration;

use appliance_cluster::host;
use appliance_dataplane::TABLE;
use appliance_dataplane::disarm::Firewall;
use appliance_dataplane::report::format_time;
use appliance_resources::DisarmSpec;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::disarm::args::{ArmArgs, DisarmArgs};
use crate::terminal::{CommandError, Terminal, check_root};

/// Opens this host. Everything that can fail because of the disk is done afterwards.
pub(crate) fn disarm(args: DisarmArgs, terminal: &mut Terminal) -> Result<Value, CommandError> {
    let firewall = open_firewall()?;
    let name = match args.yes_open {
        Some(name) => name,
        None => ask_for_name(args.duration, terminal)?,
    };
    if name != host::name() {
        let message =
            format!("this host is not \"{name}\"; nothing was changed. Use the name that `hostname` prints");
        return Err(message.into());
    }

    firewall.disarm(args.duration)?;
    let ends = format_time(OffsetDateTime::now_utc() + args.duration);
    terminal.print(format!("{name} is open until {ends}. To close it now, run `appliance arm`."));
    warn_of_other_tables(&firewall, terminal);
    record(&record::new("disarm", Some(ends.clone()), args.reason), args.data_dir, terminal);
    Ok(json!({"changed": true, "until": ends}))
}

/// Closes this host.
pub(crate) fn arm(args: ArmArgs, terminal: &mut Terminal) -> Result<Value, CommandError> {
    if !open_firewall()?.arm()? {
        terminal.print("This host was not disarmed. Its rules are in force.");
        return Ok(json!({"changed": false}));
    }
    terminal
        .print("The rules of this host are in force again. Connections that were opened meanwhile continue.");
    record(&record::new("arm", None, String::new()), args.data_dir, terminal);
    Ok(json!({"changed": true}))
}

fn open_firewall() -> Result<Firewall, CommandError> {
    check_root()?;
    Ok(Firewall::open(TABLE)?)
}

/// Asks the operator to type the host's name. The prompt does not show the name, so that an operator in the wrong terminal notices it.
fn ask_for_name(duration: Duration, terminal: &Terminal) -> Result<String, CommandError> {
    let minutes = duration.as_secs().div_ceil(60);
    terminal
        .ask(&format!(
            "This opens all ports of this host for {minutes} min. Type the name of this host to continue: "
        ))
        .ok_or_else(|| {
            "there is no terminal to ask for the host name; in scripts, add --yes-open HOSTNAME".into()
        })
}

fn record(record: &DisarmSpec, data_dir: Option<String>, terminal: &mut Terminal) {
    if let Err(problem) = record::write(record, data_dir) {
        terminal.warn(&problem);
    }
}

fn warn_of_other_tables(firewall: &Firewall, terminal: &mut Terminal) {
    match firewall.other_tables_that_drop() {
        Ok(tables) if tables.is_empty() => {}
        Ok(tables) => {
            let tables = tables.into_iter().collect::<Vec<_>>().join(", ");
            terminal.warn(&format!(
                "other tables of this host drop packets, and this command cannot change that: {tables}"
            ));
        }
        Err(error) => {
            terminal.warn(&format!("cannot find out whether other tables of this host drop packets: {error}"))
        }
    }
}
