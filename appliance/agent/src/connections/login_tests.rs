//! Tests of the check for a lock-out, first on a single host and then in a cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use appliance_analysis::evaluator::Changes;
use appliance_analysis::tracer::{Member, PreparedPolicy};
use appliance_dataplane::dns::Names;
use appliance_host::interfaces::Interface;
use appliance_protocol::queries::login_check::{Login, LoginCheck, Risk};
use appliance_registry::expanded_change::ExpandedChange;
use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::host::sites::Visibility;
use appliance_resources::network::{HostNetwork, MAIN_TABLE, Route, RouteKind, Routing};
use appliance_resources::packet::{Packet, Path, UDP};
use appliance_resources::protection::short_hash;
use appliance_resources::{AnyResource, Kind, NodeReportStatus, ReportedAddresses, Unknown, patch, yaml};
use serde_json::{Value, json};

use super::login::LoginHost;
use super::login_access::Access;
use super::tunnel::Opening;

fn host() -> LoginHost {
    let addresses = ["10.0.0.1".parse().unwrap()].into();
    let macvlan = Interface { addresses, on_top_of: Some("eth0".to_owned()), ..Interface::default() };
    let interfaces = [("mv0", macvlan), ("eth0", Interface::default()), ("eth1", Interface::default())];
    LoginHost {
        name: "h1".to_owned(),
        interfaces: interfaces.map(|(name, interface)| (name.to_owned(), interface)).into(),
        network: HostNetwork::default(),
        report: NodeReportStatus::default(),
        dns: Names::default(),
    }
}

fn object(kind: &str, spec: Value) -> AnyResource {
    named(kind, json!({"name": "x"}), spec)
}

fn named(kind: &str, metadata: Value, spec: Value) -> AnyResource {
    let version = Kind::from_name(kind).unwrap().api_version();
    let value = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
    let mut object = AnyResource::from_value(value, Unknown::Refuse).unwrap();
    object.set_defaults();
    object
}

fn endpoint(interface: &str) -> AnyResource {
    object("HostEndpoint", json!({"node": "h1", "interfaceName": interface}))
}

fn policy(action: &str) -> AnyResource {
    let rule = json!({"action": action, "protocol": "UDP", "destination": {"ports": [51820]}});
    object("GlobalNetworkPolicy", json!({"selector": "all()", "ingress": [rule]}))
}

fn check(stored: Vec<AnyResource>, written: AnyResource, access: &Access) -> LoginCheck {
    let stored = PreparedPolicy::new(stored, &ReportedAddresses::default(), Vec::new());
    let changes = Changes::from([(written.key(), Some(written))]);
    host().check(&Arc::new(stored), ExpandedChange { changes, ..ExpandedChange::default() }, access, &|| true)
}

fn through_tunnel(is_reversed: bool) -> Access {
    let peer: SocketAddr = "10.0.0.3:40000".parse().unwrap();
    let path = Path::In { from: "mv0".to_owned() };
    let packet = Packet::new(path, UDP, peer, "10.0.0.1:51820".parse().unwrap());
    let opening = Opening { tunnel: "wg0".to_owned(), packet, peer: Some(peer.ip()), is_reversed };
    Access { tunnels: vec![opening], ..Access::default() }
}

#[test]
fn new_endpoint_closes_ssh_at_the_address_of_a_macvlan_above_it() {
    let access = Access { ssh_ports: vec![2222], ..Access::default() };

    let closed = check(Vec::new(), endpoint("eth0"), &access);
    assert_eq!(closed.closed_logins.len(), 1);
    assert_eq!(
        closed.warnings[0].message,
        "this change closes SSH at 10.0.0.1:2222 for some or all clients, so it can lock you out: no rule allows it"
    );

    assert!(check(Vec::new(), endpoint("eth1"), &access).warnings.is_empty());
}

#[test]
fn closed_tunnel_is_named_with_its_port_its_peer_and_the_cause() {
    let closed = check(vec![endpoint("eth0"), policy("Allow")], policy("Deny"), &through_tunnel(false));

    let CommandWarning { reason, message, .. } = &closed.warnings[0];
    assert_eq!(*reason, WarningReason::CutsOffOperator);
    assert!(message.contains("the tunnel wg0 of your SSH session (51820/udp from 10.0.0.3)"), "{message}");
    assert!(message.contains(&format!("{} denies it", policy("Deny").key())), "{message}");
    assert!(closed.closed_logins.is_empty(), "an older ctl would call the port SSH");
}

#[test]
fn tunnel_that_this_host_has_opened_needs_its_port_only_if_a_rule_admits_it() {
    let access = through_tunnel(true);

    assert!(check(Vec::new(), endpoint("eth0"), &access).warnings.is_empty());
    assert_eq!(check(vec![endpoint("eth0"), policy("Allow")], policy("Deny"), &access).warnings.len(), 1);
}

/// The operator has a session on `web`. Both hosts admit only what a rule allows, and the SSH port of `db` is 2222.
struct Cluster {
    web: Member,
    db: Member,
    access: Access,
    on_trial: Changes,
    has_time: bool,
}

/// The links are like `eth0=10.0.0.1/24`. `eth0` has the default route, and `wg0` is a VPN.
fn member(name: &str, links: &str) -> Member {
    let mut network = HostNetwork::default();
    let mut routes = Vec::new();
    let route = |to, name: &str| Route {
        table: MAIN_TABLE,
        to,
        interfaces: vec![name.to_owned()],
        kind: RouteKind::Usual,
    };

    for (name, net) in links.split(' ').filter_map(|link| link.split_once('=')) {
        let interface = network.interfaces.entry(name.to_owned()).or_default();
        interface.kind = if name == "wg0" { "wireguard" } else { "" }.to_owned();
        interface.addresses.push(net.parse().unwrap());
        routes.push(route(interface.addresses[0].trunc(), name));
    }
    routes.push(route("0.0.0.0/0".parse().unwrap(), "eth0"));
    network.routing = Routing::new(routes, Vec::new());

    let addresses = network.links().map(|(_, net)| net.addr()).collect();
    Member { name: name.to_owned(), addresses, network, ..Member::default() }
}

fn protection(host: &str, ssh_port: &str) -> [AnyResource; 3] {
    let labelled = |name: String| json!({"name": name, "labels": {"host": host}});
    let configuration =
        json!({"name": format!("node.{host}"), "annotations": {"appliance/ssh-ports": ssh_port}});
    [
        named("Node", labelled(host.to_owned()), json!({})),
        named("HostEndpoint", labelled(format!("all-{host}")), json!({"node": host, "interfaceName": "*"})),
        named("FelixConfiguration", configuration, json!({"failsafeInboundHostPorts": []})),
    ]
}

/// A rule is like `allow db TCP 22 10.0.0.9/32`, `forward db TCP 2200 10.1.0.5 22` or `redirect db TCP 2200 22`. NAT can have a
/// merge patch for its spec after ` with `.
fn rule(text: &str) -> AnyResource {
    let name = json!({"name": short_hash(text)});
    let (text, changes) = text.split_once(" with ").unwrap_or((text, "{}"));
    let words = Vec::from_iter(text.split(' '));
    let selector = format!("host == '{}'", words[1]);
    let port = |position: usize| words[position].parse::<u16>().unwrap();

    if words[0] == "allow" {
        let rule = json!({"action": "Allow", "protocol": words[2], "source": {"nets": [words[4]]}, "destination": {"ports": [port(3)]}});
        return named("GlobalNetworkPolicy", name, json!({"selector": selector, "ingress": [rule]}));
    }

    let mut forward = json!({"protocol": words[2], "port": port(3), "toPort": port(words.len() - 1)});
    if words[0] == "forward" {
        forward["toAddress"] = words[4].into();
    }
    let mut spec = json!({"selector": selector, "portForward": forward});
    patch::merge(&mut spec, &yaml::to_value(changes).unwrap());
    named("NatPolicy", name, spec)
}

impl Cluster {
    fn new(web: &str, db: &str, client: &str) -> Cluster {
        let web = member("web", web);
        let server = web.network.interfaces["eth0"].addresses[0].addr();
        let sessions = vec![format!("{client} 50000 {server} 22").parse().unwrap()];

        let access = Access { sessions, ..Access::default() };
        Cluster { web, db: member("db", db), access, on_trial: Changes::new(), has_time: true }
    }

    fn on_one_link() -> Cluster {
        Cluster::new("eth0=10.0.0.1/24", "eth0=10.0.0.2/24", "10.0.0.9")
    }

    /// The change adds the rules with `+`, and removes those with `-`.
    fn check(&self, rules: &[&str]) -> LoginCheck {
        let mut stored = [protection("web", "22"), protection("db", "2222")].concat();
        stored.push(object(
            "GlobalNetworkPolicy",
            json!({"selector": "all()", "egress": [{"action": "Allow"}]}),
        ));

        let mut change = ExpandedChange { on_trial: self.on_trial.clone(), ..ExpandedChange::default() };
        for text in rules {
            let object = rule(text.trim_start_matches(['+', '-']));
            if text.starts_with('+') {
                change.changes.insert(object.key(), Some(object));
                continue;
            }
            if text.starts_with('-') {
                change.changes.insert(object.key(), None);
            }
            stored.push(object);
        }

        let network = self.web.network.clone();
        let interfaces = network.links().map(|(name, net)| {
            (name.to_owned(), Interface { addresses: [net.addr()].into(), ..Interface::default() })
        });
        let host = LoginHost { name: "web".to_owned(), interfaces: interfaces.collect(), network, ..host() };
        let stored = PreparedPolicy::new(
            stored,
            &ReportedAddresses::default(),
            vec![self.web.clone(), self.db.clone()],
        );
        host.check(&Arc::new(stored), change, &self.access, &|| self.has_time)
    }

    #[track_caller]
    fn warns(&self, rules: &[&str], expected: &str) {
        let warnings = self.check(rules).warnings;
        assert!(matches!(&warnings[..], [only] if only.message.contains(expected)), "{warnings:?}");
    }

    #[track_caller]
    fn is_safe(&self, rules: &[&str]) {
        let check = self.check(rules);
        assert_eq!(check.risk, Some(Risk::None), "{:?}", check.warnings);
    }
}

#[test]
fn other_host_is_checked_at_its_own_ssh_port() {
    let cluster = Cluster::on_one_link();
    let removal = ["-allow db TCP 2222 10.0.0.9/32", "allow db TCP 2222 10.0.0.1/32"];

    cluster.warns(
        &removal,
        "SSH at 10.0.0.2:2222 for your address 10.0.0.9, so it can lock you out of db: no rule",
    );
    assert_eq!(
        cluster.check(&removal).risk,
        Some(Risk::CutsOffOperator { other_hosts: ["db".to_owned()].into() })
    );
    cluster.is_safe(&["-allow db TCP 22 10.0.0.9/32", "-allow db TCP 2222 10.0.0.8/32"]);

    Cluster::new("eth0=fd00::1/64", "eth0=fd00::2/64", "fd00::9")
        .warns(&["-allow db TCP 2222 fd00::9/128"], "[fd00::2]:2222");
}

#[test]
fn jump_host_counts_unless_the_operator_has_a_direct_way() {
    let cluster = Cluster::on_one_link();
    cluster.warns(&["-allow db TCP 2222 10.0.0.1/32"], "for logins from web");
    cluster.is_safe(&["-allow db TCP 2222 10.0.0.0/24", "+allow db TCP 2222 10.0.0.9/32"]);

    let bastion = Cluster::new("eth0=203.0.113.1/24 eth1=10.0.0.1/24", "eth0=10.0.0.2/24", "198.51.100.9");
    bastion.warns(
        &["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 198.51.100.9/32"],
        "for logins from web",
    );
    bastion.is_safe(&["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 10.0.0.0/24"]);
}

#[test]
fn host_at_another_site_sees_the_address_of_the_router() {
    let mut cluster = Cluster::new("eth0=192.168.0.1/24", "eth0=203.0.113.2/24", "192.168.0.9");
    cluster.web.visibility = Visibility::Translated(["198.51.100.7".parse().unwrap()].into());

    cluster.warns(
        &["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 192.168.0.0/24"],
        "your address 198.51.100.7",
    );
    cluster.is_safe(&["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 198.51.100.7/32"]);
}

#[test]
fn forward_can_take_the_ssh_port_of_any_host() {
    let cluster = Cluster::on_one_link();
    let with = |change| ["allow web TCP 22 0.0.0.0/0", "allow db TCP 2222 0.0.0.0/0", change];

    cluster.warns(&with("+forward web TCP 22 10.0.0.5 22"), "out: a port forward leads it to 10.0.0.5:22");
    cluster.warns(&with("+redirect db TCP 2222 80"), "out of db: a port forward leads it to 10.0.0.2:80");
    cluster.is_safe(&with("+forward web UDP 22 10.0.0.5 22"));
    cluster.is_safe(&with("+forward db TCP 22 10.0.0.5 22"));
}

#[test]
fn forward_can_take_the_port_of_the_tunnel() {
    let mut cluster = Cluster::on_one_link();
    cluster.access.tunnels = through_tunnel(false).tunnels;

    cluster.warns(&["allow web UDP 51820 0.0.0.0/0", "+forward web UDP 51820 10.0.0.5 53"], "the tunnel wg0");
}

#[test]
fn redirect_is_needed_only_by_a_session_that_has_used_it() {
    let mut cluster = Cluster::on_one_link();
    let removal = ["allow web TCP 22 0.0.0.0/0", "-redirect web TCP 443 22"];
    cluster.is_safe(&removal);

    let session = cluster.access.sessions[0];
    let login = Login { from: Some(session.remote.ip()), to: session.local };
    cluster.access.dialed.insert(login, "10.0.0.1:443".parse().unwrap());
    cluster.warns(&removal, "SSH at 10.0.0.1:443");
}

#[test]
fn session_from_outside_needs_the_forward_of_its_gateway() {
    let behind_db = |client| Cluster::new("eth0=10.1.0.5/24", "eth0=203.0.113.2/24 eth1=10.1.0.1/24", client);
    let removal = ["allow web TCP 22 0.0.0.0/0", "-forward db TCP 2200 10.1.0.5 22"];

    behind_db("198.51.100.9").warns(&removal, "SSH at 203.0.113.2:2200");
    behind_db("10.1.0.9").is_safe(&removal);
}

#[test]
fn forward_to_another_address_of_the_host_can_miss_the_server() {
    let cluster = Cluster::new("eth0=10.0.0.1/24 eth1=10.1.0.1/24", "eth0=10.0.0.2/24", "10.0.0.9");
    let with = |change| ["allow web TCP 22 0.0.0.0/0", "allow web TCP 80 0.0.0.0/0", change];

    cluster.warns(&with("+forward web TCP 22 10.1.0.1 22"), "leads it to 10.1.0.1:22");
    cluster.warns(&with("+forward web TCP 22 10.0.0.1 80"), "leads it to 10.0.0.1:80");
    cluster.warns(&with("+redirect web TCP 22 80"), "leads it to 10.0.0.1:80");
    cluster.is_safe(&with("+forward web TCP 22 10.0.0.1 22"));
}

/// `db` is the gateway of `web`, which sees this client.
fn behind_gateway(client: &str) -> Cluster {
    let gateway = "eth0=203.0.113.2/24 eth0=203.0.113.3/24 eth1=10.1.0.1/24 eth2=10.2.0.1/24";
    Cluster::new("eth0=10.1.0.5/24", gateway, client)
}

#[test]
fn session_needs_the_forward_of_its_gateway_as_it_is() {
    let cluster = behind_gateway("198.51.100.9");
    let replacing = |new| ["allow web TCP 22 0.0.0.0/0", "-forward db TCP 2200 10.1.0.5 22", new];

    for new in [
        "+forward db TCP 2200 10.1.0.5 80",
        "+forward db TCP 2200 10.1.0.6 22",
        "+forward db TCP 2200 10.1.0.5 22 with {from: [192.0.2.0/24]}",
        "+forward db TCP 2200 10.1.0.5 22 with {portForward: {address: 203.0.113.3}}",
    ] {
        cluster.warns(&replacing(new), "SSH at 203.0.113.2:2200");
    }
    cluster.is_safe(&replacing("+forward db TCP 2200 10.1.0.5 22 with {from: [198.51.100.0/24]}"));

    let hiding = "+forward db TCP 2200 10.1.0.5 22 with {portForward: {masquerade: true}}";
    cluster.is_safe(&replacing(hiding));
    cluster
        .warns(&["allow web TCP 22 198.51.100.9/32", "-forward db TCP 2200 10.1.0.5 22", hiding], "no rule");
}

#[test]
fn forward_of_a_gateway_is_found_at_any_address_and_port() {
    let cluster = behind_gateway("198.51.100.9");
    let removing = |forward| ["allow web TCP 22 0.0.0.0/0", forward];

    cluster.warns(
        &removing("-forward db TCP 2200 10.1.0.5 22 with {portForward: {address: 10.2.0.1}}"),
        "10.2.0.1:2200",
    );
    cluster.warns(
        &[
            "allow web TCP 22 0.0.0.0/0",
            "allow web TCP 2900 0.0.0.0/0",
            "redirect web TCP 2900 22",
            "-forward db TCP 2500 10.1.0.5 22 with {portForward: {endPort: 3000, toPort: null}}",
        ],
        "203.0.113.2:2900",
    );
}

#[test]
fn operator_whom_a_forward_hides_can_be_any_of_its_clients() {
    let cluster = behind_gateway("10.1.0.1");
    let hiding = |sign: char, from: &str| {
        format!(
            "{sign}forward db TCP 2200 10.1.0.5 22 with {{from: [{from}], portForward: {{masquerade: true}}}}"
        )
    };
    let allow = "allow web TCP 22 10.1.0.1/32";
    let old = hiding('-', "192.0.2.0/24, 198.51.100.0/24");

    cluster.warns(&[allow, &old, &hiding('+', "192.0.2.0/24")], "for clients such as 198.51.100.1");
    cluster.warns(&[allow, &old, &hiding('+', "192.0.2.0/25, 198.51.100.0/24")], "such as 192.0.2.254");
    cluster.warns(&[allow, &old, "+forward db TCP 2200 10.1.0.5 22"], "no rule allows it");
    cluster.is_safe(&[allow, &old, &hiding('+', "")]);

    // A gateway with one interface hides its clients without being told to.
    Cluster::new("eth0=10.1.0.5/24", "eth0=10.1.0.1/24", "10.1.0.1")
        .warns(&[allow, "-forward db TCP 2200 10.1.0.5 22"], "SSH at 10.1.0.1:2200");
}

#[test]
fn vpn_of_another_host_is_needed_by_its_clients() {
    let with_vpn = |client| Cluster::new("eth0=10.0.0.1/24", "eth0=10.0.0.2/24 wg0=10.6.0.1/24", client);
    let removal = ["-allow db UDP 51820 0.0.0.0/0"];

    with_vpn("10.6.0.9").warns(&removal, "the tunnel wg0 at 10.0.0.2:51820, so it can lock you out of db");
    with_vpn("10.0.0.9").is_safe(&removal);
}

#[test]
fn rule_on_trial_does_not_keep_ssh_open() {
    let tried = rule("allow db TCP 2222 10.0.0.0/24");
    let cluster = Cluster { on_trial: [(tried.key(), Some(tried))].into(), ..Cluster::on_one_link() };

    cluster.warns(&["-allow db TCP 2222 10.0.0.9/32"], "out of db");
}

#[test]
fn check_that_cannot_finish_is_unknown() {
    let cluster = Cluster { has_time: false, ..Cluster::on_one_link() };

    assert_eq!(cluster.check(&["-allow db TCP 80 0.0.0.0/0"]).risk, Some(Risk::Unknown));
}

#[test]
fn finding_does_not_hide_that_the_check_is_incomplete() {
    let cluster = Cluster { has_time: false, ..Cluster::on_one_link() };

    let warnings = cluster.check(&["-allow web TCP 22 0.0.0.0/0"]).warnings;
    let reasons = Vec::from_iter(warnings.iter().map(|warning| warning.reason));
    assert_eq!(reasons, [WarningReason::CutsOffOperator, WarningReason::NotChecked]);
}

#[test]
fn public_address_of_the_other_ip_version_does_not_replace_the_jump_host() {
    let db = "eth0=10.0.0.2/24 eth0=2001:db8:1::2/64";
    let bastion = Cluster::new("eth0=203.0.113.1/24 eth1=10.0.0.1/24", db, "198.51.100.9");

    bastion.warns(
        &["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 198.51.100.9/32"],
        "for logins from web",
    );
    bastion.is_safe(&["-allow db TCP 2222 0.0.0.0/0", "+allow db TCP 2222 10.0.0.0/24"]);
}

#[test]
fn vpn_of_an_open_host_is_needed_if_the_session_passes_that_host() {
    let with_web = |links| Cluster::new(links, "eth0=10.0.0.2/24 wg0=10.6.0.1/24", "10.6.0.9");
    let closing = ["-allow db UDP 9 0.0.0.0/0", "-allow db UDP 51820 0.0.0.0/0"];

    with_web("eth0=10.0.0.1/24").warns(&closing, "the tunnel wg0 at 10.0.0.2:51820");
    with_web("eth0=10.0.0.1/24 wg0=10.6.0.2/24").is_safe(&closing);
}

#[test]
fn hub_of_a_vpn_is_not_taken_for_the_operator() {
    let mut cluster =
        Cluster::new("eth0=10.0.0.1/24 wg0=10.6.0.2/24", "eth0=10.0.0.3/24 wg0=10.6.0.1/24", "10.6.0.9");
    cluster.access.tunnels = through_tunnel(false).tunnels;

    cluster.warns(
        &["-allow db UDP 51820 0.0.0.0/0", "+allow db UDP 51820 10.0.0.0/24"],
        "the tunnel wg0 at 10.0.0.3:51820",
    );
}
