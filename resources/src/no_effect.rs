//! Finds the rules and settings of one object that are valid, but can have no effect, whatever the other objects are.
//!
//! The results are warnings. Examples are a rule after one that already allows everything, and a setting that only Calico's programs use.

use crate::{
    field_error::{FieldWarning, WARNINGS_MAX},
    kinds::{
        felix_configuration::FelixConfigurationSpec, policy_spec::PolicyType,
        workload_endpoint::WorkloadEndpointSpec,
    },
    meta::resource::AnyResource,
    rule::{
        Rule, options,
        overlap::{Comparer, Conditions},
    },
    validate::name,
};

/// The rules that no packet reaches or matches.
pub fn rules(resource: &AnyResource, comparer: &Comparer) -> Vec<FieldWarning> {
    let (ingress, egress, types) = match (resource, resource.policy()) {
        (AnyResource::Profile(profile), _) => (&profile.spec.ingress, &profile.spec.egress, &[][..]),
        (_, Some(policy)) => (&policy.ingress, &policy.egress, &policy.types[..]),
        _ => return Vec::new(),
    };

    let mut warnings = Vec::new();
    for (direction, rules) in [(PolicyType::Ingress, ingress), (PolicyType::Egress, egress)] {
        let path = direction.rules_path();
        warnings.extend(unknown_option(path, rules));
        if types.is_empty() || types.contains(&direction) {
            warnings.extend(useless_rules(path, rules, comparer));
        } else if !rules.is_empty() {
            let text = format!("has no effect, because spec.types lacks {}", direction.as_str());
            warnings.push(FieldWarning::new(path, text));
        }
    }
    warnings
}

/// The first annotation that looks like an option, but is none.
fn unknown_option(path: &str, rules: &[Rule]) -> Option<FieldWarning> {
    rules.iter().enumerate().find_map(|(index, rule)| {
        let mut keys = rule.metadata.as_ref()?.annotations.keys();
        let key = keys.find(|key| {
            key.to_lowercase().starts_with("appliance/") && !options::ALL.contains(&key.as_str())
        })?;
        let text = format!("has no effect; the options of a rule are {}", options::ALL.join(", "));
        Some(FieldWarning::new(format!("{path}[{index}].metadata.annotations[{key}]"), text))
    })
}

/// Warns of each rule that contradicts itself, or whose packets an earlier rule decides.
fn useless_rules(path: &str, rules: &[Rule], comparer: &Comparer) -> Vec<FieldWarning> {
    let rules: Vec<Conditions<'_>> = rules.iter().map(Conditions::new).collect();
    let warning = |(index, rule): (usize, &Conditions<'_>)| {
        let text = rule.contradiction().map(|why| format!("matches no packet: {why}")).or_else(|| {
            let earlier = rules[..index]
                .iter()
                .position(|earlier| earlier.decides() && comparer.covers(earlier, rule))?;
            Some(format!("has no effect, because {path}[{earlier}] decides all of its packets first"))
        });
        text.map(|text| FieldWarning::new(format!("{path}[{index}]"), text))
    };

    let compared = rules.iter().enumerate().take_while(|_| !comparer.is_exhausted());
    compared.filter_map(warning).take(WARNINGS_MAX).collect()
}

/// The settings that no host of this cluster uses.
pub fn settings(resource: &AnyResource) -> Vec<FieldWarning> {
    match (resource, resource.policy()) {
        (AnyResource::FelixConfiguration(configuration), _) => felix_settings(&configuration.spec),
        (AnyResource::WorkloadEndpoint(endpoint), _) => workload_settings(&endpoint.spec),
        (_, Some(policy)) if !policy.performance_hints.is_empty() => vec![only_stored("performanceHints")],
        _ => Vec::new(),
    }
}

fn felix_settings(spec: &FelixConfigurationSpec) -> Vec<FieldWarning> {
    let typed = [
        ("kubeNodePortRanges", spec.kube_node_port_ranges.is_some()),
        ("nftablesFilterAllowAction", spec.nftables_filter_allow_action.is_some()),
        ("nftablesMangleAllowAction", spec.nftables_mangle_allow_action.is_some()),
    ];
    let typed = typed.into_iter().filter_map(|(name, is_set)| is_set.then_some(name));
    let mut warnings: Vec<FieldWarning> = spec.stored_settings().chain(typed).map(only_stored).collect();

    for (name, ports) in [
        ("failsafeInboundHostPorts", &spec.failsafe_inbound_host_ports),
        ("failsafeOutboundHostPorts", &spec.failsafe_outbound_host_ports),
    ] {
        let zero = ports.iter().flatten().position(|port| port.port == 0);
        warnings.extend(zero.map(|index| {
            FieldWarning::new(format!("spec.{name}[{index}]"), "has no effect: 0 is not a port")
        }));
    }

    let mut prefixes =
        spec.interface_prefix.iter().flat_map(|list| list.split(',')).filter(|prefix| !prefix.is_empty());
    if let Some(prefix) = prefixes.find(|prefix| name::interface(prefix).is_err()) {
        let text = format!("has no effect for {prefix}, which cannot be the start of an interface name");
        warnings.push(FieldWarning::new("spec.interfacePrefix", text));
    }
    warnings
}

fn workload_settings(spec: &WorkloadEndpointSpec) -> Vec<FieldWarning> {
    let host_port = spec.ports.iter().position(|port| port.host_port.is_some_and(|port| port != 0));

    let mut warnings = Vec::new();
    if let Some(index) = host_port {
        warnings.push(only_stored(&format!("ports[{index}].hostPort")));
    }
    if !spec.qos_controls.is_empty() {
        warnings.push(only_stored("qosControls"));
    }
    warnings
}

fn only_stored(field: &str) -> FieldWarning {
    FieldWarning::new(
        format!("spec.{field}"),
        "is stored for Calico's programs, and has no effect on the appliance",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest;

    fn warnings(kind: &str, spec: &str) -> String {
        let text = format!("{{apiVersion: projectcalico.org/v3, kind: {kind}, spec: {{{spec}}}}}");
        let mut resource = manifest::read(&text, "-").unwrap().remove(0).resource;
        resource.set_defaults();
        let all = rules(&resource, &Comparer::default()).into_iter().chain(settings(&resource));
        all.map(|warning| warning.to_string()).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn rule_is_hidden_only_if_an_earlier_one_decides_all_its_packets() {
        for (first, second, is_hidden) in [
            ("", "protocol: TCP", true),
            ("protocol: 6", "protocol: TCP, source: {selector: has(a)}", true),
            ("notProtocol: UDP", "protocol: TCP", true),
            ("source: {nets: [10.0.0.0/8]}", "source: {nets: [10.1.0.0/16, 10.2.0.0/16]}", true),
            ("source: {nets: [0.0.0.0/0]}", "protocol: ICMP", true),
            (
                "protocol: TCP, destination: {ports: ['1:99']}",
                "protocol: TCP, destination: {ports: [80]}",
                true,
            ),
            ("source: {selector: has(a)}", "source: {selector: has(a), nets: [10.0.0.0/8]}", true),
            ("protocol: TCP", "", false),
            ("source: {nets: [0.0.0.0/0]}", "", false),
            ("source: {nets: [10.1.0.0/16]}", "source: {nets: [10.0.0.0/8]}", false),
            ("source: {notNets: [10.1.0.0/16]}", "source: {nets: [10.0.0.0/8]}", false),
            ("source: {selector: all()}", "", false),
            ("source: {selector: has(a)}", "source: {selector: has(b)}", false),
            ("protocol: ICMP, icmp: {type: 8}", "protocol: ICMP", false),
            ("protocol: TCP, destination: {notPorts: [80]}", "protocol: TCP", false),
        ] {
            let spec =
                |action| format!("ingress: [{{action: {action}, {first}}}, {{action: Deny, {second}}}]");
            let hidden =
                "spec.ingress[1] has no effect, because spec.ingress[0] decides all of its packets first";
            assert_eq!(
                warnings("Profile", &spec("Allow")),
                if is_hidden { hidden } else { "" },
                "{first} / {second}"
            );
            assert_eq!(warnings("Profile", &spec("Log")), "");
        }
    }

    #[test]
    fn conditions_that_exclude_each_other_are_named() {
        for (rule, cause) in [
            ("protocol: TCP, notProtocol: 6", "notProtocol excludes its protocol"),
            ("protocol: TCP, notICMP: {type: 8}", "notICMP matches only ICMP packets"),
            (
                "protocol: ICMP, icmp: {type: 3, code: 1}, notICMP: {type: 3}",
                "notICMP excludes its ICMP type",
            ),
            (
                "protocol: ICMP, source: {nets: ['fd00::/8']}",
                "ICMP is for IPv4 ranges, and ICMPv6 for IPv6 ranges",
            ),
            (
                "source: {nets: [10.1.0.0/16], notNets: [10.0.0.0/8]}",
                "source.notNets excludes all of its nets",
            ),
            (
                "protocol: UDP, destination: {ports: [5], notPorts: ['1:9']}",
                "destination.notPorts excludes all of its ports",
            ),
            (
                "source: {selector: has(a), notSelector: has(a)}",
                "source.notSelector excludes all that its selector matches",
            ),
        ] {
            let found = warnings("NetworkPolicy", &format!("egress: [{{action: Deny, {rule}}}]"));
            assert_eq!(found, format!("spec.egress[0] matches no packet: {cause}"));
        }
    }

    #[test]
    fn unused_directions_and_settings_are_named() {
        assert_eq!(
            warnings("GlobalNetworkPolicy", "types: [Ingress], egress: [{action: Deny}]"),
            "spec.egress has no effect, because spec.types lacks Egress"
        );
        assert_eq!(warnings("FelixConfiguration", "logPrefix: a"), "");
        assert_eq!(
            warnings(
                "FelixConfiguration",
                "iptablesFilterDenyAction: Reject, failsafeInboundHostPorts: [{port: 0}]"
            ),
            "spec.iptablesFilterDenyAction is stored for Calico's programs, and has no effect on the appliance\n\
             spec.failsafeInboundHostPorts[0] has no effect: 0 is not a port"
        );
    }
}
