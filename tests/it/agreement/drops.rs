//! `drops` counts each lost packet, on the host and with the rule that a trace names, and no packet that has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use appliance_tests::eventually::TIMEOUT;
use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::probes::Probe;
use ipnet::IpNet;
use serde_json::{Value, json};

use super::findings::{Disagreement, disagreement};
use super::queries::{Queries, items};
use super::round::{Packet, Round};
use super::trace;

/// The `allow` commands that `drops` has printed, each with a probe that it is meant to admit.
pub(super) type Remedies = BTreeMap<String, Probe>;

/// The fields that tell the rows of a listing apart.
const KEY: [&str; 10] =
    ["host", "direction", "source", "destination", "protocol", "port", "tier", "policy", "rule", "check"];

/// The kernel collects samples for 100 ms. This is the time in which a row that must not appear can do so.
const SAMPLE_DELAY: Duration = Duration::from_millis(150);

const DENY: &str = "Deny";
const WOULD_DENY: &str = "WouldDeny";

/// The rows for one probe by their key, and the number of all packets for which its hosts had no memory.
#[derive(Default)]
struct Listing {
    flows: BTreeMap<String, Value>,
    omitted: u64,
}

/// Sends the packets again, and compares the listings before and after that. Leaves only the packets that disagree in the list.
pub(super) fn check(
    round: &Round<'_>,
    queries: &Queries,
    packets: &mut Vec<Packet<'_>>,
    remedies: &mut Remedies,
) -> Vec<Disagreement> {
    check_new_flows(round, queries, packets, DENY, |packet, flows| match flows {
        [] if packet.passes() => None,
        [] => Some("drops lacks a lost packet"),
        _ if packet.passes() => Some("drops lists a packet that passes"),
        [flow] if !has_rule_of_trace(round, queries, packet.probe, flow) => {
            Some("drops names another host or rule than trace")
        }
        [flow] if flow["allowedNow"] == true => Some("drops calls a lost packet allowed now"),
        [flow] => {
            if let Some(rule) = flow["remedy"].as_str().and_then(|text| text.strip_prefix("appliance allow "))
            {
                remedies.insert(format!("allow {}", rule.replace('\'', "")), packet.probe.clone());
            }
            None
        }
        _ => Some("drops lists one packet twice"),
    })
}

/// The same for packets that a host has denied until it was observed.
pub(super) fn check_observed(round: &Round<'_>, packets: &mut Vec<Packet<'_>>) -> Vec<Disagreement> {
    check_new_flows(round, round.node, packets, WOULD_DENY, |_, flows| {
        flows.is_empty().then_some("drops lacks what an observed host would deny")
    })
}

/// Calls `find_fault` with the rows of each packet whose count rises when it is sent.
fn check_new_flows(
    round: &Round<'_>,
    queries: &Queries,
    packets: &mut Vec<Packet<'_>>,
    verdict: &str,
    mut find_fault: impl FnMut(&Packet<'_>, &[Value]) -> Option<&'static str>,
) -> Vec<Disagreement> {
    // Two packets of one client can have the same row.
    let mut clients = BTreeSet::new();
    packets.retain(|packet| {
        clients.insert((packet.probe.source(), packet.probe.service.protocol(packet.probe.family)))
    });
    let start = Instant::now();
    let listings: Vec<_> = packets.iter().map(|packet| list(queries, packet.probe, verdict, start)).collect();
    round.site.send(packets.iter().map(|packet| packet.probe));
    thread::sleep(SAMPLE_DELAY);

    let mut found = Vec::new();
    for (packet, before) in std::mem::take(packets).into_iter().zip(listings) {
        match before.and_then(|before| wait_for_growth(queries, &packet, verdict, start, &before)) {
            // The probes can fill the memory for one minute. The host must then count the packet as missing.
            Ok(Listing { flows, omitted: 1.. }) if flows.is_empty() => continue,
            Ok(growth) => {
                let flows = Vec::from_iter(growth.flows.into_values());
                let Some(kind) = find_fault(&packet, &flows) else { continue };
                found.push(disagreement(kind, format!("{}: {}", packet.probe, json!(flows))));
            }
            Err(error) => found.push(disagreement("drops fails", error)),
        }
        packets.push(packet);
    }
    found
}

/// What a listing has gained since `before`. If the packet must have the verdict, this waits until its host has counted it.
fn wait_for_growth(
    queries: &Queries,
    packet: &Packet<'_>,
    verdict: &str,
    start: Instant,
    before: &Listing,
) -> Result<Listing, String> {
    let is_expected = verdict == WOULD_DENY || !packet.passes();
    loop {
        let mut growth = list(queries, packet.probe, verdict, start)?;
        growth.flows.retain(|key, flow| {
            before.flows.get(key).is_none_or(|old| old["count"].as_u64() < flow["count"].as_u64())
        });
        growth.omitted = growth.omitted.saturating_sub(before.omitted);

        if !is_expected || !growth.flows.is_empty() || growth.omitted > 0 || start.elapsed() > TIMEOUT {
            return Ok(growth);
        }
        thread::sleep(SAMPLE_DELAY);
    }
}

/// A host counts in whole minutes. Each listing goes back to `start`, so that no count falls when a minute ends.
fn list(queries: &Queries, probe: &Probe, verdict: &str, start: Instant) -> Result<Listing, String> {
    let mut listing = Listing::default();
    for hop in &probe.hops {
        let filter = json!({
            "seconds": start.elapsed().as_secs() + 1,
            "verdicts": [verdict],
            "address": IpNet::from(hop.source).to_string(),
            "protocol": probe.service.protocol(probe.family),
        });
        let answer = queries.ask("traffics", &json!({"hosts": [hop.host], "filter": filter}))?;
        if answer["hosts"] != 1 {
            return Err(answer["unknown"].to_string());
        }
        listing.omitted += answer["omitted"].as_u64().unwrap_or(0);
        for flow in items(&answer["flows"]).filter(|flow| flow["source"] == hop.source.to_string()) {
            let goes_to = |address: IpAddr, service: Service| {
                let port =
                    if service == Service::Ping { probe.family.select(8, 128) } else { service.port() };
                flow["destination"] == address.to_string() && flow["port"] == port
            };
            // A bridge forwards a copy of a broadcast to its other ports, where no probe is received.
            if probe.is_broadcast() && flow["direction"] == "Forwarded" {
                continue;
            }
            // Rules for forwarded packets name the destination after NAT.
            if goes_to(probe.destination, probe.service)
                || (flow["direction"] == "Forwarded" && goes_to(hop.destination, hop.service))
            {
                listing.flows.insert(json!(KEY.map(|field| &flow[field])).to_string(), flow.clone());
            }
        }
    }
    Ok(listing)
}

/// The trace comes from the same server as the flow, because the page adds fields to each policy that it names.
fn has_rule_of_trace(round: &Round<'_>, queries: &Queries, probe: &Probe, flow: &Value) -> bool {
    let Ok(Some(denial)) = trace::denial(round, queries, probe) else { return false };
    let has_rule = if denial.is_block() {
        flow["check"] == "blocked"
    } else {
        ["tier", "policy", "rule", "check"].iter().all(|field| flow[field] == denial.step[field])
    };
    has_rule && flow["host"] == denial.host
}
