//! The node beside programs that have its default ports.

use std::net::{SocketAddr, TcpListener, TcpStream};

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::Namespace;
use appliance_tests::node::Node;
use appliance_tests::packets::{Listeners, tcp};
use appliance_tests::replicas::add_restricted;
use appliance_tests::testbed::Testbed;

use serde_json::Value;
use socket2::{Domain, Socket, Type};

use super::network::{ctl, servers, wait_prints};

fn listen(host: &Namespace, address: &str) -> Option<TcpListener> {
    host.inside(|| TcpListener::bind(address).ok())
}

/// The rest of each line of `status` after these words.
fn advice(node: &Node, beginning: &str) -> Vec<String> {
    let status = ctl(node, "status").out;

    status.lines().filter_map(|line| Some(line.split_once(beginning)?.1.to_owned())).collect()
}

#[test]
fn other_program_does_not_inherit_an_open_port() {
    let mut testbed = Testbed::new();
    let _ = ctl(&testbed.node, "protect --yes --now --wait").success();
    testbed.node.stop();
    let _other = Listeners::new(&testbed.h1.namespace, &[6443, 2380]);
    testbed.node.run();
    testbed.node.wait_enforced();
    eventually_true("closed ports", || !testbed.reaches(6443) && !testbed.reaches(2380));
    let status = ctl(&testbed.node, "cluster status").out;
    assert!(status.contains("api-listen") && status.contains("peer-listen"), "{status}");
    let _ = ctl(&testbed.node, "allow 6443/tcp --wait").success();
    assert!(testbed.reaches(6443));
}

#[test]
fn restricted_host_leaves_both_ports_to_the_policy() {
    let mut cluster = servers(1);
    let replica = add_restricted(&mut cluster);
    let (client, host) = (&cluster.hosts[0].namespace, &cluster.hosts[replica]);
    let _k3s = Listeners::new(&host.namespace, &[2380, 6443]);
    assert!(tcp(client, host.ipv4.into(), 2380));
    let _ = ctl(&cluster.nodes[0], "protect h2 --yes --now --wait").success();
    assert!(!tcp(client, host.ipv4.into(), 2380) && !tcp(client, host.ipv4.into(), 6443));
}

#[test]
fn port_of_another_program_stays_free_until_the_operator_gives_it_back() {
    let mut testbed = Testbed::new();
    let host = testbed.h1.namespace.clone();
    let _ = ctl(&testbed.node, "protect --yes --now --wait").success();
    testbed.node.stop();

    // Each of these has only one address.
    let others = ["127.0.0.1:6443", "[::1]:2380"].map(|address| listen(&host, address).expect("free"));
    testbed.node.run();
    testbed.node.wait_enforced();
    drop(others);

    // After a reboot, the node is the first to start.
    testbed.node.kill();
    assert_eq!(host.shell("nft flush ruleset"), "");
    testbed.node.run();
    testbed.node.wait_enforced();
    let others = Listeners::new(&host, &[6443, 2380]);
    assert!([6443, 2380].into_iter().all(|port| !testbed.reaches(port) && !testbed.reaches6(port)));

    let token = ctl(&testbed.node, "token create");
    assert!(token.code != 0 && token.out.is_empty() && token.err.contains("api-listen"), "{token:?}");
    assert_ne!(ctl(&testbed.node, "cluster check").code, 0);

    drop(others);
    let commands = advice(&testbed.node, "before the restart instead: ");
    assert_eq!((commands.len(), host.shell(&commands.join(";"))), (2, String::new()));
    testbed.node.stop();
    testbed.node.run();
    assert!(ctl(&testbed.node, "token create").success().contains(":6443"));

    let connects = |port| {
        let node = SocketAddr::from((testbed.h1.ipv4, port));
        testbed.x.namespace.inside(|| TcpStream::connect(node).is_ok())
    };
    eventually_true("the ports of the cluster", || [6443, 2380].into_iter().all(connects));
}

#[test]
fn port_that_no_server_has_is_tried_again_at_the_next_start() {
    let mut testbed = Testbed::new();
    testbed.node.stop();

    let client = testbed.h1.namespace.inside(|| Socket::new(Domain::IPV4, Type::STREAM, None).unwrap());
    client.bind(&SocketAddr::from(([127, 0, 0, 2], 2380)).into()).unwrap();
    testbed.node.run();
    assert_eq!(advice(&testbed.node, "already in use").len(), 1);

    drop(client);
    testbed.node.stop();
    testbed.node.run();
    assert!(listen(&testbed.h1.namespace, "[::]:2380").is_none());
}

#[test]
fn program_at_another_address_with_a_port_of_the_node_is_reported() {
    let testbed = Testbed::with(&["--peer-listen", "127.0.0.1:2380"]);
    let alarms = || advice(&testbed.node, "no rule can close that port");

    let etcd = listen(&testbed.h1.namespace, &format!("{}:2380", testbed.h1.ipv4)).expect("free");
    let raised = eventually("the alarm", alarms, |alarms| alarms.len() == 1);
    assert!(raised[0].contains("--peer-listen '127.0.0.1:3380'"), "{raised:?}");

    drop(etcd);
    eventually("the end of the alarm", alarms, Vec::is_empty);
}

#[test]
fn voter_beside_kubernetes_and_etcd_tells_the_truth_and_moves_its_ports() {
    let mut cluster = servers(3);
    let _ = ctl(&cluster.nodes[0], "protect h1 h2 h3 --yes --now --wait").success();
    let (client, host) = (cluster.hosts[0].namespace.clone(), cluster.hosts[2].namespace.clone());
    let address = cluster.hosts[2].ipv4;

    cluster.nodes[2].stop();
    let _kubernetes = Listeners::new(&host, &[6443]);
    cluster.nodes[2].run();
    let token =
        cluster.eventually("a token", || ctl(&cluster.nodes[2], "token create"), |output| output.code == 0);
    assert!(token.out.contains(":6443") && !token.out.contains(&format!("{address}:")), "{token:?}");
    wait_prints(&cluster, &cluster.nodes[0], "cluster check", "api-listen");

    // Without its peer port, the member cannot correct its record in the store.
    cluster.nodes[2].stop();
    let _etcd = Listeners::new(&host, &[2380]);
    cluster.nodes[2].run();
    let json = |line: &str| {
        let printed = ctl(&cluster.nodes[2], &format!("{line} -o json")).out;
        serde_json::from_str::<Value>(&printed).unwrap_or_default()
    };
    let services = || json("status")["hosts"][0]["services"].as_array().cloned().unwrap_or_default();
    cluster.eventually("no listening port to be open", services, |services| {
        services.iter().any(|service| service["port"] == 2380)
            && services.iter().all(|service| service["isOpen"] != true)
    });
    assert_eq!(json(&format!("trace 192.0.2.9 {address}:2380"))["verdict"], "Deny");
    assert!(!tcp(&client, address.into(), 2380) && !tcp(&client, address.into(), 6443));

    for setting in advice(&cluster.nodes[2], "write `") {
        let words = Vec::from_iter(setting.split(['"', '`']));
        cluster.nodes[2].set_argument(&format!("--{}", words[0].trim_end_matches(": ")), words[1]);
    }
    cluster.restart(2);
    cluster.wait_healthy();
    assert!(ctl(&cluster.nodes[2], "token create").success().contains(&format!("{address}:7443")));
    assert!(!tcp(&client, address.into(), 2380) && !tcp(&client, address.into(), 6443));
}

#[test]
fn members_that_have_all_lost_their_peer_port_find_each_other_with_join() {
    let mut cluster = servers(2);
    cluster.nodes.iter_mut().for_each(Node::stop);
    let _etcd = Vec::from_iter(cluster.hosts.iter().map(|host| Listeners::new(&host.namespace, &[2380])));

    cluster.nodes[1].set_argument("--join", &format!("{}:6443", cluster.hosts[0].ipv4));
    for node in &mut cluster.nodes {
        node.set_argument("--peer-listen", "[::]:3380");
        node.spawn();
    }
    cluster.wait_healthy();
}
