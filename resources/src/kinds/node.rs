//! Node: a host that runs the appliance. The `nodeSelector` of a FelixConfiguration selects hosts by the labels of these objects. Most
//! other fields come from Calico and are only stored.

use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, wide},
    kind,
};
use crate::{
    as_number::AsNumber,
    field_error::Cause,
    schema::{Shape, object},
    validate::{Checker, is_address, is_net},
};

kind! {
    /// A host. Settings can select hosts by the labels of their nodes.
    Node {
        /// The addresses of the host, and the data of other networking programs.
        spec: NodeSpec,
        /// Data that other programs write. It is only stored.
        status: NodeStatus,
    }
}

impl Definition for Node {
    const INFO: KindInfo = KindInfo {
        name: "Node",
        plural: "nodes",
        ctl_names: &["no", "nos"],
        ctl_columns: &[
            NAME,
            wide("ASN", Cell::FirstOf(&["/spec/bgp/asNumber"], "(64512)")),
            wide("IPV4", Cell::Value("/spec/bgp/ipv4Address")),
            wide("IPV6", Cell::Value("/spec/bgp/ipv6Address")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        for (index, address) in spec.addresses.iter().enumerate() {
            checker.text(&format!("spec.addresses[{index}].address"), &address.address, is_net);
        }

        if let Some(bgp) = &spec.bgp {
            if *bgp == NodeBgp::default() {
                checker.add_error("spec.bgp", None, Cause::Invalid, "must not be empty");
            }
            checker.optional_text("spec.bgp.ipv4Address", &bgp.ipv4_address, is_net);
            checker.optional_text("spec.bgp.ipv6Address", &bgp.ipv6_address, is_net);
            checker.optional_text("spec.bgp.ipv4IPIPTunnelAddr", &bgp.ipv4_ipip_tunnel_addr, is_address);
        }

        for (index, reference) in spec.orch_refs.iter().enumerate() {
            if reference.orchestrator.is_empty() {
                let path = format!("spec.orchRefs[{index}].orchestrator");
                checker.required(&path, "orchestrator must be specified");
            }
        }
        checker.optional_text("spec.ipv4VXLANTunnelAddr", &spec.ipv4_vxlan_tunnel_addr, is_address);
        checker.optional_text("spec.ipv6VXLANTunnelAddr", &spec.ipv6_vxlan_tunnel_addr, is_address);
    }
}

object! {
    /// The addresses of a host, and the data of other networking programs.
    pub struct NodeSpec {
        /// The addresses of the host.
        "addresses" => addresses: Vec<NodeAddress>,
        /// The BGP settings of the host.
        "bgp" => bgp: Option<NodeBgp>,
        /// The names of the host in other systems.
        "orchRefs" => orch_refs: Vec<OrchRef>,
        /// The address of the VXLAN tunnel.
        "ipv4VXLANTunnelAddr" => ipv4_vxlan_tunnel_addr: String,
        /// The MAC address of the VXLAN tunnel.
        "vxlanTunnelMACAddr" => vxlan_tunnel_mac_addr: String,
        /// The address of the VXLAN tunnel for IPv6.
        "ipv6VXLANTunnelAddr" => ipv6_vxlan_tunnel_addr: String,
        /// The MAC address of the VXLAN tunnel for IPv6.
        "vxlanTunnelMACAddrV6" => vxlan_tunnel_mac_addr_v6: String,
        /// The addresses of the WireGuard tunnel. They are only stored.
        "wireguard" => wireguard: Map<String, Value>,
        /// The network interfaces that Calico found. They are only stored.
        "interfaces" => interfaces: Vec<Map<String, Value>>,
    }

    /// An address of a host.
    pub struct NodeAddress {
        /// The address, with or without a prefix length.
        "address" => address: String,
        /// The type of the address: CalicoNodeIP, InternalIP or ExternalIP.
        "type" => r#type: String as Shape::Enum(&["CalicoNodeIP", "InternalIP", "ExternalIP"]),
    }

    /// The BGP settings of a host. Their addresses count as addresses of the host.
    pub struct NodeBgp {
        /// The AS number: a number, or two numbers with a dot between them.
        "asNumber" => as_number: Option<AsNumber>,
        /// The IPv4 address of the host with its prefix length.
        "ipv4Address" => ipv4_address: String,
        /// The IPv6 address of the host with its prefix length.
        "ipv6Address" => ipv6_address: String,
        /// The address of the IPIP tunnel.
        "ipv4IPIPTunnelAddr" => ipv4_ipip_tunnel_addr: String,
        /// The cluster id, if the host is a route reflector.
        "routeReflectorClusterID" => route_reflector_cluster_id: String,
    }

    /// The name of the host in another system.
    pub struct OrchRef {
        /// The name of the host.
        "nodeName" => node_name: String,
        /// The system, for example k8s.
        "orchestrator" => orchestrator: String,
    }

    /// Data that other programs write.
    pub struct NodeStatus {
        /// The public WireGuard key of the host.
        "wireguardPublicKey" => wireguard_public_key: String,
        /// The public WireGuard key of the host for IPv6.
        "wireguardPublicKeyV6" => wireguard_public_key_v6: String,
        /// The address ranges of the workloads on the host.
        "podCIDRs" => pod_cidrs: Vec<String>,
    }
}
