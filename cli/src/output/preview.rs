//! What `protect` will close on a host and what it leaves open, with the commands that change that.

use std::collections::{BTreeMap, BTreeSet};

use appliance_analysis::exposure::{
    Audience, EndpointExposure, Exemptions, Exposure, FailsafePort, ForwardedPath, Forwarding, HostExposure,
    Service,
};
use appliance_planner::text::command_line;
use appliance_resources::packet::UDP;
use appliance_resources::protection;
use appliance_resources::rule::interface::PATTERNS_MAX;

use super::fact::Fact;
use super::service_lines::{self, INTERFACES_MAX, ServiceLines};
use super::{rule_table, status};
use crate::output::{first_names, printable};

/// Open paths in one line, and lines of advice about published ports.
const PATHS_MAX: usize = 12;
const ADVICE_MAX: usize = 5;

/// An established tunnel outlasts a trial, so its closed port would be noticed too late.
const VPN_SERVERS: [&str; 3] = ["wireguard", "wireguard-go", "openvpn"];

/// The preview of one host.
pub(crate) struct Preview {
    pub(crate) facts: Vec<Fact>,
    /// Sentences that end with a command or a flag.
    pub(crate) advice: Vec<String>,
    pub(crate) problems: Vec<String>,
}

/// How the advice keeps a port open.
#[derive(Clone, Copy)]
pub(crate) enum Keep {
    /// With `--allow`, which only `protect` has.
    ByFlag,
    /// With the command `allow`.
    ByRule,
}

/// The text for a pipe.
pub(crate) fn render(host: &HostExposure, keep: Keep) -> String {
    let Preview { facts, advice, problems } = Preview::of(host, keep);

    let problems = problems.iter().map(|problem| format!("Problem: {problem}"));
    let lines = facts.iter().map(Fact::to_string).chain(advice).chain(problems);
    let lines: String = lines.map(|line| format!("  {}\n", printable(&line))).collect();
    format!("{}:\n{lines}", printable(&host.name))
}

impl Preview {
    pub(crate) fn of(host: &HostExposure, keep: Keep) -> Preview {
        let exposure = &host.exposure;
        // The limits of an observed host are stored, but they are not enforced.
        let is_observed = exposure.endpoints.iter().any(EndpointExposure::is_observed);

        let mut lines = vec![Fact::new("SSH stays open at", &ssh_ports(exposure, is_observed))];
        let services = ServiceLines { exposure, limit: usize::MAX };
        if host.answered {
            lines.push(services.always("Stays open", |service| service.is_open));
            lines.push(services.always("Will be closed", |service| !service.is_open));
            lines.extend(services.restrictions());
        }

        let mut advice = advice_for_services(&host.name, &services, keep);
        if let Some(forwarding) = &exposure.forwarding {
            let is_bridge = |name: &&String| forwarding.guest_bridges.contains(*name);
            // For another audience, a further line names the interfaces that stay open.
            let closes_for_guests = |service: &Service| {
                let bridges = service.closes_on.iter().filter(is_bridge).count();
                bridges > 0
                    && (bridges == service.closes_on.len() || service.audience == Some(Audience::Outside))
            };
            lines.extend(services.if_any("Closes for guests", closes_for_guests));
            for service in services
                .all()
                .filter(|service| closes_for_guests(service) && service.forwarded_at.is_none())
                .take(ADVICE_MAX)
            {
                let (port, on) =
                    (service_lines::name(service), joined(service.closes_on.iter().filter(is_bridge)));
                let command = command_line(["allow", &port, "--on", &on, "--to", &host.name]);
                advice.push(format!("To keep {port} for guests: {command}"));
            }
            lines.extend(paths(forwarding));
            advice.extend(advice_for_paths(&host.name, forwarding));
        }

        if is_observed {
            let command = command_line(["protect", &host.name]);
            let text =
                format!("nothing is closed yet, not even by --ssh-from or --outgoing, until: {command}");
            lines.push(Fact::new("Only observed", &text));
            advice.clear();
        } else if exposure.endpoints.iter().any(|endpoint| protection::closes_outgoing(&endpoint.labels)) {
            let is_closed = exposure.forwarding.as_ref().is_some_and(|forwarding| forwarding.is_closed);
            let containers =
                if is_closed { "containers need `allow --forward`" } else { "open for containers" };
            // An older node does not tell, and keeps DNS open.
            let dns = if exposure.without_rule.as_ref().is_none_or(Exemptions::has_outgoing_dns) {
                "DNS and "
            } else {
                ""
            };
            lines.push(Fact::new("Outgoing", &format!("closed, except {dns}`allow --out`; {containers}")));
            lines.push(Fact::new(
                "Also closed for",
                "rootless containers and those in the host's network, which connect as the host",
            ));
        }
        if exposure.endpoints.iter().any(|endpoint| protection::observes_outgoing(&endpoint.labels)) {
            lines.push(Fact::new("Outgoing", "open, and recorded for `drops` and `suggest`"));
        }
        Preview { facts: lines, advice, problems: status::problems(host) }
    }
}

fn ssh_ports(exposure: &Exposure, is_observed: bool) -> String {
    let mut texts = Vec::new();
    let mut seen = BTreeSet::new();
    for open in &exposure.failsafes {
        let text = if is_observed { rule_table::port(open.protocol, open.port) } else { failsafe(open) };
        // A port that is open to everybody has the same text for each of its networks.
        if seen.insert(text.clone()) {
            texts.push(text);
        }
    }
    texts.join(", ")
}

fn failsafe(open: &FailsafePort) -> String {
    let mut text = rule_table::port(open.protocol, open.port);
    if let Some(policy) = &open.opened_by {
        return format!("{text} from anywhere, because of the rule {policy}");
    }
    if let Some(net) = &open.net {
        text += &format!(" from {net}");
    }
    if let Some(interface) = &open.interface {
        text += &format!(" on {interface}");
    }
    text
}

fn advice_for_services(host: &str, services: &ServiceLines<'_>, keep: Keep) -> Vec<String> {
    let mut advice = Vec::new();
    for service in services.all() {
        let name = service_lines::name(service);
        let remedy = match keep {
            Keep::ByFlag => format!("add --allow {name}"),
            Keep::ByRule => command_line(["allow", &name, "--to", host]),
        };

        if service.port == 0 && !service.is_open {
            advice.push(format!("To keep {name}: {remedy}"));
        } else if !service.is_open && VPN_SERVERS.contains(&service.process.as_str()) {
            advice.push(format!("To keep the VPN at {name}, and SSH through it: {remedy}"));
        } else if service.port == 0 && !service.closes_on.is_empty() {
            let interfaces = first_names(&service.closes_on, INTERFACES_MAX);
            advice.push(format!("To keep {name} for all peers on {interfaces}: {remedy}"));
        }

        if let Some(port) = service.dhcp_client_port()
            && service.cannot_send
        {
            let command = command_line(["allow", &rule_table::port(UDP, port), "--out", "--from", host]);
            advice.push(format!("To keep answering the DHCP clients of {name}: {command}"));
        } else if service.cannot_send {
            let condition = if service.port == 0 { "" } else { " to peers with the same port" };
            let command = command_line(["allow", &name, "--out", "--from", host]);
            advice.push(format!("To keep sending {name}{condition}: {command}"));
        }
    }
    advice.extend(
        services.all().filter_map(|service| advice_for_load_balancer(host, service)).take(ADVICE_MAX),
    );
    advice
}

fn advice_for_load_balancer(host: &str, service: &Service) -> Option<String> {
    let at = service.forwarded_at.as_ref()?;
    let (goal, verb) = if !service.closes_on.is_empty() {
        ("keep", "allow")
    } else if service.open_on.iter().any(|open| !open.guests) {
        ("close", "deny")
    } else {
        return None;
    };
    let port = rule_table::port(service.protocol, service.published_as?);
    let targets = joined(service.targets.iter().map(|target| target.ip()));
    let command = command_line([verb, &port, "--forward", "--to", &targets, "--at", host]);
    Some(format!("To {goal} {} at {at}, which is forwarded: {command}", service_lines::name(service)))
}

fn paths(forwarding: &Forwarding) -> Vec<Fact> {
    let list = |is_listed: &dyn Fn(&ForwardedPath) -> bool, limit| {
        let listed = forwarding.paths.iter().filter(|path| is_listed(path));
        first_names(listed.map(ForwardedPath::to_string).collect::<BTreeSet<_>>(), limit)
    };
    // The guests of one bridge reach each other anyway, but the peers of a tunnel need the host for that.
    let is_within_bridge =
        |path: &ForwardedPath| path.from == path.to && forwarding.guest_bridges.contains(&path.from);
    let open = list(&|path: &ForwardedPath| path.is_open && !is_within_bridge(path), PATHS_MAX);
    let closing = list(&|path: &ForwardedPath| path.closes, usize::MAX);

    let mut lines = Vec::new();
    if !open.is_empty() {
        lines.push(Fact::new("Still forwarded", &open));
    }
    if !closing.is_empty() {
        lines.push(Fact::new("Not forwarded", &closing));
    }
    lines
}

/// One command for each arriving interface.
fn advice_for_paths(host: &str, forwarding: &Forwarding) -> Vec<String> {
    let mut closing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for path in forwarding.paths.iter().filter(|path| path.closes) {
        closing.entry(&path.from).or_default().insert(&path.to);
    }
    let mut advice = Vec::new();
    for (from, leaving) in closing {
        let is_direct = !forwarding.is_closed
            && leaving.iter().all(|to| forwarding.guest_bridges.iter().any(|name| name == to));
        let what = if is_direct { "direct access to containers" } else { "forwarding" };
        // A command that is copied without thought must not open everything to the internet.
        let is_uplink = forwarding.paths.iter().any(|path| path.from == from && path.from_uplink);
        for to in Vec::from_iter(leaving).chunks(PATTERNS_MAX) {
            let command = command_line([
                "allow",
                if is_uplink { "PORT" } else { "any" },
                "--forward",
                "--on",
                from,
                "--out-on",
                &joined(to),
                "--at",
                host,
            ]);
            advice.push(format!("To keep {what} from {from}: {command}"));
        }
    }
    advice
}

/// The value of a flag.
fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn preview(is_observed: bool) -> String {
        let labels = json!({
            "appliance/protected": "true",
            "appliance/outgoing": "closed",
            "appliance/observe": is_observed.to_string(),
        });
        let host = json!({
            "name": "h1",
            "answered": true,
            "endpoints": [{"name": "protected-h1", "interface": "*", "labels": labels}],
            "failsafes": [{"protocol": 6, "port": 22, "net": "10.0.0.0/8", "interface": "wg0"}],
        });
        render(&serde_json::from_value(host).unwrap(), Keep::ByFlag)
    }

    #[test]
    fn observed_host_has_no_limits() {
        let enforced = preview(false);
        let observed = preview(true);

        for limit in ["from 10.0.0.0/8", "on wg0", "closed, except DNS", "Also closed for"] {
            assert!(enforced.contains(limit), "{enforced}");
            assert!(!observed.contains(limit), "{observed}");
        }
        assert!(observed.contains("Only observed"), "{observed}");
    }
}
