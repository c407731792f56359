//! What the node says about the forward policies of other tables before the first packet, and what packets then do.

use appliance_tests::eventually::eventually;

use super::docker::Docker;
use super::site::{Site, between};

/// A rule of ours, and one of its connections that needs no NAT to pass.
type Probe = (&'static str, &'static str);

const MASQUERADE: Probe = ("masquerade --from 10.2.0.0/24 --out-on bridge0", "lan > outside:80 tcp4");
const MASQUERADE_IPV6: Probe = ("masquerade --from fd02::/64 --out-on bridge0", "lan > outside:80 tcp6");
const FROM_LAN: Probe = ("allow 80/tcp --forward --on lan0 --to 10.1.0.0/24", "lan > outside:80 tcp4");
const FROM_CONTAINER: Probe = ("allow any --forward --on br-mail", "mail > outside:80 tcp6");

const REPLIES: &str = "-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";

/// The rules that an administrator adds to those of Docker, and whether they let the LAN out with IPv4.
const IPTABLES: [(&[&str], bool); 9] = [
    (&["-I DOCKER-USER -i lan0 -j ACCEPT", "-I DOCKER-USER -o lan0 -j ACCEPT"], true),
    (&["-I DOCKER-USER -i lan0 -j ACCEPT"], false),
    (&["-A FORWARD -i lan+ ! -o dmz0 -m state --state NEW -j ACCEPT", REPLIES], true),
    (&["-A FORWARD -m mark --mark 0 -j ACCEPT"], true),
    (&["-A FORWARD -s 10.3.0.0/24 -j ACCEPT", "-A FORWARD -p icmp -j ACCEPT", REPLIES], false),
    (&["-A FORWARD -m conntrack --ctstate DNAT -o bridge0 -j ACCEPT", REPLIES], false),
    (&["-A FORWARD -m conntrack --ctorigdstport 70:90 -j ACCEPT"], true),
    (&["-A DOCKER-USER -j RETURN", "-A DOCKER-USER -j ACCEPT"], false),
    (&["-A FORWARD -p tcp --syn -j TCPMSS --clamp-mss-to-pmtu", "-A FORWARD -j REJECT"], false),
];

/// The same for the rules of a chain in nftables, and for both IP versions.
const NFT: [(&str, [bool; 2]); 5] = [
    ("ct state established,related accept", [false, false]),
    ("ct state { established, related } accept; oif bridge0 meta nfproto ipv6 accept", [false, true]),
    ("ct state established accept; ip saddr 10.2.0.0/24 oifname != dmz0 accept", [true, false]),
    ("ct state new accept", [false, false]),
    ("iifname vmap { lan0 : accept, bridge0 : accept }", [true, true]),
];

/// Each connection must have the expected fate, and its command must warn exactly if the connection fails.
#[track_caller]
fn check(site: &Site, warning: &str, expected: &[(Probe, bool)]) {
    let passing = site.passing();
    for ((command, connection), passes) in expected {
        let said = site.shell(&format!("appliance {command} --dry-run"));
        let rules = || site.shell("nft list ruleset");

        assert_eq!(passing.contains(*connection), *passes, "{connection}\n{}", rules());
        assert_eq!(said.contains(warning), !passes, "{command}: {said}\n{}", rules());
    }
}

#[test]
fn each_version_of_docker_is_understood() {
    let site = Site::new("nft");
    for docker in [Docker::V26, Docker::V28, Docker::V29, Docker::V29WithNftables] {
        site.shell("nft flush ruleset");
        docker.start(&site);

        let is_open = matches!(docker, Docker::V29WithNftables);
        let others = [MASQUERADE, MASQUERADE_IPV6, FROM_LAN].map(|probe| (probe, is_open));
        check(&site, "Docker", &[&others[..], &[(FROM_CONTAINER, true)]].concat());

        let status = site.shell("appliance status");
        assert!(
            between(&status, "5432/tcp", "\n").contains("(published)") && !status.contains("Other firewall"),
            "{docker:?}: {status}"
        );
    }
}

#[test]
fn accepting_rules_of_an_administrator_count() {
    let site = Site::new("nft");
    Docker::V29.start(&site);
    site.shell("iptables-save -t filter >/run/of-docker");

    for (rules, passes) in IPTABLES {
        site.shell(&format!("iptables-restore </run/of-docker; iptables {}", rules.join("; iptables ")));
        check(&site, "Docker", &[(MASQUERADE, passes), (FROM_LAN, passes), (MASQUERADE_IPV6, false)]);
    }
}

#[test]
fn policy_of_any_table_is_found_for_each_ip_version() {
    let site = Site::new("nft");
    site.shell("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");

    for (rules, [ipv4, ipv6]) in NFT {
        let chain = format!("chain routed {{ type filter hook forward priority 5; policy drop; {rules}; }}");
        site.shell(&format!("nft flush ruleset; nft 'table inet guard {{ {chain}; }}'"));
        check(&site, "inet guard routed", &[(MASQUERADE, ipv4), (MASQUERADE_IPV6, ipv6)]);
    }
}

#[test]
fn later_policy_is_shown_without_a_packet_until_a_consent_covers_the_rule() {
    let site = Site::new("nft");
    site.shell("appliance protect --ssh-port 22 --yes --now --wait --forward closed");
    site.shell("appliance allow 80/tcp --forward --on lan0 --out-on bridge0 --wait");
    let expect_docker = |is_named: bool| {
        for command in ["status", "trace 10.2.0.2 10.1.0.2:80", "cluster check"] {
            let shown = || site.at_terminal(&format!("{command} || true"));
            eventually(command, shown, |text| text.contains("Docker") == is_named);
        }
    };

    Docker::V28.start(&site);
    expect_docker(true);

    site.shell("appliance masquerade --on lan0 --out-on bridge0 --past-docker --wait");
    expect_docker(false);
    assert!(site.passing().contains("lan > outside:80 tcp4"));
}
