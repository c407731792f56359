//! KubeControllersConfiguration: settings of Calico's controllers for Kubernetes.
//!
//! The kind exists so that Calico's manifests can be applied. Its objects are stored but have no effect, because there is no Kubernetes.

use serde_json::{Map, Value};

use super::{Definition, definition::KindInfo, kind};
use crate::schema::{Shape, object};

kind! {
    /// Settings of Calico's controllers for Kubernetes.
    KubeControllersConfiguration {
        /// The settings.
        spec: KubeControllersConfigurationSpec,
        /// The settings that a controller uses. They are only stored.
        status: Map<String, Value>,
    }
}

object! {
    /// Settings of the controllers.
    pub struct KubeControllersConfigurationSpec {
        /// The least severe messages that are logged.
        "logSeverityScreen" => log_severity_screen: String
            as Shape::Enum(&["None", "Debug", "Info", "Warning", "Error", "Fatal", "Panic"]),
        /// Whether the controllers report their health: Enabled or Disabled.
        "healthChecks" => health_checks: String as Shape::Enum(&["Enabled", "Disabled"]),
        /// The interval in which old revisions of etcd are removed, for example 10m.
        "etcdV3CompactionPeriod" => etcd_v3_compaction_period: Option<String>,
        /// The port for metrics; 0 for none.
        "prometheusMetricsPort" => prometheus_metrics_port: Option<u16>,
        /// The settings of each controller.
        "controllers" => controllers: Map<String, Value>,
        /// The port for profiling; none if omitted.
        "debugProfilePort" => debug_profile_port: Option<u16>,
    }
}

impl Definition for KubeControllersConfiguration {
    const INFO: KindInfo = KindInfo {
        name: "KubeControllersConfiguration",
        plural: "kubecontrollersconfigurations",
        short_names: &["kcc", "kccs"],
        ctl_names: &["kubecontrollersconfig", "kubecontrollersconfigs"],
        has_status_path: true,
        no_effect: Some("there is no Kubernetes"),
        ..KindInfo::DEFAULT
    };

    fn set_defaults(&mut self) {
        if self.spec.health_checks.is_empty() {
            self.spec.health_checks = "Enabled".to_owned();
        }
        for (controller, setting, default) in
            [("loadBalancer", "assignIPs", "AllServices"), ("migration", "policyNameMigrator", "Enabled")]
        {
            if let Some(Value::Object(settings)) = self.spec.controllers.get_mut(controller) {
                settings.entry(setting).or_insert_with(|| default.into());
            }
        }
    }
}
