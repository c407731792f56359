//! Forwards that lead to an SSH server: the warning that they open it, and the checks for a lock-out and for narrowed SSH.

use std::net::IpAddr;

use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually_true;
use appliance_tests::node::Node;
use appliance_tests::{packets, prerequisites};

use super::{Gateway, INNER};

const BYPASS: &str = "reach SSH of";
const LOCK_OUT: &str = "can lock you out";
const NARROWED: &str = "fewer clients can reach SSH";

/// The addresses of the gateway at its inner interface.
const INSIDE: &str = "198.51.100.1";
const INSIDE6: &str = "fd98::1";

impl Gateway {
    /// Its SSH admits only the inner network.
    fn with_limited_ssh() -> Gateway {
        let gateway = Gateway::new();
        gateway.change("protect --yes --ssh-port 22 --ssh-from 198.51.100.0/24 --forward open");
        gateway.node.wait_for_addresses_of("h1");
        gateway
    }

    fn is_open(&self, address: IpAddr, port: u16) -> bool {
        packets::tcp(&self.p0.namespace, address, port)
    }

    /// The warnings of a dry run of `sync` with the present rules without their forwards.
    fn sync_without_forwards(&self) -> String {
        let exported = self.ctl("export").success();
        let file =
            Vec::from_iter(exported.lines().filter(|line| !line.starts_with("port-forward"))).join("\n");

        // Only a direct loss of SSH is refused. Without --yes, any other change ends at the question.
        let unconfirmed = self.node.ctl_with(&["sync", "-f", "-"], &file);
        assert!(!unconfirmed.err.contains("this narrows SSH"), "{unconfirmed:?}");

        // Only `--json` has the warnings that repeat the plan.
        self.node.ctl_with(&["sync", "-f", "-", "--dry-run", "--json"], &file).err
    }
}

#[test]
fn forward_to_own_ssh_warns_if_it_admits_an_outsider() {
    let gateway = Gateway::with_limited_ssh();
    let (outside, outside6) = (gateway.outside(), gateway.outside6());
    assert!(!gateway.is_open(outside, 22));

    let refused = gateway.ctl(&format!("port-forward 2200/tcp --to {INSIDE}:22")).failure();
    assert!(refused.contains("would open SSH of h1 to everybody"), "{refused}");

    let (client, client6) = (gateway.p0.ipv4, gateway.p0.ipv6);
    for (flags, address, is_open) in [
        (format!("--to {outside}:22 --from {client}"), outside, true),
        (format!("--to {INSIDE}:22 --address {outside} --from {client}"), outside, true),
        (format!("--to [{INSIDE6}]:22 --from {client6}"), outside6, true),
        (format!("--to {INSIDE}:22 --from 198.51.100.0/25"), outside, false),
    ] {
        let output = gateway.change(&format!("port-forward 2200/tcp {flags}"));
        assert_eq!(
            [gateway.is_open(address, 2200), output.contains(BYPASS)],
            [is_open; 2],
            "{flags}: {output}"
        );
        gateway.change(&format!("port-forward 2200/tcp {flags} --remove"));
    }

    let file = format!(
        "{}port-forward 2200/tcp --to {INSIDE}:22 --from {client} --at h1",
        gateway.ctl("export").success()
    );
    let synced = gateway.node.ctl_with(&["sync", "-f", "-", "--dry-run"], &file);
    assert!(synced.err.contains(BYPASS), "{synced:?}");

    // Only YAML can forward a range with the SSH port itself. That is a rule for everybody.
    let manifest = format!(
        "{{apiVersion: appliance/v1, kind: NatPolicy, metadata: {{name: low}},
           spec: {{selector: all(), portForward: {{port: 20, endPort: 30, toAddress: {INSIDE}}}}}}}"
    );
    let applied = gateway.node.ctl_with(&["apply", "-f", "-", "--wait"], &manifest);
    assert!(applied.code == 0 && !gateway.is_open(outside, 22), "{applied:?}");
}

#[test]
fn operator_depends_on_the_forward_to_an_own_address() {
    let gateway = Gateway::with_limited_ssh();
    let operator = gateway.p0.ipv4;
    let forward = format!("port-forward 2200/tcp --to {INSIDE}:22 --from {operator}");
    gateway.change(&forward);
    assert!(gateway.sync_without_forwards().contains(NARROWED));

    let session = packets::open(&gateway.p0.namespace, gateway.outside(), 2200).expect("a connection");
    let client = session.local_addr().expect("an address");
    let warns = |line: &str| {
        let mut command = gateway.r1.namespace.command(&prerequisites::appliance().display().to_string());
        command.env("SSH_CONNECTION", format!("{} {} {INSIDE} 22", client.ip(), client.port()));
        command.arg("ctl").arg("--socket").arg(gateway.node.socket()).args(line.split(' '));
        run(command.arg("--dry-run"), "").err.contains(LOCK_OUT)
    };
    assert!(warns(&format!("{forward} --remove")));
    assert!(warns(&format!("port-forward 2200/tcp --to {INSIDE}:80 --from {operator}")));

    // The check agrees with the packets about rules for the port before and after NAT.
    for rule in ["deny 2200/tcp", "deny 22/tcp", "deny 2200/tcp --on eth0", "deny 2200/tcp --on eth1"] {
        let has_warned = warns(rule);
        gateway.change(rule);
        assert_eq!(has_warned, !gateway.is_open(gateway.outside(), 2200), "{rule}");
        gateway.change(&format!("{rule} --remove"));
    }

    gateway.change("protect --yes --now --ssh-port 22 --ssh-from any");
    assert!(!gateway.sync_without_forwards().contains(NARROWED));
}

#[test]
fn masquerading_forward_opens_ssh_of_a_member_that_admits_only_its_gateway() {
    let gateway = Gateway::with_limited_ssh();
    let token =
        gateway.ctl(&format!("token create --restricted --ssh-port 22 --ssh-from {INSIDE}")).success();
    let inner = Node::start_with(&gateway.p1, "inner", &["--advertise-address", INNER]);
    let _ = inner.ctl_with(&["join", &format!("{INSIDE}:6443")], &token).success();

    // A host describes its network in the background.
    let trace = format!("trace 192.0.2.1 {INNER}:22 -o wide");
    let knows_inner = || gateway.ctl(&trace).out.contains("inner eth0");
    eventually_true("the network of the inner host", knows_inner);

    // Without `--on`, the gateway would hide the clients of the inner network in any case.
    let forward = format!("port-forward 2200/tcp --to {INNER}:22 --on eth0 --at h1");
    let output = gateway.change(&forward);
    assert!(!output.contains(BYPASS) && !gateway.is_open(gateway.outside(), 2200), "{output}");

    let output = gateway.change(&format!("{forward} --masquerade"));
    assert!(output.contains("reach SSH of inner"), "{output}");
    eventually_true("the forward", || gateway.is_open(gateway.outside(), 2200));
    assert!(gateway.sync_without_forwards().contains(&format!("{NARROWED} on inner")));
}
