//! Labels, tokens and blocks across hosts.

use std::net::IpAddr;

use appliance_tests::cluster::{Cluster, Options};
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packet_checks::TestHosts;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::rng::seed;
use appliance_tests::testbed::{BARE, object};

use super::{assert_has, change, ctl};

pub(crate) fn cluster(size: usize) -> Cluster {
    let cluster = Cluster::form_with(size, Options { seed: seed(), enforce: true, ..Options::default() });
    let level = || ctl(&cluster.nodes[0], "block 192.0.2.1 --dry-run");
    let _ = cluster.eventually("the feature level to rise", level, |output| output.code == 0);
    cluster
}

#[test]
fn rules_follow_the_labels_of_hosts() {
    let cluster = cluster(3);
    let (outsider, first) = (cluster.network.host(9), &cluster.nodes[0]);
    let _listeners = [0, 1, 2].map(|number| Listeners::new(&cluster.hosts[number].namespace, &[22, 5432]));
    let [web, db, other] = [0, 1, 2].map(|number| &cluster.hosts[number]);
    let hosts = TestHosts::new(&[("web", web), ("db", db), ("other", other), ("x", &outsider)]);
    change(first, "protect --label role=web --yes");
    change(first, "protect h2 --label role=db --yes --wait");
    let all = ctl(first, "status --all").success();
    let rows = Vec::from_iter(all.lines().map(str::trim));
    assert_has(rows[1], &["h3 x open", "all ports"]);
    assert_has(rows[3], &["h2 * protected", "role=db"]);

    change(first, "protect --all --yes");
    change(first, "allow postgresql --from role=web --to role=db --wait");
    // Each host reports its addresses some time after it has got its endpoint.
    for (number, host) in cluster.hosts.iter().enumerate() {
        let described = || ctl(first, &format!("describe hep protected-h{}", number + 1)).success();
        eventually("the addresses", described, |text| text.contains(&host.ipv6.to_string()));
    }
    cluster.nodes[1].wait_enforced();
    hosts.check(
        "by labels",
        "web → db:5432 ✔, web → db/6:5432 ✔, other → db:5432 ✘, x → db:5432 ✘, db → web:5432 ✘, x → db:22 ✔",
    );
    assert_has(
        &ctl(&cluster.nodes[2], "status h2").success(),
        &["h2 is protected role=db", "--from role=web", "22/tcp - anyone"],
    );

    change(first, "label node h3 role=web");
    change(first, "label node h1 role --remove");
    cluster.nodes[1].wait_enforced();
    hosts.check("other labels", "web → db:5432 ✘, other → db:5432 ✔");

    change(&cluster.nodes[2], "block 172.17.0.9 --wait");
    hosts.check("blocked", "x → web:22 ✘, x → db:22 ✘, x → other:22 ✘");
    assert_has(&ctl(first, "block 172.17.0.4").failure(), &["h3"]);
    cluster.wait_healthy();
}

#[test]
fn label_of_a_node_leaves_the_endpoints_of_users_alone() {
    let cluster = cluster(1);
    cluster.nodes[0].apply(BARE);
    change(&cluster.nodes[0], "label node h1 role=web");
    assert_eq!(cluster.nodes[0].object("hep", "h1-eth0")["metadata"]["labels"].get("role"), None);
}

#[test]
fn host_is_protected_when_it_joins_and_cannot_change_its_labels() {
    let mut cluster = cluster(1);
    let outsider = cluster.network.host(9);
    change(&cluster.nodes[0], "allow https --to role=web");
    for restricted in [&[][..], &["--restricted"]] {
        let number = cluster.add_host();
        let _listeners = Listeners::new(&cluster.hosts[number].namespace, &[22, 443, 5432]);
        let token = cluster.token(0, &[&["--label", "role=web"], restricted].concat());
        cluster.begin_join_with(number, 0, &token);
        let (first, name) = (&cluster.nodes[0], format!("h{}", number + 1));
        let _ = eventually("the member", || cluster.member_seen_by(0, number), Option::is_some);
        assert_eq!(first.object("hep", &format!("protected-{name}"))["metadata"]["labels"]["role"], "web");
        eventually_true("the host to be closed", || {
            !packets::tcp(&outsider.namespace, IpAddr::V4(cluster.hosts[number].ipv4), 5432)
        });
        TestHosts::new(&[("new", &cluster.hosts[number]), ("x", &outsider)])
            .check(&name, "x → new:443 ✔, x → new:22 ✔, x → new ping ✔");
        eventually(
            "its status",
            || ctl(first, &format!("status {name}")).out,
            |status| status.contains("is protected    role=web"),
        );
    }
    assert_has(&ctl(&cluster.nodes[2], "label node h3 role=db --overwrite").failure(), &["restricted"]);
    assert_has(&ctl(&cluster.nodes[2], "status").success(), &["h3 is protected"]);
    assert_has(&ctl(&cluster.nodes[0], "token list").success(), &["role=web"]);
}

#[test]
fn manifest_of_a_node_does_not_open_its_host() {
    let (cluster, folder) = (cluster(1), tempfile::tempdir().expect("a folder"));
    let node = &cluster.nodes[0];
    change(node, "protect --yes --outgoing closed");
    std::fs::write(folder.path().join("h1.yaml"), object("Node", "name: h1, labels: {repo: firewall}", ""))
        .expect("a file");
    for _ in 0..2 {
        change(node, &format!("apply -f {} --prune -l repo=firewall --yes", folder.path().display()));
    }
    assert_eq!(node.object("hep", "protected-h1")["metadata"]["labels"]["appliance/outgoing"], "closed");
}

#[test]
fn labelled_token_does_not_replace_a_prepared_endpoint() {
    let mut cluster = cluster(1);
    cluster.nodes[0].apply(&object("HostEndpoint", "name: web-all", "node: h2, interfaceName: '*'"));
    let (number, token) = (cluster.add_host(), cluster.token(0, &["--label", "role=web"]));
    cluster.begin_join_with(number, 0, &token);
    let _ = cluster.nodes[number].logged("HostEndpoint(web-all)");
    assert!(cluster.member_seen_by(0, number).is_none());
}

#[test]
fn host_on_trial_is_known_to_the_rules_of_others() {
    let cluster = cluster(2);
    let (outsider, first) = (cluster.network.host(9), &cluster.nodes[0]);
    let _listeners = Listeners::new(&cluster.hosts[0].namespace, &[5432]);
    let server = IpAddr::V4(cluster.hosts[0].ipv4);
    change(first, "allow postgresql --from h2 --to h1");
    change(first, "protect --all --yes --ssh-port 22 --confirm 5m --detach");
    eventually_true("the port to be closed", || !packets::tcp(&outsider.namespace, server, 5432));
    eventually_true("the allowed connection", || packets::tcp(&cluster.hosts[1].namespace, server, 5432));
}
