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
        let trace = ctl(node, &format!("trace --from {shop} --to h1:8055/tcp -o json"));
        let answer: serde_json::Value = serde_json::from_str(&trace.out).unwrap_or_default();
        assert_eq!(answer["verdict"], verdict, "{trace:?}");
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
    assert!(!tcp(&site.router.namespace, server.ipv4.into(), 8055));
}
