//! Moves the fields of each kind from calicoctl's old `v1` format to the current one, for `convert`. A field that this file does not
//! mention keeps its name.

use std::net::IpAddr;

use appliance_resources::{Kind, parse_net, yaml};
use serde_json::{Map, Value, json};

use super::{names, rules};

/// Converts an object. The result is not validated yet.
pub(super) fn convert(kind: &str, metadata: &Value, spec: &Value) -> Result<(Kind, Value), String> {
    let old = Old { metadata, spec: spec.as_object().cloned().unwrap_or_default() };
    let (kind, metadata, spec) = match kind {
        "hostEndpoint" => old.host_endpoint(),
        "workloadEndpoint" => old.workload_endpoint()?,
        "policy" => old.policy(),
        "profile" => old.profile()?,
        "ipPool" => old.ip_pool()?,
        "bgpPeer" => old.bgp_peer()?,
        "node" => (Kind::Node, json!({"name": names::node(old.text("name"))}), old.spec),
        other => return Err(format!("conversion for the resource type '{other}' is not supported")),
    };
    Ok((
        kind,
        json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec}),
    ))
}

/// An object in the old format. Its methods edit `spec` into the new form.
struct Old<'a> {
    metadata: &'a Value,
    spec: Map<String, Value>,
}

/// The kind, the metadata and the spec of a converted object.
type New = (Kind, Value, Map<String, Value>);

impl Old<'_> {
    /// A field of the metadata.
    fn text(&self, field: &str) -> &str {
        self.metadata[field].as_str().unwrap_or_default()
    }

    fn labels(&self) -> Value {
        let labels = self.metadata["labels"].as_object().into_iter().flatten();
        labels.map(|(name, value)| (rules::selector(name), value.clone())).collect::<Map<_, _>>().into()
    }

    fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.spec.insert(field.to_string(), value.into());
    }

    /// Converts the names of the profiles.
    fn convert_endpoint(&mut self) {
        for profile in self.spec.get_mut("profiles").and_then(Value::as_array_mut).into_iter().flatten() {
            *profile = names::profile(profile.as_str().unwrap_or_default()).into();
        }
    }

    fn host_endpoint(mut self) -> New {
        let node = names::node(self.text("node"));
        let name = names::object(&format!("{node}.{}", self.text("name")));
        self.convert_endpoint();
        self.set("node", node);
        (Kind::HostEndpoint, json!({"name": name, "labels": self.labels()}), self.spec)
    }

    /// The result has no name, because the name of a WorkloadEndpoint is derived from its fields.
    fn workload_endpoint(mut self) -> Result<New, String> {
        let (orchestrator, workload) =
            (self.text("orchestrator").to_string(), self.text("workload").to_string());
        let mut namespace = "default";
        match orchestrator.as_str() {
            "k8s" => {
                let (found, pod) = workload.split_once('.').ok_or_else(|| {
                    format!("malformed k8s workload ID '{workload}': it must be NAMESPACE.POD")
                })?;
                namespace = found;
                self.set("pod", pod);
                self.set("containerID", self.text("activeInstanceID").to_string());
            }
            "cni" => self.set("containerID", workload.as_str()),
            "libnetwork" => self.set("workload", "libnetwork"),
            _ => self.set("workload", names::object(&workload)),
        }
        self.convert_endpoint();
        self.set("orchestrator", names::object(&orchestrator));
        self.set("node", names::node(self.text("node")));
        self.set("endpoint", names::object(self.text("name")));
        Ok((Kind::WorkloadEndpoint, json!({"namespace": namespace, "labels": self.labels()}), self.spec))
    }

    fn policy(mut self) -> New {
        rules::convert(&mut self.spec);
        if let Some(Value::String(selector)) = self.spec.get_mut("selector") {
            *selector = rules::selector(selector);
        }
        // In the old format, untracked and pre-DNAT policies always applied to forwarded packets too.
        if ["doNotTrack", "preDNAT"].iter().any(|field| self.spec.get(*field).is_some_and(is_true)) {
            self.set("applyOnForward", true);
        }
        let annotations = self.metadata["annotations"].clone();
        let metadata = json!({"name": names::policy(self.text("name")), "annotations": annotations});
        (Kind::GlobalNetworkPolicy, metadata, self.spec)
    }

    /// The tags and the labels of the profile become labels of its endpoints.
    fn profile(mut self) -> Result<New, String> {
        rules::convert(&mut self.spec);
        let Value::Object(mut labels) = self.labels() else { return Err("labels must be a map".to_string()) };
        for tag in self.metadata["tags"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            if labels.insert(tag.to_string(), "".into()).is_some() {
                return Err(format!("{tag} is a tag and a label of the profile; rename the label"));
            }
        }
        self.set("labelsToApply", labels);
        Ok((Kind::Profile, json!({"name": names::profile(self.text("name"))}), self.spec))
    }

    fn ip_pool(mut self) -> Result<New, String> {
        let cidr = self.text("cidr");
        let cidr =
            parse_net(cidr).ok_or_else(|| format!("metadata.cidr {cidr:?} is not an address range"))?;
        let cidr = cidr.trunc().to_string();
        let tunnel = self.spec.shift_remove("ipip").unwrap_or_default();
        let mode = match (is_true(&tunnel["enabled"]), &tunnel["mode"]) {
            (true, mode) if *mode == "cross-subnet" => "CrossSubnet",
            (true, _) => "Always",
            _ => "Never",
        };
        self.set("ipipMode", mode);
        if let Some(nat) = self.spec.shift_remove("nat-outgoing") {
            self.set("natOutgoing", nat);
        }
        self.set("cidr", cidr.as_str());
        Ok((Kind::IPPool, json!({"name": cidr.replace(['.', ':', '/'], "-")}), self.spec))
    }

    fn bgp_peer(mut self) -> Result<New, String> {
        let address = self.text("peerIP");
        let address: IpAddr =
            address.parse().map_err(|_| format!("metadata.peerIP {address:?} is not an address"))?;
        let name = match address {
            IpAddr::V4(address) => address.to_string().replace('.', "-"),
            IpAddr::V6(address) => address.segments().map(|part| format!("{part:04x}")).join("-"),
        };
        self.set("peerIP", address.to_string());
        let name = match (self.text("scope"), names::node(self.text("node"))) {
            ("global", node) if node.is_empty() => name,
            ("node", node) if !node.is_empty() => {
                self.set("node", node.as_str());
                format!("{node}.{name}")
            }
            _ => return Err("metadata.scope must be global, or node with metadata.node".to_string()),
        };
        Ok((Kind::BGPPeer, json!({ "name": name }), self.spec))
    }
}

fn is_true(value: &Value) -> bool {
    value.as_str().and_then(yaml::boolean) == Some(true)
}
