//! A cluster whose hosts are open by policy, and a trial that closes them.

use std::net::IpAddr;

use serde_json::Value;

use crate::closed_port::CLOSED;
use crate::cluster::{Cluster, Options};
use crate::enforcement::{OPEN, endpoints, outside_host, reached};
use crate::netns::Host;
use crate::node::Node;
use crate::packets::Listeners;
use crate::rng::seed;

/// Allows all traffic.
pub const STORED: &str = "
---
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: access}
spec: {selector: all(), types: [Ingress, Egress], ingress: [{action: Allow}], egress: [{action: Allow}]}
";

/// The same policy on trial. Only the failsafe ports are open.
pub const TRIED: &str = "
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: access}
spec: {selector: all(), types: [Ingress, Egress], egress: [{action: Allow}]}
";

/// A trial that ends in real time. The hosts have five seconds to begin it, and the rest leaves time for one round of probes.
const SHORT_TRIAL: &str = "15s";

/// Three hosts that allow all traffic by policy, and a host outside of the cluster.
pub struct Hosts {
    /// The three members.
    pub cluster: Cluster,
    /// The host outside of the cluster.
    pub outsider: Host,
    /// The addresses of the members.
    pub addresses: Vec<IpAddr>,
    _listeners: Vec<Listeners>,
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts::new()
    }
}

impl Hosts {
    /// Forms a cluster, and opens its hosts.
    pub fn new() -> Hosts {
        let mut cluster = Cluster::prepare(3, Options { seed: seed(), enforce: true, ..Options::default() });
        cluster.nodes.iter_mut().for_each(Node::use_test_clock);

        cluster.nodes[0].run();
        cluster.join(1, 0);
        cluster.join(2, 0);
        cluster.wait_healthy();

        Hosts::of(cluster)
    }

    /// Opens the hosts of a cluster that enforces policy.
    pub fn of(cluster: Cluster) -> Hosts {
        let (outsider, addresses, listeners) = outside_host(&cluster);
        let _ = cluster.nodes[0]
            .ctl_with(&["apply", "--wait", "-f", "-"], &(STORED.to_owned() + &endpoints(3)))
            .success();
        let hosts = Hosts { cluster, outsider, addresses, _listeners: listeners };
        hosts.wait_open([true; 3]);
        hosts
    }

    /// Waits until exactly these hosts answer on the port that the trial closes.
    pub fn wait_open(&self, expected: [bool; 3]) {
        let ask = || reached(&self.outsider, &self.addresses, CLOSED);
        let _ = self.cluster.eventually("the expected hosts to be open", ask, |open| *open == expected);
    }

    /// Starts a trial of one hour at a node, and waits until all hosts enforce it. Returns its name.
    pub fn start(&self, at: usize) -> String {
        self.start_with(at, TRIED)
    }

    /// The same with another manifest.
    pub fn start_with(&self, at: usize, manifest: &str) -> String {
        self.start_for(at, "1h", manifest)
    }

    fn start_for(&self, at: usize, duration: &str, manifest: &str) -> String {
        let arguments = ["apply", "-f", "-", "--confirm", duration, "--detach"];
        let started = self.cluster.nodes[at].ctl_with(&arguments, manifest).success();
        assert!(started.contains(" is active on 3 hosts.\n"), "{started}");
        self.wait_open([false; 3]);
        assert_eq!(reached(&self.outsider, &self.addresses, OPEN), [true; 3], "failsafe ports stay open");
        trial_name(&started)
    }

    /// Starts a trial that ends in real time, for a test of the timers themselves. Returns its name.
    ///
    /// On a slow machine, the trial can be over at any later step. A test that needs an open trial uses [`Hosts::start`].
    pub fn start_short(&self, at: usize) -> String {
        self.start_for(at, SHORT_TRIAL, TRIED)
    }

    /// Lets the hour of a trial pass on all nodes.
    pub fn skip_trial(&self, trial: &str) {
        self.cluster.nodes.iter().for_each(|node| node.skip_trial(trial));
    }

    /// Waits until a trial has this phase.
    pub fn wait_phase(&self, trial: &str, phase: &str) {
        let read = || self.trial(trial)["status"]["phase"].clone();
        let _ = self.cluster.eventually("the trial to end", read, |found| found == phase);
    }

    /// The Trial object, or null if it cannot be read.
    pub fn trial(&self, trial: &str) -> Value {
        let printed = self.cluster.ctl(self.cluster.running()[0], &["get", "trial", trial, "-o", "json"]);
        serde_json::from_str(&printed.out).unwrap_or_default()
    }
}

/// The name of the trial in the output of `--confirm`.
pub fn trial_name(started: &str) -> String {
    let (_, name) = started.split_once("Trial ").expect("a trial");
    name.split([' ', ':']).next().expect("a name").to_owned()
}
