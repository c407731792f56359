//! Each test writes objects through the API and compares the warnings in the response.

use serde_json::{Value, json};

use crate::harness::{Harness, Reply};

/// The warnings of an accepted write, one a line.
#[track_caller]
fn warnings(reply: &Reply) -> String {
    assert!(matches!(reply.code, 200 | 201), "{}", reply.summary());
    let headers = reply.headers.get_all("warning").iter();
    let texts = headers.map(|header| header.to_str().unwrap().trim_start_matches("299 - ").trim_matches('"'));
    texts.collect::<Vec<_>>().join("\n")
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn endpoint(name: &str, node: &str, interface: &str, role: &str) -> Value {
    let mut endpoint = object("HostEndpoint", name, json!({"node": node, "interfaceName": interface}));
    endpoint["metadata"]["labels"] = json!({ "role": role });
    endpoint
}

fn policy(name: &str, selector: &str, source: &str) -> Value {
    let rule = json!({"action": "Allow", "source": {"selector": source}});
    object("GlobalNetworkPolicy", name, json!({"selector": selector, "ingress": [rule]}))
}

async fn transact(api: &Harness, query: &str, objects: &[Value]) -> Reply {
    let operations: Vec<Value> =
        objects.iter().map(|object| json!({"operation": "apply", "object": object})).collect();
    let path = format!("/apis/appliance/v1/transactions{query}");
    api.post(&path, json!({ "operations": operations })).await
}

#[tokio::test]
async fn policy_and_rule_that_match_nothing_are_named() {
    let api = Harness::start_upgraded().await;
    let lonely = policy("p", "role == 'web'", "role == 'office'");
    let first = api.post("globalnetworkpolicies", lonely).await;
    assert_eq!(warnings(&first), "", "the policy is usually written before the first endpoint");
    api.post("hostendpoints", endpoint("db", "n1", "eth0", "db")).await;

    let expected = "GlobalNetworkPolicy(q): the selector matches no endpoint at present\n\
                    GlobalNetworkPolicy(q): spec.ingress[0] matches no packet at present, because its source selects no network set \
                    and no endpoint whose addresses are known (expectedIPs, or reported by its host)";
    let wrong = policy("q", "role == 'web'", "role == 'db'");
    assert_eq!(warnings(&api.post("globalnetworkpolicies?dryRun=All", wrong.clone()).await), expected);
    assert_eq!(warnings(&api.post("globalnetworkpolicies", wrong).await), expected);

    let addresses = json!({"spec": {"expectedIPs": ["192.0.2.1"]}});
    assert_eq!(warnings(&api.merge("hostendpoints/db", addresses).await), "");
    let right = json!({"spec": {"selector": "role == 'db'"}});
    assert_eq!(warnings(&api.merge("globalnetworkpolicies/q", right).await), "");
}

#[tokio::test]
async fn labels_of_profiles_and_network_sets_count() {
    let api = Harness::start_upgraded().await;
    let mut set = object("GlobalNetworkSet", "office", json!({"nets": ["192.0.2.0/24"]}));
    set["metadata"]["labels"] = json!({"role": "office"});
    let mut host = endpoint("h", "n1", "eth0", "db");
    host["spec"]["profiles"] = json!(["web"]);
    let profile = object("Profile", "web", json!({"labelsToApply": {"tier": "front"}}));
    // The policy is the first, and everything that it needs follows.
    let objects = [policy("p", "tier == 'front'", "role == 'office'"), host, profile, set];
    assert_eq!(warnings(&transact(&api, "?dryRun=All", &objects).await), "");
    assert_eq!(warnings(&transact(&api, "", &objects).await), "");
    let only_policy = policy("p", "tier == 'back'", "role == 'office'");
    let warned = warnings(&transact(&api, "", &[only_policy]).await);
    assert_eq!(warned, "GlobalNetworkPolicy(p): the selector matches no endpoint at present");
}

#[tokio::test]
async fn missing_profile_is_named_once() {
    let api = Harness::start_upgraded().await;
    let using = |name: &str, profile: &str| {
        let spec = json!({"node": name, "interfaceName": "eth0", "profiles": [profile]});
        object("HostEndpoint", name, spec)
    };
    let warned = transact(&api, "", &["a", "b", "c"].map(|name| using(name, "absent"))).await;
    assert_eq!(
        warnings(&warned),
        "HostEndpoint(a) and 2 others use the profile absent, which does not exist: what no policy decides is denied"
    );
    let known = api.post("hostendpoints", using("d", "projectcalico-default-allow")).await;
    assert_eq!(warnings(&known), "");
}

#[tokio::test]
async fn second_endpoint_for_an_interface_is_reported_with_the_one_that_applies() {
    let api = Harness::start_upgraded().await;
    let by_address = |name: &str, address: &str| {
        object("HostEndpoint", name, json!({"node": "n1", "expectedIPs": [address]}))
    };
    for (object, expected) in [
        (endpoint("m", "n1", "eth0", "x"), ""),
        (endpoint("other-node", "n2", "eth0", "x"), ""),
        (endpoint("other-interface", "n1", "eth1", "x"), ""),
        (
            endpoint("z", "n1", "eth0", "x"),
            "HostEndpoint(z) has no effect on eth0 of n1: HostEndpoint(m) applies there, because its name is smaller",
        ),
        (by_address("b1", "192.0.2.1"), ""),
        (
            by_address("b0", "192.0.2.1"),
            "HostEndpoint(b1) has no effect on 192.0.2.1 of n1: HostEndpoint(b0) applies there, because its name is smaller",
        ),
        (endpoint("any-1", "n1", "*", "x"), ""),
        (
            endpoint("any-2", "n1", "*", "x"),
            "HostEndpoint(any-2) has no effect on all interfaces of n1: HostEndpoint(any-1) applies there, because its name is \
             smaller",
        ),
    ] {
        assert_eq!(warnings(&api.post("hostendpoints", object).await), expected);
    }
}

#[tokio::test]
async fn dangerous_settings_are_explained() {
    let api = Harness::start_upgraded().await;
    let ssh = |net: &str| json!({"protocol": "TCP", "port": 22, "net": net});
    let locked = "so a policy can close SSH and lock you out of your hosts";
    for (spec, expected) in [
        (json!({"logPrefix": "x"}), String::new()),
        (
            json!({"failsafeInboundHostPorts": [{"protocol": "UDP", "port": 22}]}),
            format!("FelixConfiguration(default): failsafeInboundHostPorts lacks TCP port 22, {locked}"),
        ),
        (
            json!({"failsafeInboundHostPorts": [ssh("10.0.0.0/8")]}),
            format!(
                "FelixConfiguration(default): failsafeInboundHostPorts has TCP port 22 only for 10.0.0.0/8, {locked}"
            ),
        ),
        (json!({"failsafeInboundHostPorts": [ssh("10.0.0.0/8"), ssh("0.0.0.0/0")]}), String::new()),
        (
            json!({"ipv6Support": false}),
            "FelixConfiguration(default): ipv6Support is false, so hosts accept all IPv6 packets".to_owned(),
        ),
    ] {
        let reply = transact(&api, "", &[object("FelixConfiguration", "default", spec)]).await;
        assert_eq!(warnings(&reply), expected);
    }
    let nowhere = object("FelixConfiguration", "mine", json!({"ipv6Support": false}));
    let nowhere = warnings(&api.post("felixconfigurations", nowhere).await);
    let expected =
        "FelixConfiguration(mine) applies to no host: call it default or node.NAME, or set spec.nodeSelector";
    assert_eq!(nowhere, expected);
}

#[tokio::test]
async fn setting_that_opens_the_interface_of_an_endpoint_is_reported_from_both_sides() {
    let api = Harness::start_upgraded().await;
    api.post("hostendpoints", endpoint("a", "n1", "eth0", "x")).await;
    api.post("hostendpoints", endpoint("b", "n2", "eth0", "x")).await;
    let own = object("FelixConfiguration", "node.n1", json!({"interfaceExclude": "/eth.*/"}));
    assert_eq!(
        warnings(&api.post("felixconfigurations", own).await),
        "HostEndpoint(a) has no effect, and eth0 is open: the FelixConfiguration setting interfaceExclude contains it"
    );
    let prefix = object("FelixConfiguration", "default", json!({"interfacePrefix": "cali,ens"}));
    assert_eq!(warnings(&api.post("felixconfigurations", prefix).await).lines().count(), 1);
    assert_eq!(
        warnings(&api.post("hostendpoints", endpoint("c", "n2", "ens3", "x")).await),
        "HostEndpoint(c) has no effect, and ens3 is open: the FelixConfiguration setting interfacePrefix marks it as a workload \
         interface"
    );
}

#[tokio::test]
async fn large_transaction_has_a_limited_number_of_warnings() {
    let api = Harness::start_upgraded().await;
    api.post("hostendpoints", endpoint("a", "n1", "eth0", "x")).await;
    let policies: Vec<Value> =
        (0..100).map(|number| policy(&format!("p{number}"), "role == 'none'", "")).collect();
    assert_eq!(
        warnings(&transact(&api, "", &policies).await).lines().count(),
        appliance_registry::warnings::WARNINGS_MAX
    );
}

/// Applies a policy for all endpoints, and returns the warnings.
async fn apply_policy(api: &Harness, name: &str, spec: Value) -> String {
    warnings(&transact(api, "", &[object("GlobalNetworkPolicy", name, spec)]).await)
}

fn to_port(action: &str, port: Value, nets: &[&str]) -> Value {
    json!({"action": action, "protocol": "TCP", "source": {"nets": nets}, "destination": {"ports": [port]}})
}

#[tokio::test]
async fn port_name_that_no_endpoint_has_is_named() {
    let api = Harness::start_upgraded().await;
    let spec = json!({"ingress": [to_port("Deny", json!("http"), &[])]});
    let expected = "GlobalNetworkPolicy(p): spec.ingress[0].destination.ports[0] stands for no port at present, because no endpoint \
                    has a TCP port named http; write the number";
    assert_eq!(apply_policy(&api, "p", spec.clone()).await, expected);
    for (protocol, expected) in [("UDP", expected), ("TCP", "")] {
        let mut host = endpoint("h", "n1", "eth0", "web");
        host["spec"]["ports"] = json!([{"name": "http", "protocol": protocol, "port": 80}]);
        transact(&api, "", &[host]).await;
        assert_eq!(apply_policy(&api, "p", spec.clone()).await, expected);
    }
}

#[tokio::test]
async fn rule_that_a_failsafe_port_overrides_is_named() {
    let api = Harness::start_upgraded().await;
    api.post("hostendpoints", endpoint("h", "n1", "eth0", "web")).await;
    let warned = async |rule: Value| apply_policy(&api, "p", json!({"ingress": [rule]})).await;
    let expected = |effect: &str| {
        format!(
            "GlobalNetworkPolicy(p): spec.ingress[0] {effect} TCP port 22 of hosts: this failsafe port is open before any policy \
             (failsafeInboundHostPorts)"
        )
    };
    assert_eq!(warned(to_port("Deny", json!("20:25"), &[])).await, expected("has no effect on"));
    assert_eq!(warned(to_port("Allow", json!(22), &["10.0.0.0/8"])).await, expected("does not restrict"));
    for rule in [to_port("Allow", json!(22), &[]), to_port("Deny", json!(23), &[]), json!({"action": "Deny"})]
    {
        assert_eq!(warned(rule).await, "");
    }

    // Calico's documentation has the protocols of failsafe ports in lower case.
    let ports = json!({"failsafeInboundHostPorts": [{"protocol": "tcp", "port": 22, "net": "10.0.0.0/8"}]});
    let created = api.post("felixconfigurations", object("FelixConfiguration", "node.n1", ports)).await;
    assert_eq!(created.code, 201, "{}", created.summary());
    assert_eq!(warned(to_port("Deny", json!(22), &["10.1.0.0/16"])).await, expected("has no effect on"));
    assert_eq!(warned(to_port("Deny", json!(22), &["192.0.2.0/24"])).await, "");
    assert_eq!(warned(to_port("Allow", json!(22), &["10.0.0.0/8"])).await, "");
}

#[tokio::test]
async fn rules_that_no_packet_reaches_are_named() {
    let api = Harness::start_upgraded().await;
    api.post("hostendpoints", endpoint("h", "n1", "*", "web")).await;
    let (allow, deny) = (json!({"action": "Allow"}), json!({"action": "Deny"}));
    assert_eq!(
        apply_policy(&api, "z", json!({"order": 1, "ingress": [allow, deny]})).await,
        "GlobalNetworkPolicy(z): spec.ingress[1] has no effect, because spec.ingress[0] decides all of its packets first"
    );
    assert_eq!(
        apply_policy(&api, "a", json!({"doNotTrack": true, "applyOnForward": true, "ingress": [deny]})).await,
        "GlobalNetworkPolicy(a): spec.doNotTrack has no effect at present: it needs a HostEndpoint for one interface, and the \
         selector matches none"
    );
}

#[tokio::test]
async fn deny_that_is_late_only_because_of_its_name_is_reported_from_both_sides() {
    let api = Harness::start_upgraded().await;
    let allow = json!({"ingress": [to_port("Allow", json!(443), &[])]});
    let mut deny = json!({"ingress": [{"action": "Deny", "source": {"nets": ["192.0.2.0/24"]}}]});
    let expected = "GlobalNetworkPolicy(deny-attackers): spec.ingress[0] does not deny what GlobalNetworkPolicy(allow-web) \
                    spec.ingress[0] allows, only because that name is sorted first; set spec.order";

    assert_eq!(apply_policy(&api, "allow-web", allow.clone()).await, "");
    assert_eq!(
        apply_policy(&api, "deny-rest", json!({"ingress": [{"action": "Deny"}]})).await,
        "",
        "an exception"
    );
    assert_eq!(apply_policy(&api, "deny-attackers", deny.clone()).await, expected);
    assert_eq!(apply_policy(&api, "allow-web", allow).await, expected);

    deny["order"] = json!(1);
    assert_eq!(apply_policy(&api, "deny-attackers", deny).await, "");
}

#[tokio::test]
async fn each_verb_warns_of_a_rule_that_another_policy_overrides() {
    for (kind, path, namespace) in [
        ("GlobalNetworkPolicy", "globalnetworkpolicies", ""),
        ("NetworkPolicy", "namespaces/shop/networkpolicies", "shop/"),
    ] {
        let api = Harness::start_upgraded().await;
        api.post(path, object(kind, "z", json!({"order": 1, "ingress": [{"action": "Allow"}]}))).await;
        let late = |order: u32| object(kind, "a", json!({"order": order, "ingress": [{"action": "Deny"}]}));
        let expected = format!(
            "{kind}({namespace}a): spec.ingress[0] has no effect, because {kind}({namespace}z) spec.ingress[0] decides all of its \
             packets first"
        );

        // `ctl` has this warning from the evaluator already.
        for (client, expected) in [("kubectl/v1.20.2", &*expected), ("appliance-ctl/0.7.0", "")] {
            let reply = api
                .send("POST", &format!("{path}?dryRun=All"), &[("user-agent", client)], late(2).to_string())
                .await;
            assert_eq!(warnings(&reply), expected, "{client}");
        }

        let created = api.post(path, late(2)).await;
        assert_eq!(warnings(&created), expected);

        let path = format!("{path}/a");
        let mut replacement = late(3);
        replacement["metadata"]["resourceVersion"] = created.version().into();
        assert_eq!(warnings(&api.put(&path, replacement).await), expected);
        assert_eq!(warnings(&api.merge(&path, late(4)).await), expected);
        assert_eq!(
            warnings(&api.merge(&path, late(0)).await).matches("a): ").count(),
            0,
            "it comes first now"
        );

        let server_side = [("content-type", "application/apply-patch+yaml")];
        let applied = api
            .send("PATCH", &format!("{path}?fieldManager=m&force=true"), &server_side, late(5).to_string())
            .await;
        assert_eq!(warnings(&applied), expected);
    }
}

#[tokio::test]
async fn ctl_from_before_the_last_release_is_refused() {
    let api = Harness::start().await;
    let get = async |client| api.send("GET", "/version", &[("user-agent", client)], "").await.summary();

    assert_eq!(get("appliance-ctl/0.7.0").await, "200");
    assert!(get("appliance-ctl/0.6.0").await.ends_with("too old; upgrade it to 0.7.0 or later"));
}
