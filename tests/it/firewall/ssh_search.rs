//! The search for the SSH server, by a node that cannot see which process has a socket.

use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::{fs, thread};

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::Node;
use appliance_tests::packets::{self, Listeners};
use tempfile::TempDir;

use super::fleet::cluster;
use super::{assert_has, change, ctl};

/// Restarts a node with this text as its `sshd_config`.
pub(crate) fn configure_sshd(node: &mut Node, text: &str) -> TempDir {
    let etc = tempfile::tempdir().expect("a directory");
    fs::create_dir(etc.path().join("ssh")).expect("a directory");
    fs::write(etc.path().join("ssh/sshd_config"), text).expect("written");
    let script = r#"cp /etc/protocols /etc/services "$0"; mount --bind "$0" /etc && exec "$@""#;
    node.stop();
    node.set_wrapper(&["unshare", "--mount", "sh", "-c", script, &etc.path().display().to_string()]);
    node.run();
    etc
}

fn listen(host: &Host, port: u16) -> TcpListener {
    host.namespace.inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).expect("a port")
}

/// Greets each client as an SSH server does. With a `target`, it first connects to port 22 there, as a proxy does.
fn greet(host: &Host, port: u16, target: Option<Ipv4Addr>) {
    let server = listen(host, port);
    let serve = move || {
        let mut forwarded = Vec::new();
        for mut client in server.incoming().flatten() {
            if let Some(target) = target {
                forwarded.push(TcpStream::connect((target, 22)).expect("a connection"));
            }
            let _ = client.write_all(b"SSH-2.0-test\r\n");
        }
    };
    host.namespace.inside(|| thread::spawn(serve));
}

/// The SSH ports in the preview of `protect`.
fn found(node: &Node) -> String {
    let preview = ctl(node, "protect --dry-run").success();
    preview
        .lines()
        .find_map(|line| line.trim().strip_prefix("SSH stays open at: "))
        .expect(&preview)
        .to_owned()
}

#[test]
fn no_other_listener_is_tried_while_port_22_or_a_configured_port_listens() {
    for (port, settings) in [(22, ""), (2022, "Port 2022")] {
        let lan = Lan::new();
        let host = lan.host(2);
        let mut node = Node::start(&host, "h1");
        let _settings = configure_sshd(&mut node, settings);
        // The server does not greet, like one that refuses loopback.
        let (_server, service) = (listen(&host, port), listen(&host, 7000));
        greet(&host, 2201, None);
        assert_eq!(found(&node), format!("{port}/tcp"));
        service.set_nonblocking(true).expect("a socket");
        assert_eq!(service.accept().expect_err("no client").kind(), ErrorKind::WouldBlock);
    }
}

#[test]
fn unknown_server_is_found_by_its_greeting_and_a_proxy_is_not() {
    let lan = Lan::new();
    let (host, other) = (lan.host(2), lan.host(3));
    let _target = listen(&other, 22);
    greet(&host, 2222, None);
    greet(&host, 2201, Some(other.ipv4));
    assert_eq!(found(&Node::start(&host, "h1")), "2222/tcp");
}

#[test]
fn server_that_starts_after_a_join_is_opened_unless_an_operator_has_named_the_ports() {
    let mut cluster = cluster(1);
    let outsider = cluster.network.host(9);
    let reaches = |host: &Host, port| packets::open(&outsider.namespace, host.ipv4.into(), port).is_ok();
    let token = cluster.token(0, &["--label", "role=edge", "--restricted", "--uses", "2"]);
    let (named, late) = (cluster.add_host(), cluster.add_host());
    for number in [named, late] {
        cluster.begin_join_with(number, 0, &token);
        let status = || ctl(&cluster.nodes[number], "status").out;
        eventually("the protection", status, |status| status.contains("is protected"));
    }
    change(&cluster.nodes[0], "protect h2 --ssh-port 2022 --yes");
    let _service = Listeners::new(&cluster.hosts[late].namespace, &[5432]);
    greet(&cluster.hosts[named], 2222, None);
    for port in [2222, 2223] {
        greet(&cluster.hosts[late], port, None);
        eventually_true("SSH to open", || reaches(&cluster.hosts[late], port));
    }
    assert!(!reaches(&cluster.hosts[late], 5432));
    assert!(!reaches(&cluster.hosts[named], 2222));
    assert_has(&ctl(&cluster.nodes[0], "history").success(), &["has found its SSH server"]);
}
