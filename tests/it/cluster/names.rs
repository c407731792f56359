//! A cluster of hosts without IPv4 addresses that advertise DNS names, with a policy that denies all other traffic.

use std::fs;
use std::net::IpAddr;

use appliance_tests::cluster::{Cluster, Options, name};
use appliance_tests::enforcement::NO_FAILSAFES;
use appliance_tests::netns::Host;
use appliance_tests::rng::seed;

/// Runs a program in a mount namespace with another `/etc/hosts`.
const WITH_HOSTS: &str = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";

fn dns_name(number: usize) -> String {
    format!("{}.lab", name(number))
}

/// Prepares three hosts with names and IPv6 addresses. Their nodes are not started.
fn named_hosts(directory: &std::path::Path) -> Cluster {
    let mut cluster = Cluster::prepare(3, Options { seed: seed(), enforce: true, ..Options::default() });
    let line = |(number, host): (usize, &Host)| format!("{} {}\n", host.ipv6, dns_name(number));
    let known: String = cluster.hosts.iter().enumerate().map(line).collect();
    let file = directory.join("hosts");
    fs::write(&file, format!("127.0.0.1 localhost\n::1 localhost\n{known}")).expect("write the names");
    let file = file.display().to_string();
    for number in 0..3 {
        let host = &cluster.hosts[number];
        host.remove_address("eth0", IpAddr::V4(host.ipv4));
        // The first node advertises its address, the others advertise their names.
        let advertised = if number == 0 { host.ipv6.to_string() } else { dns_name(number) };
        cluster.nodes[number].set_argument("--advertise-address", &advertised);
        cluster.nodes[number].set_wrapper(&["unshare", "--mount", "sh", "-c", WITH_HOSTS, &file]);
    }
    cluster
}

#[test]
fn members_without_ipv4_connect_by_name_under_a_policy_that_denies_everything() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut cluster = named_hosts(directory.path());
    cluster.nodes[0].run();
    let targets = [format!("[{}]:6443", cluster.hosts[0].ipv6), format!("{}:6443", dns_name(1))];
    for (number, target) in [1, 2].into_iter().zip(targets) {
        let token = cluster.token(number - 1, &[]);
        cluster.nodes[number].set_argument("--join", &target);
        cluster.nodes[number].set_argument("--token", &token);
        cluster.nodes[number].spawn();
        cluster.wait_role(number, "voter");
    }
    cluster.wait_healthy();

    let endpoint = |number: usize| {
        let name = name(number);
        format!(
            "---\napiVersion: projectcalico.org/v3\nkind: HostEndpoint\nmetadata: {{name: all-{name}}}\n\
             spec: {{node: {name}, interfaceName: '*'}}\n"
        )
    };
    cluster.nodes[2].apply(&format!("{NO_FAILSAFES}{}", (0..3).map(endpoint).collect::<String>()));
    for node in &cluster.nodes {
        node.wait_enforced();
    }
    // The ruleset allows the address of the member that advertises only a name.
    let table = cluster.hosts[1].namespace.shell("nft list table inet appliance");
    assert!(table.contains(&format!("{} . tcp . 2380", cluster.hosts[2].ipv6)), "{table}");
    assert!(!table.contains("tcp . 22 "), "there is a failsafe port: {table}");
    // A restart of all members, because old connections would not test the ruleset.
    for number in 0..3 {
        cluster.nodes[number].kill();
    }
    for number in [1, 2] {
        cluster.nodes[number].spawn();
    }
    let _ = cluster.wait_leader(&[1, 2]);
    cluster.nodes[1].apply(
        "{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {name: written-by-two}, spec: {}}",
    );
    cluster.nodes[0].run();
    cluster.wait_healthy();
    let _ = cluster.nodes[0].object("globalnetworkset", "written-by-two");
}
