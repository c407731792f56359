//! The search for the SSH server, and the open port that follows it, on a node that cannot see which process has a socket.

use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Child;
use std::time::Duration;
use std::{fs, thread};

use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::node::{Node, assert_start_fails};
use appliance_tests::packets;
use tempfile::TempDir;

use super::fleet::cluster;
use super::{assert_has, change, ctl};

/// The time in which a host finds a move of its SSH server, and the leader applies it.
const SEARCHES: Duration = Duration::from_secs(8);

/// The greeting of an SSH server.
const SSH: &str = "SSH-2.0-test\r\n";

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
    let unchanged = preview.lines().find_map(|line| line.trim().strip_prefix("Unchanged: ")).expect(&preview);
    Vec::from_iter(unchanged.split(", ").filter_map(|service| service.strip_suffix(" (SSH)"))).join(", ")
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

/// A program that listens on a port and greets each client, until it is dropped.
struct Server(Child);

impl Server {
    fn start(host: &Host, port: u16, user: u32, greeting: &str) -> Server {
        let script = "import os, socket, sys
os.setuid(int(sys.argv[2]))
server = socket.create_server(('', int(sys.argv[1])))
while True:
    with server.accept()[0] as client:
        try: client.sendall(sys.argv[3].encode())
        except OSError: pass";
        let mut command = host.namespace.command("python3");
        let child = command.args(["-c", script, &port.to_string(), &user.to_string(), greeting]).spawn();
        let server = Server(child.expect("python3"));

        eventually_true("the server", || {
            packets::open(&host.namespace, Ipv4Addr::LOCALHOST.into(), port).is_ok()
        });
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn open_port_follows_the_server_of_a_restricted_host_with_its_limits() {
    const NOBODY: u32 = 65_534;

    let mut cluster = cluster(1);
    let office = cluster.network.host(8);
    let stranger = cluster.network.host(9);
    let token = cluster.token(0, &["--restricted", "--ssh-from", &office.ipv4.to_string()]);
    let edge = cluster.add_host();
    cluster.begin_join_with(edge, 0, &token);
    let status = || ctl(&cluster.nodes[edge], "status").out;
    eventually("the protection", status, |status| status.contains("is protected"));
    let _settings = configure_sshd(&mut cluster.nodes[edge], "Port 2222\nPort 2223");

    let (leader, host) = (&cluster.nodes[0], &cluster.hosts[edge]);
    let reaches = |client: &Host, port| packets::open(&client.namespace, host.ipv4.into(), port).is_ok();
    change(leader, "allow 2222/tcp --to h2");
    let exported = ctl(leader, "export").success();

    // The server starts after the join. Another program has port 22, and a user's program imitates the server.
    let _others = [Server::start(host, 22, 0, "220 mail\r\n"), Server::start(host, 2223, NOBODY, SSH)];
    let server = Server::start(host, 2222, 0, SSH);
    eventually_true("port 22 to close", || !reaches(&office, 22));
    assert_eq!(
        [reaches(&office, 2222), reaches(&stranger, 2222), reaches(&office, 2223)],
        [true, false, false]
    );
    assert_has(&ctl(leader, "history -o wide").success(), &["has found its SSH server"]);
    assert_eq!(ctl(leader, "export").success(), exported);

    // A stop of the server changes no port, and a named port at which the server has never been stays too.
    let ports = || ctl(leader, "get felixconfig node.h2 -o yaml").success();
    let before = ports();
    drop(server);
    thread::sleep(SEARCHES);
    assert_eq!(ports(), before);

    change(leader, "protect h2 --ssh-port 2022 --yes --now");
    let named = ports();
    let _server = Server::start(host, 2222, 0, SSH);
    thread::sleep(SEARCHES);
    assert_eq!(ports(), named);
}

#[test]
fn named_port_follows_a_server_that_leaves_it_during_a_reboot() {
    let lan = Lan::new();
    let host = lan.host(2);
    let office = lan.host(8);
    let stranger = lan.host(9);
    let mut node = Node::start(&host, "h1");
    let _settings = configure_sshd(&mut node, "Port 22\nPort 2200\nPort 2222");
    let reaches = |client: &Host, port| packets::open(&client.namespace, host.ipv4.into(), port).is_ok();

    let first = Server::start(&host, 22, 0, SSH);
    let _left_closed = Server::start(&host, 2200, 0, SSH);
    change(&node, &format!("protect --yes --now --ssh-port 22 --ssh-from {}", office.ipv4));
    eventually_true("the search", || node.data_dir().join("dataplane/ssh-ports.json").exists());

    node.stop();
    drop(first);
    let _moved = Server::start(&host, 2222, 0, SSH);
    node.run();
    eventually_true("the new port", || reaches(&office, 2222));

    let _next_program = Server::start(&host, 22, 0, "220 mail\r\n");
    assert_eq!([reaches(&stranger, 2222), reaches(&office, 2200), reaches(&office, 22)], [false; 3]);
}

#[test]
fn fallback_of_a_host_without_its_data_follows_the_server_with_its_limits() {
    for is_limited in [true, false] {
        let lan = Lan::new();
        let (host, office, partner, stranger) = (lan.host(2), lan.host(7), lan.host(8), lan.host(9));
        let mut node = Node::start(&host, "h1");
        let _settings = configure_sshd(&mut node, "Port 22\nPort 2222\nPort 2223");

        if is_limited {
            change(&node, &format!("protect --yes --now --ssh-port 22 --ssh-from {}", office.ipv4));
            change(&node, &format!("allow 22/tcp --from {}", partner.ipv4));
        } else {
            // So many ports are in a set.
            change(&node, "protect --yes --now --ssh-port 22,23,24,25,26,27");
        }
        node.kill();
        let saved = fs::read(node.data_dir().join("dataplane/fallback.nft")).unwrap();
        let copy = tempfile::NamedTempFile::new().unwrap();
        fs::write(copy.path(), saved).unwrap();
        fs::remove_dir_all(node.data_dir()).unwrap();
        assert_eq!(host.namespace.shell(&format!("nft -f {}", copy.path().display())), "");

        let reached_by = |port| {
            [&office, &partner, &stranger]
                .map(|client| packets::tcp(&client.namespace, host.ipv4.into(), port))
        };
        let clients = [true, true, !is_limited];

        // The server moves, and another program takes its port.
        let next_program = Server::start(&host, 22, 0, "220 mail\r\n");
        let _moved = Server::start(&host, 2222, 0, SSH);
        assert_start_fails(&mut node);
        assert_eq!([reached_by(2222), reached_by(22)], [clients, [false; 3]]);

        // If the server at the saved port was only slow to start, the other one is a second service.
        drop(next_program);
        let _returned = Server::start(&host, 22, 0, SSH);
        assert_start_fails(&mut node);
        assert_eq!([reached_by(22), reached_by(2222)], [clients, [false; 3]]);
    }
}

#[test]
fn open_port_follows_the_server_while_the_cluster_is_away() {
    let mut cluster = cluster(1);
    let office = cluster.network.host(8);
    let stranger = cluster.network.host(9);
    let token = cluster.token(0, &["--restricted", "--label", "role=edge"]);
    let edge = cluster.add_host();
    cluster.begin_join_with(edge, 0, &token);
    let is_protected = |status: &String| status.contains("is protected");
    eventually("the protection", || ctl(&cluster.nodes[edge], "status").out, is_protected);

    // The limits count even if they are not options of `protect`.
    let only_office = format!(r#"[{{"protocol":"TCP","port":22,"net":"{}/32"}}]"#, office.ipv4);
    let patch = format!(r#"{{"spec":{{"failsafeInboundHostPorts":{only_office}}}}}"#);
    change(&cluster.nodes[0], &format!("patch felixconfig node.h2 -p {patch}"));
    let _settings = configure_sshd(&mut cluster.nodes[edge], "Port 2222");

    cluster.nodes[0].stop();
    let address = cluster.hosts[edge].ipv4.into();
    let reaches = |client: &Host| packets::open(&client.namespace, address, 2222).is_ok();
    let _server = Server::start(&cluster.hosts[edge], 2222, 0, SSH);
    eventually_true("the new port", || reaches(&office));
    assert!(!reaches(&stranger));

    // The stored move replaces the local rule.
    cluster.nodes[0].run();
    let is_stored = |status: &String| is_protected(status) && !status.contains("local rule");
    eventually("the stored move", || ctl(&cluster.nodes[edge], "status").out, is_stored);
    assert_eq!([reaches(&office), reaches(&stranger)], [true, false]);
}
