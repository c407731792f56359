//! A protected host: the objects that `ctl protect` and a join with a labelled token write.
//!
//! Its HostEndpoint `*` has the label [`PROTECTED`], which makes it treat the host as users of other host firewalls expect:
//!
//! * It does not apply to `lo`.
//! * Its policy sees a port that a container publishes as a port of the host (the stage `published`).
//! * Containers and virtual machines behind a [`Bridge`] can use the DNS and DHCP servers of the host.
//! * No other network can reach a container by its own address, unless a policy with `applyOnForward` allows it.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use crate::Protocol;
use crate::kinds::felix_configuration::NODE_PREFIX;
use crate::kinds::host_endpoint::ANY_INTERFACE;
pub use crate::kinds::host_endpoint::PROTECTED;
use crate::node_configuration::NodeConfiguration;
use crate::packet::{ECHO_REQUEST, ECHO_REQUEST_V6};
use crate::packet::{TCP, UDP};
use crate::rule::Icmp;
use crate::{
    Action, AnyResource, FelixConfiguration, GlobalNetworkPolicy, HostEndpoint, HostEndpointSpec, Kind,
    Labels, ObjectMeta, PolicySpec, PolicyType, ProtoPort, ProtocolName, ResourceKey, Rule,
};

/// The label with which rules name one protected host. Its value is [`host_label`].
pub const HOST: &str = "appliance/host";
/// With the value `closed`, the outgoing connections of a protected host need a rule.
pub const OUTGOING: &str = "appliance/outgoing";
/// The annotation of a policy that `ctl allow` or `ctl deny` has written, with that command. The policy is deleted when it has expired.
pub const COMMAND: &str = "appliance/command";
/// The annotation of a FelixConfiguration with the settings that the protection has added, separated by commas. Also the label of the policies of `protect --allow`.
pub const ADDED: &str = "appliance/added-by-protect";

/// The names of the settings for failsafe ports.
pub const FAILSAFE_SETTINGS: [&str; 2] = ["failsafeInboundHostPorts", "failsafeOutboundHostPorts"];

/// The services of the host for its containers and virtual machines, as protocol and port: DNS, DHCP and DHCPv6.
pub const BRIDGE_SERVICES: [(u8, u16); 4] = [(TCP, 53), (UDP, 53), (UDP, 67), (UDP, 547)];

/// The maximum length of a label value.
const VALUE_BYTES_MAX: usize = 63;

/// A bridge that a well-known program has created for the guests of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bridge {
    /// Of Docker or Podman.
    Containers,
    /// Of libvirt, LXC, LXD or Incus. Their networks can be routed.
    Machines,
}

impl Bridge {
    /// The names must match completely: `br-lan` is a port of a router.
    pub fn of(interface: &str) -> Option<Bridge> {
        let is_numbered =
            |prefix: &str| interface.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u16>().is_ok());
        let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if interface == "docker_gwbridge"
            || interface.strip_prefix("br-").is_some_and(is_id)
            || ["docker", "podman", "cni-podman"].into_iter().any(is_numbered)
        {
            return Some(Bridge::Containers);
        }
        ["virbr", "lxcbr", "lxdbr", "incusbr"].into_iter().any(is_numbered).then_some(Bridge::Machines)
    }
}

/// The value of [`HOST`]: the name of the node, or its beginning and a hash.
pub fn host_label(node: &str) -> String {
    if node.len() <= VALUE_BYTES_MAX {
        return node.to_owned();
    }
    let hash = short_hash(node);
    format!("{}-{hash}", node.chars().take(VALUE_BYTES_MAX - hash.len() - 1).collect::<String>())
}

/// The selector for one protected host.
pub fn selector(node: &str) -> String {
    format!("{HOST} == '{}'", host_label(node))
}

/// Ten hexadecimal digits that make a shortened name unique.
pub fn short_hash(text: &str) -> String {
    Sha256::digest(text).iter().take(5).map(|byte| format!("{byte:02x}")).collect()
}

/// The key of the endpoint of a protected host.
pub fn endpoint_key(node: &str) -> ResourceKey {
    ResourceKey::global(Kind::HostEndpoint, format!("protected-{}", host_label(node)))
}

/// The key of the FelixConfiguration of one host.
pub fn configuration_key(node: &str) -> ResourceKey {
    ResourceKey::global(Kind::FelixConfiguration, format!("{NODE_PREFIX}{node}"))
}

/// Whether a user may choose this label for a host.
pub fn check_label(key: &str, value: &str) -> Result<(), String> {
    if [PROTECTED, HOST, crate::labels::NAMESPACE].contains(&key) {
        return Err(format!("the label {key} is reserved"));
    }
    let checked =
        crate::validate::name::label_key(key).and_then(|()| crate::validate::name::label_value(value));
    checked.map_err(|why| format!("{key}={value} is no valid label: {why}"))
}

/// The endpoint of a protected host with these labels.
pub fn endpoint(node: &str, mut labels: Labels) -> HostEndpoint {
    labels.insert(PROTECTED.to_owned(), "true".to_owned());
    labels.insert(HOST.to_owned(), host_label(node));
    HostEndpoint {
        metadata: ObjectMeta { labels, ..ObjectMeta::named(endpoint_key(node).name) },
        spec: HostEndpointSpec {
            node: node.to_owned(),
            interface_name: ANY_INTERFACE.to_owned(),
            ..HostEndpointSpec::default()
        },
    }
}

impl Rule {
    /// The rules for the echo requests of IPv4 and IPv6.
    pub fn ping(action: Action) -> [Rule; 2] {
        [(ProtocolName::Icmp, ECHO_REQUEST), (ProtocolName::IcmpV6, ECHO_REQUEST_V6)].map(|(name, r#type)| {
            Rule {
                protocol: Some(Protocol::Name(name)),
                icmp: Some(Icmp { r#type: Some(r#type), code: None }),
                ..Rule::new(action)
            }
        })
    }
}

/// The policies that all protected hosts share: they answer ping, and can connect to others.
pub fn policies() -> [AnyResource; 2] {
    let policy = |name: &str, spec: PolicySpec| {
        let mut policy = AnyResource::from(GlobalNetworkPolicy { metadata: ObjectMeta::named(name), spec });
        policy.set_defaults();
        policy
    };
    let ingress = Rule::ping(Action::Allow).into();
    let (egress, types) = (vec![Rule::new(Action::Allow)], vec![PolicyType::Egress]);
    let (all, open) = (format!("has({PROTECTED})"), format!("has({PROTECTED}) && {OUTGOING} != 'closed'"));
    [
        policy("protected-ping", PolicySpec { selector: all, ingress, ..PolicySpec::default() }),
        policy("protected-outgoing", PolicySpec { selector: open, egress, types, ..PolicySpec::default() }),
    ]
}

/// The FelixConfiguration of a host whose failsafe ports are its SSH ports and outgoing DNS. `own` is the stored one, and `merged`
/// what applies to the host now. Failsafe ports that an administrator has chosen stay, also with their networks.
pub fn configuration(
    node: &str,
    own: Option<FelixConfiguration>,
    merged: &NodeConfiguration,
    ssh: &BTreeSet<u16>,
) -> FelixConfiguration {
    let new = || FelixConfiguration {
        metadata: ObjectMeta::named(configuration_key(node).name),
        ..FelixConfiguration::default()
    };
    let mut own = own.unwrap_or_else(new);
    let [inbound, outbound] = FAILSAFE_SETTINGS;
    let is_chosen = |setting: &str| merged.sources.contains_key(setting);
    let port = |protocol, port| ProtoPort { protocol, port, net: None };
    let mut added: Vec<&str> =
        FAILSAFE_SETTINGS.into_iter().filter(|setting| was_added(&own, setting)).collect();

    let mut ports =
        merged.spec.failsafe_inbound_host_ports.clone().filter(|_| is_chosen(inbound)).unwrap_or_default();
    for ssh in ssh {
        if !ports.iter().any(|open| (open.protocol.number(), open.port) == (TCP, *ssh)) {
            ports.push(port(ProtocolName::Tcp, *ssh));
        }
    }
    added.extend(own.spec.failsafe_inbound_host_ports.replace(ports).is_none().then_some(inbound));
    if !is_chosen(outbound) {
        // Members can have names.
        own.spec.failsafe_outbound_host_ports = Some(vec![port(ProtocolName::Udp, 53)]);
        added.push(outbound);
    }
    added.sort_unstable();
    added.dedup();
    own.metadata.annotations.extend((!added.is_empty()).then(|| (ADDED.to_owned(), added.join(","))));
    own
}

/// Removes the settings that [`configuration`] has added. `None` if nothing is left of the object.
pub fn without_protection(mut own: FelixConfiguration) -> Option<FelixConfiguration> {
    let [inbound, outbound] = FAILSAFE_SETTINGS.map(|setting| was_added(&own, setting));
    own.spec.failsafe_inbound_host_ports.take_if(|_| inbound);
    own.spec.failsafe_outbound_host_ports.take_if(|_| outbound);
    let is_ours = own.metadata.annotations.remove(ADDED).is_some();
    (!is_ours || own.spec != Default::default()).then_some(own)
}

fn was_added(own: &FelixConfiguration, setting: &str) -> bool {
    own.metadata.annotations.get(ADDED).is_some_and(|added| added.split(',').any(|added| added == setting))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::node_configuration::for_node;

    fn stored(name: &str, spec: Value) -> FelixConfiguration {
        FelixConfiguration { metadata: ObjectMeta::named(name), spec: serde_json::from_value(spec).unwrap() }
    }

    fn protect(all: &[FelixConfiguration], ssh: &[u16]) -> FelixConfiguration {
        let own = all.iter().find(|found| found.metadata.name == "node.h").cloned();
        configuration("h", own, &for_node("h", &Labels::new(), all), &ssh.iter().copied().collect())
    }

    #[test]
    fn only_the_names_of_known_programs_are_bridges() {
        let containers = ["docker0", "br-0123456789ab", "podman1", "cni-podman0", "docker_gwbridge"];
        assert_eq!(containers.map(Bridge::of), [Some(Bridge::Containers); 5]);
        assert_eq!(["virbr0", "lxdbr0"].map(Bridge::of), [Some(Bridge::Machines); 2]);
        assert_eq!(
            ["br-lan", "br0", "docker", "podman-ext", "virbr0-nic", "vmbr0"].map(Bridge::of),
            [None; 6]
        );
    }

    #[test]
    fn default_failsafe_ports_are_replaced_and_return() {
        let own = protect(&[], &[2222]);
        let expected = json!({"failsafeInboundHostPorts": [{"protocol": "TCP", "port": 2222}],
            "failsafeOutboundHostPorts": [{"protocol": "UDP", "port": 53}]});
        assert_eq!(json!(own.spec), expected);
        assert_eq!(protect(std::slice::from_ref(&own), &[2222]), own);
        assert_eq!(without_protection(own), None);
    }

    #[test]
    fn chosen_failsafe_ports_and_other_settings_stay() {
        let office = json!({"protocol": "TCP", "port": 22, "net": "10.0.0.0/8"});
        let before = stored("node.h", json!({"logPrefix": "h"}));
        let own = protect(
            &[stored("default", json!({"failsafeInboundHostPorts": [office]})), before.clone()],
            &[22, 2222],
        );
        assert_eq!(
            json!(own.spec)["failsafeInboundHostPorts"],
            json!([office, {"protocol": "TCP", "port": 2222}])
        );
        assert_eq!(without_protection(own), Some(before));
    }

    #[test]
    fn objects_of_a_host_with_a_long_name_are_valid() {
        let node = ["a".repeat(51), "b".repeat(63), "example".to_owned()].join(".");
        assert_eq!(AnyResource::from(endpoint(&node, Labels::new())).validate(), Ok(()));
        assert_ne!(host_label(&node), host_label(&format!("{node}2")));
    }
}
