//! The conditions for the confirmation of a trial: a new login from another machine, and hosts that have tried the change.

use appliance_resources::yaml;
use appliance_tests::ctl::run;
use appliance_tests::enforcement::OPEN;
use appliance_tests::kubectl::{kubectl_at, kubectl_from};
use appliance_tests::replicas::REPLICA_ONLY;
use appliance_tests::testbed::{BARE, Testbed, object};
use appliance_tests::trials::{Hosts, TRIED};
use appliance_tests::{packets, prerequisites};
use serde_json::{Value, json};

#[test]
fn only_a_host_that_is_lost_during_the_trial_blocks_the_confirmation() {
    let hosts = Hosts::new();
    hosts.cluster.make_leader(0);
    let _ = hosts.start(0);
    hosts.cluster.partition(&[2], &[0, 1]);
    let confirm = || hosts.cluster.ctl(0, &["trial", "confirm", "--at-console"]);
    let refused = confirm().failure();
    assert!(refused.contains("the change may have cut off h3") && refused.contains("--force"), "{refused}");
    let _ = hosts.cluster.ctl(0, &["trial", "abort"]).success();

    let arguments = ["apply", "-f", "-", "--confirm", "1h", "--detach"];
    let _ = hosts.cluster.nodes[0].ctl_with(&arguments, TRIED).success();
    let kept = confirm();
    assert!(kept.code == 0 && kept.err.contains("Warning: no answer from h3"), "{kept:?}");
}

#[test]
fn replica_confirms_although_the_api_of_two_members_is_silent() {
    let mut hosts = Hosts::new();
    let cluster = &mut hosts.cluster;
    let replica = cluster.add_host();
    cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    cluster.nodes[replica].wait_enforced();
    // The members are stored in the order of their ids.
    let id = |number: &usize| cluster.status(*number).expect("a status")["node"].to_string();
    let leader = (0..3).max_by_key(id).expect("a member");
    cluster.make_leader(leader);
    (0..3).filter(|number| *number != leader).for_each(|number| cluster.cut_port(number, 6443));
    let _ = cluster.nodes[replica]
        .ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], TRIED)
        .success();
    let kept = cluster.ctl(replica, &["trial", "confirm", "--at-console"]);
    assert!(kept.code == 0 && without_flows(&kept.err).is_empty(), "{kept:?}");
}

/// The trials of these tests deny flows, and the warnings about those come first.
fn without_flows(errors: &str) -> String {
    let parts =
        ["denied now", ", last seen ", "Stopped working", "To allow it", "  Why: ", "dropped connections"];
    let is_about_flows = |line: &&str| parts.iter().any(|part| line.contains(part));
    errors.lines().skip_while(is_about_flows).collect()
}

#[test]
fn misspelled_node_blocks_the_confirmation_and_a_trace_names_the_past_trial() {
    let testbed = Testbed::enforcing(BARE);
    let misspelled = object("HostEndpoint", "name: h1-eth0", "node: host1, interfaceName: eth0");
    let _ =
        testbed.node.ctl_with(&["apply", "-f", "-", "--confirm", "1h", "--detach"], &misspelled).success();
    let refused = testbed.node.ctl(&["trial", "confirm", "--at-console"]).failure();
    assert!(refused.contains(r#"names the node "host1", but the cluster has no member"#), "{refused}");
    let during = testbed.revision();
    let _ = testbed.node.ctl(&["trial", "abort"]).success();
    for (revision, has_note) in [(during, true), (testbed.revision(), false)] {
        let trace = testbed.node.ctl(&[
            "trace",
            "--from",
            "192.0.2.1",
            "--to",
            "h1:80",
            "--at",
            &revision.to_string(),
        ]);
        assert_eq!(trace.out.contains("was open at this revision"), has_note, "{trace:?}");
    }
}

#[test]
fn old_connection_confirms() {
    let hosts = Hosts::new();
    let log_in =
        || packets::open(&hosts.outsider.namespace, hosts.addresses[0], OPEN).expect("an SSH session");
    let mut old = log_in();
    assert!(packets::carries_data(&mut old));
    let _ = hosts.start(0);
    assert!(packets::carries_data(&mut old), "open connections continue");
    for command in [&["trial", "confirm"][..], &["trial", "confirm", "--at-console"]] {
        let refused = hosts.cluster.nodes[0].ctl_in_session(&old, command).failure();
        assert!(
            without_flows(&refused).starts_with("This connection is older than the change. Log in again."),
            "{refused}"
        );
    }
    let to_itself =
        packets::open(&hosts.cluster.hosts[0].namespace, hosts.addresses[0], OPEN).expect("a session");
    let refused = hosts.cluster.nodes[0].ctl_in_session(&to_itself, &["trial", "confirm"]).failure();
    assert!(refused.contains("comes from the host itself"), "{refused}");
    let kept = hosts.cluster.nodes[0].ctl_in_session(&log_in(), &["trial", "confirm"]).success();
    assert!(kept.starts_with("Kept as change "), "{kept}");
    hosts.wait_open([false; 3]);
}

#[test]
fn old_tls_connection_confirms() {
    let hosts = Hosts::new();
    let file = hosts.cluster.nodes[0].data_dir().with_file_name("ana.kubeconfig").display().to_string();
    let create = ["kubeconfig", "--role", "operator", "--user", "ana", "--ttl", "1h", "--token", "-o", &file];
    let _ = hosts.cluster.ctl(0, &create).success();
    let kubeconfig = yaml::to_value(&std::fs::read_to_string(file).expect("a kubeconfig")).expect("YAML");
    let token = kubeconfig["users"][0]["user"]["token"].as_str().expect("a token");
    let request = |method: &str, path: &str, content_type: &str, body: &Value| {
        format!(
            "--silent --insecure --oauth2-bearer {token} -X {method} -H 'Content-Type: application/{content_type}' -d '{body}' \
             https://{}:6443/apis/appliance/v1/trials{path}",
            hosts.addresses[0]
        )
    };
    let put = [yaml::to_value(TRIED).expect("YAML")];
    let start = request(
        "POST",
        "",
        "json",
        &json!({"metadata": {"name": "t"}, "spec": {"duration": "1h", "put": put}}),
    );
    let confirm = request("PATCH", "/t", "merge-patch+json", &json!({"spec": {"decision": "Confirm"}}));
    // One curl uses one connection for both requests.
    let refused = hosts.outsider.namespace.shell(&format!("curl {start} --next {confirm}"));
    assert!(refused.contains("This connection is older than the change"), "{refused}");
    hosts.wait_open([false; 3]);
    let kept = hosts.outsider.namespace.shell(&format!("curl {confirm}"));
    assert!(kept.contains(r#""phase":"Confirmed""#), "{kept}");
}

#[test]
fn kubectl_confirms_only_from_another_host() {
    let hosts = Hosts::new();
    let trial = hosts.start(1);
    let patch = ["patch", "trial", &trial, "--type", "merge", "-p", r#"{"spec":{"decision":"Confirm"}}"#];
    let refused = kubectl_at(&hosts.cluster, 1, &patch, "").failure();
    assert!(refused.contains("does not prove that you can log in"), "{refused}");
    let mut of_admin = hosts.outsider.namespace.command(prerequisites::appliance().to_str().expect("a path"));
    of_admin
        .args(["ctl", "--kubeconfig"])
        .arg(hosts.cluster.nodes[1].kubeconfig())
        .args(["trial", "confirm"]);
    let unnamed = run(&mut of_admin, "").failure();
    assert!(unnamed.contains("the open trial is that of root"), "{unnamed}");
    let _ = kubectl_from(&hosts.outsider, &hosts.cluster.nodes[1], &patch, "").success();
    hosts.wait_phase(&trial, "Confirmed");
    hosts.wait_open([false; 3]);
}
