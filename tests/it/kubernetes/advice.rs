//! Advice and suggestions still hold after a pod is replaced.

use appliance_tests::eventually::eventually;
use appliance_tests::packets;

use super::nodes::{API, BALANCER, Nodes, PodNetwork, addresses, check, commands_in, parse};

#[test]
fn advice_of_a_trace_names_no_pod() {
    for network in [PodNetwork::Flannel, PodNetwork::Calico] {
        let cluster = Nodes::new(1, network);
        let host = addresses(&cluster.hosts[0]);
        let stranger = addresses(&cluster.stranger);
        cluster.protect("--forward closed --outgoing closed");

        let pod = parse(["10.42.1.5", "fd42:1::5"]);
        let connections = [
            (stranger, parse(BALANCER), 443),
            (stranger, pod, 5432),
            (pod, parse(API), 443),
            (pod, host, 5432),
            (pod, stranger, 80),
            (host, pod, 2222),
        ];
        for (clients, servers, port) in connections {
            for (client, server) in clients.into_iter().zip(servers) {
                let server = std::net::SocketAddr::new(server, port);
                let trace = cluster.nodes[0].view(&format!("trace {client} {server} --via h1")).out;

                for command in commands_in(&trace, &["allow"]) {
                    assert!(pod.iter().all(|pod| !command.contains(&pod.to_string())), "{trace}");
                    cluster.change(&command);
                }
            }
        }

        cluster.replace_pod();
        let pod = parse(["10.42.1.6", "fd42:1::6"]);
        let advised = [
            cluster.to_balancer(443),
            cluster.of_stranger(pod, 5432),
            cluster.of_pod(parse(API), 443),
            cluster.of_pod(host, 5432),
            cluster.of_pod(stranger, 80),
            super::nodes::Probe { from: &cluster.hosts[0].namespace, to: pod, port: 2222 },
        ];
        check(
            &advised,
            &[cluster.to_balancer(22), cluster.of_stranger(host, 5432), cluster.of_stranger(host, 16443)],
        );
    }
}

#[test]
fn trace_ends_at_the_dns_cache_of_the_node() {
    let cluster = Nodes::new(1, PodNetwork::Flannel);
    let script = "ip link add nodelocaldns type bridge
        ip address add 169.254.20.10/32 dev nodelocaldns; ip address add 10.43.0.10/32 dev nodelocaldns
        nft 'table ip dns { chain services { type nat hook prerouting priority -100
            ip daddr 10.43.0.10 udp dport 53 dnat to 10.42.1.9:5353; }; }'";
    assert_eq!(cluster.hosts[0].namespace.shell(script), "");
    cluster.protect("");

    for cache in ["169.254.20.10", "10.43.0.10"] {
        let trace = || cluster.nodes[0].view(&format!("trace 10.42.1.5 {cache}:53/udp")).out;
        let _ = eventually("a rule for the host", trace, |trace| trace.contains("allow 53/udp --on cni0"));
    }
}

#[test]
fn suggestion_has_the_interface_of_a_pod_and_the_port_after_nat() {
    let cluster = Nodes::new(1, PodNetwork::Calico);
    let host = addresses(&cluster.hosts[0]);
    cluster.protect("--observe");

    check(&[cluster.of_pod(parse(API), 443)], &[]);
    let _connections = parse(API).map(|api| packets::open(&cluster.pods[0], api, 443).expect("a connection"));
    let suggest = || cluster.nodes[0].ctl(&["suggest", "--to", "h1", "--commands"]).success();
    let suggested = eventually("a suggested rule", suggest, |rules| rules.contains("allow"));
    assert!(suggested.contains("allow 16443/tcp --on 'cali*,vxlan.calico' --to h1"), "{suggested}");

    cluster.change("suggest --to h1 --enforce --confirm 10m --detach");
    cluster.replace_pod();
    check(&[cluster.of_pod(parse(API), 443)], &[cluster.of_pod(host, 443), cluster.of_stranger(host, 16443)]);
}
