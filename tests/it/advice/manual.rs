//! The commands for installation and removal, from the scripts of the packages and from those parts of the manual that `docs::` skips.

use std::fs;

use appliance_tests::tree::root;

use super::site::{Connections, Site, between};

const INSTALLATION: &str = "docs/start/installation.md";

/// The lines of a page that begin with this text, without a prompt.
fn commands_in(page: &str, beginning: &str) -> String {
    let text = fs::read_to_string(root().join(page)).expect("a page");
    let lines = text.lines().map(|line| line.trim_start_matches([' ', '#']));

    let commands = Vec::from_iter(lines.filter(|line| line.starts_with(beginning)));
    assert!(!commands.is_empty(), "{page} has no {beginning}");
    commands.join("\n")
}

fn is_all_at(connections: &Connections, server: &str) -> bool {
    !connections.is_empty() && connections.iter().all(|connection| connection.contains(server))
}

#[test]
fn commands_for_firewalld_open_only_the_ports_of_the_cluster() {
    let site = Site::new("nft");
    let _daemon = site.firewalls.start_firewalld("<zone/>");
    site.shell("iptables -A INPUT -i dmz0 -j DROP");

    let opened = site.opened_by(&commands_in(INSTALLATION, "firewall-cmd "));
    assert!(is_all_at(&opened, "> host:2380 tcp"), "{opened:?}");
    assert!(!opened.contains("dmz > host:2380 tcp4"), "the rules of iptables are gone");
}

#[test]
fn removal_of_the_tables_of_felix_opens_nothing() {
    let site = Site::new("nft");
    site.shell("appliance protect --yes --now --wait; nft 'add table ip calico; add table ip6 calico'");

    assert_eq!(site.opened_by(&commands_in("docs/yaml/calico.md", "nft delete ")), [].into());
}

#[test]
fn removal_of_our_table_leaves_no_router_and_the_saved_ruleset_closes_the_host_again() {
    let mut site = Site::new("nft");
    site.shell("appliance protect --yes --now --wait");
    let protected = site.passing();
    site.shell("appliance masquerade --on lan0 --out-on bridge0 --wait");
    site.node.stop();

    // The rest of the advice deletes files.
    let said = site.shell("mkdir -p /run/systemd/system; cd \"$SOURCE\"; sh images/rpm/postun 0");
    site.shell(between(&said, "To delete policy and data: ", "; rm -rf"));
    let opened = &site.passing() - &protected;
    assert!(is_all_at(&opened, "> host:"), "{opened:?}");

    let load = commands_in(INSTALLATION, "cat /var/lib/appliance/");
    site.shell(&load.replace("/var/lib/appliance", &site.node.data_dir().to_string_lossy()));
    assert!(site.passing().is_subset(&protected));
}
