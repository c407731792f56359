//! The address that other members use for a host: without a default route, while it is wrong, behind NAT, and after a change.

use std::net::IpAddr;
use std::sync::Arc;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::netns::{Host, Namespace};
use appliance_tests::node::Node;
use appliance_tests::rng::seed;

const ADVERTISE: &str = "--advertise-address";

/// An address that no host has at the start.
const FREE_ADDRESS: &str = "172.17.0.200";

fn recorded_address(cluster: &Cluster, number: usize) -> String {
    let member = cluster.member_seen_by(1, number).unwrap_or_default();
    member["peer"][0].as_str().unwrap_or_default().to_owned()
}

#[test]
fn member_without_default_route_keeps_its_address_until_there_is_a_route() {
    let mut cluster = Cluster::form(3, seed());
    let before = recorded_address(&cluster, 0);
    assert_eq!(before, format!("{}:2380", cluster.hosts[0].ipv4));
    cluster.nodes[0].kill();
    cluster.nodes[0].remove_argument(ADVERTISE);
    cluster.nodes[0].run();
    // The others must connect to it again.
    cluster.restart(1);
    cluster.restart(2);
    cluster.wait_healthy();
    assert_eq!(recorded_address(&cluster, 0), before);

    let host = &cluster.hosts[0];
    host.add_address("eth0", FREE_ADDRESS.parse::<IpAddr>().expect("an address"));
    host.namespace.ip(&["route", "add", "default", "via", "172.17.0.1", "src", FREE_ADDRESS]);
    let new = format!("{FREE_ADDRESS}:2380");
    cluster.eventually("the address of the route", || recorded_address(&cluster, 0), |found| *found == new);
    cluster.restart(2);
    cluster.wait_healthy();
    cluster.eventually("no problem", || cluster.ctl(2, &["cluster", "check"]), |check| check.code == 0);
}

#[test]
fn joining_host_and_its_cluster_report_why_the_join_is_not_complete() {
    let mut cluster = Cluster::prepare(2, Options { seed: seed(), ..Options::default() });
    cluster.nodes[0].run();
    let token = cluster.token(0, &[]);
    cluster.partition(&[0], &[1]);
    cluster.nodes[1].set_argument(ADVERTISE, FREE_ADDRESS);
    cluster.begin_join_with(1, 0, &token);
    let member = format!("{}:6443", cluster.hosts[0].ipv4);
    let wait_for = |number: usize, words: &[&str]| {
        let status = || cluster.ctl(number, &["cluster", "status"]);
        cluster.eventually("the reason", status, |status| {
            words.iter().all(|word| status.out.contains(word) || status.err.contains(word))
        });
    };
    let joining = format!("this host is joining the cluster of {member}");
    wait_for(1, &[&joining, "the last attempt failed: no connection to"]);

    cluster.network.heal();
    for number in [0, 1] {
        wait_for(
            number,
            &["h2 does not vote until the voting hosts can connect to 172.17.0.200:2380", ADVERTISE],
        );
    }

    let address = cluster.hosts[1].ipv4.to_string();
    cluster.nodes[1].set_argument(ADVERTISE, &address);
    cluster.restart(1);
    cluster.wait_role(1, "voter");
}

/// Waits until a new object, written at one node, has arrived at another.
fn wait_follows(cluster: &Cluster, writer: usize, follower: &Node, name: &str) {
    let set =
        format!("{{apiVersion: projectcalico.org/v3, kind: GlobalNetworkSet, metadata: {{name: {name}}}}}");
    cluster.eventually(
        "a write",
        || cluster.nodes[writer].ctl_with(&["apply", "-f", "-"], &set),
        |apply| apply.code == 0,
    );
    let get = || follower.ctl(&["get", "globalnetworkset", name, "--stale"]);
    cluster.eventually("the write to arrive", get, |get| get.code == 0);
}

/// Replaces the address of a host, as a DHCP client does.
fn move_host(host: &Host, address: &str) {
    host.remove_address("eth0", host.ipv4.into());
    host.add_address("eth0", address.parse().expect("an address"));
    host.namespace.ip(&["route", "replace", "default", "dev", "eth0"]);
}

/// Hosts that advertise the address of their default route.
fn routed_hosts(size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size, Options { seed: seed(), ..Options::default() });
    for (node, host) in cluster.nodes.iter_mut().zip(&cluster.hosts) {
        node.remove_argument(ADVERTISE);
        host.namespace.ip(&["route", "add", "default", "dev", "eth0"]);
    }
    cluster.nodes[0].run();
    cluster
}

#[test]
fn hosts_behind_nat_follow_as_replicas_also_with_the_same_address() {
    let cluster = Cluster::form(1, seed());
    let behind_nat = |number: u8| {
        let router = cluster.network.host(number);
        let host = Host {
            namespace: Arc::new(Namespace::new("inside")),
            ipv4: [192, 168, 1, 10].into(),
            ipv6: router.ipv6,
        };
        let _ = router.namespace.shell(&format!(
            "ip link add eth1 up type veth peer name eth0 netns {} && ip address add 192.168.1.1/24 dev eth1 && \
             echo 1 >/proc/sys/net/ipv4/ip_forward && \
             nft 'table ip nat {{ chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}; }}'",
            host.namespace.name()
        ));
        let _ = host.namespace.shell("ip address add 192.168.1.10/24 dev eth0 && ip link set eth0 up && ip route add default via 192.168.1.1");
        let (member, token) = (format!("{}:6443", cluster.hosts[0].ipv4), cluster.token(0, &[]));
        (
            Node::start_with(
                &host,
                &format!("shop{number}"),
                &["--no-enforce", "--join", &member, "--token", &token],
            ),
            router,
        )
    };
    for (number, (node, _router)) in [77, 78].map(behind_nat).iter().enumerate() {
        wait_follows(&cluster, 0, node, &format!("set{number}"));
    }
    assert!(!cluster.nodes[0].log().contains("as learner"), "{}", cluster.nodes[0].log());
}

#[test]
#[ignore = "long: make test-all runs it"]
fn voter_to_which_the_leader_cannot_connect_is_a_replica_until_it_can() {
    let mut cluster = Cluster::form(3, seed());
    cluster.make_leader(0);
    let firewall =
        "nft 'table inet other { chain in { type filter hook input priority 0; tcp dport 2380 drop; }; }'";
    let _ = cluster.hosts[2].namespace.shell(firewall);
    cluster.wait_role(2, "replica");
    wait_follows(&cluster, 0, &cluster.nodes[2], "meanwhile");
    let _ = cluster.hosts[2].namespace.shell("nft delete table inet other");
    cluster.wait_role(2, "voter");
}

#[test]
fn replica_follows_the_only_voter_to_a_new_address_without_a_restart() {
    let mut cluster = routed_hosts(2);
    cluster.nodes[1].set_environment("APPLIANCE_REPLICA_ONLY", "true");
    cluster.nodes[1].set_argument("--replica-keepalive", "1s");
    cluster.begin_join(1, 0);
    wait_follows(&cluster, 0, &cluster.nodes[1], "before");
    cluster.nodes[1].remove_argument("--join");
    move_host(&cluster.hosts[0], FREE_ADDRESS);
    wait_follows(&cluster, 0, &cluster.nodes[1], "after");
    let kubeconfig = || std::fs::read_to_string(cluster.nodes[0].kubeconfig()).unwrap_or_default();
    cluster.eventually("the new address in the kubeconfig", kubeconfig, |text| text.contains(FREE_ADDRESS));
}

#[test]
fn join_finds_the_cluster_again_after_all_voters_have_moved() {
    let mut cluster = routed_hosts(3);
    cluster.join(1, 0);
    cluster.join(2, 0);
    cluster.wait_healthy();
    cluster.wait_same_history();

    for number in 0..3 {
        cluster.nodes[number].kill();
        move_host(&cluster.hosts[number], &format!("172.17.0.20{number}"));
        cluster.nodes[number].set_argument("--join", &format!("{FREE_ADDRESS}:6443"));
    }
    (0..3).for_each(|number| cluster.nodes[number].spawn());
    cluster.wait_healthy();
    wait_follows(&cluster, 1, &cluster.nodes[2], "after");
}

#[test]
fn join_without_effect_is_an_alarm() {
    let mut cluster = Cluster::form(1, seed());
    cluster.nodes[0].set_argument("--join", &format!("{FREE_ADDRESS}:6443"));
    cluster.restart(0);
    let status = || cluster.ctl(0, &["cluster", "status"]).out;
    cluster.eventually("the alarm", status, |status| {
        status.contains("--join 172.17.0.200:6443 has no effect on h1")
    });
}
