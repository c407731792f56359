//! Bridges that the node recognises by facts, and the advice for bridges whose names change.

use appliance_tests::eventually::eventually;

use super::docker::Docker;
use super::site::{Site, between, connections};

const PROTECT: &str = "appliance protect --ssh-port 22 --yes --wait";
const FORWARD: &str = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1";

fn wait_until_closed(site: &Site, server: &str) {
    let path = format!("outside > {server}:");
    eventually(&path, || site.passing(), |passing| passing.iter().all(|name| !name.starts_with(&path)));
}

#[test]
fn later_network_with_its_own_name_is_closed_and_gains_nothing() {
    let site = Site::new("nft");
    site.shell(&format!("{FORWARD}; {PROTECT} --forward open; ip route replace default via 10.1.0.2"));
    let before = site.passing();

    site.shell("iptables -N DOCKER-CT; iptables -A DOCKER-CT -o bridge0; iptables -A DOCKER-CT -o br-mail");
    wait_until_closed(&site, "mail");

    // Docker removes its rules during a restart. The next networks are those of its other backend, and of Podman.
    site.shell(
        "iptables -F DOCKER-CT; nft 'table ip docker-bridges { chain filter-forward-in__br-inner { }; }'
        iptables -N NETAVARK_FORWARD; iptables -A NETAVARK_FORWARD -s 10.3.0.0/24 -j ACCEPT",
    );
    for server in ["secret", "dmz", "mail"] {
        wait_until_closed(&site, server);
    }

    let after = site.passing();
    let kept = ["mail > spam:80", "mail > outside:80", "lan > outside:80", "outside > lan:80"];
    assert!(connections(&kept, "tcp4 udp6").is_subset(&after), "{after:?}");
    assert!(after.is_subset(&before), "{:?}", &after - &before);
}

#[test]
fn network_whose_rules_cannot_be_read_is_closed_with_its_first_container() {
    let site = Site::new("nft");
    site.shell(&format!("{FORWARD}; {PROTECT} --forward open"));
    assert!(site.passing().contains("outside > mail:80 tcp4"));

    site.shell("ip link add veth1a2b3c4 up master br-mail type veth peer name container");
    wait_until_closed(&site, "mail");
    assert!(site.passing().contains("outside > secret:80 tcp4"));
}

#[test]
fn older_protection_shows_its_open_containers_until_the_next_protect() {
    let site = Site::new("nft");
    Docker::V26.start(&site);
    site.shell(&format!(
        r#"iptables -t nat -A DOCKER ! -i br-mail -p tcp --dport 8080 -j DNAT --to 10.5.0.2:80
        iptables -A DOCKER -d 10.5.0.2 -o br-mail -p tcp --dport 80 -j ACCEPT; {PROTECT} --forward open
        appliance patch hep protected-h1 --wait -p '{{"metadata": {{"annotations": {{"appliance/bridges": null}}}}}}'"#
    ));
    let trace = || {
        site.shell("appliance trace --from 10.1.0.2 --to 10.5.0.2:80 --via h1 >/dev/null 2>&1 || echo denied")
    };

    let gap = "guests, pods or containers can pass without a rule";
    let is_shown = |status: &String| status.contains(gap) && status.contains("by a route to the target");
    let status = eventually(gap, || site.at_terminal("status"), is_shown);
    assert!(between(&status, "8080/tcp", "\n").contains("by a route to the target"), "{status}");
    assert!(between(&status, "5432/tcp", "\n").contains("nobody"), "{status}");

    site.shell("appliance export | appliance sync -f - --check");
    assert!(site.passing().contains("outside > mail:80 tcp4"));
    assert_eq!(trace(), "");

    site.shell(PROTECT);
    assert!(!site.passing().contains("outside > mail:80 tcp4"));
    assert_eq!(trace(), "denied\n");
    assert!(!site.at_terminal("status").contains(gap));
}

#[test]
fn advice_survives_a_new_name_of_the_bridge_and_opens_no_other_one() {
    let site = Site::new("nft");
    let rename = |old: &str, new: &str| {
        site.shell(&format!("ip link set {old} down; ip link set {old} name {new} up"))
    };
    rename("docker0", "br-0123456789ab");
    rename("lan0", "br-lan");
    site.shell(&format!("{FORWARD}; ip route replace default via 10.1.0.2"));

    let plan = site.at_terminal("protect --ssh-port 22 --forward closed --dry-run");
    assert!(between(&plan, "allow any --forward", "\n").contains("br-*"), "{plan}");

    // The advice is for all bridges that lose their way out. Those that are closed already must stay so.
    let deny = "appliance deny any --forward --on br-lan,br-mail,br-inner --wait";
    site.shell(&format!("{PROTECT} --forward open; {deny}"));
    let preview = site.shell(&format!("{PROTECT} --forward closed"));
    site.shell(&format!("{deny} --remove"));

    for line in plan.lines().chain(preview.lines()).filter(|line| line.contains("allow ")) {
        assert!(!line.contains("br-0123456789ab"), "{line}");
    }
    site.shell(&format!("{} --wait", between(&preview, "To keep forwarding from br-*: ", "\n")));

    rename("br-0123456789ab", "br-ba9876543210");
    let passing =
        eventually("the way out", || site.passing(), |passing| passing.contains("web > outside:80 tcp4"));
    assert!(passing.iter().all(|name| !name.starts_with("lan > outside")), "{passing:?}");

    let warning = || site.shell("appliance deny 81/tcp --out --dry-run");
    eventually("a stable rule", warning, |text| text.contains("--on 'br-*' --from 10.4.0.0/24"));
}

#[test]
fn bridge_of_proxmox_counts_like_the_guest_bridge_that_it_extends() {
    let site = Site::new("nft");
    site.shell(&format!(
        "for guest in lan dmz; do
            ip link add fwbr-$guest up type bridge
            ip link add fwln-$guest up master fwbr-$guest type veth peer name fwpr-$guest
            ip link set fwpr-$guest up master ${{guest}}0
        done; {PROTECT} --guests lan0 --forward closed"
    ));

    // Bridged packets meet these rules only with the module br_netfilter, which a test cannot load.
    let rules = || site.shell("nft list table inet appliance");
    let rules =
        eventually("the rule", rules, |rules| rules.contains(r#"iifname "fwbr-lan" oifname "fwbr-lan""#));
    assert!(!rules.contains("fwbr-dmz"), "{rules}");
    assert!(between(&site.shell("appliance status"), "Guest bridges", "\n").contains("fwbr-lan"));
}
