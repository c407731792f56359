//! Finds the related objects for `describe`: the endpoints that a policy or a profile selects, the policies that use a network set, and the
//! policies of a tier.

use std::collections::BTreeMap;

use appliance_resources::compact::{CollectMap, CompactSort};
use appliance_resources::{Kind, Labels, Selector};
use serde_json::Value;

use crate::object::{self, array, text};

/// Objects with their kinds.
pub(super) type Objects = Vec<(Kind, Value)>;

/// The fields that only endpoints have.
pub(super) const ENDPOINT: &[&str] = &["spec.interfaceName", "spec.node"];
/// The fields that only policies have.
pub(super) const POLICY: &[&str] = &["spec.selector", "spec.ingress", "spec.egress"];
/// The fields that only profiles have.
pub(super) const PROFILE: &[&str] = &["spec.labelsToApply"];
/// The fields that only sets of addresses have.
pub(super) const SET: &[&str] = &["spec.nets"];

/// The fields that only tiers have.
pub(super) const TIER: &[&str] = &["spec.order", "spec.defaultAction"];

/// A policy that uses a set.
pub(super) struct User<'a> {
    pub(super) kind: Kind,
    pub(super) policy: &'a Value,
    /// The rules that use the set, such as `ingress 1`.
    rules: Vec<String>,
}

impl User<'_> {
    pub(super) fn row(&self) -> Vec<String> {
        vec![id(self.kind, self.policy), self.rules.join(", ")]
    }
}

/// `HostEndpoint(endpoint1)`, as in messages.
pub(super) fn id(kind: Kind, object: &Value) -> String {
    object::key(kind, object).to_string()
}

/// The endpoints that a policy selects, or that name a profile.
pub(super) fn selected<'a>(
    endpoints: &'a Objects,
    profiles: &Objects,
    kind: Kind,
    object: &Value,
) -> Vec<(Kind, &'a Value)> {
    // A namespaced policy, or one with either of these selectors, selects only workloads.
    let workload_selectors = ["/spec/namespaceSelector", "/spec/serviceAccountSelector"];
    let selects_only_workloads =
        kind.namespaced() || workload_selectors.iter().any(|field| !text(object, field).is_empty());
    let is_policy = kind.has_field("spec.selector");

    let selects = |(endpoint_kind, endpoint): &&(Kind, Value)| {
        if !is_policy {
            return array(endpoint, "/spec/profiles").iter().any(|profile| profile == object::name(object));
        }
        let is_workload = endpoint_kind.namespaced();
        if selects_only_workloads && !is_workload {
            return false;
        }
        let same_namespace = text(endpoint, "/metadata/namespace") == text(object, "/metadata/namespace");
        (!kind.namespaced() || same_namespace)
            && matches(&text(object, "/spec/selector"), &labels_of(endpoint, profiles))
    };
    endpoints.iter().filter(selects).map(|(kind, endpoint)| (*kind, endpoint)).collect()
}

/// For each enforced policy, the packets to which it applies at a host endpoint. A name begins with the namespace, if there is one.
pub(super) fn traffic_by_name(policies: &Objects) -> BTreeMap<String, &'static str> {
    let mut by_name = BTreeMap::new();
    for (kind, policy) in policies.iter().filter(|(kind, _)| kind.enforced_kind().is_none()) {
        by_name.entry(object::key(*kind, policy).full_name()).or_insert(traffic(*kind, policy));
    }
    by_name
}

fn traffic(kind: Kind, policy: &Value) -> &'static str {
    let has = |flag: &str| policy["spec"][flag] == true;
    match (has("doNotTrack"), has("preDNAT"), has("applyOnForward")) {
        _ if kind.namespaced() => "workload",
        (true, ..) => "all, not tracked",
        (_, true, _) => "all, before NAT",
        (.., true) => "host, forwarded",
        _ => "host",
    }
}

/// The policies with a rule whose selector matches the labels of a set.
pub(super) fn policies_with_set<'a>(policies: &'a Objects, set: &Value) -> Vec<User<'a>> {
    let mut labels = labels(set, "/metadata/labels");
    let namespace = text(set, "/metadata/namespace");
    if !namespace.is_empty() {
        labels.insert(appliance_resources::labels::NAMESPACE_NAME.to_string(), namespace.clone());
        labels.insert(appliance_resources::labels::NAMESPACE.to_string(), namespace);
    }
    let uses = |rule: &Value| {
        let sides =
            ["/source/selector", "/source/notSelector", "/destination/selector", "/destination/notSelector"];
        // An empty selector in a rule is no condition.
        sides
            .map(|side| text(rule, side))
            .iter()
            .any(|selector| !selector.is_empty() && matches(selector, &labels))
    };
    let users = policies.iter().map(|(kind, policy)| {
        let rules = ["ingress", "egress"].into_iter().flat_map(|direction| {
            let rules = array(policy, &format!("/spec/{direction}")).iter().enumerate();
            rules.filter(|(_, rule)| uses(rule)).map(move |(index, _)| format!("{direction} {}", index + 1))
        });
        User { kind: *kind, policy, rules: rules.collect() }
    });
    users.filter(|user| !user.rules.is_empty()).collect()
}

/// The policies of a tier with their order. The one that is evaluated first is the first.
pub(super) fn policies_of_tier(policies: &Objects, tier: &Value) -> Vec<Vec<String>> {
    let order = |policy: &Value| policy.pointer("/spec/order").and_then(Value::as_f64);
    let in_tier = |(_, policy): &&(Kind, Value)| text(policy, "/spec/tier") == object::name(tier);
    let mut found: Vec<_> = policies.iter().filter(in_tier).collect();
    found.compact_sort_by(|(_, a), (_, b)| {
        // Without an order, a policy is the last.
        let orders = [a, b].map(|policy| order(policy).unwrap_or(f64::INFINITY));
        orders[0].total_cmp(&orders[1]).then_with(|| object::name(a).cmp(object::name(b)))
    });
    found.into_iter().map(|(kind, policy)| vec![id(*kind, policy), text(policy, "/spec/order")]).collect()
}

/// The labels of an endpoint, and those that its profiles apply to it. Its own labels have precedence.
fn labels_of(endpoint: &Value, profiles: &Objects) -> Labels {
    let names = array(endpoint, "/spec/profiles");
    let used = profiles.iter().filter(|(_, profile)| names.iter().any(|name| name == object::name(profile)));
    let mut found = Labels::new();
    for (_, profile) in used {
        found.extend(labels(profile, "/spec/labelsToApply"));
    }
    found.extend(labels(endpoint, "/metadata/labels"));
    found
}

fn labels(object: &Value, pointer: &str) -> Labels {
    let labels = object.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    labels.map(|(name, value)| (name.clone(), value.as_str().unwrap_or_default().to_string())).collect_map()
}

/// A selector that this version cannot parse matches nothing. The node that enforces it reports the reason.
fn matches(selector: &str, labels: &Labels) -> bool {
    selector.parse::<Selector>().is_ok_and(|selector| selector.matches(labels))
}
