//! The guards against a lock-out for a `ctl` that cannot name its SSH connection, and for SSH at one interface.

use std::net::TcpStream;

use appliance_tests::ctl::{CommandOutput, run};
use appliance_tests::netns::{Host, Lan};
use appliance_tests::testbed::Testbed;
use appliance_tests::{packets, prerequisites};

use super::assert_has;

/// Scripts that start `ctl` as the first process of a PID namespace, so that the ancestors of the test do not matter.
const OLD_TMUX: &str = r#"TMUX=default,1,0 SSH_CONNECTION="172.17.0.77 50000 172.17.0.2 22" "$@"; exit"#;
const CONTAINER_EXEC: &str = r#"exec "$@""#;
const SERVICE: &str = r#""$@"; exit"#;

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
        assert_has(&ctl("trial confirm").success(), &["Kept as revision"]);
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
