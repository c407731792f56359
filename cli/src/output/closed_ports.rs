//! The warning with which `join` lists the services of this host that the rules of the cluster have closed, and the `allow` that opens
//! them.

use appliance_analysis::exposure::{Audience, HostExposure, Service};
use appliance_planner::text::quoted_words;
use appliance_resources::Message;
use appliance_resources::host::state::GapKind;

use super::first_names;
use crate::facts::service_lines;
use crate::services::nfs;

/// Upper limit for the services that the text describes. The command in the warning has all of them.
const SERVICES_MAX: usize = 12;

/// Compares the host before and after the join. Returns `None` if nothing was closed. Without `before`, each service counts as open before
/// the join.
pub(crate) fn warning(before: Option<&HostExposure>, after: &HostExposure) -> Option<Message> {
    if after.exposure.endpoints.is_empty() || after.state().has_gap(GapKind::Disabled) {
        return None;
    }

    let was_closed = |service: &Service| {
        let mut earlier = before.into_iter().flat_map(own_services);
        earlier.any(|old| (old.protocol, old.port) == (service.protocol, service.port) && !is_open(old))
    };
    // Directly after the join, the kernel can still lack the policy. A port that is open only through this gap counts as closed.
    let is_newly_closed =
        |service: &&Service| (!is_open(service) || service.is_open_by_gap) && !was_closed(service);
    let closed: Vec<&Service> = own_services(after).filter(is_newly_closed).collect();
    if closed.is_empty() {
        return None;
    }

    let host = &after.name;
    let described = first_names(closed.iter().copied().map(describe), SERVICES_MAX);
    let mut text = Message::from(format!("the join closes these listening ports of {host}: {described}"));

    // NFS 3 changes its ports at each start, so these ports get advice instead of an `allow`.
    let (random, fixed): (Vec<&Service>, Vec<&Service>) =
        closed.into_iter().partition(|service| nfs::has_random_port(service));
    if !random.is_empty() {
        text += format!(". {}", nfs::FIXED_PORTS);
    }
    if !fixed.is_empty() {
        let ports = Vec::from_iter(fixed.into_iter().map(service_lines::name)).join(",");
        let which = if random.is_empty() { "them" } else { "the other ports" };
        let command = quoted_words(["allow", &ports, "--to", host]);
        text += format!(". To open {which} for everybody, or with --from for some clients: ");
        text = text.ctl(command);
    }
    Some(text)
}

/// The services that `allow` opens: neither the ports of the cluster, nor those of addresses that the host only forwards.
fn own_services(host: &HostExposure) -> impl Iterator<Item = &Service> {
    let exposure = &host.exposure;
    let all = exposure.services.iter().chain(&exposure.protocols);
    all.filter(move |service| {
        service.forwarded_at.is_none() && !exposure.cluster_ports.contains(&service.port)
    })
}

/// Whether other machines can connect. A protected host keeps DNS and DHCP open for its guests.
fn is_open(service: &Service) -> bool {
    service.is_open && service.audience != Some(Audience::Guests)
}

fn describe(service: &Service) -> String {
    let name = service_lines::name(service);
    if service.process.is_empty() { name } else { format!("{name} ({})", service.process) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn host(services: Value) -> HostExposure {
        let host = json!({"name": "db1", "endpoints": [{}], "clusterPorts": [6443], "services": services});
        serde_json::from_value(host).unwrap()
    }

    #[test]
    fn only_ports_that_were_open_to_other_machines_are_named() {
        let before = host(json!([
            {"protocol": 17, "port": 67, "isOpen": true, "audience": "guests"},
            {"protocol": 6, "port": 25},
        ]));
        let after = host(json!([
            {"protocol": 6, "port": 22, "isOpen": true},
            {"protocol": 6, "port": 25},
            {"protocol": 17, "port": 53, "isOpen": true, "audience": "guests"},
            {"protocol": 17, "port": 67, "isOpen": true, "audience": "guests"},
            {"protocol": 6, "port": 5432, "process": "postgres"},
            {"protocol": 6, "port": 6443},
        ]));

        let text = warning(Some(&before), &after).unwrap().to_string();
        assert!(text.contains("of db1: 53/udp, 5432/tcp (postgres). "), "{text}");
        assert!(text.ends_with("appliance ctl allow 53/udp,5432/tcp --to db1"), "{text}");
        assert_eq!(warning(Some(&after), &after), None);
    }

    #[test]
    fn random_port_of_nfs_gets_an_explanation_instead_of_a_rule() {
        let after = host(json!([
            {"protocol": 6, "port": 2049},
            {"protocol": 6, "port": 32765, "process": "rpc.statd"},
            {"protocol": 6, "port": 43211, "process": "rpc.mountd"},
        ]));

        let text = warning(None, &after).unwrap().to_string();
        assert!(text.contains("needs a fixed port for mountd"), "{text}");
        assert!(text.ends_with("allow 2049/tcp,32765/tcp --to db1"), "{text}");
    }

    #[test]
    fn port_is_named_before_the_kernel_has_the_policy() {
        let after = host(json!([{"protocol": 6, "port": 5432, "isOpen": true, "isOpenByGap": true}]));
        assert!(warning(None, &after).is_some());
    }
}
