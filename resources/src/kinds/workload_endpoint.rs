//! WorkloadEndpoint: an interface of a container or a virtual machine.

use std::net::IpAddr;
use std::str::FromStr;

use serde_json::{Map, Value};

use super::definition::{Cell, KindInfo, Writers, always, on_request, wide};
use super::{Definition, kind};
use crate::labels;
use crate::rule::cidr::parse_net;
use crate::rule::protocol::Protocol;
use crate::schema::object;
use crate::validate::{Checker, NameRule, check_port, is_address, is_host_net, is_net, name};

kind! {
    /// An interface of a workload: of a container or a virtual machine. Policy applies to its packets on the host where it runs.
    /// If the cluster has a WorkloadEndpoint, all hosts close the interfaces without one whose names begin with a prefix in
    /// interfacePrefix. A port of a bridge cannot have a WorkloadEndpoint: create a HostEndpoint for the bridge.
    WorkloadEndpoint {
        /// The workload, its addresses, profiles and ports.
        spec: WorkloadEndpointSpec,
    }
}

impl Definition for WorkloadEndpoint {
    const INFO: KindInfo = KindInfo {
        name: "WorkloadEndpoint",
        plural: "workloadendpoints",
        short_names: &["wep", "weps"],
        ctl_names: &["wep", "weps"],
        is_namespaced: true,
        name_rule: name::endpoint,
        writers: Writers::Operators,
        kubectl_columns: &[
            always("Node", Cell::Value("/spec/node")),
            always("Networks", Cell::Value("/spec/ipNetworks")),
            always("Interface", Cell::Value("/spec/interfaceName")),
        ],
        ctl_columns: &[
            wide("NAME", Cell::Value("/metadata/name")),
            always("WORKLOAD", Cell::FirstOf(&["/spec/workload", "/spec/pod"], "")),
            always("NODE", Cell::Value("/spec/node")),
            always("NETWORKS", Cell::Value("/spec/ipNetworks")),
            always("INTERFACE", Cell::Value("/spec/interfaceName")),
            wide("PROFILES", Cell::Value("/spec/profiles")),
            wide("NATS", Cell::Computed(nats)),
            on_request("ORCHESTRATOR", Cell::Value("/spec/orchestrator")),
        ],
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        let (spec, meta) = (&self.spec, &mut self.metadata);
        if let Some(name) = spec.derived_name()
            && meta.name.is_empty()
        {
            meta.name = name;
        }
        if let Some(namespace) = &meta.namespace {
            meta.labels.insert(labels::NAMESPACE.to_owned(), namespace.clone());
        }
        if !spec.orchestrator.is_empty() {
            meta.labels.insert(labels::ORCHESTRATOR.to_owned(), spec.orchestrator.clone());
        }
    }

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        check_name(checker, &self.metadata.name, spec);
        for (field, value, rule) in [
            ("spec.orchestrator", &spec.orchestrator, name::endpoint as NameRule),
            ("spec.workload", &spec.workload, name::endpoint),
            ("spec.node", &spec.node, name::subdomain),
            ("spec.containerID", &spec.container_id, name::container),
            ("spec.pod", &spec.pod, name::subdomain),
            ("spec.endpoint", &spec.endpoint, name::endpoint),
            ("spec.serviceAccountName", &spec.service_account_name, name::subdomain),
            ("spec.ipv4Gateway", &spec.ipv4_gateway, is_address),
            ("spec.ipv6Gateway", &spec.ipv6_gateway, is_address),
            ("spec.mac", &spec.mac, is_mac),
        ] {
            checker.optional_text(field, value, rule);
        }

        if spec.interface_name.is_empty() {
            checker.required("spec.interfaceName", "interfaceName must be specified");
        } else {
            checker.text("spec.interfaceName", &spec.interface_name, name::interface);
        }

        checker.unique_texts("spec.ipNetworks", &spec.ip_networks, is_host_net);
        for (index, nat) in spec.ip_nats.iter().enumerate() {
            check_nat(checker, &format!("spec.ipNATs[{index}]"), nat, spec);
        }
        checker.unique_texts("spec.profiles", &spec.profiles, name::endpoint);
        for (index, port) in spec.ports.iter().enumerate() {
            check_workload_port(checker, &format!("spec.ports[{index}]"), port);
        }
        checker.unique_texts("spec.allowSpoofedSourcePrefixes", &spec.allow_spoofed_source_prefixes, is_net);
    }
}

object! {
    /// The workload, its addresses, profiles and ports.
    pub struct WorkloadEndpointSpec {
        /// The orchestrator of the workload, for example k8s, cni or openstack.
        "orchestrator" => orchestrator: String,
        /// The name of the workload in the orchestrator.
        "workload" => workload: String,
        /// The name of the node on which the workload runs.
        "node" => node: String,
        /// The id of the container.
        "containerID" => container_id: String,
        /// The name of the Kubernetes pod.
        "pod" => pod: String,
        /// The name of the interface in the workload, for example eth0.
        "endpoint" => endpoint: String,
        /// The name of the workload's service account.
        "serviceAccountName" => service_account_name: String,
        /// The addresses of the workload, each with prefix length /32 or /128.
        "ipNetworks" => ip_networks: Vec<String>,
        /// External addresses that are translated to addresses of the workload. They are only stored.
        "ipNATs" => ip_nats: Vec<IpNat>,
        /// The IPv4 gateway of the workload.
        "ipv4Gateway" => ipv4_gateway: String,
        /// The IPv6 gateway of the workload.
        "ipv6Gateway" => ipv6_gateway: String,
        /// The names of profiles. Their rules apply, in this order, to packets for which no policy decides.
        "profiles" => profiles: Vec<String>,
        /// The name of the interface on the host.
        "interfaceName" => interface_name: String,
        /// The MAC address of the workload.
        "mac" => mac: String,
        /// Names for ports of the workload.
        "ports" => ports: Vec<WorkloadEndpointPort>,
        /// Other source addresses that the workload may use.
        "allowSpoofedSourcePrefixes" => allow_spoofed_source_prefixes: Vec<String>,
        /// Traffic limits. They are only stored.
        "qosControls" => qos_controls: Map<String, Value>,
    }

    /// An external address that is translated to an address of the workload.
    pub struct IpNat {
        /// The address of the workload.
        "internalIP" => internal_ip: String,
        /// The external address.
        "externalIP" => external_ip: String,
    }

    /// A port of a workload, with a name for rules or with a port on the host.
    pub struct WorkloadEndpointPort {
        /// The name of the port in rules.
        "name" => name: String,
        /// The protocol: TCP, UDP or SCTP.
        "protocol" => protocol: Protocol,
        /// The port number.
        "port" => port: u16,
        /// The port on the host that leads to this port. It is only stored.
        "hostPort" => host_port: Option<u16>,
        /// The address on the host that leads to this port. It is only stored.
        "hostIP" => host_ip: String,
    }
}

impl WorkloadEndpointSpec {
    /// The name that the object must have: node, orchestrator, workload and endpoint, joined by `-`. A `-` inside a
    /// part is written twice. `None` if a part is empty, or starts or ends with `-`, because the parts could not be
    /// distinguished.
    pub fn derived_name(&self) -> Option<String> {
        let workload = match self.orchestrator.as_str() {
            "k8s" => &self.pod,
            "cni" => &self.container_id,
            "libnetwork" => &self.orchestrator,
            _ => &self.workload,
        };
        let parts = [&self.node, &self.orchestrator, workload, &self.endpoint];
        let is_valid = |part: &str| !part.is_empty() && !part.starts_with('-') && !part.ends_with('-');
        let parts: Option<Vec<String>> =
            parts.iter().map(|part| is_valid(part).then(|| part.replace('-', "--"))).collect();
        parts.map(|parts| parts.join("-"))
    }
}

/// Checks that the name matches the fields.
fn check_name(checker: &mut Checker, given: &str, spec: &WorkloadEndpointSpec) {
    match spec.derived_name() {
        Some(name) if name == given => {}
        Some(name) => checker.invalid("metadata.name", given, format!("must be {name:?}, which is derived from the spec")),
        None => checker.required(
            "spec",
            "the name consists of node, orchestrator, endpoint and the workload (pod for k8s, containerID for cni): \
             specify all of them, none with '-' at its beginning or end",
        ),
    }
}

/// The internal address must belong to the endpoint, and both addresses must be of the same family.
fn check_nat(checker: &mut Checker, path: &str, nat: &IpNat, spec: &WorkloadEndpointSpec) {
    let (internal, external) = (IpAddr::from_str(&nat.internal_ip), IpAddr::from_str(&nat.external_ip));
    checker.text(&format!("{path}.internalIP"), &nat.internal_ip, is_address);
    checker.text(&format!("{path}.externalIP"), &nat.external_ip, is_address);
    let (Ok(internal), Ok(external)) = (internal, external) else { return };
    if internal.is_ipv4() != external.is_ipv4() {
        let at = format!("{path}.externalIP");
        checker.invalid(&at, nat.external_ip.as_str(), "must be of the same family as internalIP");
    }
    if !spec.ip_networks.iter().filter_map(|net| parse_net(net)).any(|net| net.contains(&internal)) {
        let at = format!("{path}.internalIP");
        checker.invalid(&at, nat.internal_ip.as_str(), "must be one of the ipNetworks");
    }
}

fn check_workload_port(checker: &mut Checker, path: &str, port: &WorkloadEndpointPort) {
    if port.name.is_empty() && port.host_port.is_none_or(|port| port == 0) {
        checker.required(&format!("{path}.name"), "name must be specified for a port without hostPort");
    }
    checker.optional_text(&format!("{path}.name"), &port.name, name::port);
    check_port(checker, path, port.protocol, port.port);
    checker.optional_text(&format!("{path}.hostIP"), &port.host_ip, is_address);
}

/// Six bytes in hexadecimal, separated by `:` or `-`.
fn is_mac(text: &str) -> Result<(), String> {
    let separator = if text.contains('-') { '-' } else { ':' };
    let is_byte = |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    if text.split(separator).count() != 6 || !text.split(separator).all(is_byte) {
        return Err("must be a MAC address".to_owned());
    }
    Ok(())
}

/// The translated addresses as `EXTERNAL->INTERNAL`.
fn nats(endpoint: &Value) -> String {
    let nats = endpoint.pointer("/spec/ipNATs").and_then(Value::as_array);
    let address = |nat: &Value, field: &str| nat[field].as_str().unwrap_or_default().to_owned();
    let pair = |nat: &Value| format!("{}->{}", address(nat, "externalIP"), address(nat, "internalIP"));
    nats.into_iter().flatten().map(pair).collect::<Vec<_>>().join(",")
}
