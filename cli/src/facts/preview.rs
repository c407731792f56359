//! The notes of the preview of `protect`: what the rows of its plan do not cover.

use appliance_analysis::exposure::{EndpointExposure, Exemptions, Forwarding, HostExposure};
use appliance_planner::text::quoted_words;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::text::printable;
use appliance_resources::{Message, protection};

use super::fact::Fact;
use super::host;
use super::service_lines::ServiceLines;

/// The notes of all hosts. Hosts with equal notes form one entry, which begins with their names.
pub(crate) fn notes(hosts: &[HostExposure]) -> Vec<(String, Vec<Fact>)> {
    let mut groups: Vec<(Vec<&str>, Vec<Fact>)> = Vec::new();
    for host in hosts {
        let facts = of_host(host);

        match groups.iter_mut().find(|(_, known)| *known == facts) {
            Some((names, _)) => names.push(&host.name),
            None if facts.is_empty() => {}
            None => groups.push((vec![&host.name], facts)),
        }
    }
    groups.into_iter().map(|(names, facts)| (first_names(names, NAMED_MAX), facts)).collect()
}

fn of_host(host: &HostExposure) -> Vec<Fact> {
    let exposure = &host.exposure;

    let mut facts = Vec::new();
    if host.answered {
        let services = ServiceLines { exposure, limit: usize::MAX };
        facts.extend(services.if_any("Open until the problems are solved", |service| service.is_open_by_gap));
        facts.extend(services.faults());
    }
    facts.extend(exposure.forwarding.as_ref().and_then(host::tagged_frames));

    // The limits of an observed host are stored, but they are not enforced.
    if exposure.endpoints.iter().any(EndpointExposure::is_observed) {
        let text = Message::from("nothing is closed yet, not even by --ssh-from or --outgoing, until: ");
        facts.push(Fact::new("Only observed", text.ctl(quoted_words(["protect", &host.name]))));
    } else if exposure.endpoints.iter().any(|endpoint| protection::closes_outgoing(&endpoint.labels)) {
        facts.extend(closed_outgoing(host));
        facts.extend(recursive_resolvers(host));
    }
    if exposure.endpoints.iter().any(|endpoint| protection::observes_outgoing(&endpoint.labels)) {
        facts.push(Fact::new("Outgoing", "open, and recorded for `drops` and `suggest`"));
    }

    facts.extend(host::problems(host).into_iter().map(Fact::problem));
    facts
}

/// What `--outgoing closed` leaves open, and whom it covers besides the host.
fn closed_outgoing(HostExposure { exposure, .. }: &HostExposure) -> [Fact; 2] {
    let is_closed = exposure.forwarding.as_ref().is_some_and(Forwarding::is_closed_for_guests);
    let containers = if is_closed { "containers need `allow --forward`" } else { "open for containers" };
    let has_dns = exposure.without_rule.as_ref().is_some_and(Exemptions::has_outgoing_dns);
    let dns = if has_dns { "DNS and " } else { "" };

    [
        Fact::new("Outgoing", format!("closed, except {dns}`allow --out`; {containers}")),
        Fact::new(
            "Also closed for",
            "rootless containers and those in the host's network, which connect as the host",
        ),
    ]
}

/// Names the DNS servers on the host that closed outgoing connections can break, with the rule that they need.
fn recursive_resolvers(host: &HostExposure) -> Option<Fact> {
    if host.recursive_resolvers.is_empty() {
        return None;
    }

    let names = printable(&first_names(&host.recursive_resolvers, NAMED_MAX));
    let text =
        Message::from(format!("{names} can ask other DNS servers than the host's resolvers only with: "))
            .ctl(quoted_words(["allow", "dns", "--out", "--from", &host.name]));
    Some(Fact::new("Local resolver", text))
}
