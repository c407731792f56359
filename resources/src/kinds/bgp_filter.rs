//! BGPFilter: which routes Calico's BGP daemon sends and accepts.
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
    validate::{Checker, is_net},
};

kind! {
    /// Rules for the routes that Calico's BGP daemon sends and accepts.
    BGPFilter {
        /// The rules.
        spec: BGPFilterSpec,
    }
}

object! {
    /// Rules for routes. The first rule that matches decides.
    pub struct BGPFilterSpec {
        /// Rules for IPv4 routes that are sent.
        "exportV4" => export_v4: Vec<BGPFilterRule>,
        /// Rules for IPv4 routes that are received.
        "importV4" => import_v4: Vec<BGPFilterRule>,
        /// Rules for IPv6 routes that are sent.
        "exportV6" => export_v6: Vec<BGPFilterRule>,
        /// Rules for IPv6 routes that are received.
        "importV6" => import_v6: Vec<BGPFilterRule>,
    }

    /// A rule for routes. An omitted condition is always true.
    pub struct BGPFilterRule {
        /// The range with which the route is compared.
        "cidr" => cidr: String,
        /// The prefix lengths of the route, as min and max.
        "prefixLength" => prefix_length: Map<String, Value>,
        /// The origin of the route: RemotePeers.
        "source" => source: String as Shape::Enum(&["RemotePeers"]),
        /// The interface of the route.
        "interface" => interface: String,
        /// How the route is compared with the range: Equal, NotEqual, In or NotIn.
        "matchOperator" => match_operator: String as Shape::Enum(&["Equal", "NotEqual", "In", "NotIn"]),
        /// The type of the session: eBGP or iBGP.
        "peerType" => peer_type: String as Shape::Enum(&["eBGP", "iBGP"]),
        /// The communities of the route.
        "communities" => communities: Map<String, Value>,
        /// The AS numbers with which the path of the route begins.
        "asPathPrefix" => as_path_prefix: Vec<AsNumber>,
        /// The priority of the route.
        "priority" => priority: Option<u32> as Shape::Integer(1, 2_147_483_646),
        /// What happens to the route: Accept or Reject.
        "action" => action: String as Shape::Enum(&["Accept", "Reject"]),
        /// Changes of an accepted route.
        "operations" => operations: Vec<Map<String, Value>>,
    }
}

impl Definition for BGPFilter {
    const INFO: KindInfo = KindInfo {
        name: "BGPFilter",
        plural: "bgpfilters",
        ctl_names: &["bgpf", "bgpfs", "bf", "bfs"],
        no_effect: Some(NO_BGP),
        ctl_columns: &[
            NAME,
            always("NUMEXPORTV4", Cell::Count("/spec/exportV4")),
            always("NUMIMPORTV4", Cell::Count("/spec/importV4")),
            always("NUMEXPORTV6", Cell::Count("/spec/exportV6")),
            always("NUMIMPORTV6", Cell::Count("/spec/importV6")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        let spec = &self.spec;
        for (field, rules) in [
            ("exportV4", &spec.export_v4),
            ("importV4", &spec.import_v4),
            ("exportV6", &spec.export_v6),
            ("importV6", &spec.import_v6),
        ] {
            for (index, rule) in rules.iter().enumerate() {
                check_rule(checker, &format!("spec.{field}[{index}]"), rule);
            }
        }
    }
}

fn check_rule(checker: &mut Checker, path: &str, rule: &BGPFilterRule) {
    if rule.action.is_empty() {
        checker.required(&format!("{path}.action"), "one of \"Accept\", \"Reject\" is needed");
    }
    checker.optional_text(&format!("{path}.cidr"), &rule.cidr, is_net);
    if rule.cidr.is_empty() != rule.match_operator.is_empty() {
        checker.add_error(
            path,
            None,
            crate::Cause::Invalid,
            "cidr and matchOperator must both be set or both be empty",
        );
    }
    if rule.cidr.is_empty() && !rule.prefix_length.is_empty() {
        checker.required(&format!("{path}.cidr"), "cidr is required when prefixLength is set");
    }
    if rule.action == "Reject" && !rule.operations.is_empty() {
        checker.forbidden(&format!("{path}.operations"), "operations may only be used with action Accept");
    }
}
