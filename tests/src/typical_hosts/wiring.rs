//! Creates the namespaces, links, addresses and routes of layouts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;

use super::catalog::nat_table;
use super::family::Family;
use super::layout::{Interface, Layout, Link, Neighbour};
use crate::ctl;
use crate::netns::{Lan, Namespace};

/// A new namespace inherits the IPv4 settings of the machine that runs the tests.
const SETTINGS: &str = "cd /proc/sys/net/ipv4
    echo 0 >conf/all/rp_filter; echo 0 >conf/default/rp_filter; echo 0 >ip_forward
    echo 2 >conf/all/arp_announce; echo 0 0 >ping_group_range";

const FORWARD: &str = "cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding";

/// A node lists and evaluates all tracked connections again and again, so the kernel soon forgets the probes that have ended. The files
/// exist only once the module for connection tracking is loaded.
const FORGET_PROBES: &str = "for name in tcp_timeout_close icmp_timeout icmpv6_timeout; do
    file=/proc/sys/net/netfilter/nf_conntrack_$name; [ ! -e $file ] || echo 1 >$file; done";

/// After a redirect, two machines on one link would no longer send their packets through the host.
const IGNORE_REDIRECTS: &str = "cd /proc/sys/net
    for version in ipv4 ipv6; do for name in all eth0; do echo 0 >$version/conf/$name/accept_redirects; done; done";

/// The machines of a site by name, and the switches between them by network.
#[derive(Default)]
pub(super) struct Wiring {
    pub(super) machines: BTreeMap<String, Arc<Namespace>>,
    switches: BTreeMap<IpNet, Lan>,
    ports: u16,
}

impl Wiring {
    pub(super) fn add_host(&mut self, layout: &Layout) {
        let host = self.add_machine(layout.name);
        for interface in &layout.interfaces {
            match interface.link {
                Link::Card => self.plug(&host, interface.name, interface.addresses[0]),
                Link::Bridge | Link::Vpn => host.ip(&["link", "add", interface.name, "up", "type", "bridge"]),
            }
            add_addresses(&host, interface.name, &interface.addresses);
        }
        for neighbour in &layout.neighbours {
            self.add_neighbour(layout, &host, neighbour);
        }
        if let Some(peer) = &layout.vpn_peer {
            self.add_vpn_peer(layout, &host, peer);
        }
        for interface in layout.dhcp_interfaces() {
            let client = self.add_machine(&layout.dhcp_client(interface));
            self.connect(&client, &host, interface, &format!("new-{}", interface.name));
        }
        add_default_route(&host, layout.neighbours[0].gateway.expect("the first neighbour is a gateway"));
        if layout.forwards {
            run(&host, FORWARD);
        }
        run(&host, FORGET_PROBES);
        run_for_each_family(&host, layout.script);
        if let Some(address) = layout.nat_address {
            let gateway = Arc::clone(&self.machines[&layout.machine(&layout.neighbours[0])]);
            self.plug(&gateway, "wan", address);
            add_addresses(&gateway, "wan", &[address]);
            run(&gateway, FORWARD);
            run_for_each_family(&gateway, |family| nat_table(family, "", "oifname wan masquerade"));
        }
    }

    fn add_neighbour(&mut self, layout: &Layout, host: &Namespace, neighbour: &Neighbour) {
        let machine = self.add_machine(&layout.machine(neighbour));
        let interface = layout.interface(neighbour.interface);
        self.connect(&machine, host, interface, neighbour.name);
        add_addresses(&machine, "eth0", &[neighbour.gateway.as_slice(), &neighbour.addresses()].concat());
        add_default_route(&machine, interface.addresses[0]);
    }

    /// The peer and the neighbours in its VPN get routes to each other through the host.
    fn add_vpn_peer(&mut self, layout: &Layout, host: &Namespace, peer: &Neighbour) {
        self.add_neighbour(layout, host, peer);
        let gateway = layout.interface(peer.interface).addresses[0];

        for client in layout.neighbours.iter().filter(|client| client.interface == peer.interface) {
            for (from, to) in [(client, peer), (peer, client)] {
                let machine = &self.machines[&layout.machine(from)];
                run(machine, IGNORE_REDIRECTS);
                add_routes(machine, &to.addresses(), gateway);
            }
        }
    }

    /// Gives a machine the card `eth0` on the link of one of the host's interfaces. At a bridge, `port` names the other end.
    fn connect(&mut self, machine: &Namespace, host: &Namespace, interface: &Interface, port: &str) {
        match interface.link {
            Link::Card => self.plug(machine, "eth0", interface.addresses[0]),
            Link::Bridge | Link::Vpn => {
                let bridge = interface.name;
                let peer = machine.name();
                run(
                    host,
                    &format!(
                        "ip link add veth{port} up master {bridge} type veth peer name eth0 netns {peer}"
                    ),
                );
                machine.ip(&["link", "set", "eth0", "up"]);
            }
        }
    }

    fn add_machine(&mut self, name: &str) -> Arc<Namespace> {
        let machine = Arc::new(Namespace::new(name));
        // Some machines have the same addresses, and connection tracking must not confuse their connections.
        let first_port = 32_000 + 2_000 * self.machines.len();
        run(&machine, &format!("{SETTINGS}; echo {first_port} {} >ip_local_port_range", first_port + 1_999));
        self.machines.insert(name.to_owned(), Arc::clone(&machine));
        machine
    }

    /// Connects a new card to the switch of the network with this address.
    fn plug(&mut self, machine: &Namespace, interface: &str, address: Ipv4Addr) {
        self.ports += 1;
        let switch = self.switches.entry(Family::V4.on_link(address).trunc()).or_default();
        switch.plug(machine, interface, self.ports);
    }
}

fn add_addresses(machine: &Namespace, interface: &str, addresses: &[Ipv4Addr]) {
    ip_for_each_address(machine, addresses, |family, address| {
        format!("address add {} dev {interface} {}", family.on_link(address), family.select("", "nodad"))
    });
}

fn add_default_route(machine: &Namespace, gateway: Ipv4Addr) {
    ip_for_each_address(machine, &[gateway], |family, gateway| {
        format!("route add {}/0 via {}", family.select("0.0.0.0", "::"), family.address(gateway))
    });
}

fn add_routes(machine: &Namespace, destinations: &[Ipv4Addr], gateway: Ipv4Addr) {
    ip_for_each_address(machine, destinations, |family, destination| {
        format!("route add {} via {}", family.address(destination), family.address(gateway))
    });
}

/// Runs a command of `ip` for each address in both IP versions, all in one process.
fn ip_for_each_address(
    machine: &Namespace,
    addresses: &[Ipv4Addr],
    command: impl Fn(Family, Ipv4Addr) -> String,
) {
    let lines =
        addresses.iter().flat_map(|address| Family::ALL.map(|family| command(family, *address) + "\n"));
    let batch = String::from_iter(lines);

    let output = ctl::run(machine.command("ip").args(["-batch", "-"]), &batch);
    assert_eq!(output.code, 0, "{batch}{}", output.err);
}

fn run_for_each_family(machine: &Namespace, script: fn(Family) -> String) {
    run(machine, &Family::ALL.map(script).join("\n"));
}

fn run(machine: &Namespace, script: &str) {
    let output = ctl::run(machine.command("sh").args(["-efc", script]), "");
    assert_eq!(output.code, 0, "{script}\n{}", output.err);
}
