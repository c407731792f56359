//! `status ADDRESS`.

use std::net::IpAddr;

use appliance_analysis::blocked_address::MatchingBlock;
use appliance_protocol::queries::exposure::AddressStatus;
use appliance_resources::expiry::Time;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::yaml;
use serde_json::json;

use crate::args::cluster::OutputFormat;
use crate::client::Client;
use crate::client::route::Query;
use crate::commands::stored;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::output::{self, printable};
use crate::response::decode;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};
use crate::views::words::{ending, since};

pub(super) async fn print(
    env: &mut Environment,
    client: &Client,
    address: IpAddr,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let is_view =
        env.console.screen().is_some() && !matches!(format, OutputFormat::Json | OutputFormat::Yaml);
    let parameters = if is_view { "view=true" } else { "" };
    let status = stored::query(client, Query::Exposures, parameters, json!({"address": address})).await?;

    match (format, env.console.screen()) {
        (OutputFormat::Json, _) => env.console.out(&output::json::render(&status)),
        (OutputFormat::Yaml, _) => env.console.out(&yaml::write(&status)),
        (_, Some(screen)) => env.console.show(view(screen, &decode(&status)?, env.now.into())),
        (_, None) => {
            let status: AddressStatus = decode(&status)?;
            env.console.out(&describe(&status));
            status.remarks.obstacles.into_iter().for_each(|obstacle| env.console.warn(obstacle));
            status.remarks.block_gap.into_iter().for_each(|gap| env.console.warn(gap));
        }
    }
    Ok(())
}

fn view(screen: Screen, AddressStatus { verdict, notes, remarks }: &AddressStatus, now: Time) -> Page {
    let mut page = Page::new(screen);
    let end = |end: &Option<String>| Some(ending(end.as_ref()?.parse().ok()?, now));

    let (mark, state) = match (verdict.blocked, remarks.obstacles.is_empty()) {
        (true, _) if remarks.block_gap.is_some() => (Mark::Attention, "blocked, but not within a bridge"),
        (true, _) => (Mark::Bad, "blocked"),
        (false, true) => (Mark::Done, "not blocked"),
        (false, false) => {
            (Mark::Attention, "not blocked by your rules, but some of its connections are dropped")
        }
    };
    page.paragraph(0, &[page.mark(mark), Span::new(format!("{} is {state}", verdict.address), Tone::Strong)]);

    for block in &verdict.blocks {
        let mut details = Vec::from_iter(end(&block.expires));
        match &block.change {
            Some(change) => {
                details.push(format!(
                    "by {} in change {}, {}",
                    change.author,
                    change.revision,
                    since(&change.time, now)
                ));
                details.extend((!change.reason.is_empty()).then(|| format!("\"{}\"", change.reason)));
            }
            None => details.push("on trial".to_owned()),
        }
        page.paragraph(
            INDENT,
            &[Span::plain(what(block)), Span::new(format!(" ({})", details.join(", ")), Tone::Faint)],
        );
    }
    for obstacle in &remarks.obstacles {
        page.message(INDENT, obstacle, Tone::Plain);
    }
    if let Some(gap) = &remarks.block_gap {
        page.message(INDENT, format!("Warning: {gap}."), Tone::Warning);
    }
    for note in notes {
        page.message(INDENT, note, Tone::Plain);
    }
    if !remarks.unchecked_hosts.is_empty() {
        let hosts = first_names(&remarks.unchecked_hosts, NAMED_MAX);
        page.message(INDENT, format!("The bans of other programs on {hosts} are not known."), Tone::Warning);
    }
    page
}

fn describe(AddressStatus { verdict, notes, .. }: &AddressStatus) -> String {
    let address = &verdict.address;
    let mut lines = vec![if verdict.blocked {
        format!("{address} is blocked {}.", until(verdict.expires.as_deref()))
    } else {
        format!("{address} is not blocked.")
    }];
    lines.extend(verdict.blocks.iter().map(cause));
    lines.extend(notes.iter().cloned());
    lines.iter().map(|line| format!("{}\n", printable(line))).collect()
}

fn what(MatchingBlock { net, list, owner, host, .. }: &MatchingBlock) -> String {
    let place = host.as_ref().map(|host| format!(", only on {host}")).unwrap_or_default();

    match (list, owner) {
        (Some(list), _) => format!("{net} is in the list {list}{place}"),
        (None, Some(owner)) => format!("{net} is banned by {owner}{place}"),
        (None, None) => format!("{net} has a block{place}"),
    }
}

fn cause(block: &MatchingBlock) -> String {
    let MatchingBlock { expires, change, .. } = block;
    let what = what(block);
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
