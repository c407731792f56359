//! BGPPeer: a session of Calico's BGP daemon with another router.
//!
//! The kind exists so that Calico's manifests can be applied. Its objects are stored but have no effect, because no node runs BGP.

use serde_json::{Map, Value};

use super::{
    Definition,
    bgp_configuration::NO_BGP,
    definition::{Cell, KindInfo, NAME, always},
    kind,
};
use crate::{
    as_number::AsNumber,
    schema::{Shape, object},
    validate::Checker,
};

kind! {
    /// A session of Calico's BGP daemon with another router.
    BGPPeer {
        /// The hosts, the other router, and the settings of the session.
        spec: BGPPeerSpec,
    }
}

object! {
    /// The hosts, the other router, and the settings of a session.
    pub struct BGPPeerSpec {
        /// The host that has the session. All hosts if node and nodeSelector are omitted.
        "node" => node: String,
        /// Selects the hosts that have the session.
        "nodeSelector" => node_selector: String,
        /// The address of the other router, with an optional port.
        "peerIP" => peer_ip: String,
        /// The AS number of the other router.
        "asNumber" => as_number: Option<AsNumber>,
        /// The AS number of the host in this session.
        "localASNumber" => local_as_number: Option<AsNumber>,
        /// Selects other hosts as peers.
        "peerSelector" => peer_selector: String,
        /// Whether routes keep their next hop. Replaced by nextHopMode.
        "keepOriginalNextHop" => keep_original_next_hop: bool,
        /// The next hop of announced routes: Auto, Self or Keep.
        "nextHopMode" => next_hop_mode: String as Shape::Enum(&["Auto", "Self", "Keep"]),
        /// Where the password of the session is stored.
        "password" => password: Map<String, Value>,
        /// The source address of the session: UseNodeIP or None.
        "sourceAddress" => source_address: String as Shape::Enum(&["UseNodeIP", "None"]),
        /// How long the peer keeps the routes of a host that restarts, for example 120s.
        "maxRestartTime" => max_restart_time: Option<String>,
        /// The interval of keepalive messages, for example 30s.
        "keepaliveTime" => keepalive_time: Option<String>,
        /// How often the own AS number may occur in the path of a route.
        "numAllowedLocalASNumbers" => num_allowed_local_as_numbers: Option<u32>,
        /// The maximum number of hops to the peer, if TTL security is used.
        "ttlSecurity" => ttl_security: Option<u8>,
        /// The gateway through which the peer is reached.
        "reachableBy" => reachable_by: String,
        /// The names of the BGPFilters for the session.
        "filters" => filters: Vec<String>,
        /// Selects workloads as peers.
        "localWorkloadSelector" => local_workload_selector: String,
        /// Whether the session in the other direction is configured by itself: Auto or Manual.
        "reversePeering" => reverse_peering: String as Shape::Enum(&["Auto", "Manual"]),
    }
}

impl Definition for BGPPeer {
    const INFO: KindInfo = KindInfo {
        name: "BGPPeer",
        plural: "bgppeers",
        ctl_names: &["bgpp", "bgpps", "bp", "bps"],
        no_effect: Some(NO_BGP),
        kubectl_columns: &[
            always("Node Selector", Cell::Value("/spec/nodeSelector")),
            always("Node", Cell::Value("/spec/node")),
            always("Local ASN", Cell::Value("/spec/localASNumber")),
            always("Peer Selector", Cell::Value("/spec/peerSelector")),
            always("Peer IP", Cell::Value("/spec/peerIP")),
            always("Peer ASN", Cell::Value("/spec/asNumber")),
        ],
        ctl_columns: &[
            NAME,
            always("PEERIP", Cell::Value("/spec/peerIP")),
            always("NODE", Cell::FirstOf(&["/spec/node", "/spec/nodeSelector"], "(global)")),
            always("ASN", Cell::FirstOf(&["/spec/asNumber"], "0")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        let has_as_number = spec.as_number.is_some_and(|number| number.0 != 0);
        let has = |text: &str| !text.is_empty();
        let (has_peer_selector, has_workloads) =
            (has(&spec.peer_selector), has(&spec.local_workload_selector));
        for (is_wrong, field, reason) in [
            (
                has(&spec.node) && has(&spec.node_selector),
                "nodeSelector",
                "node and nodeSelector cannot both be set",
            ),
            (
                has(&spec.peer_ip) && has_peer_selector,
                "peerSelector",
                "peerIP and peerSelector cannot both be set",
            ),
            (
                has_peer_selector && has_as_number,
                "asNumber",
                "asNumber must be empty when peerSelector is set",
            ),
            (
                has_workloads && has(&spec.peer_ip),
                "peerIP",
                "peerIP must be empty when localWorkloadSelector is set",
            ),
            (
                has_workloads && has_peer_selector,
                "peerSelector",
                "peerSelector must be empty when localWorkloadSelector is set",
            ),
            (
                has_workloads && !has_as_number,
                "asNumber",
                "asNumber is required when localWorkloadSelector is set",
            ),
            (
                has(&spec.reachable_by) && !has(&spec.peer_ip),
                "reachableBy",
                "reachableBy must be empty when peerIP is empty",
            ),
            (
                spec.keep_original_next_hop && has(&spec.next_hop_mode),
                "keepOriginalNextHop",
                "keepOriginalNextHop and nextHopMode cannot both be set; use nextHopMode",
            ),
        ] {
            if is_wrong {
                checker.forbidden(&format!("spec.{field}"), reason);
            }
        }
        for (field, selector) in [
            ("nodeSelector", &spec.node_selector),
            ("peerSelector", &spec.peer_selector),
            ("localWorkloadSelector", &spec.local_workload_selector),
        ] {
            checker.selector(&format!("spec.{field}"), selector);
        }
    }
}
