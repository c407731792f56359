//! The API over TLS: with `kubectl` 1.20 and with the current `kubectl`.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::eventually::TIMEOUT;
use appliance_tests::prerequisites;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

/// The kubectl 1.20 of Debian 12, and the current one from `tests/clients/go`.
fn kubectls() -> [PathBuf; 2] {
    ["usr/bin/kubectl", "go-clients"].map(prerequisites::tool)
}

fn kubectl(testbed: &Testbed, path: &Path) -> Command {
    let mut command = testbed.h1.namespace.command(path.to_str().expect("a printable path"));
    // A separate cache, because kubectl caches the discovery of the nodes of other tests.
    command.arg("--cache-dir").arg(testbed.node.data_dir().join("../kube-cache"));
    command.arg("--kubeconfig").arg(testbed.node.kubeconfig());
    command
}

fn run_kubectl(testbed: &Testbed, path: &Path, arguments: &[&str]) -> CommandOutput {
    run(kubectl(testbed, path).args(arguments), "")
}

#[test]
fn kubectl_keeps_the_interface_of_a_nat_policy_with_or_without_quotes() {
    let testbed = Testbed::enforcing(BARE);
    let example = include_str!("../../../docs/reference/examples/natpolicy.yaml");

    for path in kubectls() {
        let send = |line: &str, input: &str| run(kubectl(&testbed, &path).args(line.split(' ')), input);
        let stored = || send("get natpolicy shop -o jsonpath={.spec.on[*]}", "").success();

        // Each step begins with the object that the step before it has left.
        for (verb, field, expected) in [
            ("apply", "on:", ""),
            ("apply", "on: [eth1]", "eth1"),
            ("apply", "'on': [eth1]", "eth1"),
            ("apply", "on: [eth1]", "eth1"),
            ("apply", "", ""),
            ("apply", "on: [eth2]", "eth2"),
            ("apply --server-side", "on: [eth3]", "eth3"),
            ("replace", "on: [eth4]", "eth4"),
        ] {
            let output = send(&format!("{verb} -f -"), &example.replace("\"on\": [eth0]", field));
            let warns = output.err.contains("so it matches every interface");
            let _ = output.success();
            assert_eq!((stored().as_str(), warns), (expected, expected.is_empty()), "{verb} {field}");
        }

        let printed = send("get natpolicy shop -o yaml", "").success();
        let _ = send("apply -f -", &printed).success();
        assert_eq!(stored(), "eth4");

        let _ = send("delete natpolicy shop", "").success();
        let _ = send("create -f -", example).success();
        assert_eq!(stored(), "eth0");
        let _ = send("delete natpolicy shop", "").success();
    }
}

#[test]
fn kubectl_gets_watches_and_deletes() {
    let testbed = Testbed::enforcing(&format!(
        "{BARE}{}",
        policy("allow-ssh", "order: 10, ingress: [{action: Allow}]")
    ));
    for path in kubectls() {
        let table = run_kubectl(&testbed, &path, &["get", "hostendpoints"]).success();
        let rows: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[0][..3], ["NAME", "NODE", "INTERFACE"], "{table}");
        assert_eq!(rows[1][..3], ["h1-eth0", "h1", "eth0"], "{table}");

        let policies = run_kubectl(&testbed, &path, &["get", "gnp"]).success();
        assert!(
            policies.lines().any(|line| line.starts_with("allow-ssh") && line.contains("default")),
            "{policies}"
        );
        let pages = run_kubectl(&testbed, &path, &["get", "tiers", "--chunk-size=2"]).success();
        assert_eq!(pages.lines().count(), 4, "a head and three tiers in two pages: {pages}");
        let label = run_kubectl(&testbed, &path, &["get", "hep", "-l", "ep=h1", "-o", "name"]).success();
        assert_eq!(label, "hostendpoint.projectcalico.org/h1-eth0\n");
        assert_eq!(
            run_kubectl(&testbed, &path, &["get", "hep", "-l", "ep=other", "-o", "name"]).success(),
            ""
        );
        let node =
            run_kubectl(&testbed, &path, &["get", "hep", "h1-eth0", "-o", "jsonpath={.spec.node}"]).success();
        assert_eq!(node, "h1");
        let missing = run_kubectl(&testbed, &path, &["get", "hep", "nope"]).failure();
        assert!(missing.contains("(NotFound)") && missing.contains("\"nope\" not found"), "{missing}");

        watch_sees_changes(&testbed, &path);

        let deleted = run_kubectl(&testbed, &path, &["delete", "hep", "h1-eth0"]).success();
        assert_eq!(deleted, "hostendpoint.projectcalico.org \"h1-eth0\" deleted\n");
        testbed.node.wait_enforced();
        assert!(testbed.reaches(8055), "the deletion is enforced");
        testbed.node.apply(BARE);
    }
}

#[test]
fn kubectl_creates_a_trace() {
    let testbed = Testbed::enforcing(BARE);
    let trace = "apiVersion: appliance/v1\nkind: Trace\nspec: {from: 172.17.0.9, to: 'h1:8055/tcp'}\n";
    for path in kubectls() {
        let kubectl = |arguments: &[&str]| run(kubectl(&testbed, &path).args(arguments), trace);
        let verdict = kubectl(&["create", "-f", "-", "-o", "jsonpath={.status.verdict}"]).success();
        assert_eq!(verdict == "Allow", testbed.reaches(8055), "{verdict}");
        let yaml = kubectl(&["create", "-f", "-", "-o", "yaml"]).success();
        assert!(yaml.contains("verdict: Deny") && yaml.contains("name: h1-eth0"), "{yaml}");
    }
}

const POLICY: &str = "apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: web}
spec:
  selector: ep == 'h1'
  ingress:
  - {action: Allow, protocol: TCP, destination: {ports: [8055, '9000:9010']}}
";

#[test]
fn kubectl_writes_and_explains() {
    let testbed = Testbed::enforcing(BARE);
    assert!(!testbed.reaches(8055), "closed without a policy");
    for path in kubectls() {
        let kubectl = |arguments: &[&str], input: &str| run(kubectl(&testbed, &path).args(arguments), input);
        let created = kubectl(&["create", "-f", "-"], POLICY).success();
        assert_eq!(created, "globalnetworkpolicy.projectcalico.org/web created\n");
        testbed.node.wait_enforced();
        assert!(testbed.reaches(8055), "the policy is enforced");

        let more = POLICY.replace("8055", "8056");
        let difference = kubectl(&["diff", "-f", "-"], &more);
        assert!(difference.code == 1 && difference.out.contains("+      - 8056"), "{difference:#?}");
        let applied = kubectl(&["apply", "-f", "-"], &more).success();
        assert_eq!(applied, "globalnetworkpolicy.projectcalico.org/web configured\n");
        let again = kubectl(&["apply", "-f", "-"], &more).success();
        assert_eq!(again, "globalnetworkpolicy.projectcalico.org/web unchanged\n");
        testbed.node.wait_enforced();
        assert!(!testbed.reaches(8055), "the change is enforced");

        let _ = kubectl(&["label", "gnp", "web", "team=a"], "").success();
        let _ = kubectl(&["annotate", "gnp", "web", "note=b"], "").success();
        let _ =
            kubectl(&["patch", "gnp", "web", "--type=merge", "-p", r#"{"spec":{"order":5}}"#], "").success();
        let replaced =
            kubectl(&["get", "gnp", "web", "-o", "yaml"], "").success().replace("order: 5", "order: 6");
        let _ = kubectl(&["replace", "-f", "-"], &replaced).success();
        let order =
            kubectl(&["get", "gnp", "web", "-o", "jsonpath={.spec.order} {.metadata.labels.team}"], "");
        assert_eq!(order.success(), "6 a");
        let described = kubectl(&["describe", "gnp", "web"], "").success();
        let order = described.lines().find(|line| line.trim().starts_with("Order:"));
        assert!(order.is_some_and(|order| order.ends_with(" 6")), "{described}");
        let dry =
            kubectl(&["create", "--dry-run=server", "-f", "-"], &POLICY.replace("web", "dry")).success();
        assert!(dry.contains("created (server dry run)"), "{dry}");

        let misspelled = kubectl(&["apply", "-f", "-"], &POLICY.replace("selector", "selektor")).failure();
        assert!(misspelled.contains("selektor"), "{misspelled}");
        let invalid = kubectl(&["apply", "-f", "-"], &POLICY.replace("Allow", "Permit")).failure();
        assert!(invalid.contains("spec.ingress[0].action"), "{invalid}");

        let explained = kubectl(&["explain", "hostendpoint.spec"], "").success();
        assert!(explained.contains("The name of the interface, for example eth0"), "{explained}");
        let required = kubectl(&["explain", "gnp.spec.ingress.action"], "").success();
        assert!(required.contains("Allow accepts it"), "{required}");
        assert!(kubectl(&["explain", "gnp.spec.nothing"], "").code != 0);

        let server_side = ["apply", "--server-side", "-f", "-"];
        let applied = kubectl(&server_side, &more.replace("8056", "8055")).success();
        assert_eq!(applied, "globalnetworkpolicy.projectcalico.org/web serverside-applied\n");
        testbed.node.wait_enforced();
        assert!(testbed.reaches(8055), "the server-side apply is enforced");
        let order = r#"{"spec": {"order": 7}}"#;
        let _ = kubectl(&["patch", "gnp", "web", "--type=merge", "-p", order], "").success();
        let with_order = POLICY.replace("spec:", "spec:\n  order: 8");
        let refused = kubectl(&server_side, &with_order).failure();
        assert!(refused.contains("conflict") && refused.contains(".spec.order"), "{refused}");
        let _ = kubectl(&["apply", "--server-side", "--force-conflicts", "-f", "-"], &with_order).success();

        let _ = kubectl(&["delete", "-f", "-"], POLICY).success();
        assert_eq!(kubectl(&["auth", "can-i", "create", "gnp"], "").success(), "yes\n");
    }
}

#[test]
fn kubectl_warns_of_a_rule_that_another_policy_overrides() {
    let testbed =
        Testbed::enforcing(&format!("{BARE}{}", policy("first", "order: 1, ingress: [{action: Deny}]")));

    for path in kubectls() {
        for line in [
            "create -f -",
            "replace -f -",
            "apply -f -",
            "apply --server-side -f -",
            r#"patch gnp web --type=merge -p {"spec":{"order":5}}"#,
        ] {
            let output = run(kubectl(&testbed, &path).args(line.split(' ')), POLICY);
            let warning = "Warning: GlobalNetworkPolicy(web): spec.ingress[0] has no effect, because GlobalNetworkPolicy(first)";
            assert!(output.code == 0 && output.err.contains(warning), "{line}: {output:#?}");
        }
        testbed.node.delete("gnp", "web");
    }
}

#[test]
fn endpoint_that_waits_for_its_finalizer_is_enforced() {
    let testbed = Testbed::enforcing(BARE);
    for path in kubectls() {
        let kubectl = |arguments: &[&str]| run_kubectl(&testbed, &path, arguments).success();
        let finalizers = |list: &str| format!(r#"{{"metadata":{{"finalizers":{list}}}}}"#);
        let patch = ["patch", "hep", "h1-eth0", "--type=merge", "-p"];
        let _ = kubectl(&[&patch[..], &[&finalizers(r#"["example.com/audit"]"#)]].concat());
        let deleted = run_kubectl(&testbed, &path, &["delete", "hep", "h1-eth0", "--wait=false"]);
        assert!(deleted.code == 0 && deleted.err.contains("example.com/audit"), "{deleted:#?}");
        testbed.node.wait_enforced();
        assert!(!testbed.reaches(8055), "the endpoint is closed until it is gone");

        let _ = kubectl(&[&patch[..], &[&finalizers("null")]].concat());
        assert!(run_kubectl(&testbed, &path, &["get", "hep", "h1-eth0"]).failure().contains("not found"));
        testbed.node.wait_enforced();
        assert!(testbed.reaches(8055), "the endpoint is gone");
        testbed.node.apply(BARE);
        testbed.node.wait_enforced();
    }
}

#[test]
fn kubectl_shows_nodes_and_namespaces() {
    let testbed = Testbed::new();
    for path in kubectls() {
        let kubectl = |arguments: &[&str]| run_kubectl(&testbed, &path, arguments).success();
        let nodes = kubectl(&["get", "nodes"]);
        let rows: Vec<Vec<&str>> = nodes.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!((rows[0].as_slice(), rows[1][0]), (&["NAME", "INTERNAL-IP", "AGE"][..], "h1"), "{nodes}");
        let namespaces = kubectl(&["get", "ns"]);
        assert!(namespaces.lines().any(|line| line.starts_with("default   Active")), "{namespaces}");
        assert_eq!(kubectl(&["get", "node", "h1", "-o", "jsonpath={.kind} {.apiVersion}"]), "Node v1");
        assert!(kubectl(&["describe", "node", "h1"]).contains("h1"));
        assert_eq!(kubectl(&["get", "pods", "-A", "-o", "name"]), "");
        let stored = kubectl(&["get", "nodes.projectcalico.org", "h1", "-o", "jsonpath={.apiVersion}"]);
        assert_eq!(stored, "projectcalico.org/v3");
        let refused = run_kubectl(&testbed, &path, &["create", "namespace", "shop"]).failure();
        assert!(refused.contains("a namespace exists while an object uses it"), "{refused}");
    }
}

fn watch_sees_changes(testbed: &Testbed, path: &Path) {
    let mut watch = kubectl(testbed, path);
    let mut child = watch.args(["get", "hep", "-w"]).stdout(Stdio::piped()).spawn().expect("start kubectl");
    let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let next = || receiver.recv_timeout(TIMEOUT).expect("a line from kubectl get -w");

    assert!(next().starts_with("NAME"));
    assert!(next().starts_with("h1-eth0"));
    testbed.node.apply(&object("HostEndpoint", "name: other", "node: elsewhere, interfaceName: eth7"));
    let row = next();
    assert!(row.starts_with("other") && row.contains("eth7"), "{row}");
    testbed.node.delete("hep", "other");
    assert!(next().starts_with("other"), "the event of the deletion contains the object");
    child.kill().expect("stop kubectl");
    child.wait().expect("reap kubectl");
}

#[test]
fn administrators_can_read_metrics() {
    let testbed = Testbed::enforcing(BARE);
    for path in kubectls() {
        let metrics = run_kubectl(&testbed, &path, &["get", "--raw", "/metrics"]).success();
        assert!(metrics.contains("# TYPE"), "{metrics}");
        assert_eq!(run_kubectl(&testbed, &path, &["get", "--raw", "/readyz"]).success().trim(), "ok");
    }
}
