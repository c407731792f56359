//! Commands of `appliance ctl` that calicoctl does not have, with a real node.

use std::path::Path;
use std::process::Command;

use appliance_tests::ctl::{self, CommandOutput};
use appliance_tests::eventually::eventually;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::prerequisites;
use appliance_tests::testbed::{ALLOWING, Testbed, object, policy};

const POLICY: &str = "
apiVersion: projectcalico.org/v3
kind: GlobalNetworkSet
metadata: {name: customers, labels: {who: customer}}
spec: {nets: [172.17.0.9/32]}
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: allow-http}
spec:
  selector: ep == 'h1'
  ingress:
  - {action: Allow, protocol: TCP, source: {selector: who == 'customer'}, destination: {ports: [8055]}}
";

#[test]
fn describe_shows_what_the_host_enforces() {
    let testbed = Testbed::enforcing(&format!("{ALLOWING}---{POLICY}"));
    assert!(testbed.reaches(8055), "the policy is in force");
    let describe = |kind: &str, name: &str| testbed.node.ctl(&["describe", kind, name]).success();
    let enforced = |text: &String| {
        text.contains("Enforced:    yes, by node h1 at revision ") && text.contains("allow-http")
    };
    let endpoint = eventually("the report of the node", || describe("hep", "h1-eth0"), enforced);
    assert!(endpoint.contains("\n  ingress     default   allow-http   host\n"), "{endpoint}");
    assert!(endpoint.contains("Profiles:    projectcalico-default-allow\n"), "{endpoint}");
    for (kind, name, title) in
        [("gnp", "allow-http", "Selects:"), ("globalnetworkset", "customers", "Enforced by:")]
    {
        let described = describe(kind, name);
        let (_, table) = described.split_once(title).expect("the table");
        assert!(table.contains("h1 ") && table.contains(" yes "), "{described}");
    }
}

#[test]
fn warnings_are_about_the_state_after_the_command() {
    let testbed = Testbed::enforcing(ALLOWING);
    let apply = |manifest: &str| {
        let applied = testbed.node.ctl_with(&["apply", "-f", "-"], manifest);
        assert_eq!(applied.code, 0, "{applied:?}");
        applied.err
    };
    let lonely = policy("ssh", "ingress: [{action: Allow}]").replace("ep ==", "other ==");
    let warning = "Warning: GlobalNetworkPolicy(ssh): the selector matches no endpoint at present (-:5)\n";
    assert_eq!(apply(&lonely), warning);
    let endpoint = object("HostEndpoint", "name: e1, labels: {other: h1}", "node: h1, interfaceName: eth1");
    assert_eq!(apply(&format!("{lonely}{endpoint}")), "", "the endpoint follows the policy");
    let pool = object("IPPool", "name: p", "cidr: 10.65.0.0/16");
    let configuration = object("FelixConfiguration", "name: mine", "logPrefix: x");
    let printed = apply(&format!("{pool}{configuration}"));
    assert!(
        printed.contains("IPPool objects are stored") && printed.contains("applies to no host"),
        "{printed}"
    );
}

#[test]
fn edited_object_is_stored_after_the_node_has_refused_it() {
    let testbed = Testbed::enforcing(ALLOWING);
    // The first port is invalid. The second edit corrects it in the line that the error in the file names.
    let editor = "f() { grep -q '^# error with field Port' \"$1\" && \
                  sed -i \"$(sed -n 's/^#.*yaml:\\([0-9]*\\) .*/\\1/p' \"$1\")s/70000/8056/\" \"$1\" \
                  || sed -i 's/^  node:/  ports: [{name: web, protocol: tcp, port: 70000}]\\n  node:/' \"$1\"; }; f";
    let mut command = Command::new(prerequisites::appliance());
    command
        .args(["ctl", "edit", "hep", "h1-eth0", "--socket"])
        .arg(testbed.node.socket())
        .env("EDITOR", editor);
    let edited = ctl::run(command.env_remove("VISUAL"), "");
    assert_eq!(edited.success(), "Successfully edited 1 'HostEndpoint' resource\n");
    assert_eq!(testbed.node.object("hep", "h1-eth0")["spec"]["ports"][0]["port"], 8056);
}

#[test]
fn node_commands_show_the_local_host() {
    let testbed = Testbed::enforcing(ALLOWING);
    let status = || testbed.node.ctl(&["node", "status"]).success();
    let reported = |text: &String| text.contains("| h1-eth0 | eth0       | up    |");
    let status = eventually("the report of the node", status, reported);
    assert!(status.starts_with("Calico process is running.\n"), "{status}");
    let checked = testbed.node.ctl(&["node", "checksystem"]).success();
    assert!(checked.ends_with("System meets minimum system requirements to run Calico!\n"), "{checked}");
    let saved = testbed.node.ctl(&["node", "diags"]).success();
    let archive = saved.lines().last().and_then(|line| line.strip_prefix("Diags saved to ")).expect("a path");
    let files = ctl::program("tar", &["-tzf", archive]).success();
    for name in ["nft_ruleset", "cluster_status", "node_reports", "ipv4_route"] {
        assert!(files.contains(&format!("diagnostics/{name}\n")), "{files}");
    }
    let folder = Path::new(archive).parent().expect("a folder");
    std::fs::remove_dir_all(folder).expect("remove the archive");
}

#[test]
fn export_of_a_locked_cluster_can_be_applied_to_another_one() {
    let lan = Lan::new();
    let (old, new) = (Node::start(&lan.host(2), "h1"), Node::start(&lan.host(3), "h2"));
    let _ = old.ctl_with(&["apply", "-f", "-"], POLICY).success();
    let migrate = |verb: &str| old.ctl(&["datastore", "migrate", verb]);
    assert!(migrate("export").failure().starts_with("datastore is not locked. "));
    assert_eq!(migrate("lock").success(), "Datastore locked.\n");
    let exported = migrate("export").success();
    let _ = new.ctl_with(&["apply", "-f", "-"], &exported).success();
    assert_eq!(new.object("gnp", "allow-http")["spec"], old.object("gnp", "allow-http")["spec"]);
    assert_eq!(migrate("unlock").success(), "Datastore unlocked.\n");
    assert_eq!(old.object("clusterinfo", "default")["spec"]["datastoreReady"], true);
}

/// The words that bash offers for the last one of `line`.
fn completed(node: &Node, line: &[&str]) -> CommandOutput {
    let binary = prerequisites::appliance();
    let folder = binary.parent().map(Path::display).expect("a folder");
    let words: String = line.iter().map(|word| format!("'{word}' ")).collect();
    let last = line.last().expect("a word");
    let script = format!(
        "PATH={folder}:$PATH; source <(appliance completion bash); COMP_WORDS=({words}); \
         COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); COMP_TYPE=9; _clap_complete_appliance appliance '{last}'; \
         printf '%s\\n' \"${{COMPREPLY[@]}}\""
    );
    ctl::run(Command::new("bash").args(["-c", &script]).env("APPLIANCE_SOCKET", node.socket()), "")
}

#[test]
fn bash_completes_commands_and_names() {
    let lan = Lan::new();
    let node = Node::start(&lan.host(2), "h1");
    let _ = node.ctl_with(&["apply", "-f", "-"], POLICY).success();
    let check = |line: &[&str], expected: &str| {
        let words = completed(&node, line);
        assert_eq!((words.out.as_str(), words.err.as_str()), (expected, ""), "{line:?}");
    };
    let _ = node.ctl(&["label", "h1", "role=web"]).success();
    let _ = node.ctl_with(&["allow", "80", "-f", "-", "--list", "office"], "192.0.2.0/24\n").success();

    check(&["appliance", "unpro"], "unprotect\n");
    check(&["appliance", "status", ""], "h1\nrole=web\n");
    check(&["appliance", "allow", "postgresq"], "postgresql\n");
    check(&["appliance", "allow", "http,ss"], "http,ssh\n");
    check(&["appliance", "allow", "80", "--from", ""], "h1\noffice\nrole=web\n");
    check(&["appliance", "ctl", "refresh", ""], "office\n");
    check(&["appliance", "ctl", "desc"], "describe\n");
    check(&["appliance", "ctl", "get", "hoste"], "hostendpoint\n");
    check(&["appliance", "ctl", "get", "gnp", "allow-h"], "allow-http\n");
    check(&["appliance", "ctl", "get", "tier", ""], "default\nkube-admin\nkube-baseline\n");
    check(&["appliance", "ctl", "get", "tier", "--wat"], "--watch\n");
    check(&["appliance", "ctl", "delete", "tier", "kube"], "kube-admin\nkube-baseline\n");
    check(&["appliance", "ctl", "explain", "nodere"], "nodereport\n");
}
