//! The ClusterAccess closes the cluster's own ports, but not to a member or to the client that writes it.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use appliance_tests::cluster::{API_PORT, Cluster, Options, PEER_PORT};
use appliance_tests::ctl::remote;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Host;
use appliance_tests::replicas::{add_restricted, wait_follows};
use appliance_tests::rng::seed;

fn access(nets: &str) -> String {
    format!(
        "{{apiVersion: appliance/v1, kind: ClusterAccess, metadata: {{name: default}}, spec: {{nets: [{nets}]}}}}"
    )
}

fn start() -> Cluster {
    let cluster = Cluster::form_with(1, Options { seed: seed(), enforce: true, ..Options::default() });
    let check = || cluster.nodes[0].ctl_with(&["apply", "--dry-run=server", "-f", "-"], &access(""));
    let _ = cluster.eventually("the feature level to rise", check, |printed| printed.code == 0);
    cluster
}

/// How many of the two ports of the first host accept a connection, over IPv4 and IPv6.
fn open_ports(cluster: &Cluster, from: &Host) -> usize {
    let to = &cluster.hosts[0];
    let addresses = [API_PORT, PEER_PORT]
        .map(|port| [SocketAddr::from((to.ipv4, port)), SocketAddr::from((to.ipv6, port))]);
    let connects =
        |address: &&SocketAddr| TcpStream::connect_timeout(address, Duration::from_millis(300)).is_ok();
    from.namespace.inside(|| addresses.as_flattened().iter().filter(connects).count())
}

#[test]
fn ports_are_closed_to_other_networks_also_on_trial() {
    let cluster = start();
    let (office, outsider) = (cluster.network.host(50), cluster.network.host(51));
    let wait_open = |expected: [usize; 2]| {
        let open = || [open_ports(&cluster, &office), open_ports(&cluster, &outsider)];
        let _ = cluster.eventually("the open ports", open, |open| *open == expected);
    };
    let for_office = access(&office.ipv4.to_string());
    wait_open([4, 4]);

    let file = cluster.nodes[0].data_dir().with_file_name("access.yaml");
    std::fs::write(&file, &for_office).expect("written");
    let apply = ["apply", "-f", &file.display().to_string()];
    for more in [&[][..], &["--confirm", "60s", "--detach"]] {
        let refused =
            remote(&outsider, cluster.nodes[0].kubeconfig(), &cluster.hosts[0], &[&apply, more].concat())
                .failure();
        assert!(refused.contains(&format!("add {} to the networks", outsider.ipv4)), "{refused}");
    }

    let _ = cluster.nodes[0]
        .ctl_with(&["apply", "-f", "-", "--confirm", "10m", "--detach"], &for_office)
        .success();
    wait_open([2, 0]);
    let _ = cluster.ctl(0, &["trial", "abort"]).success();
    wait_open([4, 4]);
    cluster.nodes[0].apply(&for_office);
    wait_open([2, 0]);
    let trace = cluster.ctl(
        0,
        &["trace", "--from", &outsider.ipv4.to_string(), "--to", &format!("{}:6443", cluster.hosts[0].ipv4)],
    );
    assert!(trace.out.contains("ClusterAccess"), "{trace:?}");
    cluster.nodes[0].delete("clusteraccess", "default");
    wait_open([4, 4]);
}

#[test]
fn command_limits_the_ports_and_has_a_line_in_the_rules_file() {
    let mut cluster = start();
    add_restricted(&mut cluster);
    let (office, outsider) = (cluster.network.host(50), cluster.network.host(51));
    let node = &cluster.nodes[0];
    let run = |line: &str| node.ctl(&Vec::from_iter(line.split(' '))).success();
    let sync = |file: &str| node.ctl_with(&["sync", "-f", "-", "--yes", "--wait"], file);
    let open = || [open_ports(&cluster, &office), open_ports(&cluster, &outsider)];
    let advice = "cluster-access --from NETWORK";

    run("protect --all --yes --now --ssh-port 22 --wait");
    let unlimited = run("export");
    assert!(node.view("status").success().contains(advice) && node.view("report").success().contains(advice));

    let line = format!("cluster-access --from {},{}", office.ipv4, office.ipv6);
    let planned = node.view(&format!("{line} --dry-run")).success();
    assert!(planned.contains("6443") && planned.contains("would be open to"), "{planned}");
    assert_eq!(open(), [4, 4]);

    run(&format!("{line} --wait"));
    assert_eq!(open(), [4, 0]);
    assert!(
        !node.view("status").success().contains(advice) && !node.view("report").success().contains(advice)
    );
    assert!(node.view("history").success().contains(&line));
    let limited = run("export");
    assert!(limited.contains(&line), "{limited}");
    assert_eq!(node.ctl_with(&["sync", "-f", "-", "--check"], &limited).code, 0);

    let kept = sync(&unlimited);
    assert!(kept.code == 0 && kept.err.contains("stay limited"), "{kept:?}");
    assert_eq!(open(), [4, 0]);

    run("cluster-access --from members --wait");
    assert_eq!(open(), [0, 0]);
    run("cluster ping");
    assert!(node.ctl(&["token", "create"]).err.contains("first admit the new host"));

    run("undo --now --wait");
    assert_eq!(open(), [4, 0]);
    run("cluster-access --from any --confirm 10m --detach");
    eventually_true("the trial to open the ports", || open() == [4, 4]);
    run("trial abort");
    eventually_true("the limit to return", || open() == [4, 0]);

    let _ = sync(&format!("{unlimited}cluster-access --from any\n")).success();
    assert_eq!(open(), [4, 4]);
    let _ = sync(&limited).success();
    assert_eq!(open(), [4, 0]);

    assert!(sync(&format!("{limited}{line}\n")).failure().contains("has cluster-access too"));
    assert!(node.ctl(&["cluster-access", "--from", "role=web"]).failure().contains("only addresses"));
}

#[test]
fn member_whose_address_changes_connects_again() {
    let mut cluster = start();
    let edge = add_restricted(&mut cluster);
    let outsider = cluster.network.host(51);
    cluster.nodes[0].apply(&access(""));
    eventually_true("the ports to close", || open_ports(&cluster, &outsider) == 0);
    wait_follows(&cluster, edge, "before");

    // As behind NAT, the host does not know its new address.
    let host = &cluster.hosts[edge];
    let [a, b, c, _] = host.ipv4.octets();
    let new = std::net::Ipv4Addr::new(a, b, c, 99);
    cluster.nodes[edge].stop();
    host.add_address("eth0", new.into());
    let _ = host.namespace.shell(&format!(
        "nft 'table ip nat {{ chain out {{ type nat hook postrouting priority 100; oifname eth0 snat to {new}; }}; }}'"
    ));
    cluster.nodes[edge].run();
    wait_follows(&cluster, edge, "after");
    eventually_true("the ports to close again", || open_ports(&cluster, &outsider) == 0);
    wait_follows(&cluster, edge, "closed");
}
