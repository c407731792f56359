//! The data of a real Calico moves to a node of ours, and is enforced there.

use std::fs;
use std::path::{Path, PathBuf};

use appliance_tests::ctl::CommandOutput;
use appliance_tests::testbed::{Testbed, object, policy};

/// The output of a real Calico; its README explains the files.
fn data() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/calico")
}

fn read(file: &str) -> String {
    fs::read_to_string(data().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn import(testbed: &Testbed, path: &str, input: &str) -> CommandOutput {
    testbed.node.ctl_with(&["datastore", "migrate", "import", "-f", path], input)
}

/// The revision in which an object was written.
fn revision(testbed: &Testbed, kind: &str, name: &str) -> String {
    testbed.node.object(kind, name)["metadata"]["resourceVersion"].to_string()
}

#[test]
fn export_is_imported_in_one_revision_and_enforced() {
    let testbed = Testbed::with(&["--advertise-address", "172.17.0.2"]);
    assert!(testbed.reaches(8055));

    let invalid =
        read("export.yaml").replace("    doNotTrack: true\n", "    doNotTrack: true\n    preDNAT: true\n");
    let refused = import(&testbed, "-", &invalid).failure();
    assert!(refused.contains("1 of 16 resources were refused"), "{refused}");
    assert!(refused.contains("GlobalNetworkPolicy(drop-early): error with field spec."), "{refused}");
    assert_eq!(testbed.node.ctl(&["get", "ippools", "-o", "name"]).success(), "", "nothing was written");
    let aborted = import(&testbed, "-", &read("export-aborted.yaml")).failure();
    assert!(aborted.contains("is incomplete: it ends before ClusterInformation"), "{aborted}");

    let printed = import(&testbed, "-", &read("export.yaml").replace("my-host", "h1")).success();
    assert!(printed.starts_with("Successfully imported 16 resource(s)\n"), "{printed}");
    assert!(printed.contains("Replaced existing objects: ") && printed.contains("Node(h1)"), "{printed}");
    assert!(printed.contains("because the appliance does not assign addresses: 1 IPPool"), "{printed}");
    assert!(!printed.contains("These hosts"), "h1 is a member: {printed}");
    assert_eq!(revision(&testbed, "hostendpoint", "h1-eth0"), revision(&testbed, "tier", "platform"));
    testbed.node.wait_enforced();
    assert!(!testbed.reaches(8055) && testbed.reaches(22), "the imported endpoint is enforced");
    let report = testbed.node.current_report();
    let policies = &report["status"]["endpoints"][0]["ingressPolicies"];
    assert!(policies.to_string().contains("default/drop-early"), "untracked policy too: {report:#}");
    assert_eq!(testbed.node.object("ippool", "pool-1")["spec"]["blockSize"], 26);
    let node = testbed.node.object("node", "h1");
    assert_eq!(node["spec"]["bgp"]["asNumber"], 64_512);
    assert!(node["spec"]["addresses"].is_array(), "the host keeps its own addresses: {node}");
}

#[test]
fn dumps_of_each_kind_are_imported_from_a_folder() {
    let testbed = Testbed::new();
    let folder = testbed.node.data_dir().join("../calico");
    fs::create_dir(&folder).expect("a new folder");
    for entry in fs::read_dir(data()).expect("the test data") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_str().expect("UTF-8").to_owned();
        if name.ends_with(".yaml") && !name.starts_with("export") {
            fs::write(folder.join(&name), read(&name)).expect("written");
        }
    }
    let printed = import(&testbed, folder.to_str().expect("UTF-8"), "").success();
    assert!(printed.contains("do not run the appliance in this cluster yet: my-host"), "{printed}");
    for (kind, name) in
        [("profile", "webserver"), ("wep", "my--host-cni-container1-eth0"), ("netsets", "partners")]
    {
        let found = testbed.node.ctl(&["get", kind, "-A", "-o", "name"]);
        let found = if found.code == 0 { found } else { testbed.node.ctl(&["get", kind, "-o", "name"]) };
        assert!(found.success().contains(name), "{kind}");
    }
}

#[test]
fn atomic_apply_changes_all_objects_or_none() {
    let testbed = Testbed::new();
    let endpoint = object("HostEndpoint", "name: e, labels: {ep: h1}", "node: h1, interfaceName: eth0");
    let allow = policy("allow", "tier: ops, ingress: [{action: Allow}]");
    let apply = |manifest: &str| testbed.node.ctl_with(&["apply", "--atomic", "-v", "-f", "-"], manifest);

    let refused = apply(&format!("{endpoint}{allow}")).failure();
    let expected = "nothing was changed, because 1 of 2 resources were refused:\n  -:10 (document 2): GlobalNetworkPolicy(allow): \
                    resource does not exist: Tier(ops) at spec.tier\n";
    assert_eq!(refused, expected);
    assert!(testbed.reaches(8055), "the endpoint was not created");

    let tier = object("Tier", "name: ops", "order: 10");
    let printed = apply(&format!("{endpoint}{allow}{tier}")).success();
    assert!(printed.ends_with("Tier(ops) created\nSuccessfully applied 3 resource(s)\n"), "{printed}");
    assert_eq!(revision(&testbed, "hostendpoint", "e"), revision(&testbed, "gnp", "allow"));
    testbed.node.wait_enforced();
    assert!(testbed.reaches(8055), "no packet was dropped between the endpoint and its policy");
}
