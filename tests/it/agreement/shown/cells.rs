//! Reads the cells of `status` and of a plan: which connections a row is about, and which peers it admits.

use std::net::IpAddr;

use appliance_tests::typical_hosts::Site;
use appliance_tests::typical_hosts::probes::{Direction, Hop, Probe};

use super::table::Line;
use super::words::{Reading, any, has_address, has_service};
use crate::agreement::rule::has_interface;

pub(super) const OTHER_PORTS: &str = "all other ports";

/// The lines whose column PORT names the probe. If there are none, those for all other ports count.
pub(super) fn lines_for<'a>(
    site: &Site,
    lines: &'a [Line<'a>],
    probe: &Probe,
    hop: &Hop,
) -> Result<Vec<&'a Line<'a>>, String> {
    let mut own = Vec::new();
    let mut others = Vec::new();
    for line in lines {
        let target = line.cell("PORT");
        if is_target(site, target, probe, hop)? {
            if target.contains(OTHER_PORTS) { others.push(line) } else { own.push(line) }
        }
    }
    Ok(if own.is_empty() { others } else { own })
}

/// Reads a cell such as `role=web (2 hosts); anyone except 10.0.0.9 on wg0 (limit 6/30s)`.
pub(super) fn admits(site: &Site, cell: &str, hop: &Hop) -> Reading {
    if let Some((rest, gained)) = cell.split_once(", with ") {
        return Ok(admits(site, rest, hop)? || admits(site, gained, hop)?);
    }
    if let Some((rest, lost)) = cell.split_once(", without ") {
        return Ok(admits(site, rest, hop)? && !admits(site, lost, hop)?);
    }
    // Those clients connect to another address than the probe does.
    if let Some((rest, _)) = cell.split_once("by a route to the target: ") {
        return any(rest.strip_suffix("; "), |admitted| admits(site, admitted, hop));
    }

    let peer = if hop.direction == Direction::Outgoing { hop.destination } else { hop.source };

    any(without_remarks(cell).split("; "), |part| {
        // The probes come from ephemeral ports, which no rule tells apart.
        let (part, source_ports) = split(part, " from port ");
        let (addresses, interfaces) = split(part, " on ");

        Ok(contains(site, addresses, peer)?
            && is_among(interfaces, hop.arriving.or(hop.leaving))?
            && source_ports.is_none_or(|ports| ports.ends_with("-65535")))
    })
}

/// Reads a cell such as `53/udp at 10.0.0.1` or `forwarded: all ports to 10.1.0.0/24 out on lan0`.
pub(super) fn is_target(site: &Site, cell: &str, probe: &Probe, hop: &Hop) -> Reading {
    let (direction, preposition, address, cell) = match cell.split_once(' ') {
        Some(("outgoing:", rest)) => (Direction::Outgoing, " from ", hop.source, rest),
        Some(("forwarded:", rest)) => (Direction::Forwarded, " to ", probe.destination, rest),
        _ => (Direction::Incoming, " at ", probe.destination, cell),
    };
    if direction != hop.direction {
        return Ok(false);
    }

    let (cell, exceptions) = split(cell, " (not ");
    let (cell, interfaces) = split(cell, " out on ");
    let (ports, addresses) = split(cell, preposition);
    let lists =
        |list: &str| any(list.trim_end_matches(')').split(", "), |word| has_service(word, probe.service));

    Ok((["all ports", OTHER_PORTS].contains(&ports) || lists(ports)?)
        && !any(exceptions, lists)?
        && is_among(interfaces, hop.leaving)?
        && contains(site, &without_remarks(addresses.unwrap_or("any address")), address)?)
}

fn contains(site: &Site, addresses: &str, address: IpAddr) -> Reading {
    let (meant, exceptions) = split(addresses, " except ");
    let lists = |list: &str| any(list.split(", "), |item| has_address(site, item, address));

    Ok(lists(meant)? && !any(exceptions, lists)?)
}

fn is_among(interfaces: Option<&str>, actual: Option<&str>) -> Reading {
    let Some(list) = interfaces else { return Ok(true) };

    any(list.split(", "), |name| {
        if name.contains(' ') { Err(name.to_owned()) } else { Ok(has_interface(Some(name), actual)) }
    })
}

fn split<'a>(text: &'a str, separator: &str) -> (&'a str, Option<&'a str>) {
    text.split_once(separator).map_or((text, None), |(start, end)| (start, Some(end)))
}

/// Removes the parts in parentheses, the innermost first.
pub(super) fn without_remarks(cell: &str) -> String {
    let mut text = cell.to_owned();
    while let Some(start) = text.rfind(" (")
        && let Some(length) = text[start..].find(')')
    {
        text.replace_range(start..=start + length, "");
    }
    text
}
