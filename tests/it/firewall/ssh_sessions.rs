//! The guards against a lock-out for a `ctl` that cannot name its SSH connection, for SSH at one interface, behind NAT, in a tunnel, and
//! for a file with a refused object.

use std::io::Read;
use std::net::TcpStream;
use std::process::Stdio;

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::testbed::{Testbed, object};
use appliance_tests::{packets, prerequisites};

use super::{assert_has, change, protected};

/// Scripts that start `ctl` as the first process of a PID namespace, so that the ancestors of the test do not matter.
const OLD_TMUX: &str = r#"TMUX=default,1,0 SSH_CONNECTION="172.17.0.77 50000 172.17.0.2 22" "$@"; exit"#;
const CONTAINER_EXEC: &str = r#"exec "$@""#;
const SERVICE: &str = r#""$@"; exit"#;

/// A program that has the device tun0, and answers at 1194/udp until its standard input ends.
const VPN: &str = r#"
import fcntl, os, select, socket, struct, sys
fcntl.ioctl(os.open("/dev/net/tun", os.O_RDWR), 0x400454CA, struct.pack("16sH22x", b"tun0", 0x1001))
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 1194))
print(flush=True)
while sys.stdin not in select.select([sys.stdin, udp], [], [])[0]:
    udp.sendto(*udp.recvfrom(2000))
"#;

fn ctl_in(testbed: &Testbed, script: &str, line: &str) -> CommandOutput {
    let mut command = testbed.h1.namespace.command("unshare");
    command.args(["--pid", "--fork", "--mount-proc", "env", "-i", "/bin/sh", "-c", script, "sh"]);
    command.arg(prerequisites::appliance()).arg("ctl").arg("--socket").arg(testbed.node.socket());
    run(command.args(line.split(' ')), "")
}

fn login(testbed: &Testbed, client: &Host) -> TcpStream {
    packets::open(&client.namespace, testbed.h1.ipv4.into(), 22).expect("a connection")
}

#[test]
fn ssh_clients_can_be_blocked_only_by_programs_and_by_a_known_session() {
    let testbed = Testbed::new();
    let _login = login(&testbed, &testbed.x);
    let _web = packets::open(&testbed.h2.namespace, testbed.h1.ipv4.into(), 443).expect("a connection");
    let block = |script: &str, rest: &str| ctl_in(&testbed, script, &format!("block --dry-run {rest}"));
    for script in [OLD_TMUX, CONTAINER_EXEC] {
        assert_has(&block(script, "172.17.0.9").failure(), &["your own address"]);
        let _ = block(script, "172.17.0.9 --by jail").success();
        let _ = block(script, "172.17.0.3").success();
    }
    let port = |session: &TcpStream| session.local_addr().expect("an address").port();
    let own = login(&testbed, &testbed.h2);
    let current_tmux = OLD_TMUX.replace("172.17.0.77 50000", &format!("172.17.0.3 {}", port(&own)));
    let cron_from_old_login = format!("printf cron >/proc/self/comm; {OLD_TMUX}");
    for script in [SERVICE, &cron_from_old_login, &current_tmux] {
        let _ = block(script, "172.17.0.9").success();
    }
}

#[test]
fn protect_is_a_trial_that_only_a_new_login_of_the_operator_confirms() {
    for script in [OLD_TMUX, CONTAINER_EXEC] {
        let testbed = Testbed::new();
        let ctl = |line| ctl_in(&testbed, script, line);
        let _old = login(&testbed, &testbed.x);
        assert_has(&ctl("protect --ssh-from 10.8.0.0/24 --dry-run").err, &["for your address 172.17.0.9"]);
        assert_has(&ctl("protect --yes").success(), &["(on trial)"]);
        assert_has(&ctl("trial confirm").failure(), &["older than the change"]);
        let _guesser = login(&testbed, &testbed.h2);
        assert_has(&ctl("trial confirm").failure(), &["from other addresses"]);
        let _new = login(&testbed, &testbed.x);
        assert_has(&ctl("trial confirm").success(), &["Kept as change"]);
    }
}

#[test]
fn login_counts_at_the_interface_at_which_it_arrives() {
    let (testbed, vpn) = (Testbed::new(), Lan::new());
    let client = vpn.host(7);
    vpn.plug(&testbed.h1.namespace, "wg0", 2);
    let _ = testbed.h1.namespace.shell("ip address add 192.0.2.1/24 dev wg0");
    let _ = client
        .namespace
        .shell("ip address add 192.0.2.7/24 dev eth0 && ip route add 172.17.0.2 via 192.0.2.1");
    // Both clients connect to the address of eth0.
    let (inside, outside) = (login(&testbed, &client), login(&testbed, &testbed.x));
    let node = &testbed.node;
    let warns = |session, interface| {
        node.ctl_in_session(session, &["protect", "--dry-run", "--ssh-on", interface])
            .err
            .contains("closes SSH")
    };
    assert_eq!([warns(&inside, "wg0"), warns(&inside, "eth0")], [false, true]);
    assert_eq!([warns(&outside, "wg0"), warns(&outside, "eth0")], [true, false]);

    let _ = node.ctl_in_session(&outside, &["protect", "--yes", "--ssh-on", "wg0"]).success();
    assert!(!testbed.reaches(22));
    assert_has(&node.ctl_in_session(&inside, &["trial", "confirm"]).failure(), &["older than the change"]);
    let _ = node.ctl_in_session(&login(&testbed, &client), &["trial", "confirm"]).success();
}

#[test]
fn check_covers_the_redirect_of_the_session_and_only_the_accepted_objects() {
    let testbed = protected();
    change(&testbed.node, "port-forward 2200/tcp --to :443");
    let session = packets::open(&testbed.x.namespace, testbed.h1.ipv4.into(), 2200).expect("a connection");
    let client = session.local_addr().expect("an address");
    let warnings = |line: &str, input: &str| {
        let mut command = testbed.h1.namespace.command(&prerequisites::appliance().display().to_string());
        command.env("SSH_CONNECTION", format!("{} {} 172.17.0.2 443", client.ip(), client.port()));
        run(command.arg("ctl").arg("--socket").arg(testbed.node.socket()).args(line.split(' ')), input).err
    };

    change(&testbed.node, "allow 443/tcp");
    let closed = "closes SSH at 172.17.0.2:2200";
    assert_has(&warnings("port-forward 2200/tcp --to :443 --remove --dry-run", ""), &[closed]);
    assert!(!warnings("allow 443/tcp --remove", "").contains("lock you out"));

    let policy = |name: &str, spec: &str| {
        object("GlobalNetworkPolicy", &format!("name: {name}"), &format!("selector: all(), {spec}"))
    };
    let closing = policy("close", "order: 2, ingress: [{action: Deny}]");
    let without_protocol =
        policy("keep", "order: 1, ingress: [{action: Allow, destination: {ports: [443]}}]");
    assert_has(&warnings("apply -f -", &(closing + &without_protocol)), &[closed, "was written: created"]);
}

#[test]
fn tunnel_of_a_program_is_guarded_by_its_port_and_its_outer_address() {
    let testbed = protected();
    let mut python = testbed.h1.namespace.command("python3");
    let mut vpn =
        python.args(["-c", VPN]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
    vpn.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the device exists");
    let _ = testbed.h1.namespace.shell("ip address add 10.6.0.1/24 dev tun0 && ip link set tun0 up");
    change(&testbed.node, "allow 1194/udp");
    assert!(testbed.reaches_udp(1194));

    let ctl = |line: &str| {
        let mut command = testbed.h1.namespace.command(&prerequisites::appliance().display().to_string());
        command.env("SSH_CONNECTION", "10.6.0.9 50000 10.6.0.1 22");
        run(command.arg("ctl").arg("--socket").arg(testbed.node.socket()).args(line.split(' ')), "")
    };
    assert_has(&ctl("block 172.17.0.9 --by hand").failure(), &["a peer of the tunnel tun0"]);
    let _ = ctl("block 172.17.0.3").success();
    assert_has(&ctl("port-forward 1000-2000/udp --to 172.17.0.3 --dry-run").err, &["closes the tunnel tun0"]);
    assert!(!ctl("deny 1195/udp").err.contains("lock you out"));
    assert_has(
        &ctl("deny 1194/udp --json").success(),
        &["CutsOffOperator", "(1194/udp from 172.17.0.9)", "`deny 1194/udp --to h1` denies it"],
    );

    drop(vpn.stdin.take());
    vpn.wait().expect("the program ends");
}

#[test]
fn tunnel_of_the_kernel_is_guarded_in_both_directions() {
    let testbed = protected();
    for (host, peer, address) in
        [(&testbed.h1, &testbed.x, "10.6.0.1"), (&testbed.x, &testbed.h1, "10.6.0.9")]
    {
        let _ = host.namespace.shell(&format!(
            "ip link add vx0 up type vxlan id 1 dstport 4789 remote {} && ip address add {address}/24 dev vx0",
            peer.ipv6
        ));
    }
    change(&testbed.node, "allow 4789/udp");
    let session = packets::open(&testbed.x.namespace, [10, 6, 0, 1].into(), 22).expect("a connection");

    let ctl = |line: &str| testbed.node.ctl_in_session(&session, &line.split(' ').collect::<Vec<_>>());
    let peer = testbed.x.ipv6;
    assert_has(&ctl("allow 4789/udp --remove --dry-run").err, &[&format!("(4789/udp from {peer})")]);
    assert_has(&ctl("protect --outgoing closed --dry-run").err, &[&format!("(4789/udp to {peer})")]);
    assert_has(&ctl(&format!("block {peer} --local --for 1h")).failure(), &["a peer of the tunnel vx0"]);
}
