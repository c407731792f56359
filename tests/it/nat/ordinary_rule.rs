//! NAT with the other features: trials, the history, the rules file, the views, denials and blocks.

use appliance_tests::eventually::eventually_true;
use appliance_tests::packets::{Listeners, tcp};
use appliance_tests::testbed::object;

use super::{Gateway, INNER};
use crate::firewall::assert_has;
use crate::firewall::ssh_search::configure_sshd;

const FORWARD: &str = "port-forward 8080/tcp --to 198.51.100.2:443";

impl Gateway {
    fn forwards(&self) -> bool {
        tcp(&self.p0.namespace, self.outside(), 8080)
    }
}

#[test]
fn trial_ends_with_its_forwarding() {
    let gateway = Gateway::protected();
    let try_out = |duration: &str| {
        gateway.ctl(&format!("{FORWARD} --confirm {duration} --detach --at-console")).success()
    };

    try_out("10m");
    assert!(gateway.forwards());
    assert_has(&gateway.ctl("status").success(), &[FORWARD]);
    let _ = gateway.ctl("trial abort").success();
    eventually_true("the forwarding to end", || gateway.forwarding().is_empty());
    assert!(!gateway.forwards());

    try_out("10m");
    let _ = gateway.ctl("trial confirm --at-console").success();
    gateway.node.wait_enforced();
    assert!(gateway.forwards());
}

#[test]
fn history_undo_and_the_rules_file_have_the_commands() {
    let gateway = Gateway::protected();
    gateway.change("masquerade --on eth1 --out-on eth0");
    gateway.change(&format!("{FORWARD} --comment shop"));
    let file = gateway.ctl("export").success();

    assert_has(
        &file,
        &[&format!("{FORWARD} --at h1 --comment shop"), "masquerade --on eth1 --out-on eth0 --at h1"],
    );
    assert_has(&gateway.ctl("history -o pretty").success(), &["port-forward 8080/tcp"]);
    gateway.change("undo --now");
    assert!(!gateway.forwards());

    let sync = |file: &str| gateway.node.ctl_with(&["sync", "-", "--yes", "--wait"], file).success();
    assert_has(&sync(&file), &[&format!("+ {FORWARD}")]);
    assert!(gateway.forwards());

    sync("protect h1 --ssh-port 22");
    assert!(!gateway.forwards());
    assert_eq!(gateway.forwarding(), "");
}

#[test]
fn views_show_the_open_port_and_its_translation() {
    let gateway = Gateway::protected();
    gateway.change(&format!("{FORWARD} --comment shop"));
    gateway.change("masquerade --on eth1 --out-on eth0");
    let (client, public) = (gateway.p0.ipv4, gateway.outside());

    assert_has(
        &gateway.ctl("status").success(),
        &[
            &format!("8080/tcp (published) any IPv4 address {FORWARD}"),
            "RULES FOR FORWARDING masquerade --on eth1",
        ],
    );
    assert_has(&gateway.ctl("report").success(), &["8080/tcp", "shop"]);
    assert_has(
        &gateway.ctl(&format!("trace {client} {public}:8080 -o pretty")).success(),
        &["198.51.100.2:443", FORWARD],
    );
    assert_has(
        &gateway.ctl(&format!("trace {INNER} {client}:443 --via h1")).success(),
        &[&public.to_string()],
    );
}

#[test]
fn deny_and_block_win_and_unprotect_leaves_the_translation() {
    let gateway = Gateway::protected();
    gateway.change(FORWARD);

    for (closing, opening) in [
        ("deny 8080/tcp".to_owned(), "deny 8080/tcp --remove".to_owned()),
        (format!("block {}", gateway.p0.ipv4), format!("unblock {}", gateway.p0.ipv4)),
    ] {
        gateway.change(&closing);
        assert!(!gateway.forwards(), "{closing}");
        gateway.change(&opening);
        assert!(gateway.forwards(), "{opening}");
    }

    gateway.change("deny 8080/tcp");
    assert_has(&gateway.change(FORWARD), &["Warning", "deny 8080/tcp"]);
    gateway.change("unprotect");
    assert!(gateway.forwards());
}

#[test]
fn labels_of_the_protection_decide_about_the_translation_too() {
    let gateway = Gateway::protected();
    gateway.change(&format!("port-forward 8055/tcp --to {INNER}:80 --at role=gateway"));
    let reaches_own_service = || tcp(&gateway.p0.namespace, gateway.outside(), 8055);
    assert!(!reaches_own_service());

    // Nothing listens at the target, so only the host itself could answer.
    let mut endpoint = gateway.node.object("hep", "protected-h1");
    endpoint["metadata"]["labels"]["role"] = "gateway".into();
    gateway.node.apply(&endpoint.to_string());
    assert!(!reaches_own_service());
    assert!(super::seen_as(&gateway.p0, gateway.outside(), 8055, &gateway.p1).is_some());
}

#[test]
fn no_forward_takes_ssh_or_the_cluster() {
    let gateway = Gateway::protected();

    for (ports, owner) in
        [("22", "the SSH server of h1"), ("1-100/tcp", "the SSH server"), ("6443/tcp", "the cluster")]
    {
        assert_has(&gateway.ctl(&format!("port-forward {ports} --to {INNER}")).failure(), &[owner]);
    }
    assert!(!gateway.ctl("export").success().contains("port-forward"));

    // The forward is older than the SSH port.
    gateway.change(&format!("port-forward 8055/tcp --to {INNER}:80"));
    gateway.change("protect --yes --ssh-port 22,8055");
    assert!(tcp(&gateway.p0.namespace, gateway.outside(), 8055));

    // The forward allows its port, which must not open an SSH server that is only for some clients.
    for (clients, is_client) in [
        (format!("--ssh-from {}", gateway.p0.ipv4), true),
        ("--ssh-from 192.0.2.77".to_owned(), false),
        ("--ssh-from any --ssh-on eth1".to_owned(), false),
    ] {
        gateway.change(&format!("protect --yes --ssh-port 22,8055 {clients}"));
        assert_eq!(tcp(&gateway.p0.namespace, gateway.outside(), 8055), is_client, "{clients}");

        let trace = gateway.ctl(&format!("trace {} {}:8055", gateway.p0.ipv4, gateway.outside()));
        assert_eq!(trace.out.contains(INNER), !is_client, "{clients}: {}", trace.out);
    }
}

#[test]
fn forward_for_all_hosts_or_a_label_spares_an_ssh_server_on_any_port() {
    let mut gateway = Gateway::new();
    let _server = Listeners::new(&gateway.r1.namespace, &[2222]);
    let _settings = configure_sshd(&mut gateway.0.node, "Port 2222");
    assert_has(&gateway.ctl("label h1 role=gateway").success(), &["h1"]);

    for at in ["all", "role=gateway"] {
        let refusal =
            |port: u16| gateway.ctl(&format!("port-forward {port}/tcp --to {INNER} --at {at}")).failure();
        assert_has(&refusal(2222), &["the SSH server of h1"]);
        assert_has(&refusal(22), &["the SSH server of"]);
    }
}

#[test]
fn forward_is_not_called_useless_because_another_rule_allows_its_port_first() {
    let gateway = Gateway::protected();
    gateway.change("allow 8080/tcp --limit 100/1s");
    gateway.change(&format!("port-forward 8080/tcp --to {INNER}:443"));

    let status = gateway.ctl("status -o json").success();
    assert!(status.contains("port-forward 8080/tcp") && !status.contains("isHidden"), "{status}");
}

#[test]
fn policy_with_the_name_of_a_derived_one_applies_beside_the_forward() {
    let gateway = Gateway::protected();
    let _server = Listeners::new(&gateway.r1.namespace, &[8099]);
    let open_ports = || [8080, 8099].map(|port| tcp(&gateway.p0.namespace, gateway.outside(), port));
    let trace = |port: u16| {
        gateway.ctl(&format!("trace {} {}:{port} -o json", gateway.p0.ipv4, gateway.outside())).success()
    };

    gateway.change(FORWARD);
    let stored: serde_json::Value =
        serde_json::from_str(&gateway.ctl("get natpolicies -o json").success()).expect("JSON");
    let name = format!("appliance-nat-{}", stored["items"][0]["metadata"]["name"].as_str().expect("a name"));
    let fallback = format!("{name}..derived");
    let policy = |kind: &str, name: &str| {
        let spec = "ingress: [{action: Allow, protocol: TCP, destination: {ports: [8099]}}]";
        object(kind, &format!("name: {name}"), spec)
    };

    // Other kinds do not take the name away, and nobody can take the fallback name.
    for kind in ["StagedGlobalNetworkPolicy", "NetworkPolicy", "StagedNetworkPolicy"] {
        gateway.node.apply(&policy(kind, &name));
    }
    assert_has(&trace(8080), &[&format!("{name:?}")]);
    let refused = gateway.node.ctl_with(&["apply", "-f", "-"], &policy("GlobalNetworkPolicy", &fallback));
    assert_has(&refused.failure(), &["at most one '.'"]);

    gateway.node.apply(&policy("GlobalNetworkPolicy", &name));
    gateway.node.wait_enforced();
    assert_eq!(open_ports(), [true, true]);
    assert_has(&trace(8080), &[&fallback, "root"]);
    assert_has(&trace(8099), &[&format!("{name:?}"), "root"]);

    gateway.change(&format!("{FORWARD} --remove"));
    assert_eq!(open_ports(), [false, true]);

    // The warnings of the command are about the derived policy.
    gateway.change("deny 8080/tcp");
    assert_has(&gateway.change(FORWARD), &["deny 8080/tcp"]);
    gateway.change("deny 8080/tcp --remove");

    gateway.node.delete("gnp", &name);
    gateway.node.wait_enforced();
    assert_eq!(open_ports(), [true, false]);
    assert_has(&trace(8080), &[&format!("{name:?}")]);
}
