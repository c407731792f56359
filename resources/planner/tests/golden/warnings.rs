//! Ordinary commands get no warning, and the command in a warning removes its cause. `UPDATE_EXPECT` cannot change these expectations.

use crate::script::Session;
use crate::session::PlannerSession;

/// Runs steps that are separated by semicolons, and returns their warnings.
fn warnings(session: &mut PlannerSession, steps: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    for step in steps.split(';').map(str::trim) {
        let (verb, arguments) = step.split_once(' ').unwrap_or((step, ""));
        let output = session.run(verb, arguments, "").unwrap_or_else(|why| panic!("{step}: {why}"));
        warnings.extend(output.into_iter().filter(|line| line.starts_with("warning")));
    }
    warnings
}

fn new_session() -> PlannerSession {
    let mut session = PlannerSession::default();
    session.reset();
    session
}

/// Returns the cluster and the only warning of `command`, which must have the `expected` text.
#[track_caller]
fn check(setup: &str, command: &str, expected: &str) -> (PlannerSession, String) {
    let mut session = new_session();
    warnings(&mut session, setup);

    let mut found = warnings(&mut session, command);
    assert!(found.len() == 1 && found[0].contains(expected), "{command}: {found:#?}");
    (session, found.remove(0))
}

/// The same, and after the advised command, a repetition must get no warning.
#[track_caller]
fn check_advice(setup: &str, command: &str, expected: &str) {
    let (mut session, warning) = check(setup, command, expected);
    let (_, advice) = warning.rsplit_once("appliance ").unwrap();

    let step = match &shlex::split(advice).unwrap()[..] {
        [verb, kind, name, _, patch] if verb == "patch" => format!("apply {kind}/{name} {patch}"),
        _ => advice.to_owned(),
    };
    warnings(&mut session, &step);
    assert_eq!(warnings(&mut session, command), [""; 0], "after {advice}");
}

#[test]
fn commands_that_do_what_they_say_get_no_warning() {
    for steps in [
        "members web1 db1; protect --label role=web --allow http; protect db1 --label role=db;
         allow postgresql --from role=web --to role=db; allow http,https --to role=web; allow ssh; allow ping;
         allow any --on wg0; allow mysql --on eth0; allow any --from 10.0.0.9; allow ssh --limit 6/30s --to all;
         deny http --from 198.51.100.0/24; deny smtp --out --reject; allow ntp --out; allow 21,40000-40100/tcp",
        "members web1; protect --ssh-from 10.0.0.0/24; allow ssh --from 10.0.0.0/24; allow 8080/tcp --from 192.0.2.7;
         allow 8080/tcp; allow 81/tcp --for 1h; allow 81/tcp --remove;
         protect --outgoing closed; allow https --out --to deb.example.org; protect --outgoing open;
         deny 5900/tcp --local --for 30m; unprotect",
        "members web1; protect --guests eth1; masquerade --on eth1 --out-on eth0; deny smtp --forward; deny smtp --out;
         allow 8080/tcp; port-forward 8080/tcp --to 10.0.0.5:80; port-forward 8080/tcp --remove;
         masquerade --on eth1 --out-on eth0 --remove",
        "members router1; protect --allow 51820/udp --forward closed; masquerade --on wg0 --out-on eth0;
         allow http --forward --on eth0 --out-on eth1 --to 10.1.0.2; port-forward 53/udp --to 10.1.0.2",
        "members docker1; protect; allow 8080/tcp; allow postgresql --on docker0; protect --forward closed; deny smtp --out",
        "members bastion legacy; protect --all; allow 1-1024/tcp; allow mysql --to 192.0.2.31",
    ] {
        let mut session = new_session();
        for step in steps.split(';') {
            assert_eq!(warnings(&mut session, step), [""; 0], "{step}");
        }
    }
}

/// The warnings of the last step that say that a forward gets around the limits of SSH.
fn bypasses(setup: &str, steps: &str) -> Vec<String> {
    let mut session = new_session();
    let (earlier, last) = steps.rsplit_once(';').unwrap_or(("export", steps));
    warnings(&mut session, &format!("{setup}; {earlier}"));

    let mut found = warnings(&mut session, last);
    found.retain(|warning| warning.contains("reach SSH of"));
    found
}

#[test]
fn forward_that_gets_around_the_limits_of_ssh_is_named_whatever_its_target() {
    let setup = "members web1 db1 bastion; protect --all --ssh-from 10.0.0.0/24";
    for (steps, server) in [
        ("port-forward 2200/tcp --to :22 --from 10.0.0.0/8", "web1"),
        ("port-forward 2200/tcp --to 192.0.2.11:22 --from 10.0.0.0/8", "web1"),
        ("port-forward 2200/tcp --to :22 --from 10.0.0.0/8 --at all", "db1"),
        ("port-forward 2200/tcp --to :22 --from 10.0.0.0/8 --confirm 60s", "web1"),
        (
            "port-forward 2200/tcp --to :22 --from 10.0.0.0/8; port-forward 2200/tcp --to :22 --from 10.0.0.0/8",
            "web1",
        ),
        ("port-forward 2200/tcp --to :22 --from 10.0.0.0/24; protect --ssh-from 10.0.0.0/25", "web1"),
        ("deny 2200/tcp; port-forward 2200/tcp --to :22 --from 10.0.0.0/8; deny 2200/tcp --remove", "web1"),
        ("protect db1 --ssh-from 192.0.2.11; port-forward 2200/tcp --to 192.0.2.21:22 --masquerade", "db1"),
        ("protect db1 --ssh-from 192.0.2.0/24; port-forward 2200/tcp --to 192.0.2.21:22", "db1"),
        ("protect bastion --ssh-from 192.0.2.11; port-forward 1500-2300/tcp --to 192.0.2.31", "bastion"),
        (
            "port-forward 2201/tcp --to :22 --at db1 --from 192.0.2.11; port-forward 2200/tcp --to 192.0.2.21:2201",
            "db1",
        ),
    ] {
        let found = bypasses(setup, steps);
        assert!(
            matches!(&found[..], [only] if only.contains(&format!("SSH of {server}"))),
            "{steps}: {found:?}"
        );
    }
}

#[test]
fn forward_for_everybody_to_limited_ssh_is_refused_in_both_orders() {
    for options in ["--ssh-from 10.0.0.0/24", "--ssh-on wg0"] {
        for flags in [
            "--to :22",
            "--to 192.0.2.11:22",
            "--to [2001:db8::11]:22",
            "--to :22 --on eth0",
            "--to :22 --from 128.0.0.0/1",
            "--to :22 --at all",
        ] {
            let forward = format!("2200/tcp {flags}");
            let steps = [("protect", options), ("port-forward", forward.as_str())];

            for [first, second] in [steps, [steps[1], steps[0]]] {
                let mut session = new_session();
                warnings(&mut session, &format!("members web1; protect; {} {}", first.0, first.1));

                let why = session.run(second.0, second.1, "").unwrap_err();
                assert!(why.contains("would open SSH of web1 to everybody"), "{second:?}: {why}");
            }
        }
    }
}

#[test]
fn forward_that_admits_nobody_new_to_ssh_gets_no_warning() {
    let setup = "members web1 db1 bastion; protect --all --ssh-from 10.0.0.0/24";
    for steps in [
        "port-forward 2200/udp --to :22",
        "port-forward 2200/tcp --to 10.0.0.5:22",
        "port-forward 2200/tcp --to :22 --at bastion",
        "port-forward 2200/tcp --to 192.0.2.11:22 --from 10.0.0.0/25",
        "port-forward 2200/tcp --to 192.0.2.21:22 --masquerade",
        "protect --ssh-from any; port-forward 2200/tcp --to 192.0.2.11:22",
        "protect --ssh-from any --ssh-on wg0; port-forward 2200/tcp --to :22 --on wg0",
        "allow ssh --from 198.51.100.7; port-forward 2200/tcp --to :22 --from 198.51.100.7",
        "deny 2200/tcp; port-forward 2200/tcp --to :22 --from 10.0.0.0/8",
        "port-forward 2200/tcp --to :22 --from 10.0.0.0/8; allow https",
        "port-forward 2200/tcp --to :22 --from 10.0.0.0/8; port-forward 2200/tcp --from 10.0.0.0/8 --remove",
    ] {
        assert_eq!(bypasses(setup, steps), [""; 0], "{steps}");
    }
}

#[test]
fn deny_for_other_clients_names_the_allowed_host_that_it_catches() {
    let setup = "members web1 db1 bastion; protect --all; allow 83/tcp --from db1,web1";

    check(setup, "deny 83/tcp --from db1,bastion", "this also closes 83/tcp from db1");
}

#[test]
fn narrower_rule_says_that_the_wider_one_stays() {
    for (wider, restriction) in [
        ("allow 5432/tcp", "--from 192.0.2.7"),
        ("allow 53", "--from 2001:db8::/64"),
        ("allow vrrp", "--on eth1"),
        ("allow 81/tcp", "--from 192.0.2.7 --local --for 1h"),
        ("allow https --out", "--to deb.example.org"),
        ("deny smtp", "--from 192.0.2.7"),
        ("port-forward 2222/tcp --to 10.0.0.5:22", "--from 198.51.100.0/24"),
        ("port-forward 5353/udp --to :53", "--on eth1"),
        ("masquerade --on eth1 --out-on eth0", "--from 10.0.0.5"),
    ] {
        let setup = format!("members web1; protect --outgoing closed; {wider}");
        check_advice(&setup, &format!("{wider} {restriction}"), "to remove the wider rule");
    }

    let forward = "port-forward 2222/tcp --to 10.0.0.5:22";
    let narrower = format!("{forward} --from 198.51.100.0/24");
    check_advice(&format!("members web1; {forward}"), &narrower, "to remove the wider rule");
    check(
        &format!("members web1; protect; {forward}; {narrower}"),
        &format!("{narrower} --remove"),
        "still allows",
    );
}

#[test]
fn narrower_rule_says_that_a_default_stays() {
    let setup = "members router1; protect";

    check_advice(setup, "allow ping --from 192.0.2.7", "ping to router1 stays open");
    check_advice(
        &format!("{setup} --forward open"),
        "allow http --forward --to 10.1.0.2",
        "forwarding is open",
    );
    check(setup, "allow ssh --from 192.0.2.7", "SSH stays open to everybody else");
    check(setup, "allow 6443/tcp --from 192.0.2.7", "(6443/tcp) stay open");
    check(setup, "allow https --out --to 192.0.2.7", "all other servers");
    check(&format!("{setup} --ssh-from 10.0.0.0/8"), "allow ssh --from 10.1.0.7", "the rest of 10.0.0.0/8");
}

#[test]
fn outgoing_deny_says_that_guests_are_not_covered() {
    check_advice(
        "members docker1; protect",
        "deny 25/tcp 465 --out --to 192.168.0.0/16",
        "at docker0 of docker1",
    );

    let gateway = "members web1; protect --guests eth1; masquerade --on eth1 --out-on eth0";
    check_advice(gateway, "deny smtp --out --on eth0", "at eth1 of web1");
}

#[test]
fn forward_that_a_deny_stops_is_named_in_both_orders() {
    let setup = "members web1; protect; masquerade --on eth1 --out-on eth0";

    for forward in ["port-forward 25/tcp --to 10.0.0.5", "port-forward 2525/tcp --to 10.0.0.5:25"] {
        for deny in ["deny smtp --forward", "deny any --forward --on eth0 --to 10.0.0.5"] {
            check_advice(&format!("{setup}; {deny}"), forward, "wins over this rule");
            check(&format!("{setup}; {forward}"), deny, forward);
        }
    }
}

#[test]
fn forward_names_the_service_that_loses_its_port_on_another_host() {
    let setup = "members db1 web1 bastion; protect --all --allow 51820/udp";

    check(setup, "port-forward 2200/tcp --to :80 --at bastion", "a service of bastion listens");
    check(setup, "port-forward 50000-60000/udp --to 10.0.0.5 --at web1", "takes 51820/udp");
}

#[test]
fn rules_for_ssh_follow_the_server() {
    for moves in [
        "follow-ssh web1 --ssh-port 2222",
        "follow-ssh web1 --ssh-port 22,2222; follow-ssh web1 --ssh-port 2222",
    ] {
        let mut session = new_session();
        warnings(&mut session, "members web1; protect --ssh-from 10.0.0.0/24; allow ssh --limit 6/30s");
        warnings(&mut session, "allow ssh --from 192.0.2.7");
        warnings(&mut session, moves);

        let exported = session.run("export", "", "").unwrap().join("\n");
        assert!(exported.contains("allow 2222/tcp --to web1 --limit 6/30s"), "{exported}");
        assert!(exported.contains("allow 2222/tcp --from 192.0.2.7 --to web1"), "{exported}");
        assert!(!exported.contains("allow 22/tcp"), "{exported}");
    }
}
