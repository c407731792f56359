//! What depends on the kernel and on the version of nft. `make test-platforms` runs the ignored tests where they can work.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;

use appliance_tests::ctl::run;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::packets;
use appliance_tests::prerequisites::{appliance, tool};
use appliance_tests::testbed::{BARE, Testbed, object};

/// A folder with an nft that fails as on a kernel without the expression `word`.
fn nft_without(word: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let script = format!(
        "#!/bin/sh\nPATH=${{PATH#{}:}}\ncase \"$*\" in *'-f -') input=$(cat) ;; *) exec nft \"$@\" ;; esac\n\
         case $input in *{word}*) echo 'Error: Could not process rule: No such file or directory' >&2; exit 1 ;; esac\n\
         printf '%s\\n' \"$input\" | nft \"$@\"\n",
        directory.path().display()
    );
    fs::write(directory.path().join("nft"), script).expect("write");
    fs::set_permissions(directory.path().join("nft"), fs::Permissions::from_mode(0o755))
        .expect("make it a program");
    directory
}

#[test]
fn missing_module_is_named_by_the_start_and_by_checksystem() {
    let (lan, nft) = (Lan::new(), nft_without("fib"));
    let host = lan.host(2);
    let problem = "the kernel lacks the module nft_fib_inet";
    let mut node = Node::prepare(&host, "h1", &["--nft", &nft.path().join("nft").display().to_string()]);
    node.spawn();
    assert!(!node.wait().success() && node.log().contains(problem), "{}", node.log());

    let path = format!("{}:{}", nft.path().display(), std::env::var("PATH").expect("a PATH"));
    let mut command = host.namespace.command(&appliance().display().to_string());
    let output = run(command.args(["ctl", "node", "checksystem"]).env("PATH", path), "");
    assert!(output.code != 0 && output.out.contains(problem), "{output:?}");
}

#[test]
fn module_that_only_a_setting_needs_is_named_in_the_report() {
    let nft = nft_without("reject");
    let testbed = Testbed::with(&["--nft", &nft.path().join("nft").display().to_string()]);
    testbed.node.apply(BARE);
    let rejecting = object("FelixConfiguration", "name: default", "nftablesFilterDenyAction: Reject");
    let _ = testbed.node.ctl_with(&["apply", "-f", "-"], &rejecting).success();
    eventually(
        "the cause",
        || testbed.node.report().to_string(),
        |report| report.contains("lacks the module nft_reject_inet"),
    );
    assert!(!testbed.reaches(8055) && testbed.reaches(22));
}

#[test]
#[ignore = "needs nft before 1.1.2 in PATH, and a newer one in target/tools"]
fn old_nft_that_crashes_on_a_newer_set_names_the_table() {
    let testbed = Testbed::enforcing(BARE);
    let newer = tool("nft-1.1/bin/nft");
    let _ = testbed
        .h1
        .namespace
        .shell(&format!("{} 'table ip container {{ set s {{ type ipv4_addr; }}; }}'", newer.display()));
    let allow = appliance_tests::testbed::policy("allow", "ingress: [{action: Allow}]");
    let _ = testbed.node.ctl_with(&["apply", "-f", "-"], &allow).success();
    eventually(
        "the cause",
        || testbed.node.report().to_string(),
        |report| report.contains("see table ip container"),
    );
    assert!(!testbed.reaches(8055), "the last policy stays");
    let _ = testbed.h1.namespace.shell(&format!("{} delete table ip container", newer.display()));
    eventually_true("the new policy", || testbed.reaches(8055));
}

/// Runs commands that put `upper` above eth0 and give it the address. Port 8055 must stay closed, and open with the endpoint.
fn check_stacked(commands: &str) {
    let testbed = Testbed::enforcing(BARE);
    let _ = testbed.h1.namespace.shell(commands);
    let _ = testbed.x.namespace.shell("ip neigh flush dev eth0");
    eventually(
        "the endpoint to follow",
        || testbed.node.report(),
        |report| report["status"]["endpoints"][0]["interfaces"][1] == "upper",
    );
    eventually_true("the link to carry packets", || testbed.reaches(22));
    assert!(!testbed.reaches(8055));
    testbed.node.delete("hep", "h1-eth0");
    assert!(testbed.reaches(8055));
}

#[test]
#[ignore = "needs a kernel with VRF"]
fn kernel_vrf_keeps_the_endpoint() {
    check_stacked(
        "echo 1 >/proc/sys/net/ipv4/tcp_l3mdev_accept && ip link add upper up type vrf table 7 && ip link set eth0 master upper",
    );
}

#[test]
#[ignore = "needs a kernel with bonds"]
fn kernel_bond_keeps_the_endpoint() {
    check_stacked(
        "ip link add upper up type bond mode active-backup && ip -4 address flush dev eth0 && ip link set eth0 down && \
         ip link set eth0 master upper && ip address add 172.17.0.2/24 dev upper",
    );
}

#[test]
#[ignore = "needs a kernel with macvlan"]
fn kernel_macvlan_keeps_the_endpoint() {
    check_stacked(
        "ip link add upper up link eth0 type macvlan && ip -4 address flush dev eth0 && ip address add 172.17.0.2/24 dev upper",
    );
}

#[test]
#[ignore = "needs a kernel with VLANs"]
fn kernel_vlan_is_an_interface_of_its_own() {
    let testbed = Testbed::enforcing(BARE);
    for (host, address) in [(&testbed.h1, "10.7.0.2"), (&testbed.x, "10.7.0.9")] {
        let _ = host.namespace.shell(&format!(
            "ip link add vlan7 up link eth0 type vlan id 7 && ip address add {address}/24 dev vlan7"
        ));
    }
    eventually(
        "the open interface",
        || testbed.node.report(),
        |report| report["status"]["uncovered"][0]["name"] == "vlan7",
    );
    eventually_true("the VLAN to be open", || {
        packets::tcp(&testbed.x.namespace, IpAddr::from([10, 7, 0, 2]), 8055)
    });
    assert!(!testbed.reaches(8055));
}
