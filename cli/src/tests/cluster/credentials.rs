//! Tokens, credentials and the CA.

use appliance_resources::Status;

use super::*;

#[test]
fn tokens_are_created_listed_and_revoked() {
    let node = TestNode::new();
    let join = "appliance run --join 10.0.0.1:6443 --token at1.0123456789.s.p";
    let made = json!({"id": "0123456789", "token": "at1.0123456789.s.p", "expires": "2026-01-01T00:15:00Z", "join": join, "address": "10.0.0.1:6443"});
    node.answers("POST /cluster/tokens", 201, made);
    let token = json!({"id": "0123456789", "role": "node", "created": "2026-01-01T00:00:00Z", "createdBy": "root",
                       "expires": "2026-01-01T00:15:00Z", "usesLeft": null, "usedBy": ["n2", "n3"], "description": "rack"});
    node.answers("GET /cluster/tokens", 200, json!({"items": [token]}));
    node.answers("DELETE /cluster/tokens/0123456789", 200, json!({"kind": "Status", "status": "Success"}));
    let result = node.ctl("token create --ttl 15m --uses 2 --description rack", "");
    for expected in [
        "appliance join 10.0.0.1:6443 --token at1.0123456789.s.p\n",
        "valid for 2 hosts, for 15 min",
        "can administer all hosts",
    ] {
        assert!(result.status == 0 && result.out.contains(expected), "{result:?}");
    }
    let wanted = json!({"ttlSeconds": 900, "uses": 2, "role": "node", "description": "rack", "restricted": false,
        "nodeName": null, "labels": {}, "protect": null, "ephemeralSeconds": null});
    assert_eq!(node.sent()[0], ("POST /cluster/tokens".to_string(), wanted));
    let result = node.ctl("token list", "");
    assert!(result.out.contains("0123456789") && result.out.contains("used by n2, n3"), "{result:?}");
    let result = node.ctl("token revoke 0123456789", "");
    assert_eq!(result, super::result(0, "Token 0123456789 is revoked.\n", ""));
    let bad = node.ctl("token create --ttl soon", "");
    let expected =
        "invalid value 'soon' for '--ttl <DURATION>': not a duration; examples are 90s, 15m, 1h30m and 30d\n";
    assert_eq!(bad, super::result(1, "", expected));
}

#[test]
fn errors_name_the_flag_for_the_lifetime() {
    let node = TestNode::new();
    let status = json!(Status::bad_field("ttlSeconds", "must be between 60 (1m) and 2592000 (30d)"));
    node.answers("POST /cluster/tokens", 400, status);
    let expected = "--ttl must be between 60 (1m) and 2592000 (30d)\n";
    assert_eq!(node.ctl("token create --ttl 1s", ""), result(1, "", expected));
}

#[test]
fn ca_is_replaced_in_two_steps() {
    let node = TestNode::new();
    let answer = |phase: &str, waiting: &[&str]| {
        json!({"generation": 2, "phase": phase, "waitingFor": waiting, "certificates": [
            {"sha256": "aa11bb22cc33dd44ee55", "notAfter": "2046-01-01T00:00:00Z", "state": "current"}]})
    };
    node.answers("GET /cluster/ca", 200, answer("distributing", &["n3"]));
    node.answers("POST /cluster/ca/rotate", 200, answer("distributing", &["n3"]));
    for words in ["ca status", "ca rotate"] {
        let shown = node.ctl(words, "").out;
        assert!(
            shown.contains("aa11bb22cc33dd44  current  2046-01-01") && shown.ends_with("Waiting for: n3\n"),
            "{shown}"
        );
    }
    let result = node.ctl("ca rotate --finish --yes", "");
    assert!(result.status == 1 && result.err.starts_with("n3 would no longer be trusted"), "{result:?}");
    let asked = node.ctl("ca rotate --finish --force", "");
    assert!(
        asked.status == 1
            && asked.err.contains("must be removed and must join again with an empty data directory: n3."),
        "{asked:?}"
    );
    assert_eq!(node.ctl("ca rotate --finish --force --yes", "").status, 0);
    assert_eq!(
        node.ctl("ca rotate --force", "").status,
        1,
        "n3 must join again, so this needs a confirmation"
    );
    let bodies: Vec<Value> = node.sent().into_iter().map(|(_, body)| body).collect();
    assert_eq!(bodies, [json!({"finish": false, "force": false}), json!({"finish": true, "force": true})]);
}

#[test]
fn unfinished_ca_rotation_is_not_stable() {
    let node = TestNode::new();
    let certificates = ["current", "previous"].map(
        |state| json!({"sha256": "aa11bb22cc33dd44ee55", "notAfter": "2046-01-01T00:00:00Z", "state": state}),
    );
    let answer = json!({"generation": 2, "phase": "stable", "waitingFor": [], "certificates": certificates,
                        "message": "make new kubeconfigs"});
    node.answers("GET /cluster/ca", 200, answer);
    let printed = node.ctl("ca status", "").out;
    assert!(
        printed.starts_with("! The cluster is replacing") && printed.ends_with("make new kubeconfigs\n"),
        "{printed}"
    );
}

#[test]
fn kubeconfig_lists_every_server() {
    let node = TestNode::new();
    let answer = json!({"id": "x", "token": "ab1.x.y", "ca": "CA", "servers": ["https://10.0.0.1:6443", "https://[fd00::2]:6443"],
                        "expires": "2026-01-02T00:00:00Z"});
    node.answers("POST /cluster/credentials", 201, answer);
    let expected = "\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Q0E=
    extensions:
    - extension:
        servers:
        - https://10.0.0.1:6443
        - https://[fd00::2]:6443
      name: appliance
    server: https://10.0.0.1:6443
    tls-server-name: appliance
  name: appliance
contexts:
- context:
    cluster: appliance
    namespace: default
    user: grafana
  name: appliance
current-context: appliance
kind: Config
users:
- name: grafana
  user:
    token: ab1.x.y
";
    let result = node.ctl("kubeconfig --role viewer --user grafana --ttl 30d --token", "");
    assert_eq!(result, super::result(0, expected, ""));
    let wanted =
        json!({"user": "grafana", "role": "viewer", "ttlSeconds": 2_592_000, "kind": "token", "csr": null});
    assert_eq!(node.sent()[0].1, wanted);

    let place = node.folder.path().join("grafana.kubeconfig").display().to_string();
    let words = format!("kubeconfig --role viewer --user grafana --token -o {place}");
    let printed = format!("Wrote {place}: grafana, viewer, until 2026-01-02T00:00:00Z.\n");
    assert_eq!(node.ctl(&words, ""), super::result(0, &printed, ""));
    use std::os::unix::fs::PermissionsExt;
    assert_eq!(std::fs::metadata(&place).unwrap().permissions().mode() & 0o777, 0o600);
    let refused = node.ctl(&words, "");
    assert!(refused.status == 1 && refused.err.contains("the file exists"), "{refused:?}");
    assert_eq!(node.sent().len(), 2, "no credential is issued if the file cannot be written");
}

#[test]
fn kubeconfig_can_contain_a_certificate() {
    let node = TestNode::new();
    let answer =
        json!({"certificate": "CERT", "key": "KEY", "ca": "CA", "servers": ["https://10.0.0.1:6443"]});
    node.answers("POST /cluster/credentials", 201, answer);
    let result = node.ctl("kubeconfig --role admin", "");
    for expected in ["client-certificate-data: Q0VSVA==", "client-key-data: S0VZ", "name: admin"] {
        assert!(result.out.contains(expected), "{result:?}");
    }
    assert!(!result.out.contains("extensions"), "{result:?}");
    assert_eq!(node.ctl("kubeconfig --role unknown", "").status, 1);
}

#[test]
fn credentials_are_listed_and_revoked() {
    let node = TestNode::new();
    let one = json!({"id": "c1", "user": "grafana", "role": "viewer", "created": "a", "expires": "b", "createdBy": "root"});
    node.answers("GET /cluster/credentials", 200, json!({"items": [one]}));
    node.answers("DELETE /cluster/credentials/c1", 200, json!({"message": "c1 is revoked"}));
    let listed = node.ctl("credential list", "").out;
    assert!(listed.contains("  c1  grafana  viewer  b     root\n"), "{listed}");
    assert_eq!(node.ctl("credential revoke c1", ""), result(0, "c1 is revoked\n", ""));
}
