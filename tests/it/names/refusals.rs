//! A name that no host could enforce is refused with the reason. It never becomes a rule for all addresses.

use appliance_tests::dns::{Internet, Record};
use serde_json::{Value, json};

use crate::firewall::assert_has;

#[test]
fn commands_refuse_names_that_cannot_work_and_prefer_lists() {
    let internet = Internet::closed();
    internet.resolver.set("typo.example.org", Record::Error(3));
    for (line, reason) in [
        ("deny 443 --out --to deb.example.org", "only `allow` takes names"),
        ("allow 443 --forward --to deb.example.org", "--forward takes no names"),
        ("allow 443 --from *.example.org", "only exact names"),
        ("allow 443 --to deb.example.org", "no host of this cluster"),
        ("allow 443 --out --from deb.example.org", "no host of this cluster"),
        ("allow 443 --out --to www.*.org", "only as its first label"),
        ("allow 443 --out --to https://deb.example.org/", "without a scheme"),
        ("allow 443 --out --to .example.org", "*.example.org"),
        ("allow 443 --from 192.168.1.1O --no-lookup", "192.168.1.1"),
        ("allow 443 --from typo.example.org", "has no address in DNS"),
        ("allow 443 --out --to deb.example.org,typo.example.org", "--no-lookup"),
    ] {
        assert_has(&internet.ctl(line).failure(), &[reason]);
    }
    assert_has(
        &internet.ctl_with("sync -f - --yes", "allow 443 --to deb.example.org\n").failure(),
        &["no host of this cluster"],
    );
    assert!(!internet.ctl("export").success().contains("allow"));

    assert_has(
        &internet.change("allow 443 --from Typo.Example.org. --no-lookup"),
        &["From DNS: typo.example.org"],
    );
    assert_has(&internet.change("allow 443 --from typo.example.org"), &["Already allowed"]);

    let _ = internet.ctl_with("allow 80 --list cdn.example.org -f -", "198.19.0.1\n").success();
    let output = internet.change("allow 443 --out --to cdn.example.org,deb.example.org");
    assert_has(&output, &["From DNS: deb.example.org,", "cdn.example.org is a list"]);
    assert!(internet.may_send("198.19.0.1".parse().unwrap()) && !internet.learns("cdn.example.org"));
}

#[test]
fn list_takes_over_the_name_of_a_rule_at_the_next_sync() {
    let internet = Internet::closed();
    internet.change("allow 443 --out --to cdn.example.org");
    let _ = internet.ctl_with("allow 80 --list cdn.example.org -f -", "198.19.0.1\n").success();
    assert!(internet.learns("cdn.example.org"));
    let file = internet.ctl("export").success();
    let check = internet.ctl_with("sync -f - --check", &file);
    assert!(check.code == 1 && check.out.contains("cdn.example.org is a host or a list now"), "{check:?}");
    let _ = internet.ctl_with("sync -f - --yes --wait", &file).success();
    assert!(internet.may_send("198.19.0.1".parse().unwrap()) && !internet.learns("cdn.example.org"));
    assert_eq!(internet.ctl_with("sync -f - --check", &file).code, 0);

    internet.change("protect --yes --now --outgoing open");
    let warnings = internet.ctl("allow 443 --out --to *.com --dry-run").err;
    assert_has(
        &warnings,
        &["h1 can connect to all other servers too", "*.com admits the servers of everybody"],
    );
}

#[test]
fn api_stores_names_or_refuses_them() {
    let internet = Internet::closed();
    let post = |collection: &str, spec: Value| {
        let path = format!("/apis/projectcalico.org/v3/{collection}?fieldValidation=Ignore");
        internet
            .node
            .api()
            .ask("POST", &path, Some(&json!({"metadata": {"name": "p"}, "spec": spec})))
            .expect("a response")
    };
    let names = json!({"domains": ["Deb.Example.org."]});
    let allow = json!([{"action": "Allow", "destination": names}]);
    let global = "globalnetworkpolicies";
    for (collection, spec, reason) in [
        (global, json!({"egress": [{"action": "Deny", "destination": names}]}), "need the action Allow"),
        (global, json!({"egress": allow, "applyOnForward": true}), "without applyOnForward"),
        (
            global,
            json!({"egress": allow, "applyOnForward": true, "doNotTrack": true}),
            "need connection tracking",
        ),
        (global, json!({"ingress": allow}), "stand for the other end"),
        (global, json!({"egress": [{"action": "Allow", "source": names}]}), "stand for the other end"),
        (
            global,
            json!({"ingress": [{"action": "Allow", "source": {"domains": ["*.example.org"]}}]}),
            "exact name",
        ),
        (global, json!({"egress": [{"action": "Allow", "destination": {"domains": [""]}}]}), "domains[0]"),
        (
            global,
            json!({"egress": [{"action": "Allow", "destination": {"domain": ["a.example"]}}]}),
            "all addresses",
        ),
        (global, json!({"egress": [{"action": "Allow", "domains": ["a.example"]}]}), "all addresses"),
        (global, json!({"egress": [{"action": "Allow", "to": names}]}), "all addresses"),
        (global, json!({"egress": [{"action": "Allow", "destination": {"domains": []}}]}), "has no name"),
        ("namespaces/default/networkpolicies", json!({"egress": allow}), "workloads"),
        ("profiles", json!({"egress": allow}), "workloads"),
    ] {
        let response = post(collection, spec);
        assert!((400..500).contains(&response.status), "{response:?}");
        assert_has(response.body["message"].as_str().expect("a message"), &[reason]);
    }
    assert_eq!(post(global, json!({"egress": allow})).body["spec"]["egress"][0]["destination"], names);
    internet.node.wait_enforced();
    assert!(internet.learns("deb.example.org") && !internet.learns("other.example.org"));
}
