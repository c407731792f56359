//! The largest object on its way through a cluster, the size of the history, and the warning about a full disk.

use std::net::Ipv6Addr;

use appliance_tests::api::Api;
use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::{TIMEOUT, eventually, within};
use appliance_tests::log_lines::SNAPSHOT_RECEIVED;
use appliance_tests::replicas::REPLICA_ONLY;
use appliance_tests::rng::{Rng, seed};
use appliance_tests::sets::{self, SETS};
use appliance_tests::testbed::{Testbed, object};
use appliance_tests::tmpfs::Tmpfs;

/// Random addresses of 46 bytes each in JSON. They hardly compress, so the log has the largest entries too.
fn addresses(rng: &mut Rng, count: usize) -> Vec<String> {
    let mut group = |_| 0x1000 + rng.below(0xe000) as u16;
    (0..count).map(|_| format!("{}/128", Ipv6Addr::from([0; 8].map(&mut group)))).collect()
}

/// Adds a replica that has little memory.
fn add_replica(cluster: &mut Cluster) -> usize {
    let number = cluster.add_host();
    cluster.nodes[number].set_wrapper(&["prlimit", "--data=536870912"]);
    cluster.nodes[number].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(number, 0);
    cluster.wait_role(number, "replica");
    number
}

#[test]
#[ignore = "long: make test-all runs it"]
fn largest_object_is_written_through_a_replica_and_reaches_a_new_one() {
    let arguments = ["--checkpoint-entries", "3", "--retained-entries", "1"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::form_with(1, Options { seed: seed(), arguments, ..Options::default() });
    let replica = add_replica(&mut cluster);
    let mut nets = addresses(&mut Rng::new(seed()), 91_200);
    let apply = |cluster: &Cluster, nets: &[String], flags: &[&str]| {
        let manifest = sets::object("block", None, 0, nets).to_string();
        cluster.nodes[replica].ctl_with(&[&["apply", "-f", "-"], flags].concat(), &manifest)
    };
    for flags in [&[][..], &["--atomic"]] {
        let error = apply(&cluster, &nets, flags).failure();
        assert!(error.contains("limit is 4194304 bytes") && error.contains("several sets"), "{error}");
    }
    nets.truncate(91_170);
    let _ = apply(&cluster, &nets, &[]).success();
    nets.rotate_left(1);
    let _ = apply(&cluster, &nets, &["--atomic"]).success();

    cluster.restart(0);
    cluster.wait_healthy();
    let new = add_replica(&mut cluster);
    let _ = cluster.nodes[new].logged(SNAPSHOT_RECEIVED);
    cluster.wait_same_history();
    assert!(
        cluster.nodes[new].object("globalnetworkset", "block")["spec"]["nets"] == serde_json::json!(nets)
    );
    assert!(cluster.metric(new, "history_bytes").is_some_and(|bytes| bytes < 100_000.0));
    let _ = cluster.ctl(new, &["delete", "globalnetworkset", "block"]).success();
    cluster.wait_same_history();
}

#[test]
fn transaction_larger_than_a_log_entry_is_written_through_a_replica() {
    let mut cluster = Cluster::form(1, seed());
    let replica = add_replica(&mut cluster);
    let mut rng = Rng::new(1);
    // Random letters of an alphabet of 64 keep three quarters of their size, which is 6 MB here.
    let create = |number| {
        let text: String = (0..200_000).map(|_| char::from(b'?' + rng.below(64) as u8)).collect();
        let mut set = sets::object(&format!("part-{number}"), None, 0, &[]);
        set["metadata"]["annotations"]["text"] = text.into();
        serde_json::json!({"operation": "create", "object": set})
    };
    let body = serde_json::json!({"operations": Vec::from_iter((0..40).map(create))});
    // A debug build compresses slowly, and shares the processors with other tests.
    let api = Api::new(cluster.nodes[replica].socket()).with_timeout(std::time::Duration::from_secs(180));
    let answer = api.ask("POST", "/apis/appliance/v1/transactions", Some(&body)).expect("an answer");
    assert!(answer.body["message"].is_null(), "{}", answer.body);

    cluster.restart(0);
    cluster.wait_healthy();
    cluster.wait_same_history();
    let revision = |name| sets::revision(&cluster.nodes[0].object("globalnetworkset", name));
    assert_eq!(revision("part-0"), revision("part-39"));
}

#[test]
#[ignore = "long: make test-all runs it"]
fn history_stays_within_its_limit_and_keeps_small_changes() {
    let testbed = Testbed::with(&["--no-enforce"]);
    let ctl = |command: String| testbed.node.ctl(&command.split(' ').collect::<Vec<_>>());
    let apply = |manifest: &str| testbed.node.ctl_with(&["apply", "-f", "-"], manifest);
    let settings = |limit| {
        format!(
            "{{apiVersion: appliance/v1, kind: SafetySettings, metadata: {{name: default}}, spec: {{historyLimitMiB: {limit}}}}}"
        )
    };
    assert!(apply(&settings(31)).failure().contains("must be at least 32"));
    eventually("the feature level", || apply(&settings(32)).code, |code| *code == 0);
    let (api, mut rng) = (Api::new(testbed.node.socket()), Rng::new(seed()));
    // Annotations are quicker to check than networks.
    let mut rewrite = |method, path: &str| {
        let mut set = sets::object("block", None, 0, &[]);
        set["metadata"]["annotations"]["text"] = addresses(&mut rng, 5_800).concat().into();
        let answer = api.ask(method, path, Some(&set)).expect("an answer");
        sets::revision(&answer.body)
    };
    rewrite("POST", SETS);
    let _ = apply(&object("Tier", "name: ops", "order: 1")).success();
    let old = testbed.revision();
    let _ = apply(&object("Tier", "name: ops", "order: 2")).success();
    let rewrites: Vec<u64> = (0..160).map(|_| rewrite("PATCH", &format!("{SETS}/block"))).collect();

    let status = || ctl("cluster status -o wide".to_owned()).out;
    // A debug build copies tens of megabytes to the archive.
    let timeout = 5 * TIMEOUT;
    within(timeout, "old versions to be removed", status, |status| {
        status.contains("of 32 MiB, since revision") && status.contains("large objects since")
    });
    let size = || api.metric("appliance_history_bytes").ok().flatten();
    within(timeout, "the size to fall", size, |bytes| {
        bytes.is_some_and(|bytes| bytes <= f64::from(32 << 20))
    });
    let error = ctl(format!("rollback {old} --now")).failure();
    assert!(error.contains(&format!("does not have GlobalNetworkSet(block) at revision {old}")), "{error}");
    let _ = ctl(format!("get globalnetworkset block --at {}", rewrites[140])).success();
    assert!(ctl("blame globalnetworkset block".to_owned()).success().contains("older"));
    assert!(ctl("history tier ops".to_owned()).success().contains(&old.to_string()));
    assert!(ctl(format!("rollback {old} --now --only tier/ops")).success().contains("~ Tier(ops)"));
}

#[test]
fn each_member_warns_about_a_nearly_full_disk_of_a_replica() {
    let mut cluster = Cluster::form(1, seed());
    let replica = cluster.add_host();
    let _disk = Tmpfs::mount(cluster.nodes[replica].data_dir(), 320);
    cluster.nodes[replica].set_environment(REPLICA_ONLY, "true");
    cluster.begin_join(replica, 0);
    cluster.wait_role(replica, "replica");
    let is_warned = || cluster.ctl(0, &["cluster", "status"]).out.contains("the disk of h2 is nearly full");
    assert!(!is_warned());
    let filler = cluster.nodes[replica].data_dir().join("filler");
    std::fs::write(&filler, vec![1; 150 << 20]).expect("write a file");
    eventually("the warning", is_warned, |warned| *warned);
    std::fs::remove_file(filler).expect("remove the file");
    eventually("the warning to end", is_warned, |warned| !*warned);
    cluster.nodes[replica].stop();
}
