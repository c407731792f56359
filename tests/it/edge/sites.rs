//! Rules for devices that have the same private address.

use appliance_tests::packets::{Listeners, tcp};

use super::network::{Site, balancer, ctl, servers, wait_prints};

#[test]
fn site_of_admits_one_site_and_follows_its_address() {
    let cluster = servers(1);
    let (node, server) = (&cluster.nodes[0], &cluster.hosts[0]);
    let _listeners = Listeners::new(&server.namespace, &[8055]);
    let mut sites = [1, 2].map(|number| Site::new(&cluster, number, "443, 2380, 8055"));
    let front = cluster.network.host(50);
    let _balancer = balancer(&front, &cluster, "5m", "");
    for site in &sites {
        let _ = site.join(&cluster, &format!("{}:443", front.ipv4)).success();
    }
    let reaches = |site: &Site| tcp(&site.device.namespace, server.ipv4.into(), 8055);
    let _ = ctl(node, "protect --yes --now --wait").success();
    wait_prints(&cluster, node, "status shop1", "Behind NAT");
    wait_prints(&cluster, node, "status shop2", "Behind NAT");

    let plain = ctl(node, "allow 8055/tcp --from shop1 --wait");
    assert!(plain.err.contains("site-of:shop1") && !reaches(&sites[0]), "{plain:?}");
    wait_prints(&cluster, node, "status", "Peers behind NAT");
    let whole = ctl(node, "allow 8055/tcp --from site-of:shop1 --wait");
    assert!(whole.err.contains("the whole site"), "{whole:?}");
    assert_eq!(sites.each_ref().map(reaches), [true, false]);
    for (shop, verdict) in [("shop1", "Allow"), ("shop2", "Deny")] {
        // The cluster learns the private address of a device only when the device describes its network, some time after its join.
        let ask = || ctl(node, &format!("trace --from {shop} --to h1:8055/tcp -o json"));
        let trace = cluster
            .eventually("the address of the device", ask, |trace| !trace.err.contains("no address is known"));

        let answer: serde_json::Value = serde_json::from_str(&trace.out).unwrap_or_default();
        assert_eq!(answer["verdict"], verdict, "{trace:?}");
    }

    let case = |shop: &str, verdict: &str| {
        format!(
            "{{from: {{endpoint: protected-{shop}}}, to: {{endpoint: protected-h1}}, ports: [8055], expect: {verdict}}}"
        )
    };
    let test = format!(
        "{{apiVersion: appliance/v1, kind: PolicyTest, metadata: {{name: shops}}, spec: {{cases: [{}, {}]}}}}",
        case("shop1", "Allow"),
        case("shop2", "Deny")
    );
    let _ = node.ctl_with(&["apply", "-f", "-"], &test).success();
    assert!(ctl(node, "test").success().contains("2 passed"));
    let _ = ctl(node, "allow 8055/tcp --from site-of:role=till").success();
    for line in ["allow 8055/tcp --from site-of:role=shop", "protect shop2 --label role=till --yes --now"] {
        let refusal = ctl(node, line).failure();
        assert!(refusal.contains("shops"), "{line}: {refusal}");
    }

    // The first site gets a new address, and the router keeps the old one, as a stranger would.
    let (site, [first, second, third, _]) = (&mut sites[0], server.ipv4.octets());
    let new = std::net::IpAddr::from([first, second, third, 200]);
    site.node.stop();
    site.router.add_address("eth0", new);
    assert_eq!(
        site.router.namespace.shell(&format!("nft insert rule router nat iifname lan snat to {new}")),
        ""
    );
    assert!(!reaches(site));
    site.node.run();
    cluster.eventually("the rule to follow", || reaches(site), |reaches| *reaches);

    // A set gets its new members first, and loses the old ones in a later transaction.
    let stranger_reaches = || tcp(&site.router.namespace, server.ipv4.into(), 8055);
    cluster.eventually("the old address to lose its access", stranger_reaches, |reaches| !reaches);
}

#[test]
fn site_keeps_its_address_until_its_device_returns_to_a_recovered_cluster() {
    let mut cluster = servers(1);
    let mut site = Site::new(&cluster, 1, "6443, 2380, 8055");
    let _ = site.join(&cluster, &format!("{}:6443", cluster.hosts[0].ipv4)).success();
    wait_prints(&cluster, &cluster.nodes[0], "status shop1", "Behind NAT");
    let _ = ctl(&cluster.nodes[0], "allow 8055/tcp --from site-of:shop1 --to all").success();

    site.node.stop();
    cluster.nodes[0].stop();
    cluster.nodes[0].set_environment("APPLIANCE_FORCE_NEW_CLUSTER", "true");
    cluster.nodes[0].run();

    // This rule has a new set, which gets its addresses as the leader would give them to the old one.
    let planned = ctl(&cluster.nodes[0], "allow 8056/tcp --from site-of:role=shop --to all");
    assert!(planned.err.contains(&format!("now it has {}", site.router.ipv4)), "{planned:?}");
    let sets = ctl(&cluster.nodes[0], "get globalnetworksets -o yaml").success();
    assert_eq!(sets.matches(&format!("- {}", site.router.ipv4)).count(), 2, "{sets}");
}
