//! Errors of one node: invalid manifests, conflicts, and wrong settings.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use appliance_tests::ctl::run;
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::testbed::{BARE, Testbed, object, policy};

#[test]
fn invalid_manifest_names_the_field_and_changes_nothing() {
    let testbed = Testbed::enforcing(BARE);
    let refused = |manifest: &str, expected: &[&str]| {
        let output = testbed.node.ctl_with(&["apply", "-f", "-"], manifest).failure();
        for text in expected {
            assert!(output.contains(text), "{text:?} is missing in {output:?} for {manifest}");
        }
    };
    refused("kind: [unclosed", &[]);
    refused("", &["no resources specified"]);
    refused(
        "apiVersion: projectcalico.org/v3\nkind: Nothing\nmetadata: {name: x}\n",
        &["unknown resource type (Nothing)"],
    );
    refused(
        "apiVersion: v7\nkind: HostEndpoint\nmetadata: {name: x}\n",
        &["unknown resource type (HostEndpoint)", "v7"],
    );
    refused(&object("HostEndpoint", "name: x", "node: h1, interfaceName: eth0, colour: red"), &["colour"]);
    refused(
        &object("HostEndpoint", "name: x", "node: h1, interfaceName: wibblywobblyeth0"),
        &["wibblywobblyeth0"],
    );
    refused(&object("HostEndpoint", "name: x", "node: h1, expectedIPs: [10.0.0.1/24]"), &["10.0.0.1/24"]);
    refused(&object("HostEndpoint", "name: x", "interfaceName: eth0"), &["node must be specified"]);
    refused(&policy("x", "ingress: [{action: Perhaps}]"), &["Perhaps", "Allow"]);
    refused(
        &policy("x", "ingress: [{action: Allow, protocol: ICMP, destination: {ports: [80]}}]"),
        &["port"],
    );
    refused(&policy("x", "tier: nope, ingress: [{action: Allow}]"), &["Tier(nope)"]);
    refused(&policy("x", "order: first"), &["order"]);
    let good_and_bad =
        format!("{}{}", policy("good", "ingress: [{action: Allow}]"), "---\nkind: HostEndpoint\n");
    refused(&good_and_bad, &[]);
    assert_eq!(
        testbed.node.ctl(&["get", "gnp", "good"]).code,
        1,
        "one invalid document means that nothing is written"
    );
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "enforcement did not change");
}

#[test]
fn stale_versions_and_duplicates_are_conflicts() {
    let testbed = Testbed::enforcing(BARE);
    let output = testbed.node.ctl_with(&["create", "-f", "-"], BARE).failure();
    assert_eq!(
        output,
        "failed to create 'HostEndpoint' resource: [resource already exists: HostEndpoint(h1-eth0)]\n  \
         -:2 (document 1): HostEndpoint(h1-eth0)\n"
    );
    let old = testbed.node.ctl(&["get", "hep", "h1-eth0", "-o", "yaml"]).success();
    testbed.node.apply(&BARE.replace("ep: h1", "ep: changed"));
    let output = testbed.node.ctl_with(&["replace", "-f", "-"], &old).failure();
    assert!(output.contains("update conflict: HostEndpoint(h1-eth0)"), "{output}");
    assert_eq!(testbed.node.object("hep", "h1-eth0")["metadata"]["labels"]["ep"], "changed");
    let output = testbed.node.ctl(&["delete", "hep", "nope"]).failure();
    assert!(output.contains("resource does not exist: HostEndpoint(nope) with error: <nil>"), "{output}");
}

#[test]
fn built_in_objects_cannot_be_deleted() {
    let testbed = Testbed::enforcing(&policy("p", "tier: default, ingress: [{action: Allow}]"));
    for (kind, name) in
        [("tier", "default"), ("profile", "projectcalico-default-allow"), ("clusterinfo", "default")]
    {
        let _ = testbed.node.ctl(&["delete", kind, name]).failure();
        let _ = testbed.node.ctl(&["get", kind, name]).success();
    }
    testbed.node.apply(&object("Tier", "name: mine", "order: 7"));
    testbed.node.apply(&policy("q", "tier: mine"));
    let output = testbed.node.ctl(&["delete", "tier", "mine"]).failure();
    assert!(output.contains("non-empty tier"), "{output}");
}

#[test]
fn unchanged_object_is_not_written_again() {
    let testbed = Testbed::enforcing(BARE);
    let before = testbed.node.object("hep", "h1-eth0");
    testbed.node.apply(BARE);
    assert_eq!(testbed.node.object("hep", "h1-eth0"), before, "the resource version is the same");
}

/// Runs a command that must fail, and returns its output.
fn assert_command_fails(host: &Host, mut command: Command) -> String {
    let printed = host.namespace.inside(|| run(&mut command, ""));
    assert!(printed.code > 0, "the command succeeded: {printed:#?}");
    format!("{}{}", printed.out, printed.err)
}

#[test]
fn port_and_data_directory_in_use_are_clear_errors() {
    let lan = Lan::new();
    let host = lan.host(2);
    let node = Node::start(&host, "h1");
    let output = assert_command_fails(&host, Node::prepare(&host, "h2", &[]).run_command());
    assert!(
        output.contains("6443") && output.contains("already in use") && output.contains("--api-listen"),
        "{output}"
    );

    let second = Node::prepare(&host, "h1", &["--api-listen", "127.0.0.1:7443"]);
    let output = assert_command_fails(&host, second.run_command_in(&node.data_dir()));
    assert!(output.contains(&node.data_dir().display().to_string()), "{output}");
    let _ = node.ctl(&["get", "nodes"]).success();
}

#[test]
fn invalid_data_directory_is_named() {
    let lan = Lan::new();
    let host = lan.host(2);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let output = assert_command_fails(&host, Node::prepare(&host, "h1", &[]).run_command_in(file.path()));
    assert!(output.contains(&file.path().display().to_string()), "{output}");
    let output = assert_command_fails(
        &host,
        Node::prepare(&host, "h1", &[]).run_command_in(Path::new("/proc/nowhere")),
    );
    assert!(output.contains("/proc/nowhere"), "{output}");
}

#[test]
fn host_with_an_interrupted_join_forms_no_new_cluster() {
    let lan = Lan::new();
    let host = lan.host(2);
    let directory = tempfile::tempdir().expect("a directory");
    for file in ["lock", "join.json"] {
        fs::write(directory.path().join(file), "").expect("written");
    }
    let output = assert_command_fails(
        &host,
        Node::prepare(&host, "h1", &["--no-enforce"]).run_command_in(directory.path()),
    );
    assert!(
        output.contains("join.json: this host has not finished joining")
            && output.contains("--join HOST:PORT"),
        "{output}"
    );
    assert!(!directory.path().join("identity.json").exists());
}

#[test]
fn node_without_nft_or_its_capability_does_not_start() {
    let lan = Lan::new();
    let host = lan.host(2);
    let node = Node::prepare(&host, "h1", &[]);
    let mut without_nft = node.run_command();
    without_nft.env("PATH", "/nonexistent");
    let output = assert_command_fails(&host, without_nft);
    assert!(output.contains("nft") && output.contains("--no-enforce"), "{output}");

    let run_command = node.run_command();
    let mut without_right = Command::new("setpriv");
    without_right
        .arg("--bounding-set=-net_admin")
        .arg(run_command.get_program())
        .args(run_command.get_args());
    let output = assert_command_fails(&host, without_right);
    assert!(output.contains("CAP_NET_ADMIN"), "{output}");

    let store_only = Node::start_with(&host, "h1", &["--no-enforce"]);
    let _ = store_only.ctl_with(&["apply", "-f", "-"], BARE).success();
    assert_eq!(host.namespace.shell("nft list tables"), "", "--no-enforce does not change the kernel");
}

#[test]
fn unknown_setting_is_named_with_its_file() {
    let lan = Lan::new();
    let host = lan.host(2);
    let file = tempfile::NamedTempFile::with_suffix(".yaml").expect("a file");
    fs::write(file.path(), "dataDirectory: /tmp/x\n").expect("write it");
    let mut command = Command::new(prerequisites::appliance());
    command.args(["run", "--config"]).arg(file.path());
    let output = assert_command_fails(&host, command);
    assert!(
        output.contains("dataDirectory") && output.contains(&file.path().display().to_string()),
        "{output}"
    );
}

#[test]
fn ctl_without_a_node_is_a_clear_error() {
    let lan = Lan::new();
    let node = Node::prepare(&lan.host(2), "h1", &[]);
    let output = node.ctl(&["get", "hep"]).failure();
    assert!(output.contains("appliance.sock") && output.contains("appliance run"), "{output}");
}

#[test]
fn data_directory_is_readable_only_by_root() {
    let lan = Lan::new();
    let node = Node::start(&lan.host(2), "h1");
    let mode =
        |path: &std::path::Path| fs::metadata(path).expect("its metadata").permissions().mode() & 0o777;
    assert_eq!(mode(&node.data_dir()), 0o700);
    assert_eq!(mode(&node.kubeconfig()) & 0o077, 0);
    assert_eq!(mode(&node.socket()) & 0o077, 0);
}
