//! The advice for the containers of Podman and Incus beside Docker, and for direct access to those of Docker.

use appliance_tests::eventually::eventually;

use super::docker::Docker;
use super::site::{Site, between, connections};

/// Another program publishes the port 80 of the machine `dmz` as 8080.
const PUBLISH: &str = "nft 'table inet netavark { chain PREROUTING {
    type nat hook prerouting priority dstnat
    fib daddr type local tcp dport 8080 dnat ip to 10.3.0.2:80
    fib daddr type local tcp dport 8080 dnat ip6 to [fd03::2]:80
}; }'";

const VIEWS: [&str; 2] = ["status", "cluster check"];

fn protected_site(docker: Docker) -> Site {
    let site = Site::new("nft");
    docker.start(&site);
    site.shell("appliance protect --ssh-port 22 --yes --now --wait --forward open");
    site
}

#[track_caller]
fn wait_for(site: &Site, command: &str, text: &str, is_shown: bool) -> String {
    let shown = || site.shell(&format!("appliance {command} || true"));

    eventually(command, shown, |shown| shown.contains(text) == is_shown)
}

#[test]
fn advice_for_a_port_of_podman_opens_only_that_port_to_the_clients_of_the_rule() {
    let site = protected_site(Docker::V28);
    site.shell(PUBLISH);

    let rule = "allow 8080/tcp --from 10.1.0.0/24,fd01::/64";
    wait_for(&site, &format!("{rule} --dry-run"), "repeat the command with --past-docker", true);
    site.shell(&format!("appliance {rule} --wait; appliance allow 8080/tcp --on lan0 --for 1h --wait"));

    let views = [VIEWS[0], VIEWS[1], "trace 10.1.0.2 10.1.0.1:8080"];
    let beginning = "needs --past-docker: appliance ";
    let advised =
        views.map(|view| between(&wait_for(&site, view, beginning, true), beginning, "\n").to_owned());
    assert!(
        advised.iter().all(|command| *command == advised[0] && !command.contains("10.3.0.2")),
        "{advised:?}"
    );

    let expected = connections(&["outside > host:8080"], "tcp4 tcp6");
    assert_eq!(site.opened_by(&format!("appliance {} --confirm 10m --detach", advised[0])), expected);
    site.shell("appliance trial abort");
    eventually("our rules to go", || site.shell("iptables -S"), |rules| !rules.contains("APPLIANCE"));
    assert_eq!(site.opened_by(&format!("appliance {} --wait", advised[0])), expected);

    site.shell("appliance allow 8080/tcp --on lan0 --remove --wait");
    for view in views {
        wait_for(&site, view, "Docker drops", false);
    }
}

#[test]
fn advice_for_guests_of_incus_opens_only_their_way_out() {
    let site = protected_site(Docker::V26);
    site.shell(
        "ip link set lan0 name incusbr0
        ip route replace default via 10.1.0.2 dev bridge0; ip route replace default via fd01::2 dev bridge0",
    );

    let beginning = "pass Docker: appliance ";
    let traced = wait_for(&site, "trace 10.2.0.2 10.1.0.2:80", beginning, true);
    let opened = site.opened_by(&format!("appliance {} --wait", between(&traced, beginning, "\n")));

    assert_eq!(opened, connections(&["lan > outside:80", "lan > outside:81"], "tcp4 udp4 tcp6 udp6"));
}

#[test]
fn drop_of_direct_access_is_a_problem_of_the_rule_that_names_the_bridge() {
    for docker in [Docker::V28, Docker::V29WithNftables] {
        let site = protected_site(docker);
        site.shell("appliance allow 80/tcp --forward --on bridge0 --out-on docker0 --wait");

        let after_attempts = || {
            assert!(!site.passing().contains("outside > web:80 tcp4"));
            site.shell("appliance cluster check || true")
        };
        let versions = ["IPv4", "IPv6"].map(|version| format!("drops the forwarded {version} connections"));
        eventually("the problems", after_attempts, |text| versions.iter().all(|one| text.contains(one)));

        for view in [VIEWS[0], VIEWS[1], "trace 10.1.0.2 10.4.0.2:80"] {
            wait_for(&site, view, "only through a published port", true);
        }
        let opened = site.opened_by("appliance allow 8000/tcp --on bridge0 --wait");
        assert_eq!(opened, connections(&["outside > host:8000"], "tcp4 tcp6"));
    }
}
