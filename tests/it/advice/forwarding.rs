//! Advice that lets the kernel forward more than one rule needs, and therefore begins with closed forwarding.

use super::site::{Site, between, connections};

const FIRST_STEP: &str = "Before you switch forwarding on, run `";

const LAN_TO_OUTSIDE: [&str; 2] = ["lan > outside:80", "lan > outside:81"];

/// Runs a command, and the first step of its advice. The command must not ask for that step again. Returns the advice.
fn follow_first_step(site: &Site, command: &str) -> String {
    let advice = site.shell(command);
    site.shell(&format!("{} --yes --wait", between(&advice, FIRST_STEP, "`")));

    assert!(!site.shell(command).contains(FIRST_STEP));
    advice
}

#[test]
fn settings_for_ipv6_open_only_the_path_of_nat() {
    let site = Site::new("nft");
    let masquerade = "appliance masquerade --on lan0 --out-on bridge0 --wait";

    for command in [masquerade, "appliance status"] {
        let advice = follow_first_step(&site, command);
        let settings = between(&advice, "until you set ", " for each")
            .replace(", and", "")
            .replace("INTERFACE", "bridge0");
        assert_eq!(site.opened_by(&format!("sysctl {settings}")), connections(&LAN_TO_OUTSIDE, "tcp6 udp6"));

        site.shell("sysctl net.ipv6.conf.all.forwarding=0; appliance protect --forward open --yes --wait");
    }
}

#[test]
fn setting_for_a_forward_rule_opens_only_its_path() {
    let site = Site::new("nft");

    for (client, protocol) in [("10.2.0.2", "tcp4"), ("fd02::2", "tcp6")] {
        let advice = follow_first_step(
            &site,
            &format!("appliance allow 80/tcp --forward --from {client} --out-on bridge0 --wait"),
        );

        let command = between(&advice, "To switch forwarding on: ", "\n");
        assert_eq!(site.opened_by(command), connections(&["lan > outside:80"], protocol));

        site.shell("appliance protect --forward open --yes --wait");
    }
}

#[test]
fn open_network_of_libvirt_has_only_the_forwarded_port() {
    let site = Site::new("nft");
    site.shell(
        "ip link set lan0 down; ip link set lan0 name virbr0 up; sysctl net.ipv4.ip_forward=1
        iptables -N LIBVIRT_FWI; iptables -A FORWARD -j LIBVIRT_FWI; iptables -A LIBVIRT_FWI -o virbr0 -j REJECT",
    );
    let advice =
        follow_first_step(&site, "appliance port-forward 8080/tcp --to 10.2.0.2:80 --on bridge0 --wait");
    assert!(advice.contains("<forward mode='open'/>"), "{advice}");

    // In that mode, libvirt writes no rules.
    assert_eq!(site.opened_by("iptables -F LIBVIRT_FWI"), connections(&["outside > host:8080"], "tcp4"));
}
