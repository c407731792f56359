//! CalicoNodeStatus: a request for the BGP status of a host, and the answer.
//!
//! The kind exists so that Calico's manifests can be applied. Its objects are stored but have no effect, because no node runs BGP.

use serde_json::{Map, Value};

use super::{
    Definition,
    bgp_configuration::NO_BGP,
    definition::{Cell, KindInfo, NAME, always, wide},
    kind,
};
use crate::{
    schema::{Shape, object},
    validate::Checker,
};

kind! {
    /// A request for the status of Calico's BGP daemon on a host. The daemon writes the answer into the status.
    CalicoNodeStatus {
        /// The host, and what it reports.
        spec: CalicoNodeStatusSpec,
        /// The answer. It is only stored.
        status: Map<String, Value>,
    }
}

object! {
    /// The host, and what it reports.
    pub struct CalicoNodeStatusSpec {
        /// The name of the host.
        "node" => node: String,
        /// What the host reports: Agent, BGP and Routes.
        "classes" => classes: Vec<String> as Shape::List(&Shape::Enum(&["Agent", "BGP", "Routes"])),
        /// The interval of the reports in seconds; 0 for no reports.
        "updatePeriodSeconds" => update_period_seconds: Option<u32> as Shape::Integer(0, 86_400),
    }
}

impl Definition for CalicoNodeStatus {
    const INFO: KindInfo = KindInfo {
        name: "CalicoNodeStatus",
        plural: "caliconodestatuses",
        ctl_names: &["nodestatus", "nodestatuses"],
        has_status_path: true,
        no_effect: Some(NO_BGP),
        kubectl_columns: &[
            always("Node", Cell::Value("/spec/node")),
            always("Classes", Cell::Value("/spec/classes")),
        ],
        ctl_columns: &[
            NAME,
            always("NODE", Cell::Value("/spec/node")),
            wide("CLASSES", Cell::Value("/spec/classes")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        if self.spec.node.is_empty() {
            checker.required("spec.node", "node must be specified");
        }
        checker.duplicates("spec.classes", self.spec.classes.iter().map(String::as_str));
    }
}
