//! Commands through the API. `tests/commands` has their effects together; these are the cases that its model does not have.

use appliance_cluster::access::role::Role;
use appliance_cluster::records::{self, MemberId, MemberRecord, author, record_store};
use appliance_resources::command::PATH;
use appliance_resources::expiry::{EARLIEST, Time};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::harness::{Harness, policy};

/// A cluster with the protected host n1.
async fn protected() -> Harness {
    let api = Harness::start_upgraded().await;
    join(&api, 1).await;
    api
}

/// Adds a member with SSH on port 2222, and protects it.
async fn join(api: &Harness, number: u64) -> Value {
    let name = add_member(api, number).await;
    run(api, json!({"protect": {"hosts": [name], "sshPorts": [2222]}})).await
}

/// Returns its name.
async fn add_member(api: &Harness, number: u64) -> String {
    let (id, name) = (MemberId(number), format!("n{number}"));
    let member = MemberRecord::new(id, &name, OffsetDateTime::now_utc());
    let puts = [
        record_store::put(records::member_key(id), &member),
        record_store::put(records::name_key(&name), &id),
    ];
    api.cluster
        .records
        .txn(author::node("n1", ""), Vec::new(), puts.map(Result::unwrap).into())
        .await
        .unwrap();
    create(api, "nodes", &name, json!({})).await;
    name
}

/// Returns the revision.
async fn create(api: &Harness, path: &str, name: &str, spec: Value) -> u64 {
    let reply = api.post(path, json!({"metadata": {"name": name}, "spec": spec})).await;
    assert_eq!(reply.summary(), "201");
    reply.version().parse().unwrap()
}

/// Returns the status.
async fn run(api: &Harness, spec: Value) -> Value {
    let reply = api.post(PATH, json!({"spec": spec})).await;
    assert_eq!(reply.summary(), "201");
    reply.value()["status"].take()
}

#[track_caller]
fn assert_warns(status: &Value, reason: &str, words: &str) {
    let mut warnings = status["warnings"].as_array().into_iter().flatten();
    assert!(
        warnings.any(
            |warning| warning["reason"] == reason && warning["message"].as_str().unwrap().contains(words)
        ),
        "{status}"
    );
}

fn path_of_policy(status: &Value) -> String {
    format!("globalnetworkpolicies/{}", status["written"][0]["name"].as_str().unwrap())
}

#[tokio::test]
async fn wrong_request_names_its_cause_and_changes_nothing() {
    let api = protected().await;
    let revision = api.registry.reader().revision();
    for (spec, expected) in [
        (json!({}), "exactly one of"),
        (json!({"unprotect": {}, "block": {"addresses": ["192.0.2.1"]}}), "exactly one of"),
        (json!({"allow": {"ports": ["80"], "form": ["192.0.2.1"]}}), "unknown field \"spec.allow.form\""),
        (json!({"allow": {"ports": "80"}}), "spec.allow.ports"),
        (json!({"allow": {"ports": ["80"], "from": []}}), "is empty"),
        (json!({"allow": {"ports": ["80"], "from": null}}), "spec.allow.from is empty"),
        (json!({"allow": {"ports": [], "from": ["192.0.2.1"]}}), "spec.allow.ports is empty"),
        (json!({"unprotect": {"hosts": null}}), "spec.unprotect.hosts is empty"),
        (json!({"rollback": {"revision": 2, "only": null}}), "spec.rollback.only is empty"),
        (json!({"allow": {"ports": [""], "from": ["192.0.2.1"]}}), "name a port"),
        (json!({"allow": {"ports": ["80"], "reject": true}}), "reject only for deny"),
        (json!({"allow": {"ports": ["80"], "forSeconds": i64::MAX}}), "forSeconds must be"),
        (json!({"allow": {"ports": ["80"]}, "trial": "2h"}), "from 5s to 1h"),
        (json!({"protect": {"sshPorts": [0]}}), "spec.protect.sshPorts[0]"),
        (json!({"protect": {"hosts": []}}), "hosts is empty"),
        (json!({"protect": {"labels": {"appliance/host": "n2"}}}), "is reserved"),
        (json!({"block": {"list": "bad"}}), "addresses is empty"),
        (json!({"block": {"addresses": ["192.0.2.9/2"]}}), "has host bits"),
        (json!({"rollback": {}}), "spec.rollback.revision"),
        (json!({"rollback": {"revision": 9_999}}), "no revision 9999 yet"),
        (json!({"rollback": {"revision": 2, "only": []}}), "only is empty"),
    ] {
        let summary = api.post(PATH, json!({"spec": spec})).await.summary();
        assert!(summary.starts_with('4') && summary.contains(expected), "{spec}: {summary}");
    }
    assert_eq!(api.registry.reader().revision(), revision);
}

#[tokio::test]
async fn null_list_of_interfaces_gives_a_warning() {
    let api = protected().await;
    let status = run(&api, json!({"allow": {"ports": ["80"], "on": null}})).await;
    assert_warns(&status, "Other", "spec.allow.on");

    let local = json!({"allow": {"ports": ["81"], "on": null, "forSeconds": 60}, "local": true});
    let reply = api.post(&format!("{PATH}?dryRun=All"), json!({"spec": local})).await;
    assert_warns(&reply.value()["status"], "Other", "spec.allow.on");
}

#[tokio::test]
async fn unexpected_end_or_limit_gives_a_warning() {
    let api = protected().await;
    run(&api, json!({"allow": {"ports": ["81"], "forSeconds": 3_600}})).await;
    let status = run(&api, json!({"allow": {"ports": ["81"], "limit": "3/m"}})).await;
    assert_warns(&status, "Replaced", "is permanent now");
    let status = run(&api, json!({"allow": {"ports": ["81"], "from": ["192.0.2.1"]}})).await;
    assert_warns(&status, "Kept", "its limit still applies");
    let now = Time::from(EARLIEST).to_string();
    let status =
        run(&api, json!({"block": {"addresses": ["192.0.2.9"], "forSeconds": 60}, "now": now})).await;
    assert_warns(&status, "NotEnforced", "has passed already");
}

#[tokio::test]
async fn node_is_not_deleted_while_its_protection_is_on_trial() {
    let api = protected().await;
    create(&api, "nodes", "n2", json!({})).await;
    let endpoint = json!({
        "apiVersion": "projectcalico.org/v3",
        "kind": "HostEndpoint",
        "metadata": {"name": "protected-n2"},
        "spec": {"node": "n2", "interfaceName": "*"},
    });
    create(&api, "/apis/appliance/v1/trials", "t", json!({"duration": "10m", "put": [endpoint]})).await;
    let summary = api.delete("nodes/n2", json!({})).await.summary();
    assert!(summary.starts_with("429") && summary.contains("abort the trial"), "{summary}");
}

#[tokio::test]
async fn refusal_names_the_role_that_is_needed() {
    let api = protected().await;
    for (role, spec, needed) in [
        (Role::Viewer, json!({"allow": {"ports": ["80"], "to": ["n1"]}}), "the role operator"),
        (Role::Viewer, json!({"block": {"addresses": ["198.51.100.1"]}, "trial": "1m"}), "the role operator"),
        (Role::Viewer, json!({"unprotect": {"hosts": ["n1"]}}), "the role admin"),
        (Role::Operator, json!({"unprotect": {"hosts": ["n1"]}}), "the role admin"),
    ] {
        let summary = api.as_role("user", role).post(PATH, json!({"spec": spec})).await.summary();
        assert!(summary.starts_with("403") && summary.contains(needed), "{summary}");
    }
}

/// The manual has these forms in `docs/team/security.md`.
#[tokio::test]
async fn operator_can_run_protect_unless_it_changes_the_failsafe_ports() {
    let api = protected().await;
    let new_host = add_member(&api, 2).await;
    let operator = api.as_role("user", Role::Operator);
    let protect = |field: &str, value: Value| {
        let mut spec = json!({"protect": {"hosts": ["n1"], "sshPorts": [2222]}});
        spec["protect"][field] = value;
        spec
    };

    for (field, value) in [
        ("allow", json!(["https"])),
        ("labels", json!({"role": "web"})),
        ("outgoing", json!("closed")),
        ("forward", json!("closed")),
        ("guests", json!(["br9"])),
        ("observe", json!(true)),
        ("observe", json!(false)),
    ] {
        assert_eq!(run(&operator, protect(field, value)).await["changed"], true, "{field}");
    }

    for (field, value) in
        [("hosts", json!([new_host])), ("sshPorts", json!([22])), ("sshFrom", json!(["192.0.2.1"]))]
    {
        let summary = operator.post(PATH, json!({"spec": protect(field, value)})).await.summary();
        assert!(summary.starts_with("403") && summary.contains("the role admin"), "{field}: {summary}");
    }
}

#[tokio::test]
async fn retry_does_not_restore_a_rule_that_was_removed_meanwhile() {
    let (api, id) = (protected().await, "0123456789abcdef".repeat(2));
    let (headers, body) =
        ([("appliance-request", id.as_str())], json!({"spec": {"allow": {"ports": ["80"]}}}));
    let first = api.send("POST", PATH, &headers, body.to_string()).await.value();
    run(&api, json!({"allow": {"ports": ["80"], "remove": true}})).await;
    assert_eq!(api.send("POST", PATH, &headers, body.to_string()).await.value(), first);
    assert_eq!(api.get(&path_of_policy(&first["status"])).await.code, 404);
}

#[tokio::test]
async fn warnings_have_a_reason_and_only_a_cause_that_applies() {
    let api = protected().await;
    let rule = |port: &str, from: &str| json!({"ports": [port], "from": [from]});
    run(&api, json!({"deny": rule("80/tcp", "192.0.2.0/24")})).await;
    for unrelated in
        [rule("80/udp", "192.0.2.1"), rule("81/tcp", "192.0.2.1"), rule("80/tcp", "198.51.100.1")]
    {
        assert_eq!(run(&api, json!({"allow": unrelated})).await["warnings"], Value::Null);
    }
    let denied = run(&api, json!({"allow": rule("70-90", "192.0.2.1")})).await;
    assert_warns(&denied, "Overridden", "appliance deny 80/tcp --from 192.0.2.0/24 --to n1 --remove");
    assert_warns(&run(&api, json!({"allow": {"from": ["198.51.100.1"]}})).await, "OpensMore", "every port");
    run(&api, json!({"allow": rule("2222/tcp", "198.51.100.1")})).await;
    assert_warns(&run(&api, json!({"protect": {"sshPorts": [2222]}})).await, "AlwaysOpen", "--ssh-from");

    create(&api, "tiers", "first", json!({"order": 1})).await;
    let ingress = json!([{"action": "Allow", "protocol": "TCP", "destination": {"ports": [25]}}]);
    create(&api, "globalnetworkpolicies", "mail", json!({"tier": "first", "ingress": ingress})).await;
    assert_warns(
        &run(&api, json!({"deny": {"ports": ["smtp"]}})).await,
        "Overridden",
        "GlobalNetworkPolicy(mail)",
    );
    assert_warns(
        &run(&api, json!({"allow": {"ports": ["smtp"], "limit": "6/m"}})).await,
        "Overridden",
        "this option does not apply",
    );
    assert_warns(&run(&api, json!({"allow": {"ports": ["https"]}})).await, "Overridden", "the tier first");
}

#[tokio::test]
async fn stored_text_never_becomes_a_command() {
    let api = protected().await;
    // The warning names the policy that decides, which is the one with the first name.
    for (name, text) in [("b", "allow 22/tcp --to n1"), ("a", "allow 80/tcp; reboot")] {
        let mut object = policy(name, "default");
        object["metadata"]["annotations"] = json!({"appliance/command": text});
        assert_eq!(api.post("globalnetworkpolicies", object).await.code, 201);

        let status = run(&api, json!({"allow": {"ports": ["80"], "remove": true}})).await;
        assert_warns(&status, "OtherRuleRemains", &format!("GlobalNetworkPolicy({name})"));
        assert!(!status.to_string().contains("appliance ctl"), "{status}");
    }
}

#[tokio::test]
async fn labels_and_edits_of_users_are_not_lost_silently() {
    let api = protected().await;
    let path = path_of_policy(&run(&api, json!({"allow": {"ports": ["80"]}})).await);
    api.merge(&path, json!({"metadata": {"labels": {"repo": "git"}}, "spec": {"order": 5}})).await;
    assert_warns(
        &run(&api, json!({"protect": {"sshPorts": [2222], "allow": ["80"]}})).await,
        "Kept",
        "was edited",
    );
    let timed =
        api.post(PATH, json!({"spec": {"allow": {"ports": ["80"], "forSeconds": 60}}})).await.summary();
    assert!(timed.contains("would replace it for good"), "{timed}");
    assert_warns(
        &run(&api, json!({"allow": {"ports": ["80"], "limit": "6/m"}})).await,
        "Replaced",
        "was edited",
    );
    assert_eq!(api.get(&path).await.value()["metadata"]["labels"]["repo"], "git");
}

#[tokio::test]
async fn undo_has_all_kinds_of_a_rollback_and_leaves_what_others_need() {
    let api = Harness::start_upgraded().await;
    let undo = async |revision: &Value| {
        run(&api, json!({"rollback": {"revision": revision, "undo": true}})).await["messages"].take()
    };
    let staged = create(&api, "stagedglobalnetworkpolicies", "s", json!({})).await;
    let first = join(&api, 1).await;
    join(&api, 2).await;
    let denied = run(&api, json!({"deny": {"ports": ["80"]}})).await;
    run(&api, json!({"deny": {"ports": ["81"]}})).await;
    assert_eq!(undo(&json!(staged)).await, json!(["delete StagedGlobalNetworkPolicy(s)"]));
    assert_eq!(
        undo(&first["revision"]).await,
        json!(["delete FelixConfiguration(node.n1)", "delete HostEndpoint(protected-n1)"])
    );
    assert_eq!(undo(&denied["revision"]).await.as_array().unwrap().len(), 1, "the tier stays");
}

#[tokio::test]
async fn host_that_joined_later_keeps_its_ssh_port() {
    let api = protected().await;
    let ports = json!([{"protocol": "TCP", "port": 2222}]);
    let shared =
        create(&api, "felixconfigurations", "default", json!({"failsafeInboundHostPorts": ports})).await;
    join(&api, 2).await;
    assert_warns(&run(&api, json!({"rollback": {"revision": shared - 1}})).await, "Kept", "n2");
    assert_eq!(
        api.get("felixconfigurations/node.n2").await.value()["spec"]["failsafeInboundHostPorts"],
        ports
    );
}

#[tokio::test]
async fn rollback_on_trial_says_what_it_opens() {
    let api = protected().await;
    create(&api, "felixconfigurations", "default", json!({"ipv6Support": false})).await;
    let observed = run(&api, json!({"protect": {"sshPorts": [2222], "observe": true}})).await;
    api.merge("felixconfigurations/default", json!({"spec": {"ipv6Support": true}})).await;
    run(&api, json!({"protect": {"sshPorts": [2222], "sshFrom": ["192.0.2.1"], "allow": ["2222"]}})).await;
    let status = run(&api, json!({"rollback": {"revision": observed["revision"]}, "trial": "1m"})).await;
    assert_warns(&status, "OpensMore", "only observed");
    assert_warns(&status, "OpensMore", "no --ssh-from");
    assert_warns(&status, "Other", "ipv6Support is false");
}

#[tokio::test]
async fn protection_does_not_rely_on_failsafe_ports_that_the_host_lacks() {
    let (api, ports) = (protected().await, json!([{"protocol": "TCP", "port": 2222}]));
    create(
        &api,
        "felixconfigurations",
        "db",
        json!({"nodeSelector": "has(db)", "failsafeInboundHostPorts": ports}),
    )
    .await;
    let label = json!({"metadata": {"labels": {"db": "1"}}});
    assert_eq!(
        api.as_role("user", Role::Operator).merge("hostendpoints/protected-n1", label).await.code,
        200
    );
    let protect = json!({"protect": {"sshPorts": [2222], "labels": {"db": "1"}}});
    run(&api, protect.clone()).await;
    assert_eq!(
        api.get("felixconfigurations/node.n1").await.value()["spec"]["failsafeInboundHostPorts"],
        ports
    );

    let deletion = json!({"duration": "1m", "delete": [{"kind": "FelixConfiguration", "name": "db"}]});
    create(&api, "/apis/appliance/v1/trials", "t", deletion).await;
    assert_eq!(api.post(PATH, json!({"spec": protect})).await.code, 429);
}

#[tokio::test]
async fn openapi_has_the_path_and_the_fields() {
    let api = Harness::start().await;
    for (path, schema) in [
        ("/openapi/v2", "/schema/$ref"),
        ("/openapi/v3/apis/appliance/v1", "/content/application~1json/schema/$ref"),
    ] {
        let document = api.get(path).await.value();
        let reference =
            document["paths"][PATH]["post"]["responses"]["201"].pointer(schema).unwrap().as_str().unwrap();
        let ports = format!("{}/properties/spec/properties/allow/properties/ports/type", &reference[1..]);
        assert_eq!(document.pointer(&ports), Some(&json!("array")));
    }
}

#[tokio::test]
async fn unblock_names_the_list_that_returns_after_the_open_trial() {
    let api = protected().await;
    run(&api, json!({"block": {"list": "bad", "addresses": ["192.0.2.1"]}})).await;
    run(&api, json!({"unblock": {"list": "bad"}, "trial": "1m"})).await;
    let status = run(&api, json!({"unblock": {"addresses": ["192.0.2.1"]}})).await;
    assert_eq!(status["messages"], json!(["Not blocked: 192.0.2.1"]));
    assert_warns(&status, "Kept", "blocked again");
}

#[tokio::test]
async fn write_without_a_change_names_the_trial_that_overrides_it() {
    let api = protected().await;
    run(&api, json!({"protect": {"sshPorts": [2222], "labels": {"role": "db"}}, "trial": "1m"})).await;
    for path in ["nodes/n1", "hostendpoints/protected-n1"] {
        let reply = api.merge(path, json!({})).await;
        let warnings = reply.headers["warning"].to_str().unwrap();
        assert!(warnings.contains("as trial t-"), "{path}: {warnings}");
    }
}

#[tokio::test]
async fn replicas_are_removed_in_one_revision() {
    for purge in [false, true] {
        let api = protected().await;
        for number in 2..=5 {
            join(&api, number).await;
        }
        run(&api, json!({"allow": {"ports": ["81/tcp", "83/tcp"], "to": ["n3"]}})).await;
        let reader = api.registry.reader();
        let before = reader.revision();

        for (dry_run, revision) in [(true, before), (false, before.next())] {
            let request = json!({"hosts": ["n2", "n3", "n4"], "purge": purge, "dryRun": dry_run});
            let removed = api.post("/cluster/removals", request).await.value();
            let own_rules = |host: usize| removed["hosts"][host]["ownRules"].as_u64().unwrap_or_default();

            assert_eq!([0, 1, 2].map(own_rules), [0, if purge { 2 } else { 0 }, 0], "{removed}");
            assert_eq!(reader.revision(), revision, "{removed}");
        }

        let members = api.cluster.records.members_local().unwrap();
        assert_eq!(Vec::from_iter(members.iter().map(|member| member.name.as_str())), ["n1", "n5"]);
        let tombstones = api.cluster.records.last_removed_local().unwrap();
        assert_eq!(Vec::from_iter(tombstones.values().map(|removed| removed.value.purged)), [purge; 3]);
        assert_eq!(api.get("hostendpoints/protected-n4").await.code, if purge { 404 } else { 200 });
        assert_eq!(api.get("hostendpoints/protected-n5").await.code, 200);
    }
}
