//! A complete switch from each firewall. `APPLIANCE_CONFIGURATIONS` sets the number of random ones for each tool.

use appliance_tests::rng::{Rng, seed};

use super::generate;
use super::probes::{Probe, Service};
use super::router::Router;
use crate::firewall::assert_has;

const CONFIGURATIONS: u64 = 3;

const BACKENDS: [&str; 3] = ["nft", "nft", "legacy"];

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
-A POSTROUTING -s 10.7.0.0/24 -j SNAT --to-source 172.17.0.1 --random
COMMIT
END
";

fn switch_random(generate: fn(&mut Rng) -> String, backends: &[&str], sources: &[&str]) {
    let (first, count) = (
        seed(),
        std::env::var("APPLIANCE_CONFIGURATIONS")
            .map_or(CONFIGURATIONS, |text| text.parse().expect("a number")),
    );
    for seed in first..first + count {
        let mut rng = Rng::new(seed);
        let script = generate(&mut rng);
        println!("APPLIANCE_SEED={seed} APPLIANCE_CONFIGURATIONS=1\n{script}");
        let router = Router::new(rng.choose::<&str>(backends));
        let _ = router
            .shell(&format!(
                "{script}\niptables-save -c >/run/rules.v4 || true; ip6tables-save >/run/rules.v6"
            ))
            .success();
        router.switch(rng.choose::<&str>(sources));
    }
}

#[test]
fn random_rules_of_ufw_keep_their_verdicts() {
    switch_random(generate::ufw, &BACKENDS, &["", "-f /etc/ufw/user.rules"]);
}

#[test]
fn random_rules_of_iptables_keep_their_verdicts() {
    switch_random(generate::iptables, &BACKENDS, &["", "-f /run/rules.v4"]);
}

#[test]
fn random_tables_of_both_iptables_and_nft_keep_their_verdicts() {
    switch_random(generate::iptables_and_nft, &["nft"], &[""]);
}

#[test]
fn native_rules_beside_ufw_and_containers_keep_their_sets() {
    let router = Router::new("nft");
    let native = "nft 'add chain ip filter mine; insert rule ip filter INPUT jump mine
        add rule ip filter mine ct state new ip saddr { 172.17.5.7, 172.17.5.8 } tcp dport 7002 meta mark set 1 accept
        add rule ip nat POSTROUTING ip saddr { 10.8.0.1, 10.8.0.5 } masquerade'";
    let _ = router
        .shell(&format!("ufw limit 7009/tcp; ufw allow ssh; ufw --force enable\n{NEIGHBOURS}{native}"))
        .success();

    let output = router.switch("");
    assert!(output.contains("allow 7002/tcp --from 172.17.5.7,172.17.5.8"), "{output}");

    let saved = router
        .shell("unshare --net sh -ec 'nft -f /etc/appliance-import/nat.nft; nft list ruleset'")
        .success();
    assert!(saved.contains("10.8.0.5") && !saved.contains("dnat"), "{saved}");
}

#[test]
fn steps_remove_rules_that_iptables_cannot_find_by_their_text() {
    for backend in ["nft", "legacy"] {
        let router = Router::new(backend);
        let script = "iptables -A INPUT -p tcp --dport 7009 -m recent --set
            iptables -A INPUT -p tcp --dport 7009 -m recent --update --seconds 9 --hitcount 4 -j DROP
            iptables -A INPUT -p tcp --dport 7003 -m connlimit --connlimit-above 3 -m comment --comment 'a/b [c] $*' -j DROP
            iptables -A INPUT -p tcp --dport 7003 -j DROP";
        let _ = router.shell(script).success();

        let output = router.switch("");
        assert!(output.trim_end().ends_with("no other firewall is in force."), "{output}");
    }
}

#[test]
fn zones_of_firewalld_become_commands_that_can_be_removed() {
    let router = Router::new("nft");
    let stock = "<zone><service name='ssh'/><service name='dhcpv6-client'/><service name='cockpit'/><forward/></zone>";
    let _daemon = router.firewalls.start_firewalld(stock);
    let commands = || router.shell("appliance import --commands --ssh-port 22 | grep -v '^#'").success();

    let _ = router.shell("firewall-cmd --add-interface=eth0").success();
    assert_eq!(
        commands(),
        "protect h1 --outgoing open --forward closed\nallow 9090/tcp --to h1 --comment cockpit\nallow any --forward --out-on eth0 --at h1\n"
    );

    let zones =
        "ip link add docker0 type bridge; ip address add 10.88.0.1/16 dev docker0; ip link set docker0 up
        firewall-cmd --zone=trusted --add-interface=docker0; firewall-cmd --add-port=7001/tcp
        firewall-cmd --zone=internal --add-interface=eth1; firewall-cmd --zone=internal --add-port=7002/udp
        firewall-cmd --zone=work --add-source=172.17.5.0/25";
    let _ = router.shell(zones).success();
    assert!(router.shell("appliance import --dry-run").success().contains("deny 7001/tcp"));
    let _ = router.shell("firewall-cmd --zone=work --remove-source=172.17.5.0/25").success();

    let rules = commands();
    assert!(!rules.contains("--ssh-on") && !rules.contains("22/tcp"), "{rules}");
    router.switch("");
    for rule in rules.lines().skip(1) {
        assert_has(&router.shell(&format!("appliance {rule} --remove")).success(), &["Removed the rule"]);
    }
    assert!(
        !router.shell("appliance export | grep -v -e '^#' -e '^protect' || true").success().contains("--")
    );
}

#[test]
fn address_that_ufw_denies_is_explained_and_causes_no_warnings() {
    let router = Router::new("nft");
    let _ =
        router.shell("ufw deny from 172.17.5.7; ufw allow ssh; ufw allow 7001; ufw --force enable").success();

    let output = router.switch("");
    assert!(
        output.contains("open to everybody except 172.17.5.7") && output.contains("block 172.17.5.7"),
        "{output}"
    );
    assert_eq!(router.shell("appliance allow 7002").err, "");
    assert!(router.shell("appliance allow 7003 --from 172.17.5.0/24").err.contains("wins over this rule"));
}

#[test]
fn ufw_ends_and_containers_bans_and_nat_go_on() {
    let router = Router::new("nft");
    let commands = "ufw allow ssh; ufw allow 7001 comment 'Zürich'; ufw allow in on eth1; ufw limit 7009/tcp; ufw route allow in on eth1
        ufw --force enable; sed -i s/^MANAGE_BUILTINS=no/MANAGE_BUILTINS=yes/ /etc/default/ufw";
    let _ = router.shell(&format!("{commands}\n{NEIGHBOURS}")).success();
    assert_has(&router.shell("appliance status").success(), &["Other firewall: ufw"]);
    assert!(router.shell("appliance allow 80 --dry-run").err.contains("another firewall on h1"));
    let _ = router.shell("appliance protect --yes --now --wait --forward open").success();
    assert!(router.shell("appliance import --steps").failure().contains("would open this host"));
    let _ = router.shell("appliance unprotect --wait").success();

    let output = router.switch("");
    assert_has(&output, &["7003/tcp is published", "--limit 6/30s"]);
    // The plan can name the banned address as a client that loses access.
    let (imported, _plan) = output.split_once("after this change:").expect(&output);
    assert!(!imported.contains("172.17.5.200"), "{output}");
    let status = router.shell("appliance status -o wide").success();
    assert!(status.contains("# Zürich") && !status.contains("Other firewall"), "{status}");
    let saved = router
        .shell("unshare --net sh -ec 'iptables-restore --noflush /etc/appliance-import/nat.*; iptables-save'")
        .success();
    assert!(saved.contains("SNAT") && !saved.contains("DOCKER"), "{saved}");

    // Otherwise the old rule would apply again when the user removes its command.
    let in_kernel = router.shell("iptables-save -t nat").success();
    assert!(output.contains("masquerade --") && !in_kernel.contains("MASQUERADE"), "{in_kernel}");
    assert!(in_kernel.contains("SNAT") && in_kernel.contains("DOCKER"), "{in_kernel}");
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

#[test]
fn import_opens_nothing_that_protect_has_closed() {
    let router = Router::new("nft");
    let protect = "appliance protect --yes --now --wait --ssh-port 22 --ssh-from 172.17.5.0/25 --outgoing closed --forward guests";
    let _ = router.shell(protect).success();
    let before = router.passing();

    // The other firewall has no rules for IPv6, admits everybody to SSH, and leaves outgoing and forwarded connections open.
    let script = format!(
        "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -A INPUT -p icmp -j ACCEPT; iptables -A INPUT -p tcp -m multiport --dports 22,7002 -j ACCEPT; iptables -P INPUT DROP
        {NEIGHBOURS}
        iptables -t nat -F POSTROUTING
        appliance import --yes --now --wait --ssh-port 22; appliance import --yes --now --wait --ssh-port 22
        iptables -P INPUT ACCEPT"
    );
    let output = router.shell(&script).success();

    let opened = &router.passing() - &before;
    let is_named = |(client, _, service): &Probe| client.is_ipv4() && *service == Service::Tcp(7002);
    assert!(!opened.is_empty() && opened.iter().all(is_named), "{opened:?}\n{output}");
    assert!(
        output.contains("--ssh-from 172.17.5.0/25 --ssh-on any --outgoing closed --forward guests"),
        "{output}"
    );
}
