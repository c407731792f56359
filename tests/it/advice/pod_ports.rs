//! A published port of a pod is closed at the addresses of its host, but a neighbour can have another way to the pod.

use super::site::{Site, between};

/// The ports 5432 and 8000 have the form of CNI's portmap with iptables, and of a NodePort. With nftables, portmap compares no address,
/// as for the port 81. `protect` closes the address of `web`, but not that of `dmz`.
const PORTS: &str = "sysctl -qw net.ipv4.ip_forward=1
    iptables -t nat -N CNI-HOSTPORT-DNAT
    iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
    iptables -t nat -A CNI-HOSTPORT-DNAT -p tcp --dport 8000 -j DNAT --to 10.3.0.2:80
    iptables -t nat -A CNI-HOSTPORT-DNAT -p tcp --dport 5432 -j DNAT --to 10.4.0.2:80
    nft 'table ip cni_hostport { chain prerouting { type nat hook prerouting priority dstnat; tcp dport 81 dnat to 10.4.0.2:80; }; }'";

#[test]
fn port_of_a_pod_is_open_to_nobody_only_if_no_neighbour_reaches_the_pod() {
    let site = Site::new("nft");
    site.shell(PORTS);

    for (forwarding, is_open) in [("open", true), ("closed", false)] {
        site.shell(&format!("appliance protect --ssh-port 22 --yes --now --wait --forward {forwarding}"));
        let passing = site.passing();
        let status = site.at_terminal("status");

        for (port, way, passes) in
            [(8000, "dmz:80", is_open), (81, "web:81", is_open), (5432, "web:80", false)]
        {
            assert_eq!(passing.contains(&format!("outside > {way} tcp4")), passes, "{way}");
            assert_eq!(
                between(&status, &format!("{port}/tcp"), "\n").contains("nobody"),
                !passes,
                "{status}"
            );
        }

        let data = site.node.ctl(&["status", "--json"]).success();
        let data: serde_json::Value = serde_json::from_str(&data).expect("JSON");
        let services = data["hosts"][0]["services"].as_array().expect("services");
        let mut of_pod = services.iter().filter(|service| service["port"] == 81 && service["protocol"] == 6);
        assert_eq!(of_pod.any(|service| service["isOpen"] == false), !is_open, "{services:?}");
    }
}
