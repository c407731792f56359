//! The guarantees of the README that concern packets.

use appliance_tests::ctl;
use appliance_tests::node::Node;
use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::{Outcome, Site};

use super::findings::{Disagreement, Findings, disagreement};
use super::round::{Packet, Round};

/// The administrator of each host reaches SSH, whatever the rules say.
pub(super) fn check_ssh(round: &Round<'_>) -> Vec<Disagreement> {
    let mut found = Vec::new();
    for host in &round.site.layouts {
        let administrator = host.neighbour(host.administrator);
        for (packet, hop) in round.at(host.name) {
            let is_login = hop.service == Service::Tcp(22)
                && hop.arriving == Some(administrator.interface)
                && hop.source == packet.probe.family.address(administrator.address);
            if is_login && !packet.passes() {
                found.push(disagreement("SSH is closed", packet.probe));
            }
        }
    }
    found
}

/// The policy stays in force while a node is down, after a boot, and after another program has deleted it.
pub(super) fn check_failures(site: &mut Site, expected: &[Outcome], findings: &mut Findings) {
    for index in 0..site.nodes.len() {
        let host = site.layouts[index].name;
        nft(site, host, &["delete table inet appliance"]);
        findings.add_lasting(|| differences(site, expected, "a repair changes a verdict"));

        // In a pair, this also ends the quorum.
        site.nodes[index].stop();
        findings.add(differences(site, expected, "a stop changes a verdict"));

        let saved = site.nodes[index].data_dir().join("dataplane/ruleset.nft");
        nft(site, host, &["delete table inet appliance"]);
        nft(site, host, &["-f", &saved.display().to_string()]);
        findings.add(differences(site, expected, "the saved ruleset changes a verdict"));

        // The node serves only after it has made new connections to the other members.
        site.nodes[index].run();
        findings.add(differences(site, expected, "a start changes a verdict"));
    }
    site.nodes.iter_mut().for_each(Node::kill);
    findings.add(differences(site, expected, "a crash changes a verdict"));
}

/// Sends all probes, and returns those that have another outcome than expected.
pub(super) fn differences(site: &Site, expected: &[Outcome], kind: &str) -> Vec<Disagreement> {
    let mut found = Vec::new();
    for Packet { probe, before, now } in Packet::list(site, expected, &site.send(&site.probes)) {
        if before != now {
            found.push(disagreement(kind, format!("{probe}: {now:?} instead of {before:?}")));
        }
    }
    found
}

/// The tables of other programs on all hosts, without their counters.
pub(super) fn other_tables(site: &Site) -> String {
    site.layouts
        .iter()
        .map(|host| nft(site, host.name, &["--stateless", "list ruleset ip; list ruleset ip6"]))
        .collect()
}

fn nft(site: &Site, host: &str, arguments: &[&str]) -> String {
    ctl::run(site.machine(host).command("nft").args(arguments), "").success()
}
