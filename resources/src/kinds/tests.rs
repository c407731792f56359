//! Tests of the defaults and the tables.

use serde_json::{Value, json};

use crate::{AnyResource, Kind, Shown, Unknown};

fn defaulted(kind: Kind, metadata: Value, spec: Value) -> AnyResource {
    let value =
        json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec});
    let mut resource = AnyResource::from_value(value, Unknown::Refuse).unwrap();
    resource.set_defaults();
    let once = resource.clone();
    resource.set_defaults();
    assert_eq!(resource, once, "defaults are idempotent");
    resource
}

#[test]
fn stored_kinds_have_the_defaults_of_calico() {
    let controllers = json!({"loadBalancer": {}, "node": {}});
    for (kind, spec, defaults) in [
        (
            Kind::StagedKubernetesNetworkPolicy,
            json!({"egress": [{}]}),
            json!({"policyTypes": ["Ingress", "Egress"]}),
        ),
        (Kind::StagedKubernetesNetworkPolicy, json!({}), json!({"policyTypes": ["Ingress"]})),
        (Kind::IPAMConfiguration, json!({}), json!({"maxBlocksPerHost": 0, "autoAllocateBlocks": true})),
        (
            Kind::KubeControllersConfiguration,
            json!({ "controllers": controllers }),
            json!({"controllers": {"loadBalancer": {"assignIPs": "AllServices"}, "node": {}}}),
        ),
        (
            Kind::FelixConfiguration,
            json!({"nftablesMode": "Enabled"}),
            json!({"nftablesMode": "Enabled", "nftablesFlowTableOffload": "Disabled"}),
        ),
    ] {
        let found = defaulted(kind, json!({"name": "default"}), spec).to_value()["spec"].clone();
        for (field, value) in defaults.as_object().unwrap() {
            assert_eq!(&found[field], value, "{kind} {field}");
        }
    }
}

#[test]
fn range_of_a_pool_cannot_be_changed() {
    let pool = |spec| defaulted(Kind::IPPool, json!({"name": "p"}), spec);
    let old = pool(json!({"cidr": "10.0.0.0/16", "blockSize": 26}));
    assert_eq!(pool(json!({"cidr": "10.0.0.0/16", "disabled": true})).validate_write(Some(&old)), Ok(()));
    let errors =
        pool(json!({"cidr": "10.1.0.0/16", "blockSize": 27})).validate_write(Some(&old)).unwrap_err();
    let guide = "cannot be changed; follow IP pool migration guide to avoid corruption.";
    assert_eq!(
        errors.to_string(),
        format!(
            "[spec.cidr: Invalid value: \"10.1.0.0/16\": CIDR {guide}, spec.blockSize: Invalid value: 27: Block size {guide}]"
        )
    );
}

#[test]
fn default_types_are_the_directions_with_rules() {
    let allow = json!([{"action": "Allow"}]);
    for (spec, types) in [
        (json!({}), json!(["Ingress"])),
        (json!({"types": []}), json!(["Ingress"])),
        (json!({"ingress": allow}), json!(["Ingress"])),
        (json!({"egress": allow}), json!(["Egress"])),
        (json!({"ingress": allow, "egress": allow}), json!(["Ingress", "Egress"])),
        (json!({"ingress": allow, "types": ["Egress"]}), json!(["Egress"])),
        (json!({"egress": allow, "preDNAT": true}), json!(["Ingress"])),
    ] {
        let policy = defaulted(Kind::GlobalNetworkPolicy, json!({"name": "p"}), spec.clone()).to_value();
        assert_eq!(policy["spec"]["types"], types, "{spec}");
        assert_eq!(policy["spec"]["tier"], "default");
        assert_eq!(policy["metadata"]["labels"], json!({"projectcalico.org/tier": "default"}));
    }
}

#[test]
fn tier_label_is_set_from_the_spec() {
    let metadata = json!({"name": "p", "labels": {"projectcalico.org/tier": "old", "a": "b"}});
    let policy = defaulted(Kind::GlobalNetworkPolicy, metadata, json!({"tier": "new"})).to_value();
    assert_eq!(policy["metadata"]["labels"], json!({"a": "b", "projectcalico.org/tier": "new"}));
}

#[test]
fn tier_gets_a_default_action_and_a_built_in_one_its_order() {
    let tier =
        |name: &str, spec| defaulted(Kind::Tier, json!({ "name": name }), spec).to_value()["spec"].clone();
    assert_eq!(tier("app", json!({})), json!({"defaultAction": "Deny"}));
    assert_eq!(
        tier("app", json!({"order": 10.5, "defaultAction": "Pass"})),
        json!({"order": 10.5, "defaultAction": "Pass"})
    );
    assert_eq!(tier("kube-admin", json!({})), json!({"order": 1_000, "defaultAction": "Pass"}));
}

#[test]
fn workload_endpoint_gets_its_name_and_labels() {
    let spec = json!({"node": "node-1", "orchestrator": "k8s", "pod": "web-0", "endpoint": "eth0"});
    let endpoint = defaulted(Kind::WorkloadEndpoint, json!({"namespace": "prod"}), spec).to_value();
    assert_eq!(endpoint["metadata"]["name"], "node--1-k8s-web--0-eth0");
    assert_eq!(
        endpoint["metadata"]["labels"],
        json!({"projectcalico.org/namespace": "prod", "projectcalico.org/orchestrator": "k8s"})
    );
}

#[test]
fn tables_are_those_of_calicoctl() {
    for (alias, expected) in [
        ("policies", "NAME TIER | ORDER SELECTOR"),
        ("sgnps", "NAME TIER | ORDER SELECTOR"),
        ("spol", "NAME TIER | ORDER SELECTOR"),
        ("skpols", "NAME | PODSELECTOR"),
        ("netsets", "NAME | NETS"),
        ("bgpconfig", "NAME LOGSEVERITY MESHENABLED ASNUMBER |"),
        ("bp", "NAME PEERIP NODE ASN |"),
        ("bf", "NAME NUMEXPORTV4 NUMIMPORTV4 NUMEXPORTV6 NUMIMPORTV6 |"),
        ("pool", "NAME CIDR SELECTOR | NAT IPIPMODE VXLANMODE DISABLED DISABLEBGPEXPORT ASSIGNMENTMODE"),
        ("reservation", "NAME | CIDRS"),
        ("ipamconfig", "NAME STRICTAFFINITY AUTOALLOCATEBLOCKS | MAXBLOCKSPERHOST"),
        ("kubecontrollersconfig", "NAME |"),
        ("nodestatus", "NAME NODE | CLASSES"),
    ] {
        let columns = Kind::from_alias(alias).unwrap_or_else(|| panic!("{alias}")).info().ctl_columns;
        let headings = |shown: Shown| {
            let columns = columns.iter().filter(move |column| column.shown == shown);
            columns.map(|column| column.heading).collect::<Vec<_>>().join(" ")
        };
        let found = format!("{} | {}", headings(Shown::Always), headings(Shown::Wide));
        assert_eq!(found.trim(), expected, "{alias}");
    }
}

/// The transaction that deletes a tier compares the policies of each such kind, and the store limits these compares.
#[test]
fn four_kinds_belong_to_tiers() {
    assert_eq!(Kind::ALL.iter().filter(|kind| kind.has_field("spec.tier")).count(), 4);
}

/// Otherwise an upgrade could end the enforcement of settings that are in force, such as failsafe ports.
#[test]
fn stored_settings_stay_valid_if_only_calico_uses_the_wrong_one() {
    let spec = json!({"natOutgoingAddress": 5, "routeTableRange": "x", "failsafeInboundHostPorts": []});
    let stored = defaulted(Kind::FelixConfiguration, json!({"name": "default"}), spec);
    assert_eq!(stored.validate(), Ok(()));
    assert_eq!(stored.validate_write(Some(&stored)).unwrap_err().0.len(), 2);
}

#[test]
fn range_with_a_hyphen_is_refused_before_a_write() {
    let rule = json!({"action": "Deny", "protocol": "TCP", "destination": {"ports": ["6000-6010", "1024-", "http-2"]}});
    let policy = defaulted(Kind::GlobalNetworkPolicy, json!({"name": "p"}), json!({"ingress": [rule]}));
    assert_eq!(policy.validate(), Ok(()), "an older object is still enforced");
    let errors = policy.validate_write(None).unwrap_err().to_string();
    assert!(
        errors.contains("a range is written with a colon: 6000:6010")
            && errors.contains(": 1024:65535")
            && !errors.contains("http"),
        "{errors}"
    );
}
