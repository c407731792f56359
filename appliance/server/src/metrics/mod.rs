//! The metrics of the node. [`crate::health`] serves them at `/metrics`.
//!
//! Requests and connections are counted here. All other values are in [`NodeGauges`].

pub mod gauges;
pub(crate) mod members;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use appliance_cluster::VERSION;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use self::gauges::NodeGauges;
use self::members::MemberGauges;

/// The buckets of the request duration, in seconds.
const DURATIONS: [f64; 12] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// All metrics of the node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    durations: Family<VerbLabels, Histogram, fn() -> Histogram>,
    connections: Family<ListenerLabels, Gauge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    verb: &'static str,
    resource: &'static str,
    code: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VerbLabels {
    verb: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ListenerLabels {
    listener: &'static str,
}

/// An open connection. Dropping it decreases the gauge.
#[derive(Debug)]
pub struct OpenConnection(Gauge);

impl Metrics {
    /// Creates the metrics. `gauges` are read whenever a client requests `/metrics`.
    pub fn new(commit: &'static str, gauges: Option<NodeGauges>) -> Arc<Metrics> {
        let histogram: fn() -> Histogram = || Histogram::new(DURATIONS);
        let (requests, connections) = (Family::default(), Family::default());
        let durations = Family::new_with_constructor(histogram);
        let mut registry = Registry::with_prefix("appliance");
        let build = Info::new([("version", VERSION), ("commit", commit)]);
        registry.register("build", "Version and commit of this binary", build);
        registry.register("api_requests", "Answered API requests", requests.clone());
        registry.register_with_unit(
            "api_request_duration",
            "Time from the request to the headers of the response",
            Unit::Seconds,
            durations.clone(),
        );
        registry.register("api_connections", "Open connections of clients", connections.clone());
        if let Some(gauges) = gauges {
            registry.register_collector(Box::new(gauges));
        }
        Arc::new(Metrics { registry, requests, durations, connections })
    }

    /// Counts an answered request. `resource` is the plural name of the kind, or empty for other paths.
    pub fn request(&self, verb: &'static str, resource: &'static str, code: u16, took: Duration) {
        self.requests.get_or_create(&RequestLabels { verb, resource, code }).inc();
        self.durations.get_or_create(&VerbLabels { verb }).observe(took.as_secs_f64());
    }

    /// Counts a connection until the returned value is dropped.
    pub fn connection(&self, listener: &'static str) -> OpenConnection {
        let gauge = self.connections.get_or_create(&ListenerLabels { listener }).clone();
        gauge.inc();
        OpenConnection(gauge)
    }

    /// Returns all metrics in the OpenMetrics format.
    pub(crate) fn encode(&self, members: MemberGauges) -> Result<String, fmt::Error> {
        let mut text = String::new();
        let mut of_request = Registry::with_prefix("appliance");
        of_request.register_collector(Box::new(members));
        prometheus_client::encoding::text::encode_registry(&mut text, &self.registry)?;
        prometheus_client::encoding::text::encode(&mut text, &of_request)?;
        Ok(text)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Converts OpenMetrics to the text format 0.0.4, which has the same samples. It has no units and no type `info`, and describes a
/// counter by the name of its samples.
pub(crate) fn to_prometheus_text(open_metrics: &str) -> String {
    let (mut text, mut help) = (String::new(), "");
    for line in open_metrics.lines() {
        match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["#", "HELP", _, words] => help = words,
            ["#", "TYPE", name, kind] => {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    _ => ("", kind),
                };
                text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            }
            ["#", ..] => {}
            _ => text.extend([line, "\n"]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_counted() {
        let metrics = Metrics::new("test", None);
        metrics.request("list", "tiers", 200, Duration::from_millis(3));
        let text = metrics.encode(MemberGauges::default()).expect("encodes");

        for line in [
            "appliance_api_requests_total{verb=\"list\",resource=\"tiers\",code=\"200\"} 1",
            "appliance_api_request_duration_seconds_bucket{le=\"0.005\",verb=\"list\"} 1",
        ] {
            assert!(text.contains(line), "{line} in:\n{text}");
        }
    }

    #[test]
    fn connection_is_counted_while_it_is_open() {
        let metrics = Metrics::new("test", None);
        let open = metrics.connection("tls");
        let line = |count: u32| format!("appliance_api_connections{{listener=\"tls\"}} {count}\n");
        assert!(metrics.encode(MemberGauges::default()).expect("encodes").contains(&line(1)));
        drop(open);
        assert!(metrics.encode(MemberGauges::default()).expect("encodes").contains(&line(0)));
    }
}
