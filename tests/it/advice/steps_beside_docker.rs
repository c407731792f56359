//! Docker is no other firewall, and the steps of `import` leave its rules and its policy alone.

use super::docker::{Docker, RESTRICTIONS};
use super::site::{Site, between};

const IMPORT: &str = "appliance import --yes --now --wait --ssh-port 22";

/// Rules of an administrator that resemble those of Docker.
const OWN_DROPS: [&str; 6] = [
    "iptables -A DOCKER-USER -i br-mail -o br-mail -j DROP",
    "iptables -A FORWARD -i lan0 -o lan0 -j DROP",
    "ip6tables -A FORWARD -i docker0 -o br-mail -j DROP",
    "iptables -A FORWARD -i docker0 -o docker0 -p tcp -j DROP",
    "iptables -A FORWARD -i docker0 -o docker0 -j REJECT",
    "iptables -A INPUT -p udp --dport 4789 -j DROP",
];
const OWN_RAW_DROPS: [&str; 3] = [
    "iptables -t raw -A PREROUTING -s 10.1.0.2 -j DROP",
    "iptables -t raw -A PREROUTING -d 10.2.0.2 ! -i lan0 -j DROP",
    "ip6tables -t raw -A PREROUTING -d fd04::/32 ! -i docker0 -j DROP",
];

#[test]
fn node_and_import_tell_the_rules_of_docker_from_those_of_an_administrator() {
    for (docker, own_drops) in [(Docker::V26, &OWN_DROPS[..]), (Docker::V28, &OWN_RAW_DROPS[..])] {
        let site = Site::new("nft");
        docker.start(&site);
        let find_firewall = || {
            let by_node = site.shell("appliance allow 80 --dry-run").contains("another firewall");
            let by_import =
                !site.shell("appliance import --steps --dry-run").starts_with("No other firewall");
            [by_node, by_import]
        };
        assert_eq!(find_firewall(), [false; 2], "{docker:?}");

        for rule in own_drops {
            site.shell(rule);
            assert_eq!(find_firewall(), [true; 2], "{docker:?}: {rule}");
            site.shell(&rule.replace(" -A ", " -D "));
        }
    }
}

/// Starts Docker, and returns its rules and policies.
fn start(docker: Docker, site: &Site) -> String {
    docker.start(site);
    listing(site)
}

fn listing(site: &Site) -> String {
    site.shell("(iptables-save; ip6tables-save) | grep -E '^(-A|:FORWARD DROP)' | grep -v ufw | sed 's/ \\[[0-9:]*]$//' | sort")
}

/// Runs the printed steps one by one. None of them may change a connection.
fn run_steps(site: &Site) -> String {
    let printed = site.shell("appliance import --steps --yes");
    let steps = between(&printed, "run as root:\n", "\n\n");

    let before = site.passing();
    assert!(
        before.contains("web > outside:80 tcp4") && !before.contains("spam > mail:80 udp4"),
        "{before:?}"
    );
    for step in steps.lines() {
        site.shell(step);
        let changed = &before ^ &site.passing();
        assert!(changed.is_empty(), "{step}\nhas changed {changed:?}");
    }

    assert!(site.shell("appliance import --steps").starts_with("No other firewall"), "{steps}");
    steps.to_owned()
}

/// The import would close forwarding, and so hide the loss of Docker's policy. The other firewall must keep the cluster's port open.
fn protect_without_import(site: &Site) {
    site.shell("appliance protect --yes --now --wait --allow 5432,8000");
}

#[test]
fn steps_for_iptables_keep_the_rules_of_docker() {
    for (docker, backend) in [(Docker::V26, "legacy"), (Docker::V28, "nft")] {
        let site = Site::new(backend);
        let of_docker = start(docker, &site);
        site.shell(&format!(
            "{RESTRICTIONS}; iptables -t raw -A PREROUTING -s 10.3.0.2 -p udp -j DROP; {IMPORT}"
        ));

        let steps = run_steps(&site);
        assert_eq!(listing(&site), of_docker);
        assert!(!steps.contains("60-forwarding.conf"), "Docker would not set its policy at the next boot");
    }
}

#[test]
fn steps_for_ufw_keep_the_rules_of_docker() {
    let site = Site::new("nft");
    let of_docker = start(Docker::V26, &site);
    site.shell("echo net/ipv4/ip_forward=1 >>/etc/ufw/sysctl.conf; ufw allow 2380/tcp; ufw --force enable");
    protect_without_import(&site);

    assert!(!run_steps(&site).contains("60-forwarding.conf"));
    assert_eq!(listing(&site), of_docker);
    assert!(!site.shell("cat /etc/sysctl.d/99-ufw.conf").contains("forward"));
    assert_eq!(site.shell("ufw status; grep ^ENABLED /etc/ufw/ufw.conf"), "Status: inactive\nENABLED=no\n");

    assert!(site.shell("ufw --force enable; ufw status").contains("2380/tcp"), "the user can go back");
}

#[test]
fn routes_of_ufw_beside_docker_survive_the_steps_and_a_boot() {
    let site = Site::new("nft");
    Docker::V26.start(&site);
    site.shell(&format!(
        "ufw allow 2380/tcp; ufw route allow in on lan0 out on bridge0; ufw --force enable; {IMPORT}"
    ));
    run_steps(&site);
    assert!(site.passing().contains("lan > outside:80 tcp4"));

    // Docker finds forwarding switched on, and sets no policy.
    let boot = "sysctl -w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0; sysctl -p /etc/sysctl.d/60-forwarding.conf
        iptables -F ufw-before-forward; iptables -P FORWARD ACCEPT; ip6tables -F ufw6-before-forward; ip6tables -P FORWARD ACCEPT";
    assert_eq!(site.opened_by(boot), [].into());
}

#[test]
fn steps_for_nftables_keep_the_rules_of_docker() {
    let site = Site::new("nft");
    let of_docker = start(Docker::V26, &site);

    // iptables cannot print a chain with the last rule, so the import has only nft's text for Docker's rules there.
    site.shell(
        "nft 'add table inet filter; add chain inet filter input { type filter hook input priority 0; }
        add rule inet filter input tcp dport 81 drop; add rule ip filter FORWARD ct state new ip saddr { 10.9.0.1, 10.9.0.5 } drop'",
    );
    protect_without_import(&site);

    assert!(run_steps(&site).contains("systemctl disable nftables"));
    assert_eq!(listing(&site), of_docker);
}

#[test]
fn steps_for_firewalld_keep_the_rules_of_docker() {
    let site = Site::new("nft");
    let _daemon = site.firewalls.start_firewalld("<zone><port port='2380' protocol='tcp'/></zone>");
    site.shell("firewall-cmd --zone=trusted --add-interface=docker0 --add-interface=br-mail");
    let of_docker = start(Docker::V28, &site);
    protect_without_import(&site);

    assert!(run_steps(&site).contains("systemctl kill"));
    assert_eq!(listing(&site), of_docker);
}
