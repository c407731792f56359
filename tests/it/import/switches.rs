//! A complete switch from each firewall. `APPLIANCE_CONFIGURATIONS` sets the number of random ones for each tool.

use appliance_tests::rng::{Rng, seed};

use super::generate;
use super::router::Router;

const CONFIGURATIONS: u64 = 3;

/// The chains of Docker for a container at eth1, one of fail2ban, and NAT of the user.
const NEIGHBOURS: &str = "iptables-restore --noflush <<END
*filter
:DOCKER -
:f2b-sshd -
-I INPUT -p tcp --dport 22 -j f2b-sshd
-A f2b-sshd -s 172.17.5.200 -j REJECT
-I FORWARD -m conntrack --ctstate DNAT -j DOCKER
-A DOCKER -d 198.51.100.2 ! -i eth1 -o eth1 -p tcp --dport 7001 -j ACCEPT
COMMIT
*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A DOCKER ! -i eth1 -p tcp --dport 7003 -j DNAT --to-destination 198.51.100.2:7001
-A POSTROUTING -s 198.51.100.2 -o eth0 -j MASQUERADE
COMMIT
END
";

fn switch_random(generate: fn(&mut Rng) -> String, sources: &[&str]) {
    let (first, count) = (
        seed(),
        std::env::var("APPLIANCE_CONFIGURATIONS")
            .map_or(CONFIGURATIONS, |text| text.parse().expect("a number")),
    );
    for seed in first..first + count {
        let mut rng = Rng::new(seed);
        let script = generate(&mut rng);
        println!("APPLIANCE_SEED={seed} APPLIANCE_CONFIGURATIONS=1\n{script}");
        let router = Router::new(if rng.percent(30) { "legacy" } else { "nft" });
        let _ = router
            .shell(&format!("{script}\niptables-save -c >/run/rules.v4; ip6tables-save >/run/rules.v6"))
            .success();
        router.switch(rng.choose::<&str>(sources));
    }
}

#[test]
fn random_rules_of_ufw_keep_their_verdicts() {
    switch_random(generate::ufw, &["", "-f /etc/ufw/user.rules"]);
}

#[test]
fn random_rules_of_iptables_keep_their_verdicts() {
    switch_random(generate::iptables, &["", "-f /run/rules.v4"]);
}

#[test]
fn ufw_ends_and_containers_bans_and_nat_go_on() {
    let router = Router::new("nft");
    let commands = "ufw allow ssh; ufw allow 7001 comment 'Zürich'; ufw allow in on eth1; ufw limit 7009/tcp; ufw route allow in on eth1
        ufw --force enable; sed -i s/^MANAGE_BUILTINS=no/MANAGE_BUILTINS=yes/ /etc/default/ufw";
    let _ = router.shell(&format!("{commands}\n{NEIGHBOURS}")).success();
    assert!(router.shell("appliance status").success().contains("Other firewall:    ufw"));
    assert!(router.shell("appliance allow 80 --dry-run").err.contains("another firewall on h1"));
    let _ = router.shell("appliance protect --yes --now --wait").success();
    assert!(router.shell("appliance import --steps").failure().contains("would open this host"));
    let _ = router.shell("appliance unprotect --wait").success();

    let output = router.switch("");
    assert!(
        output.contains("7003/tcp is published")
            && output.contains("--limit 6/30s")
            && !output.contains("172.17.5.200"),
        "{output}"
    );
    let status = router.shell("appliance status -o wide").success();
    assert!(status.contains("# Zürich") && !status.contains("Other firewall"), "{status}");
    let saved = router
        .shell("unshare --net sh -ec 'iptables-restore --noflush /etc/appliance-import/nat.*; iptables-save'")
        .success();
    assert!(saved.contains("MASQUERADE") && !saved.contains("DOCKER"), "{saved}");
}

#[test]
fn nftables_beside_iptables_and_ipset() {
    let router = Router::new("nft");
    let script = "nft -f $DATA/nftables.conf; ipset create bad hash:net; ipset add bad 172.17.5.128/25
        iptables -A INPUT -p udp -m set --match-set bad src -j DROP";
    let _ = router.shell(script).success();
    let output = router.switch("");
    assert!(output.contains("h1-bad"), "{output}");
}

#[test]
fn file_of_nftables_is_never_loaded_into_the_host() {
    let router = Router::new("nft");
    let _ = router.shell("nft add table mine; appliance import -f $DATA/nftables.conf --dry-run").success();
    let tables = router.shell("nft list tables").success();
    assert!(tables.contains("mine") && !tables.contains("filter"), "{tables}");
    let _ = router.shell("nft -f $DATA/nftables.conf").success();
    let output = router.switch("-f $DATA/nftables.conf");
    assert!(output.contains("--from h1-office --to h1 --comment printers"), "{output}");
}

#[test]
fn firewalld_ends_without_a_flush() {
    for source in ["", "-f $DATA/zone.xml"] {
        let router = Router::new("nft");
        let _daemon = router.firewalls.start_firewalld(include_str!("../../data/import/zone.xml"));
        let _ = router.shell("iptables -N f2b-sshd; iptables -A f2b-sshd -s 172.17.0.2 -p udp -j DROP; iptables -A INPUT -j f2b-sshd").success();
        if source.is_empty() {
            let _ = router
                .shell("firewall-cmd --zone=trusted --add-interface=eth1; firewall-cmd --add-masquerade")
                .success();
        }
        router.switch(source);
    }
}
