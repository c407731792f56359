//! The way of the manual with apt and curl: observe, suggest, enforce.

use std::fs;
use std::process::Stdio;

use appliance_tests::ctl;
use appliance_tests::dns::Internet;
use appliance_tests::eventually::{TIMEOUT, eventually, eventually_true};
use appliance_tests::packets;
use appliance_tests::process::KillOnDrop;

use crate::firewall::assert_has;

/// Runs a program on the host, without the proxy of this machine. Returns whether it has succeeded.
fn succeeds(internet: &Internet, line: &str) -> bool {
    let mut command = internet.files.command(&internet.h1.namespace, "env");
    ctl::run(command.args(["-i", "PATH=/usr/bin:/bin"]).args(line.split(' ')), "").code == 0
}

fn curl(internet: &Internet, name: &str) -> bool {
    curl_within(internet, name, TIMEOUT.as_secs())
}

/// A denied connection needs the whole time limit, so this one is short.
fn is_curl_denied(internet: &Internet, name: &str) -> bool {
    !curl_within(internet, name, 3)
}

fn curl_within(internet: &Internet, name: &str, seconds: u64) -> bool {
    succeeds(
        internet,
        &format!("curl -q --fail --silent --connect-timeout {seconds} http://{name}:8080/Packages"),
    )
}

fn apt(internet: &Internet) -> bool {
    succeeds(internet, "APT_CONFIG=/run/apt/apt.conf apt-get update --error-on=any")
}

/// The row of `drops` or `flows` that has this name in the column TO.
fn row_to<'a>(table: &'a str, name: &str) -> Option<&'a str> {
    table.lines().find(|line| line.split_whitespace().nth(1) == Some(name))
}

#[test]
fn suggested_rules_keep_apt_and_curl_working_while_the_addresses_rotate() {
    let mut internet = Internet::prepare();
    internet.files.write("www/Packages", "Package: hello\nVersion: 1\nArchitecture: all\n");
    internet.files.write("run/apt/sources.list", "deb [trusted=yes] http://deb.example.org:8080/ ./\n");
    let settings =
        r#"Dir::Etc "/run/apt"; Dir::State "/run/apt"; Dir::Cache "/run/apt"; APT::Sandbox::User "root";"#;
    internet.files.write("run/apt/apt.conf", settings);
    fs::create_dir_all(internet.files.path("run/apt/lists/partial")).expect("create a folder");
    let mut server = internet.x.namespace.command("python3");
    server.args(["-m", "http.server", "--bind", "::", "8080"]).current_dir(internet.files.path("www"));
    let _server =
        KillOnDrop(server.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start the server"));
    eventually_true("the server to answer", || curl(&internet, "api.example.com"));
    let _ = internet.h1.namespace.shell("conntrack -F");

    internet.start();
    internet.change("protect --yes --now --outgoing observe --ssh-port 22");
    assert_has(&internet.ctl("status").success(), &["Outgoing: open, observed"]);
    assert!(!internet.h1.namespace.shell("nft list table inet appliance").contains("dns/hold"));

    // The recorder assigns new connections to the earlier policy until it has noticed the change. A query makes it notice.
    let _ = internet.ctl("flows").success();
    for _ in 0..3 {
        assert!(apt(&internet) && curl(&internet, "api.example.com"));
    }
    let drops = || internet.ctl("drops").success();
    let drops = eventually("both names", drops, |out| {
        row_to(out, "deb.example.org").is_some() && row_to(out, "api.example.com").is_some()
    });
    assert_has(&drops, &["appliance allow 8080/tcp --out --from h1 --to deb.example.org"]);
    let commands = internet.ctl("suggest --commands").success();
    let lines: Vec<&str> = commands.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(lines, ["allow 8080/tcp --out --from h1 --to api.example.com,deb.example.org"], "{commands}");

    // Incoming connections stay closed.
    assert!(!packets::tcp(&internet.x.namespace, internet.h1.ipv4.into(), 443));

    // The names are saved with the other records.
    internet.node.stop();
    internet.node.run();
    internet.node.wait_enforced();
    assert_has(&internet.change("suggest --enforce --confirm 5m --detach --at-console"), &lines);
    internet.change("trial confirm --at-console");
    assert_has(&internet.ctl("export").success(), &["protect h1 --outgoing closed", lines[0]]);
    for _ in 0..3 {
        assert!(apt(&internet) && curl(&internet, "api.example.com"));
    }
    assert!(is_curl_denied(&internet, "other.example.com") && is_curl_denied(&internet, "198.19.0.1"));
    let denied = || internet.ctl("drops --verdict deny").success();
    let denied = eventually("the denied name", denied, |out| row_to(out, "other.example.com").is_some());
    assert!(!denied.contains("deb.example.org") && !denied.contains("api.example.com"), "{denied}");
    let flows = internet.ctl("flows --verdict allow").success();
    assert_has(row_to(&flows, "deb.example.org").expect(&flows), &[lines[0]]);
}
