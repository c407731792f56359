//! `import` says how to close the ports that Docker publishes past the rules of ufw.

use super::docker::Docker;
use super::site::{Connections, Site, between, connections};

#[test]
fn commands_of_import_close_the_ports_that_ufw_denies_without_effect() {
    let site = Site::new("nft");
    Docker::V26.start(&site);
    site.shell("ufw allow 2380/tcp; ufw deny 5432; ufw allow from 10.2.0.2 to any port 8000 proto tcp; ufw --force enable");
    let published = || {
        let is_published = |name: &String| name.contains("host:5432 tcp") || name.contains("host:8000 tcp");
        Connections::from_iter(site.passing().into_iter().filter(is_published))
    };

    let printed = site.shell("appliance import --yes --now --wait --ssh-port 22");
    let from_outside = connections(&["outside > host:5432", "outside > host:8000"], "tcp4 tcp6");
    assert!(published().is_superset(&from_outside), "the import closes nothing without consent");

    for warning in printed.lines().filter(|line| line.contains("Docker publishes it")) {
        for command in between(warning, "To close it after the import: ", "\n").split("; ") {
            site.shell(&format!("{command} --wait"));
        }
    }
    assert_eq!(published(), connections(&["lan > host:8000"], "tcp4"), "{printed}");
}

#[test]
fn second_import_closes_the_port_that_the_first_has_opened() {
    let site = Site::new("nft");
    Docker::V26.start(&site);
    site.shell("ufw allow 2380/tcp; ufw deny 5432; ufw allow 8000/tcp; ufw --force enable");
    let is_open =
        |port: &str| site.passing().iter().any(|name| name.contains(&format!("outside > host:{port} tcp")));

    site.shell("appliance import --yes --now --wait --ssh-port 22");
    assert!(is_open("5432"));

    // The command discards what was typed before a question, so the answer is repeated.
    let import = r#""$BINARY" import --now --wait --ssh-port 22"#;
    let shown = site
        .shell(&format!("while echo y; do sleep 0.2; done | TERM=xterm script -qec '{import}' /dev/null"));
    assert!(!is_open("5432") && is_open("8000"), "{shown}");
}
