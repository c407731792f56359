//! The iptables commands that `masquerade` and `port-forward` print on a host with Docker.

use super::docker::{Docker, RESTRICTIONS};
use super::site::{Site, between, connections};

const BEFORE_COMMANDS: &str = "also after each boot:";

/// Each rule with the paths and the protocols that its advice opens.
const RULES: [(&str, &[&str], &str); 7] = [
    ("masquerade --on lan0 --out-on bridge0", &["lan > outside:80"], "tcp4 udp4 tcp6 udp6"),
    (
        "masquerade --on lan0,dmz0 --from 10.2.0.9,10.3.0.2 --out-on bridge0",
        &["dmz > outside:80"],
        "tcp4 udp4",
    ),
    ("masquerade --from fd02::/64 --out-on bridge0", &["lan > outside:80"], "tcp6 udp6"),
    ("masquerade --on 'lan*' --out-on 'd*'", &["lan > dmz:80", "lan > dmz:81"], "tcp4 udp4 tcp6 udp6"),
    (
        "port-forward 8080/tcp --to 10.2.0.2:80",
        &["outside > host:8080", "lan > host:8080", "dmz > host:8080"],
        "tcp4",
    ),
    (
        "port-forward 8080 --to '[fd02::2]:80' --on bridge0,dmz0 --from fd03::/64",
        &["dmz > host:8080"],
        "tcp6 udp6",
    ),
    (
        "port-forward 80-81/tcp --to 10.3.0.2 --on bridge0 --masquerade",
        &["outside > host:80", "outside > host:81"],
        "tcp4",
    ),
];

fn check(docker: Docker, protection: &str) {
    let site = Site::new("nft");
    docker.start(&site);
    site.shell(&format!("{RESTRICTIONS}\n{protection}"));

    let at_first = site.passing();
    assert!(at_first.contains("outside > host:8000 tcp4") && !at_first.contains("outside > host:5432 tcp4"));

    for (rule, paths, protocols) in RULES {
        let said = site.shell(&format!("appliance {rule} --wait"));
        let commands = between(&said, BEFORE_COMMANDS, "\n");
        assert_eq!(site.opened_by(commands), connections(paths, protocols), "{rule}: {commands}");

        site.shell(&format!("appliance {rule} --remove --wait; {}", commands.replace(" -A ", " -D ")));
    }
    assert_eq!(site.passing(), at_first);
}

#[test]
fn advice_for_docker_opens_only_its_path_on_an_open_host() {
    check(Docker::V26, "");
}

#[test]
fn advice_for_docker_opens_only_its_path_on_a_protected_host() {
    check(Docker::V28, "appliance protect --yes --now --wait --allow 5432,8000 --forward closed");
}

#[test]
fn advice_for_docker_can_be_pasted_from_a_narrow_terminal() {
    let site = Site::new("nft");
    Docker::V26.start(&site);
    site.shell(&format!("{RESTRICTIONS}; appliance protect --yes --now --wait"));

    let (rule, paths, protocols) = RULES[0];
    let shown = site.shell(&format!(
        "TERM=xterm NO_COLOR=1 script -qec 'stty cols 60; \"$BINARY\" {rule} --wait' /dev/null"
    ));

    // As in a shell, a line break ends the commands unless a backslash precedes it.
    let joined = shown.replace("\\\r\n", "");
    let commands = between(&joined, "boot:\r\n", "\r\n");
    assert_eq!(site.opened_by(commands), connections(paths, protocols), "{shown}");
}
