//! Removes each NAT rule of a protected host and brings it back. Random commands then run beside these rules.

use appliance_tests::typical_hosts::Outcome;
use appliance_tests::typical_hosts::probes::{Direction, Probe};

use super::script::Script;

pub(super) fn check(script: &mut Script<'_>) {
    let site = script.site;
    let mut lines = site.layouts[0].own_nat.clone();
    script.shuffle(&mut lines);
    script.run("protect HOST --ssh-port 22 --forward closed");

    for line in lines {
        let probes = Vec::from_iter(site.probes.iter().filter(|probe| is_of(&line, probe)));
        let all = |outcome| Vec::from_iter(probes.iter().map(|probe| (*probe, outcome)));
        if probes.is_empty() {
            script.report_missing(&line);
        }

        script.expect("NAT does not allow its connections", &all(Outcome::Passed));
        script.run(&format!("{line} --remove"));
        script.expect("removed NAT still allows its connections", &all(Outcome::Lost));

        let return_of_rule = *script.rng.choose(&["undo", &line]);
        script.run(return_of_rule);
        script.expect("NAT does not return", &all(Outcome::Passed));
    }
}

fn is_of(line: &str, probe: &Probe) -> bool {
    let hop = &probe.hops[0];
    if line.starts_with("masquerade") {
        return hop.direction == Direction::Forwarded
            && (hop.arriving, hop.leaving) == (Some("br-lan"), Some("eth0"));
    }

    let is_translated = hop.leaving.is_some() || hop.service != probe.service;
    hop.direction == Direction::Incoming
        && is_translated
        && line.starts_with(&format!("port-forward {} ", probe.service))
}
