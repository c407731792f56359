//! `status ADDRESS`.

use std::net::IpAddr;

use appliance_analysis::blocked_address::{BlockedAddress, Cause};
use appliance_resources::yaml;
use serde_json::json;

use super::stored;
use crate::args::cluster::OutputFormat;
use crate::client::Client;
use crate::exit::CommandError;
use crate::output::{self, printable};
use crate::response::decode;

pub(super) async fn text(
    client: &Client,
    address: IpAddr,
    format: OutputFormat,
) -> Result<String, CommandError> {
    let status = stored::query(client, "exposures", json!({"address": address})).await?;
    Ok(match format {
        OutputFormat::Json => output::json::render(&status),
        OutputFormat::Yaml => yaml::write(&status),
        _ => describe(&decode(&status)?),
    })
}

fn describe(status: &BlockedAddress) -> String {
    let address = &status.address;
    let mut lines = vec![if status.blocked {
        format!("{address} is blocked {}.", until(status.expires.as_deref()))
    } else {
        format!("{address} is not blocked.")
    }];
    lines.extend(status.blocks.iter().map(cause));
    lines.extend(status.notes.iter().cloned());
    lines.iter().map(|line| format!("{}\n", printable(line))).collect()
}

fn cause(block: &Cause) -> String {
    let Cause { name: _, net, list, owner, expires, change } = block;
    let what = match (list, owner) {
        (Some(list), _) => format!("{net} is in the list {list}"),
        (None, Some(owner)) => format!("{net} is banned by {owner}"),
        (None, None) => format!("{net} has a block"),
    };
    let origin = match change {
        Some(change) if change.reason.is_empty() => {
            format!("revision {}, {}, {}", change.revision, change.author, change.time)
        }
        Some(change) => {
            format!("revision {}, {}, {}: {}", change.revision, change.author, change.time, change.reason)
        }
        None => "on trial".to_owned(),
    };
    format!("  {what}, {} ({origin})", until(expires.as_deref()))
}

fn until(end: Option<&str>) -> String {
    end.map_or_else(|| "without an end".to_owned(), |end| format!("until {end}"))
}
