//! Typical hosts that run: their namespaces, their listeners and their cluster.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use super::layout::{Layout, Listener, Neighbour};
use super::probes::{self, Probe};
use super::sockets::{self, Arrival, BATCH_MAX, Outcome, Servers, TcpData};
use super::wiring::Wiring;
use crate::dns::HostFiles;
use crate::eventually::eventually;
use crate::netns::{Host, Namespace};
use crate::node::Node;

/// The members of one cluster, and the machines around them.
pub struct Site {
    /// The hosts.
    pub layouts: Vec<Layout>,
    /// Their nodes, in the same order.
    pub nodes: Vec<Node>,
    /// All connections that work without policy.
    pub probes: Vec<Probe>,
    servers: BTreeMap<String, Servers>,
    wiring: Wiring,
    files: HostFiles,
}

impl Site {
    /// The DNS server of each host. None runs there until a test starts it.
    pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 77);

    /// Builds the hosts, checks that all probes pass, and forms a cluster without policy.
    pub fn start(layouts: Vec<Layout>) -> Site {
        let probes = probes::list(&layouts, Path::new("/proc/sys/net/bridge").exists());
        let (servers, files) = (BTreeMap::new(), HostFiles::new(Site::RESOLVER));
        let mut site = Site { layouts, nodes: Vec::new(), probes, servers, wiring: Wiring::default(), files };
        for layout in site.layouts.clone() {
            site.wiring.add_host(&layout);
            site.listen(layout.name, &layout.listeners);
            for neighbour in layout.neighbours.iter().chain(&layout.vpn_peer) {
                site.listen(&layout.machine(neighbour), &Neighbour::SERVICES.map(Listener::from));
            }
        }
        let has_own_nat = site.layouts.iter().any(|layout| !layout.own_nat.is_empty());
        if !has_own_nat {
            site.wait_for_probes();
        }

        for layout in &site.layouts {
            let node = site.start_node(layout);
            for line in &layout.own_nat {
                let run = || node.ctl_on_host(&Vec::from_iter(line.split(' ').chain(["--wait"])));
                eventually("the cluster to accept NAT", run, |output| output.code == 0);
            }
            site.nodes.push(node);
        }
        if has_own_nat {
            site.wait_for_probes();
        }
        site
    }

    /// Waits until the cluster accepts rules for interfaces, which need a higher feature level than a new one has.
    pub fn wait_for_feature_level(&self) {
        let needs_level = || self.nodes[0].ctl_on_host(&["deny", "80/tcp", "--on", "eth0", "--dry-run"]);
        eventually("the feature level to rise", needs_level, |output| !output.err.contains("feature level"));
    }

    /// The host with this name.
    pub fn layout(&self, name: &str) -> &Layout {
        self.layouts.iter().find(|layout| layout.name == name).expect("a known host")
    }

    /// The namespace of a host, or of a neighbour with the name from [`Layout::machine`].
    pub fn machine(&self, name: &str) -> &Arc<Namespace> {
        &self.wiring.machines[name]
    }

    /// Sends each probe once. Returns their outcomes in the same order.
    pub fn send<'a>(&self, probes: impl IntoIterator<Item = &'a Probe>) -> Vec<Outcome> {
        self.exchange(probes, TcpData::Nothing).into_iter().map(|(outcome, _)| outcome).collect()
    }

    /// The same, and also returns where each probe has arrived. A ping has no arrival, because the kernel answers it.
    pub fn follow(&self, probes: &[Probe]) -> Vec<(Outcome, Option<Arrival>)> {
        self.exchange(probes, TcpData::Number)
    }

    fn exchange<'a>(
        &self,
        probes: impl IntoIterator<Item = &'a Probe>,
        data: TcpData,
    ) -> Vec<(Outcome, Option<Arrival>)> {
        let probes = Vec::from_iter(probes);
        let mut numbered = Vec::from_iter(probes.iter().copied().enumerate());
        numbered.sort_by_key(|(_, probe)| &probe.client);

        let mut results = vec![(Outcome::Lost, None); probes.len()];
        for of_client in numbered.chunk_by(|(_, one), (_, next)| one.client == next.client) {
            let client = &of_client[0].1.client;
            let mut send = |batch: &[(usize, &Probe)]| {
                let outcomes = sockets::send(batch, data)
                    .unwrap_or_else(|error| panic!("{client} cannot send: {error}"));
                for ((number, _), outcome) in batch.iter().zip(outcomes) {
                    results[*number].0 = outcome;
                }

                for (number, arrival) in self.servers.iter().flat_map(|(name, servers)| servers.receive(name))
                {
                    // The servers also get packets that are no probes, such as DNS queries.
                    let Some(probe) = probes.get(number) else { continue };
                    if arrival.machine == probe.server {
                        results[number].0 = Outcome::Passed;
                    }
                    results[number].1 = Some(arrival);
                }
            };
            self.machine(client).inside(|| of_client.chunks(BATCH_MAX).for_each(&mut send));
        }
        results
    }

    fn wait_for_probes(&self) {
        eventually("all probes to pass without a policy", || self.failing_probes(), Vec::is_empty);
    }

    fn failing_probes(&self) -> Vec<String> {
        let results = self.probes.iter().zip(self.send(&self.probes));
        results
            .filter(|(_, outcome)| *outcome != Outcome::Passed)
            .map(|(probe, _)| probe.to_string())
            .collect()
    }

    fn listen(&mut self, machine: &str, listeners: &[Listener]) {
        let servers = self.machine(machine).inside(|| Servers::open(listeners)).expect("listen");
        self.servers.insert(machine.to_owned(), servers);
    }

    fn start_node(&self, layout: &Layout) -> Node {
        let namespace = Arc::clone(self.machine(layout.name));
        let host = Host { namespace, ipv4: layout.main_address(), ipv6: Ipv6Addr::UNSPECIFIED };
        let mut node = Node::prepare(&host, layout.name, &["--traffic-memory", "25"]);
        node.set_wrapper(&self.files.wrapper());
        node.set_argument("--advertise-address", &host.ipv4.to_string());
        if let Some(first) = self.nodes.first() {
            let mut create = vec!["token", "create"];
            if layout.nat_address.is_some() {
                create.push("--restricted");
            }
            let printed = first.ctl_on_host(&create).success();
            let token = printed.split_whitespace().find(|word| word.starts_with("at1.")).expect("a token");
            node.set_argument("--join", &format!("{}:6443", self.layouts[0].main_address()));
            node.set_argument("--token", token);
        }
        node.run();
        node
    }
}
