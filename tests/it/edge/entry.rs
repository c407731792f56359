//! A device needs only the address with which it has joined.

use std::fs;

use appliance_tests::cluster::Cluster;
use appliance_tests::ctl::program;
use appliance_tests::dns::HostFiles;
use appliance_tests::node::{FOLLOWING, Node};
use appliance_tests::packets::open;
use appliance_tests::replicas::write;

use super::network::{PASSWORD, Site, balancer, balancer_for_name, ctl, proxy, servers, wait_prints};

fn assert_follows(cluster: &Cluster, node: &Node, set: &str) {
    write(cluster, cluster.running()[0], set);
    wait_prints(cluster, node, "get globalnetworksets", set);
}

#[test]
fn devices_follow_through_a_balancer_and_a_proxy_while_a_member_is_lost() {
    let mut cluster = servers(3);
    let front = cluster.network.host(50);
    let (direct, mut proxied) = (Site::new(&cluster, 1, "443"), Site::new(&cluster, 2, "9"));
    let _programs = (balancer(&front, &cluster, "5m", ""), proxy(&proxied.router));
    let address = format!("{}:443", front.ipv4);
    let _ = direct.join(&cluster, &address).success();
    let refusal =
        proxied.join(&cluster, &format!("{address} --proxy http://shop:wrong@192.168.1.1:3128")).failure();
    assert!(
        refusal.contains("check the user and the password") && !refusal.contains("shop:wrong"),
        "{refusal}"
    );
    let _ = proxied
        .join(&cluster, &format!("{address} --proxy http://shop:{PASSWORD}@192.168.1.1:3128"))
        .success();

    let _ = ctl(&cluster.nodes[0], "protect shop1 shop2 --outgoing closed --yes --now --wait").success();
    assert!(open(&proxied.device.namespace, [192, 168, 1, 1].into(), 3128).is_err());
    assert!(open(&direct.device.namespace, front.ipv4.into(), 443).is_err());
    wait_prints(&cluster, &cluster.nodes[0], "status shop1", "Behind a relay");
    let _ = ctl(&cluster.nodes[0], "protect --yes --now").success();
    let allowed = ctl(&cluster.nodes[0], "allow 8055/tcp --from site-of:role=shop");
    assert!(allowed.err.contains("now it has no address"), "{allowed:?}");
    wait_prints(&cluster, &cluster.nodes[0], "status", "rules name shop1, shop2");
    let refusal = ctl(&direct.node, "allow 80/tcp").failure();
    assert!(refusal.contains("--local"), "{refusal}");

    let socket = cluster.nodes[1].socket().display().to_string();
    let metrics = || program("curl", &["-s", "--unix-socket", &socket, "http://localhost/metrics"]).out;
    let has_metric = |line: &str| cluster.eventually(line, metrics, |text| text.contains(line));
    has_metric(r#"appliance_member_state{host="shop2",state="Protected"} 1"#);
    proxied.node.stop();
    has_metric(r#"appliance_member_connected{host="shop2"} 0"#);
    proxied.node.run();

    let followed = direct.node.followed_member().expect("a member");
    let is_followed =
        |number: &usize| cluster.member_seen_by(0, *number).expect("a status")["id"] == followed;
    let lost = (0..3).find(is_followed).expect("a server");
    cluster.nodes[lost].kill();
    cluster.wait_leader(&cluster.running());
    assert_follows(&cluster, &direct.node, "one");
    assert_follows(&cluster, &proxied.node, "two");
    assert!(!proxied.node.log().contains(PASSWORD));
}

#[test]
fn replica_returns_after_idle_timeouts_and_the_cluster_access_does_not_admit_its_balancer() {
    let cluster = servers(1);
    let (front, site) = (cluster.network.host(50), Site::new(&cluster, 1, "443"));
    let _balancer = balancer(&front, &cluster, "3s", "");
    let _ = ctl(&site.node, &format!("join {}:443 --token {}", front.ipv4, cluster.token(0, &[]))).success();
    let _ = ctl(&site.node, "protect --outgoing closed --yes --now").success();
    cluster.eventually(
        "a second connection",
        || site.node.log().matches(FOLLOWING).count(),
        |count| *count > 1,
    );
    assert_follows(&cluster, &site.node, "one");

    let refusal = ctl(&cluster.nodes[0], "cluster-access --from 192.0.2.0/24").failure();
    let advice = format!("cluster-access --from {},192.0.2.0/24", front.ipv4);
    assert!(refusal.contains("would cut off shop1") && refusal.contains(&advice), "{refusal}");

    let access = "{apiVersion: appliance/v1, kind: ClusterAccess, metadata: {name: default}, spec: {nets: [192.0.2.0/24]}}";
    let applied = cluster.nodes[0].ctl_with(&["apply", "-f", "-"], access);
    assert!(applied.err.contains(&format!("shop1 through {}", front.ipv4)), "{applied:?}");
    let _ = cluster.eventually(
        "a closed port",
        || open(&front.namespace, cluster.hosts[0].ipv4.into(), 6443),
        Result::is_err,
    );
}

#[test]
fn balancer_can_choose_the_cluster_by_the_typed_name_or_by_that_of_older_versions() {
    let cluster = servers(1);
    for (number, name) in [(1, "fw.example.com"), (2, "appliance")] {
        let front = cluster.network.host(50 + number);
        let _balancer = balancer_for_name(&front, &cluster, name);
        let mut site = Site::new(&cluster, number, "443");
        let files = HostFiles::new("127.0.0.1");
        files.write("etc/hosts", &format!("{} fw.example.com\n", front.ipv4));
        site.node.stop();
        site.node.set_wrapper(&files.wrapper());
        site.node.run();

        let _ = site.join(&cluster, "fw.example.com:443").success();

        assert_follows(&cluster, &site.node, &format!("set-{number}"));
        wait_prints(&cluster, &site.node, "cluster status", "h1");
    }
}

#[test]
fn host_that_the_leader_cannot_reach_gets_no_vote() {
    let cluster = servers(1);
    let (front, site) = (cluster.network.host(50), Site::new(&cluster, 1, "443"));
    let _balancer = balancer(&front, &cluster, "5m", "");
    let _ = ctl(&site.node, &format!("join {}:443 --token {}", front.ipv4, cluster.token(0, &[]))).success();

    for node in [&cluster.nodes[0], &site.node] {
        let refusal = ctl(node, "member promote shop1").failure();
        assert!(refusal.contains("peer port"), "{refusal}");
        assert_follows(&cluster, &site.node, &format!("set-{}", node.pid().expect("it runs")));
    }
}

#[test]
fn failed_join_names_the_cause_and_leaves_no_member() {
    let cluster = servers(1);
    let (front, site) = (cluster.network.host(50), Site::new(&cluster, 1, "443"));
    let (file, own) =
        (tempfile::NamedTempFile::new().expect("a file"), rcgen::KeyPair::generate().expect("a key"));
    let certificate = rcgen::CertificateParams::default().self_signed(&own).expect("a certificate");
    fs::write(&file, certificate.pem() + &own.serialize_pem()).expect("write");
    let _balancer = balancer(&front, &cluster, "5m", &format!("ssl crt {}", file.path().display()));

    let refusal = site.join(&cluster, &format!("{}:443", front.ipv4)).failure();
    assert!(refusal.contains("ends TLS"), "{refusal}");
    let unreachable = format!("{}:6443", cluster.hosts[0].ipv4);
    let refusal = site.join(&cluster, &unreachable).failure();
    assert!(refusal.lines().skip(1).any(|line| line.contains(&unreachable)), "{refusal}");
    assert!(!ctl(&cluster.nodes[0], "member list").success().contains("shop1"));
    let _ = ctl(&site.node, "protect --yes --now").success();
}

#[test]
fn no_proxy_bypasses_the_setting_and_a_port_forward_is_enough() {
    let cluster = servers(1);
    let (server, mut site) = (&cluster.hosts[0], Site::new(&cluster, 1, "443"));
    let forward = "nft 'add table cloud; add chain cloud nat { type nat hook prerouting priority -100; tcp dport 443 redirect to 6443; }'";
    assert_eq!(server.namespace.shell(forward), "");
    site.node.stop();
    site.node.set_environment("APPLIANCE_PROXY", "http://192.168.1.1:3128");
    site.node.set_environment("no_proxy", &server.ipv4.to_string());
    site.node.run();
    let _ = site.join(&cluster, &format!("{}:443", server.ipv4)).success();
    assert_follows(&cluster, &site.node, "one");
    let name = fs::read_to_string(format!("/proc/{}/comm", site.node.pid().expect("a process")));
    assert_eq!(name.expect("a name"), "appliance\n");
}
