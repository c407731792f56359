//! Finds the objects that Felix 3.32, the agent of Calico, would enforce differently or fail to load, for `datastore check-felix`. Where
//! possible, a finding has replacement objects that both programs enforce alike.
//!
//! * Felix reads profiles and workload endpoints from Kubernetes, so it sees none of ours. The profiles of an endpoint become one
//!   policy in a tier after all others, and workload endpoints become network sets.
//! * Felix knows no blocks, no protected hosts, and no options or interfaces of rules.
//! * In nftables mode, the kernel refuses a rule with both an ICMP type and a code, and a rule with `notICMP` and the number of
//!   ICMP as protocol. Felix then loads no rules at all, so its host is open after a restart.

use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::protection::{FORWARD, PROTECTED};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{EntityRule, FelixConfigurationSpec, Rule};
use serde_json::{Map, Value, json};

use crate::object::{self, array, text};

/// The objects of the cluster that matter to Felix.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) host_endpoints: Vec<Value>,
    pub(super) workload_endpoints: Vec<Value>,
    pub(super) profiles: Vec<Value>,
    /// Policies of all kinds.
    pub(super) policies: Vec<Value>,
    /// The GlobalNetworkSets that are blocks.
    pub(super) blocks: Vec<Value>,
    pub(super) configurations: Vec<Value>,
}

/// An object that Felix does not enforce as written.
#[derive(Debug, PartialEq, serde::Serialize)]
pub(super) struct Finding {
    /// Kind and name.
    pub(super) object: String,
    pub(super) why: String,
    /// The objects to apply instead.
    pub(super) replacements: Vec<Value>,
}

/// The tier for the rules of profiles. Profiles are evaluated after all tiers, and its order is higher than that of all
/// built-in tiers.
const PROFILE_TIER: &str = "profiles";
const PROFILE_TIER_ORDER: u32 = 20_000_000;
/// The label with the number of the list of profiles that an endpoint had.
const PROFILE_LABEL: &str = "profiles";

/// Finds all objects that Felix does not enforce as written.
pub(super) fn findings(objects: &Objects) -> Vec<Finding> {
    let policies = objects.policies.iter().filter_map(policy_with_icmp_fault);
    let workloads = objects.workload_endpoints.iter().map(workload_endpoint);
    let options = objects.policies.iter().chain(&objects.profiles).filter_map(with_options);
    let protected = objects.host_endpoints.iter().filter_map(protected_host);
    let blocks = objects.blocks.first().map(|first| {
        without_replacement(
            first,
            format!(
                "Felix enforces no block, and its selectors match their sets; there are {}",
                objects.blocks.len()
            ),
        )
    });
    policies
        .chain(profiles(objects))
        .chain(workloads)
        .chain(options)
        .chain(protected)
        .chain(blocks)
        .chain(objects.configurations.iter().filter_map(failsafe_with_interface))
        .collect()
}

fn protected_host(endpoint: &Value) -> Option<Finding> {
    let labels = &endpoint["metadata"]["labels"];
    labels.get(PROTECTED)?;
    let mut why = "Felix applies it to lo too, and leaves the ports open that containers publish".to_owned();
    if labels[FORWARD] != "open" {
        why += ". It does not close forwarding";
    }
    if !array(endpoint, "/spec/guestBridges").is_empty() {
        why += ". It ignores guestBridges";
    }
    Some(without_replacement(endpoint, why))
}

fn failsafe_with_interface(configuration: &Value) -> Option<Finding> {
    let spec: FelixConfigurationSpec = serde_json::from_value(configuration["spec"].clone()).ok()?;
    let why = "Felix opens its failsafe ports at all interfaces";
    spec.has_failsafe_interfaces().then(|| without_replacement(configuration, why.to_owned()))
}

/// The finding for a policy or a profile whose rules use our extensions. Felix ignores the annotations and interfaces of rules.
fn with_options(object: &Value) -> Option<Finding> {
    let mut effects = Vec::new();
    for direction in ["ingress", "egress"] {
        for (index, rule) in array(object, &format!("/spec/{direction}")).iter().enumerate() {
            let differences = match serde_json::from_value(rule.clone()) {
                Ok(rule) => differences_in_felix(&rule),
                Err(_) => vec!["may differ (this ctl cannot read the rule)"],
            };
            effects.extend(differences.iter().map(|effect| format!("{direction}[{index}] {effect}")));
        }
    }
    (!effects.is_empty()).then(|| without_replacement(object, format!("with Felix, {}", effects.join(", "))))
}

fn differences_in_felix(rule: &Rule) -> Vec<&'static str> {
    // Felix knows all of these fields but `interfaces` and `domains`. The patterns have no `..`, so that a new field stops the build
    // until someone has decided whether it needs a finding.
    let Rule {
        action: _,
        ip_version: _,
        protocol: _,
        icmp: _,
        not_protocol: _,
        not_icmp: _,
        source,
        destination: _,
        http: _,
        metadata: _,
    } = rule;
    let EntityRule {
        nets: _,
        selector: _,
        namespace_selector: _,
        services: _,
        ports: _,
        not_nets: _,
        not_selector: _,
        not_ports: _,
        service_accounts: _,
        interfaces: _,
        domains: _,
    } = source;
    let RuleOptions { rejects, limit, past_docker, expires } = rule.options();
    let mut differences = Vec::new();
    if rule.has_interfaces() {
        differences.push("applies at all interfaces");
    }
    if rule.has_domains() {
        differences.push("allows all addresses instead of those of its names");
    }
    if rejects {
        differences.push("drops instead of rejecting");
    }
    if limit.is_some() {
        differences.push("has no limit");
    }
    if past_docker {
        differences.push("does not pass the policy of Docker");
    }
    if expires.is_some() {
        differences.push("never expires");
    }
    differences
}

fn without_replacement(object: &Value, why: String) -> Finding {
    Finding { object: name(object), why: format!("{why}. There is no replacement"), replacements: Vec::new() }
}

/// The finding for a policy with an ICMP rule that the kernel refuses from Felix.
fn policy_with_icmp_fault(policy: &Value) -> Option<Finding> {
    let mut replacement = clean(policy);
    let (mut places, mut is_wider) = (Vec::new(), false);
    for direction in ["ingress", "egress"] {
        let Some(rules) = replacement["spec"][direction].as_array_mut() else { continue };
        for (index, rule) in rules.iter_mut().enumerate().filter(|(_, rule)| has_icmp_fault(rule)) {
            places.push(format!("{direction}[{index}]"));
            is_wider |= would_allow_more(rule);
            correct_icmp(rule);
        }
    }
    let advice = match is_wider {
        true => "Write it without an ICMP code; this allows more, so there is no replacement",
        false => "The replacement has no ICMP code",
    };
    let why = format!(
        "Felix cannot load {}, nor any later change, and its host is open after a restart. {advice}",
        places.join(", ")
    );
    let replacements = if is_wider { Vec::new() } else { vec![replacement] };
    (!places.is_empty()).then(|| Finding { object: name(policy), why, replacements })
}

/// Whether the policy would allow more packets if the rule had no ICMP code.
fn would_allow_more(rule: &Value) -> bool {
    let has_code = |field: &str| !rule[field]["code"].is_null();
    match rule["action"].as_str() {
        // Without the code, the rule matches more packets.
        Some("Allow") => has_code("icmp"),
        // Without the code, the rule matches fewer packets.
        Some("Deny") => has_code("notICMP"),
        _ => has_code("icmp") || has_code("notICMP"),
    }
}

fn has_icmp_fault(rule: &Value) -> bool {
    let has_code = ["icmp", "notICMP"].iter().any(|field| !rule[field]["code"].is_null());
    has_code || (rule["notICMP"].is_object() && rule["protocol"].is_number())
}

/// Removes the code, and writes the protocol as a word.
fn correct_icmp(rule: &mut Value) {
    for field in ["icmp", "notICMP"] {
        if let Some(icmp) = rule[field].as_object_mut() {
            icmp.shift_remove("code");
        }
    }
    match rule["protocol"].as_u64() {
        Some(1) => rule["protocol"] = "ICMP".into(),
        Some(58) => rule["protocol"] = "ICMPv6".into(),
        _ => {}
    }
}

/// The endpoints with profiles. Each different list of profiles becomes one policy, which has all their rules in order.
fn profiles(objects: &Objects) -> Vec<Finding> {
    let mut lists: Vec<Vec<&str>> = Vec::new();
    let mut findings = Vec::new();
    for endpoint in &objects.host_endpoints {
        let used: Vec<&str> = array(endpoint, "/spec/profiles").iter().filter_map(Value::as_str).collect();
        // Felix knows this profile.
        if used.iter().all(|profile| *profile == DEFAULT_ALLOW_PROFILE) {
            continue;
        }

        let profiles: Vec<&Value> = used
            .iter()
            .filter_map(|used| objects.profiles.iter().find(|profile| object::name(profile) == *used))
            .collect();
        let mut rules = ["/spec/ingress", "/spec/egress"]
            .into_iter()
            .flat_map(|pointer| profiles.iter().flat_map(move |profile| array(profile, pointer)));
        if rules.any(|rule| rule["action"] == "Pass") {
            let why =
                "Felix does not see its profiles. They have Pass rules, for which there is no replacement";
            findings.push(Finding { object: name(endpoint), why: why.to_owned(), replacements: Vec::new() });
            continue;
        }

        // The first endpoint with a list of profiles also brings the policy for that list, and the very first one brings the tier.
        let mut replacements = Vec::new();
        let number = match lists.iter().position(|list| *list == used) {
            Some(index) => index + 1,
            None => {
                if lists.is_empty() {
                    replacements.push(tier());
                }
                lists.push(used.clone());
                replacements.push(policy(lists.len(), &profiles));
                lists.len()
            }
        };
        replacements.push(without_profiles(endpoint, number, &profiles));
        let why = format!(
            "Felix does not see its profiles {}: their rules and labels are missing there. The replacement has labels instead, and \
             a policy in a last tier",
            used.join(", ")
        );
        findings.push(Finding { object: name(endpoint), why, replacements });
    }
    findings
}

fn tier() -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": "Tier", "metadata": {"name": PROFILE_TIER},
        "spec": {"order": PROFILE_TIER_ORDER, "defaultAction": "Deny"}})
}

/// The policy with the rules of these profiles, for the endpoints with the label `profiles` of this number.
fn policy(number: usize, profiles: &[&Value]) -> Value {
    let rules = |direction: &str| {
        let rules = profiles.iter().flat_map(|profile| array(profile, &format!("/spec/{direction}")));
        rules.cloned().collect::<Vec<_>>()
    };
    json!({
        "apiVersion": "projectcalico.org/v3",
        "kind": "GlobalNetworkPolicy",
        "metadata": {"name": format!("profiles-{number}")},
        "spec": {
            "tier": PROFILE_TIER,
            "selector": format!("{PROFILE_LABEL} == '{number}'"),
            "types": ["Ingress", "Egress"],
            "ingress": rules("ingress"),
            "egress": rules("egress"),
        },
    })
}

/// The endpoint with the labels of its profiles instead of the profiles.
fn without_profiles(endpoint: &Value, number: usize, profiles: &[&Value]) -> Value {
    let mut labels = Map::new();
    for profile in profiles {
        labels.extend(
            profile.pointer("/spec/labelsToApply").and_then(Value::as_object).cloned().unwrap_or_default(),
        );
    }
    let mut endpoint = clean(endpoint);
    // Labels of the endpoint itself have priority.
    labels.extend(endpoint["metadata"]["labels"].as_object().cloned().unwrap_or_default());
    labels.insert(PROFILE_LABEL.to_owned(), number.to_string().into());
    endpoint["metadata"]["labels"] = labels.into();
    if let Some(spec) = endpoint["spec"].as_object_mut() {
        spec.shift_remove("profiles");
    }
    endpoint
}

fn workload_endpoint(endpoint: &Value) -> Finding {
    let mut labels = endpoint["metadata"]["labels"].clone();
    if let Some(labels) = labels.as_object_mut() {
        labels.retain(|key, _| key != appliance_resources::labels::NAMESPACE);
    }
    let set = json!({
        "apiVersion": "projectcalico.org/v3",
        "kind": "NetworkSet",
        "metadata": {"name": lower_case(object::name(endpoint)), "namespace": text(endpoint, "/metadata/namespace"), "labels": labels},
        "spec": {"nets": endpoint["spec"]["ipNetworks"]},
    });
    let why = "Felix does not see WorkloadEndpoints: selectors in rules miss its addresses. The replacement is a NetworkSet with the \
               same labels";
    Finding { object: name(endpoint), why: why.to_owned(), replacements: vec![set] }
}

/// The object as a manifest.
fn clean(object: &Value) -> Value {
    let mut object = object::without_server_fields(object.clone());
    object::take_version(&mut object);
    object
}

/// A name that policies and sets can have.
fn lower_case(name: &str) -> String {
    name.to_lowercase().replace(['_', '.'], "-")
}

fn name(object: &Value) -> String {
    let kind = text(object, "/kind");
    match text(object, "/metadata/namespace") {
        namespace if namespace.is_empty() => format!("{kind}({})", object::name(object)),
        namespace => format!("{kind}({namespace}/{})", object::name(object)),
    }
}

#[cfg(test)]
mod tests {
    use appliance_resources::{AnyResource, Unknown};

    use super::*;

    fn object(kind: &str, name: &str, spec: Value) -> Value {
        json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec})
    }

    /// Checks that each replacement is valid.
    fn check(objects: &Objects) -> Vec<Finding> {
        let found = findings(objects);
        for replacement in found.iter().flat_map(|finding| &finding.replacements) {
            let mut resource = AnyResource::from_value(replacement.clone(), Unknown::Refuse).unwrap();
            resource.set_defaults();
            assert_eq!(resource.validate(), Ok(()), "{replacement}");
        }
        found
    }

    #[test]
    fn icmp_type_with_code_is_found() {
        let rule = |action: &str, icmp: Value| json!({"action": action, "protocol": "ICMP", "icmp": icmp});
        let code = json!({"type": 3, "code": 4});
        let spec = json!({"ingress": [rule("Allow", json!({"type": 8})), rule("Deny", code.clone())],
            "egress": [{"action": "Deny", "protocol": 1, "notICMP": {"type": 8}}]});
        let wider = json!({"ingress": [rule("Allow", code)]});
        let policies = vec![
            object("GlobalNetworkPolicy", "p", spec),
            object("GlobalNetworkPolicy", "q", json!({})),
            object("GlobalNetworkPolicy", "r", wider),
        ];
        let found = check(&Objects { policies, ..Objects::default() });
        assert_eq!(found.len(), 2);
        assert!(found[0].why.contains("cannot load ingress[1], egress[0],"), "{}", found[0].why);
        let corrected = &found[0].replacements[0]["spec"];
        assert_eq!(corrected["ingress"][1]["icmp"], json!({"type": 3}));
        assert_eq!(corrected["egress"][0]["protocol"], "ICMP");
        assert_eq!(found[1].replacements, [json!(null); 0], "the rule would allow more");
    }

    #[test]
    fn profiles_become_a_policy_with_all_rules_in_order() {
        let endpoint = |name: &str, profiles: Value| {
            let mut endpoint = object(
                "HostEndpoint",
                name,
                json!({"node": "n", "interfaceName": "eth0", "profiles": profiles}),
            );
            endpoint["metadata"]["labels"] = json!({"role": "own"});
            endpoint
        };
        let host_endpoints = vec![
            endpoint("a", json!(["WEB", "projectcalico-default-allow"])),
            endpoint("b", json!(["projectcalico-default-allow"])),
            endpoint("c", json!(["WEB", "projectcalico-default-allow"])),
        ];
        let profiles = vec![
            object(
                "Profile",
                "projectcalico-default-allow",
                json!({"ingress": [{"action": "Allow"}], "egress": [{"action": "Allow"}]}),
            ),
            object(
                "Profile",
                "WEB",
                json!({"ingress": [{"action": "Deny", "protocol": "UDP"}],
                "labelsToApply": {"role": "web", "team": "a"}}),
            ),
        ];
        let found = check(&Objects { host_endpoints, profiles, ..Objects::default() });
        let kinds: Vec<Vec<String>> =
            found.iter().map(|finding| finding.replacements.iter().map(name).collect()).collect();
        let first =
            ["Tier(profiles)", "GlobalNetworkPolicy(profiles-1)", "HostEndpoint(a)"].map(str::to_owned);
        assert_eq!(kinds, [first.to_vec(), vec!["HostEndpoint(c)".to_owned()]]);
        let policy = &found[0].replacements[1]["spec"];
        assert_eq!(policy["ingress"], json!([{"action": "Deny", "protocol": "UDP"}, {"action": "Allow"}]));
        let endpoint = &found[0].replacements[2];
        assert_eq!(endpoint["metadata"]["labels"], json!({"profiles": "1", "role": "own", "team": "a"}));
        assert!(endpoint["spec"].get("profiles").is_none());
    }

    #[test]
    fn workload_endpoints_become_network_sets() {
        let mut endpoint =
            object("WorkloadEndpoint", "n-cni-c-eth0", json!({"ipNetworks": ["10.65.0.2/32"]}));
        endpoint["metadata"]["namespace"] = "prod".into();
        endpoint["metadata"]["labels"] = json!({"app": "db", "projectcalico.org/namespace": "prod"});
        let found = check(&Objects { workload_endpoints: vec![endpoint], ..Objects::default() });
        assert_eq!(found[0].object, "WorkloadEndpoint(prod/n-cni-c-eth0)");
        assert_eq!(found[0].replacements[0]["metadata"]["labels"], json!({"app": "db"}));
    }
}
