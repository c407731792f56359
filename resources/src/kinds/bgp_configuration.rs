//! BGPConfiguration: settings of Calico's BGP daemon.
//!
//! The kind exists so that Calico's manifests can be applied. Its objects are stored but have no effect, because no node runs BGP.

use serde_json::{Map, Value};

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, always},
    kind,
};
use crate::{
    as_number::AsNumber,
    schema::{Shape, object},
    validate::{Checker, is_net},
};

/// Why the kinds for BGP have no effect.
pub(crate) const NO_BGP: &str = "the appliance does not run BGP";

kind! {
    /// Settings of Calico's BGP daemon: for all hosts (default) or for one host (node.NAME).
    BGPConfiguration {
        /// The settings.
        spec: BGPConfigurationSpec,
    }
}

object! {
    /// Settings of the BGP daemon.
    pub struct BGPConfigurationSpec {
        /// The least severe messages that are logged: Debug, Info, Warning, Error or Fatal.
        "logSeverityScreen" => log_severity_screen: String,
        /// Whether each host has a session with each other host.
        "nodeToNodeMeshEnabled" => node_to_node_mesh_enabled: Option<bool>,
        /// The AS number of hosts that have none of their own.
        "asNumber" => as_number: Option<AsNumber>,
        /// Ranges of load balancer addresses that are announced.
        "serviceLoadBalancerIPs" => service_load_balancer_ips: Vec<CidrBlock>,
        /// Ranges of external service addresses that are announced.
        "serviceExternalIPs" => service_external_ips: Vec<CidrBlock>,
        /// Ranges of cluster service addresses that are announced.
        "serviceClusterIPs" => service_cluster_ips: Vec<CidrBlock>,
        /// Whether load balancer addresses are announced as ranges: Enabled or Disabled.
        "serviceLoadBalancerAggregation" => service_load_balancer_aggregation: String
            as Shape::Enum(&["Enabled", "Disabled"]),
        /// Names for BGP communities.
        "communities" => communities: Vec<Community>,
        /// Ranges that are announced with communities.
        "prefixAdvertisements" => prefix_advertisements: Vec<PrefixAdvertisement>,
        /// The port of the BGP daemon. 179 if omitted.
        "listenPort" => listen_port: Option<u16> as Shape::Integer(1, 65_535),
        /// Where the password for the sessions between hosts is stored.
        "nodeMeshPassword" => node_mesh_password: Option<Map<String, Value>>,
        /// How long other hosts keep the routes of a host that restarts, for example 120s.
        "nodeMeshMaxRestartTime" => node_mesh_max_restart_time: Option<String>,
        /// The addresses on which the daemon listens: None for all, or NodeIP.
        "bindMode" => bind_mode: String as Shape::Enum(&["None", "NodeIP"]),
        /// Interfaces whose addresses are not announced.
        "ignoredInterfaces" => ignored_interfaces: Vec<String>,
        /// The IPv4 address of the host in sessions with its workloads.
        "localWorkloadPeeringIPV4" => local_workload_peering_ipv4: String,
        /// The IPv6 address of the host in sessions with its workloads.
        "localWorkloadPeeringIPV6" => local_workload_peering_ipv6: String,
        /// The routes that the daemon writes: Enabled, Disabled, EnabledIPIPOnly or EnabledNoEncapOnly.
        "programClusterRoutes" => program_cluster_routes: String
            as Shape::Enum(&["Enabled", "Disabled", "EnabledIPIPOnly", "EnabledNoEncapOnly"]),
        /// The priority of IPv4 routes.
        "ipv4NormalRoutePriority" => ipv4_normal_route_priority: Option<u32> as Shape::Integer(1, 2_147_483_646),
        /// The priority of IPv6 routes.
        "ipv6NormalRoutePriority" => ipv6_normal_route_priority: Option<u32> as Shape::Integer(1, 2_147_483_646),
    }

    /// A range of addresses.
    pub struct CidrBlock {
        /// The range.
        "cidr" => cidr: String,
    }

    /// A name for a BGP community.
    pub struct Community {
        /// The name.
        "name" => name: String,
        /// The value, as two or three numbers with a colon between them.
        "value" => value: String,
    }

    /// A range that is announced with communities.
    pub struct PrefixAdvertisement {
        /// The range.
        "cidr" => cidr: String,
        /// The names or values of the communities.
        "communities" => communities: Vec<String>,
    }
}

impl Definition for BGPConfiguration {
    const INFO: KindInfo = KindInfo {
        name: "BGPConfiguration",
        plural: "bgpconfigurations",
        short_names: &["bgpconfig", "bgpconfigs"],
        ctl_names: &["bgpconfig", "bgpconfigs"],
        no_effect: Some(NO_BGP),
        ctl_columns: &[
            NAME,
            always("LOGSEVERITY", Cell::Value("/spec/logSeverityScreen")),
            always("MESHENABLED", Cell::FirstOf(&["/spec/nodeToNodeMeshEnabled"], "-")),
            always("ASNUMBER", Cell::FirstOf(&["/spec/asNumber"], "-")),
        ],
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        for (value, default) in [
            (&mut self.spec.log_severity_screen, "Info"),
            (&mut self.spec.service_load_balancer_aggregation, "Enabled"),
        ] {
            if value.is_empty() {
                *value = default.to_owned();
            }
        }
    }

    fn check(&self, checker: &mut Checker) {
        let has_no_mesh = self.spec.node_to_node_mesh_enabled == Some(false);
        for (field, is_set) in [
            ("nodeMeshPassword", self.spec.node_mesh_password.is_some()),
            ("nodeMeshMaxRestartTime", self.spec.node_mesh_max_restart_time.is_some()),
        ] {
            if has_no_mesh && is_set {
                let reason = format!("{field} cannot be set when nodeToNodeMeshEnabled is false");
                checker.forbidden(&format!("spec.{field}"), reason);
            }
        }
        if !self.spec.communities.is_empty() && self.spec.prefix_advertisements.is_empty() {
            let reason = "communities are defined but not used in prefixAdvertisements";
            checker.forbidden("spec.communities", reason);
        }
        for (field, blocks) in [
            ("serviceLoadBalancerIPs", &self.spec.service_load_balancer_ips),
            ("serviceExternalIPs", &self.spec.service_external_ips),
            ("serviceClusterIPs", &self.spec.service_cluster_ips),
        ] {
            for (index, block) in blocks.iter().enumerate() {
                checker.optional_text(&format!("spec.{field}[{index}].cidr"), &block.cidr, is_net);
            }
        }
    }
}
