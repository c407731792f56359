//! An appliance cluster for the benchmark, with default timers.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use appliance_tests::api::Api;
use appliance_tests::eventually::eventually;
use appliance_tests::h2::{Credentials, credentials};
use appliance_tests::netns::Host;
use appliance_tests::node::Node;
use serde_json::Value;

const API: u16 = 6443;

/// A cluster whose nodes do not enforce policy.
pub struct ApplianceCluster {
    /// The nodes by number.
    pub nodes: Vec<Node>,
    addresses: Vec<Ipv4Addr>,
}

impl ApplianceCluster {
    /// Forms a cluster of voters with a node on each host. Each process runs under `wrapper`.
    ///
    /// # Panics
    /// If the cluster does not form.
    #[must_use]
    pub fn form(hosts: &[&Host], wrapper: &[&str]) -> ApplianceCluster {
        let mut ours =
            ApplianceCluster { nodes: Vec::new(), addresses: hosts.iter().map(|host| host.ipv4).collect() };
        for (number, host) in hosts.iter().enumerate() {
            let address = host.ipv4.to_string();
            let arguments = ["--no-enforce", "--advertise-address", &address, "--snapshot-interval", "off"];
            let mut node = Node::prepare(host, &format!("h{}", number + 1), &arguments);
            node.set_wrapper(wrapper);
            if number == 0 {
                node.run();
                ours.nodes.push(node);
            } else {
                node.set_argument("--join", &format!("{}:{API}", ours.addresses[0]));
                node.set_argument("--token", &ours.token());
                node.spawn();
                ours.nodes.push(node);
                ours.wait_voter(number);
            }
        }
        ours
    }

    /// The API address of a member.
    #[must_use]
    pub fn address(&self, number: usize) -> SocketAddr {
        (self.addresses[number], API).into()
    }

    /// The administrator's credentials, which are valid for all members.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        credentials(&self.nodes[0])
    }

    /// The number of the leader.
    ///
    /// # Panics
    /// If there is no leader.
    #[must_use]
    pub fn leader(&self) -> usize {
        let running = || self.nodes.iter().filter(|node| node.pid().is_some());
        let leads = |node: &Node| {
            let status = status(node)?;
            let leader = status["leader"].as_str().filter(|_| status["quorum"] == true)?.to_owned();
            let members = status["members"].as_array()?.clone();
            let member = members.into_iter().find(|member| member["id"] == leader.as_str())?;
            (0..self.nodes.len()).find(|number| member["name"] == format!("h{}", number + 1))
        };
        let known = |number: &usize| self.nodes[*number].pid().is_some();
        eventually(
            "our cluster to have a leader",
            || running().find_map(leads).filter(known),
            Option::is_some,
        )
        .expect("it has")
    }

    fn token(&self) -> String {
        let printed = self.nodes[0].ctl(&["token", "create"]);
        let text = format!("{} {}", printed.out, printed.err);
        let token = text.split_whitespace().find(|word| word.starts_with("at1."));
        token.unwrap_or_else(|| panic!("no token in {printed:?}")).to_owned()
    }

    fn wait_voter(&self, number: usize) {
        let name = format!("h{}", number + 1);
        let role = || {
            let status = status(&self.nodes[0])?;
            let member =
                status["members"].as_array()?.iter().find(|member| member["name"] == name.as_str())?;
            member["role"].as_str().map(str::to_owned)
        };
        let _ = eventually(&format!("{name} to vote"), role, |role| role.as_deref() == Some("voter"));
    }
}

fn status(node: &Node) -> Option<Value> {
    let answer = Api::new(Path::new(&node.socket()).to_owned()).ask("GET", "/cluster/status", None).ok()?;
    (answer.status == 200).then_some(answer.body)
}
