//! `status ADDRESS`: shows whether an IP address is blocked, by which blocks, lists or bans, and until when. It also names other programs
//! that drop the connections of the address.

use std::net::IpAddr;

use appliance_analysis::blocked_address::MatchingBlock;
use appliance_protocol::queries::exposure::{AddressStatus, ExposureFlags, ExposureRequest};
use appliance_protocol::request::Request;
use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use crate::client::Client;
use crate::commands::stored;
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::exit::CommandError;
use crate::facts::clock::Clock;
use crate::response::decode;
use crate::views::page::{INDENT, Page, Span};
use crate::views::screen::{Mark, Screen, Tone};

pub(super) async fn print(
    env: &mut Environment,
    client: &Client,
    address: IpAddr,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let flags = ExposureFlags { view: true, ..ExposureFlags::default() };
    let request = ExposureRequest::of_address(address, flags);
    let response = stored::query(client, &request.with_json_response()).await?;

    let (status, clock) = (decode(&response)?, env.clock());
    env.console.print(format, || response, |screen| view(screen, &status, clock));
    Ok(())
}

fn view(screen: Screen, status: &AddressStatus, clock: Clock) -> Page {
    let AddressStatus { verdict, notes, note_parts, remarks, .. } = status;
    let mut page = Page::new(screen);
    let end = |end: &Option<String>| Some(clock.ending(end.as_ref()?.parse().ok()?));

    let (mark, state) = match (verdict.blocked, remarks.obstacles.is_empty()) {
        (true, _) if remarks.block_gap.is_some() => {
            (Mark::Attention, "blocked, but it can pass within a bridge")
        }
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
                    clock.since(&change.time)
                ));
                if !change.reason.is_empty() {
                    details.push(format!("\"{}\"", change.reason));
                }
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
    for note in Message::all_received(note_parts, notes) {
        page.message(INDENT, note, Tone::Plain);
    }
    if !remarks.unchecked_hosts.is_empty() {
        let hosts = first_names(&remarks.unchecked_hosts, NAMED_MAX);
        page.message(
            INDENT,
            format!("The blocks of other programs on {hosts} are not known."),
            Tone::Warning,
        );
    }
    page
}

/// Says where a block comes from, as in `192.0.2.0/24 is in the list spam`.
fn what(MatchingBlock { net, list, owner, host, .. }: &MatchingBlock) -> String {
    let place = host.as_ref().map(|host| format!(", only on {host}")).unwrap_or_default();

    match (list, owner) {
        (Some(list), _) => format!("{net} is in the list {list}{place}"),
        (None, Some(owner)) => format!("{net} is blocked by {owner}{place}"),
        (None, None) => format!("{net} has a block{place}"),
    }
}
