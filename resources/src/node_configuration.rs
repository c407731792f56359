//! Merges the FelixConfigurations that apply to a node.
//!
//! Each setting comes from the most specific object that has it: first `node.NAME`, then the oldest object whose
//! `nodeSelector` selects the node, then `default`. A setting that no object has gets its default value.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::{Map, Value};

use crate::compact::CompactSort;
use crate::kinds::felix_configuration::{
    DEFAULT_NAME, FelixConfiguration, FelixConfigurationSpec, NODE_PREFIX,
};
use crate::labels::Labels;
use crate::meta::key::ResourceKey;
use crate::meta::kind::Kind;
use crate::selector::Selector;

/// The merged configuration of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeConfiguration {
    /// The settings.
    pub spec: FelixConfigurationSpec,
    /// The name of the object that has each setting. A setting without one has its default value.
    pub sources: BTreeMap<String, String>,
    /// Other objects whose `nodeSelector` selects the node. They are ignored, because only the oldest applies.
    pub ignored: Vec<String>,
}

/// Merges the objects that apply to the node with this name and these labels.
pub fn for_node<'a>(
    node: &str,
    labels: &Labels,
    configurations: impl IntoIterator<Item = &'a FelixConfiguration>,
) -> NodeConfiguration {
    let (mut own, mut selected, mut default) = (None, Vec::new(), None);
    for configuration in configurations {
        match reach(configuration, node, labels) {
            Some(Reach::OneNode) => own = own.or(Some(configuration)),
            Some(Reach::SelectedNodes) => selected.push(configuration),
            Some(Reach::AllNodes) => default = Some(configuration),
            None => {}
        }
    }
    selected.compact_sort_by_key(|found| (&found.metadata.creation_timestamp, &found.metadata.name));
    let mut selected = selected.into_iter();
    let applying = Vec::from_iter(own.into_iter().chain(selected.next()).chain(default));

    let mut merged = Map::new();
    let mut sources = BTreeMap::new();
    for configuration in &applying {
        for (name, value) in settings(&with_empty_inbound_ports(&configuration.spec)) {
            sources.entry(name.clone()).or_insert_with(|| configuration.metadata.name.clone());
            merged.entry(name).or_insert(value);
        }
    }
    for (name, value) in settings(&FelixConfigurationSpec::defaults()) {
        merged.entry(name).or_insert(value);
    }

    let mut spec: FelixConfigurationSpec =
        serde_json::from_value(Value::Object(merged)).expect("each value comes from its own field");
    if let Some(ports) = applying.iter().find_map(|one| one.spec.failsafe_inbound_host_ports.clone()) {
        spec.failsafe_inbound_host_ports = Some(ports);
    }

    NodeConfiguration {
        spec,
        sources,
        ignored: selected.map(|ignored| ignored.metadata.name.clone()).collect(),
    }
}

/// Whether an object applies to a node, but not to all nodes.
pub fn is_specific(configuration: &FelixConfiguration, node: &str, labels: &Labels) -> bool {
    matches!(reach(configuration, node, labels), Some(Reach::OneNode | Reach::SelectedNodes))
}

/// Whether the name of an object shows that it does not apply to this node. Each protected host has such an object.
pub fn is_for_other_node(name: &str, node: &str) -> bool {
    name.strip_prefix(NODE_PREFIX).is_some_and(|other| other != node)
}

/// Whether this is the key of the Node or of the FelixConfiguration of another node. No rule of `node` depends on such an object.
pub fn is_setting_of_other_node(key: &ResourceKey, node: &str) -> bool {
    match key.kind {
        Kind::Node => key.name != node,
        Kind::FelixConfiguration => is_for_other_node(&key.name, node),
        _ => false,
    }
}

/// The nodes to which an object applies.
enum Reach {
    OneNode,
    SelectedNodes,
    AllNodes,
}

/// `None` if the object does not apply to this node.
fn reach(configuration: &FelixConfiguration, node: &str, labels: &Labels) -> Option<Reach> {
    let name = configuration.metadata.name.as_str();
    match name.strip_prefix(NODE_PREFIX) {
        Some(own) => (own == node).then_some(Reach::OneNode),
        None if name == DEFAULT_NAME => Some(Reach::AllNodes),
        None => selects(configuration, labels).then_some(Reach::SelectedNodes),
    }
}

/// Whether the selector of an object matches these labels. An object without a selector matches no node.
fn selects(configuration: &FelixConfiguration, labels: &Labels) -> bool {
    let selector = configuration.spec.node_selector.as_deref().unwrap_or_default();
    !selector.trim().is_empty() && Selector::from_str(selector).is_ok_and(|selector| selector.matches(labels))
}

/// A copy with an empty list of inbound failsafe ports. `protect` can write 50,000 of them, which are too many for a merge as JSON, so
/// [`for_node`] copies that list separately.
fn with_empty_inbound_ports(spec: &FelixConfigurationSpec) -> FelixConfigurationSpec {
    let mut spec = spec.clone();
    if let Some(ports) = &mut spec.failsafe_inbound_host_ports {
        ports.clear();
    }
    spec
}

/// The settings that an object has. As in Calico, an empty text is a missing setting.
fn settings(spec: &FelixConfigurationSpec) -> Map<String, Value> {
    let Ok(Value::Object(mut settings)) = serde_json::to_value(spec) else {
        return Map::new();
    };
    settings.retain(|name, value| name != "nodeSelector" && *value != "");
    settings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode::Unknown, meta::resource::AnyResource};

    fn configuration(name: &str, created: &str, spec: Value) -> FelixConfiguration {
        let value = json!({"apiVersion": "projectcalico.org/v3", "kind": "FelixConfiguration",
            "metadata": {"name": name, "creationTimestamp": created}, "spec": spec});
        match AnyResource::from_value(value, Unknown::Refuse).unwrap() {
            AnyResource::FelixConfiguration(configuration) => configuration,
            other => panic!("{other:?}"),
        }
    }

    /// The settings that are not defaults, each with its source.
    fn merge(configurations: &[FelixConfiguration]) -> (Value, Vec<String>) {
        let labels = Labels::from([("rack".to_owned(), "r1".to_owned())]);
        let merged = for_node("n1", &labels, configurations);
        let settings = settings(&merged.spec);
        let with_source =
            |(name, source): (&String, &String)| (name.clone(), json!([settings[name], source]));
        (Value::Object(merged.sources.iter().map(with_source).collect()), merged.ignored)
    }

    #[test]
    fn each_setting_comes_from_the_most_specific_object() {
        let (spec, ignored) = merge(&[
            configuration(
                "default",
                "",
                json!({"ipv6Support": true, "logPrefix": "d", "interfacePrefix": "d", "bpfEnabled": true}),
            ),
            configuration(
                "node.n1",
                "",
                json!({"ipv6Support": false, "failsafeInboundHostPorts": [], "interfacePrefix": ""}),
            ),
            configuration("node.n2", "", json!({"logPrefix": "other"})),
            configuration(
                "rack",
                "2026-01-01T00:00:00Z",
                json!({"nodeSelector": "rack == 'r1'", "logPrefix": "r", "ipv6Support": true}),
            ),
            configuration(
                "late",
                "2026-02-01T00:00:00Z",
                json!({"nodeSelector": "has(rack)", "logPrefix": "l"}),
            ),
            configuration(
                "elsewhere",
                "2025-01-01T00:00:00Z",
                json!({"nodeSelector": "rack == 'r2'", "logPrefix": "e"}),
            ),
            configuration("nowhere", "2025-01-01T00:00:00Z", json!({"logPrefix": "n"})),
        ]);
        assert_eq!(
            spec,
            json!({
                "failsafeInboundHostPorts": [[], "node.n1"],
                "interfacePrefix": ["d", "default"],
                "ipv6Support": [false, "node.n1"],
                "logPrefix": ["r", "rack"],
                "bpfEnabled": [true, "default"],
            })
        );
        assert_eq!(ignored, ["late"]);
    }

    #[test]
    fn without_objects_all_settings_have_their_default() {
        assert_eq!(merge(&[]), (json!({}), Vec::new()));
        assert_eq!(for_node("n1", &Labels::new(), &[]).spec, FelixConfigurationSpec::defaults());
    }
}
