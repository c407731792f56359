//! The commands that the plan of `protect` prints on the nodes of Kubernetes.

use super::nodes::{
    API, NODE_PORT, Nodes, PodNetwork, Probe, addresses, check, commands_in, parse, pod_addresses,
};

#[derive(Clone, Copy, PartialEq)]
enum Order {
    RulesFirst,
    ProtectFirst,
}

/// The advised commands, without those that keep a port open for its present clients.
fn commands_for_kubernetes(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.contains("for its users"));

    commands_in(&Vec::from_iter(lines).join("\n"), &["allow", "protect"])
}

/// Follows the plan of a `protect` with these flags, and returns its commands.
fn follow_plan(network: PodNetwork, flags: &str, order: Order) -> Vec<String> {
    let cluster = Nodes::new(2, network);
    let [first, second] = [0, 1].map(|number| addresses(&cluster.hosts[number]));
    let of_host = |to, port| Probe { from: &cluster.hosts[0].namespace, to, port };

    let needed = [
        cluster.of_pod(pod_addresses(2), 5432),
        cluster.of_pod(parse(API), 443),
        cluster.of_pod(first, 10250),
        cluster.of_pod(second, 10250),
        cluster.of_pod(addresses(&cluster.stranger), 80),
        Probe { from: &cluster.pods[1], to: parse(API), port: 443 },
        of_host(second, 10250),
        of_host(pod_addresses(2), 8443),
    ];
    let closed = [
        cluster.to_balancer(443),
        cluster.of_stranger(first, NODE_PORT),
        cluster.of_stranger(first, 10250),
        cluster.of_stranger(parse(API), 443),
        cluster.of_stranger(pod_addresses(1), 5432),
        cluster.of_pod(first, 5432),
    ];
    check(&needed, &[]);
    check(&closed, &[]);

    let plan = cluster.nodes[0]
        .view(&format!("protect --all --ssh-port 22 --label role=k8s --dry-run {flags}"))
        .success();
    let commands = commands_for_kubernetes(&plan);

    // With `--json`, the same commands are warnings.
    if order == Order::ProtectFirst {
        let warnings = cluster.protect(&format!("--label role=k8s --json {flags}"));
        assert_eq!(commands_for_kubernetes(&warnings), commands, "{plan}");
    }

    for command in &commands {
        assert_eq!(cluster.change(command), "", "{command}");
    }
    if order == Order::RulesFirst {
        assert_eq!(cluster.protect(&format!("--label role=k8s {flags}")), "");
    }
    check(&needed, &closed);

    cluster.change("allow https --address 172.17.9.9,fd17::9:9 --to role=k8s");
    cluster.change(&format!("allow {NODE_PORT}/tcp --to role=k8s"));
    check(&closed[..2], &[]);
    commands
}

#[test]
fn flannel_needs_three_commands() {
    let expected = [
        "allow kubeadm,metallb,8472/udp,16443/tcp --from role=k8s --to role=k8s",
        "allow 6443/tcp,10250/tcp,16443/tcp --on cni0,flannel.1 --to role=k8s",
        "allow any --forward --on cni0,flannel.1 --at role=k8s",
    ];
    assert_eq!(follow_plan(PodNetwork::Flannel, "", Order::RulesFirst), expected);
}

#[test]
fn calico_needs_three_commands() {
    assert_eq!(follow_plan(PodNetwork::Calico, "--forward closed", Order::ProtectFirst).len(), 3);
}

#[test]
fn routed_pods_are_named_by_their_networks() {
    let commands = follow_plan(PodNetwork::HostGateway, "", Order::RulesFirst);

    assert_eq!(commands.len(), 2, "{commands:#?}");
}
