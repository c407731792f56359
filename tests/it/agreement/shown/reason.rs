//! The reason that a view gives for a verdict must fit the packet. A rule is read from its printed words, as a person reads it.

use appliance_tests::typical_hosts::Site;
use appliance_tests::typical_hosts::layout::Service;
use appliance_tests::typical_hosts::probes::{Direction, Hop, Probe};

use super::words::{Reading, any, has_address, has_service, is_host};
use crate::agreement::rule::has_interface;

const VERBS: [&str; 4] = ["allow", "deny", "port-forward", "masquerade"];

/// The words of a command that adds a rule.
struct PrintedRule<'a>(Vec<&'a str>);

/// Whether the reason can explain that the host of `hop` gives the probe this verdict.
pub(super) fn fits(site: &Site, reason: &str, probe: &Probe, hop: &Hop, is_allowed: bool) -> Reading {
    if reason.split_once(' ').is_some_and(|(verb, _)| VERBS.contains(&verb)) {
        let rule = PrintedRule(reason.split(' ').map(|word| word.trim_matches('\'')).collect());
        return Ok((rule.0[0] != "deny") == is_allowed && rule.matches(site, probe, hop)?);
    }

    let says = |words: &str| reason.contains(words);
    Ok(if says("SSH") {
        is_allowed && hop.direction == Direction::Incoming && hop.service == Service::Tcp(22)
    } else if says("only for NAT") {
        !is_allowed && hop.arriving.is_some() && hop.leaving.is_some()
    } else if says("no rule allows") || says("blocked") {
        !is_allowed
    } else if says("not protected") || says("observed") || says("is open") {
        is_allowed
    } else {
        true
    })
}

impl PrintedRule<'_> {
    fn matches(&self, site: &Site, probe: &Probe, hop: &Hop) -> Reading {
        let verb = self.0[0];
        let is_outgoing = self.0.contains(&"--out");
        let is_forwarded = verb == "masquerade" || self.0.contains(&"--forward");
        let passes_through = hop.arriving.is_some() && hop.leaving.is_some();
        if is_outgoing != (hop.direction == Direction::Outgoing) || (is_forwarded && !passes_through) {
            return Ok(false);
        }

        // Only a rule for forwarded packets names the destination after NAT.
        let destination = if is_forwarded { hop.destination } else { probe.destination };
        let service = if is_forwarded { hop.service } else { probe.service };
        let is_for_host = hop.direction == Direction::Incoming || hop.destination != probe.destination;
        let is_server = |word: &str| {
            Ok((is_for_host && !is_forwarded && is_host(word, hop.host))
                || has_address(site, word, destination)?)
        };

        Ok((verb == "masquerade" || any(self.0[1].split(','), |word| has_service(word, service))?)
            && self.flag("--from", |word| has_address(site, word, hop.source))?
            && (verb == "port-forward" || self.flag("--to", is_server)?)
            && self.flag("--at", |word| Ok(is_host(word, hop.host)))?
            && self.flag("--on", |word| Ok(has_interface(Some(word), hop.arriving.or(hop.leaving))))?
            && self.flag("--out-on", |word| Ok(has_interface(Some(word), hop.leaving)))?)
    }

    /// Whether the rule lacks the flag, or one of its values applies.
    fn flag(&self, name: &str, applies: impl Fn(&str) -> Reading) -> Reading {
        let values = self.0.windows(2).filter(|pair| pair[0] == name).flat_map(|pair| pair[1].split(','));
        Ok(!self.0.contains(&name) || any(values, applies)?)
    }
}
