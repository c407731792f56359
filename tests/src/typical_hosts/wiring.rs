//! Creates the namespaces, links, addresses and routes of layouts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;

use super::catalog::nat_table;
use super::family::Family;
use super::layout::{Layout, Link, Neighbour};
use crate::ctl;
use crate::netns::{Lan, Namespace};

/// A new namespace inherits the IPv4 settings of the machine that runs the tests.
const SETTINGS: &str = "cd /proc/sys/net/ipv4
    echo 0 >conf/all/rp_filter; echo 0 >conf/default/rp_filter; echo 0 >ip_forward
    echo 2 >conf/all/arp_announce; echo 0 0 >ping_group_range";

const FORWARD: &str = "cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding";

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
                Link::Bridge => host.ip(&["link", "add", interface.name, "up", "type", "bridge"]),
            }
            add_addresses(&host, interface.name, &interface.addresses);
        }
        for neighbour in &layout.neighbours {
            self.add_neighbour(layout, &host, neighbour);
        }
        add_default_route(&host, layout.neighbours[0].gateway.expect("the first neighbour is a gateway"));
        if layout.forwards {
            run(&host, FORWARD);
        }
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
        match interface.link {
            Link::Card => self.plug(&machine, "eth0", interface.addresses[0]),
            Link::Bridge => {
                let (port, bridge, peer) = (neighbour.name, interface.name, machine.name());
                run(
                    host,
                    &format!(
                        "ip link add veth{port} up master {bridge} type veth peer name eth0 netns {peer}"
                    ),
                );
                machine.ip(&["link", "set", "eth0", "up"]);
            }
        }
        add_addresses(&machine, "eth0", neighbour.gateway.as_slice());
        add_addresses(&machine, "eth0", &neighbour.addresses());
        add_default_route(&machine, interface.addresses[0]);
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
    for address in addresses {
        machine.ip(&["address", "add", &Family::V4.on_link(*address).to_string(), "dev", interface]);
        machine.ip(&["address", "add", &Family::V6.on_link(*address).to_string(), "dev", interface, "nodad"]);
    }
}

fn add_default_route(machine: &Namespace, gateway: Ipv4Addr) {
    for family in Family::ALL {
        machine.ip(&["route", "add", "default", "via", &family.address(gateway).to_string()]);
    }
}

fn run_for_each_family(machine: &Namespace, script: fn(Family) -> String) {
    run(machine, &Family::ALL.map(script).join("\n"));
}

fn run(machine: &Namespace, script: &str) {
    let output = ctl::run(machine.command("sh").args(["-efc", script]), "");
    assert_eq!(output.code, 0, "{script}\n{}", output.err);
}
