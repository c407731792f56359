//! Random policy with few addresses and ports, so that a test can try all packets.

use appliance_resources::AnyResource;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::objects;
use crate::evaluator::Changes;

/// The number of objects that a cluster can have.
const OBJECTS: usize = 14;

pub(crate) struct RandomPolicy(TestRng);

impl RandomPolicy {
    pub(crate) fn new(seed: u32) -> RandomPolicy {
        RandomPolicy(TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_be_bytes().repeat(8)))
    }

    /// The objects of the hosts h1 and h2, in 10.0.0.0/29 and with the ports 80 to 83.
    pub(crate) fn cluster(&mut self) -> Vec<AnyResource> {
        let present: Vec<usize> = (0..OBJECTS).filter(|_| self.below(5) > 0).collect();
        present.into_iter().map(|number| self.object(number)).collect()
    }

    /// Replaces, moves or deletes one or two objects.
    pub(crate) fn changes(&mut self, cluster: &[AnyResource]) -> Changes {
        let count = 1 + self.below(2);
        let change = |_| {
            let number = self.below(OBJECTS);
            let mut object = self.object(number);
            let old = cluster.iter().find(|old| old.key() == object.key()).and_then(AnyResource::policy);
            if let (AnyResource::GlobalNetworkPolicy(new), Some(old), 0) = (&mut object, old, self.below(2)) {
                new.spec = appliance_resources::PolicySpec { order: new.spec.order, ..old.clone() };
            }
            (object.key(), (self.below(5) > 0).then_some(object))
        };
        (0..count).map(change).collect()
    }

    fn object(&mut self, number: usize) -> AnyResource {
        let labels = format!("labels: {{role: {}}}", self.pick(&["a", "b"]));
        let (port, net) = (80 + self.below(4), self.net());
        let endpoint = format!(
            "profiles: [{}], ports: [{{name: web, protocol: TCP, port: {port}}}]",
            self.pick(&["", "p"])
        );
        let line = match number {
            0 => format!(
                "HostEndpoint | name: e1, {labels} | node: h1, interfaceName: eth0, expectedIPs: [10.0.0.1], {endpoint}"
            ),
            1 => format!(
                "HostEndpoint | name: e2, {labels} | node: h2, interfaceName: eth0, expectedIPs: [10.0.0.{}], {endpoint}",
                2 + self.below(2)
            ),
            2 => format!(
                "HostEndpoint | name: all, {labels} | node: h1, interfaceName: '*', expectedIPs: [10.0.0.1], {endpoint}"
            ),
            3 => format!(
                "WorkloadEndpoint | namespace: ns, {labels} | node: h1, orchestrator: cni, containerID: c, endpoint: eth0, interfaceName: cali1, ipNetworks: [10.0.0.5/32], {endpoint}"
            ),
            4 => format!("GlobalNetworkSet | name: s, {labels} | nets: [{net}]"),
            5 => format!("Profile | name: p | ingress: [{}], egress: [{}]", self.rules(), self.rules()),
            6 => format!("Tier | name: first | order: 1, defaultAction: {}", self.pick(&["Pass", "Deny"])),
            7 => format!(
                "FelixConfiguration | name: default | failsafeInboundHostPorts: [{{protocol: TCP, port: {port}, net: {net}}}], failsafeOutboundHostPorts: []"
            ),
            _ => format!("GlobalNetworkPolicy | name: p{number} | {}", self.policy()),
        };
        let object = objects(&line).remove(0);
        assert_eq!(object.validate(), Ok(()), "{line}");
        object
    }

    fn policy(&mut self) -> String {
        let class = self.pick(&[
            "",
            "",
            "",
            "applyOnForward: true,",
            "applyOnForward: true, doNotTrack: true,",
            "applyOnForward: true, preDNAT: true,",
        ]);
        let egress = if class.contains("preDNAT") { String::new() } else { self.rules() };
        let (tier, selector) =
            (self.pick(&["default", "default", "first"]), self.pick(&["all()", "all()", "role == 'a'"]));
        format!(
            "{class} tier: {tier}, selector: {selector}, order: {}, ingress: [{}], egress: [{egress}]",
            self.below(4),
            self.rules()
        )
    }

    fn rules(&mut self) -> String {
        (0..1 + self.below(3)).map(|_| self.rule()).collect::<Vec<_>>().join(", ")
    }

    fn rule(&mut self) -> String {
        let action = self.pick(&["Allow", "Allow", "Allow", "Deny", "Pass"]);
        let protocol = self.pick(&[
            "",
            "protocol: TCP,",
            "protocol: TCP,",
            "protocol: UDP,",
            "notProtocol: 47,",
            "protocol: ICMP, icmp: {type: 0, code: 1},",
            "protocol: ICMP, notICMP: {type: 8},",
        ]);
        let [source, destination] = [(); 2].map(|()| {
            let addresses = self.pick(&[
                "",
                "",
                "",
                "nets: [NET],",
                "notNets: [NET],",
                "selector: role == 'a',",
                "nets: [NET], selector: all(),",
                "notSelector: role == 'b',",
            ]);
            let ports = self.pick(&[
                "",
                "",
                "",
                "ports: [80]",
                "ports: ['81:82']",
                "ports: [web, 83]",
                "notPorts: [81]",
            ]);
            let has_ports = protocol.contains("TCP") || protocol.contains("UDP");
            format!("{} {}", addresses.replace("NET", self.net()), if has_ports { ports } else { "" })
        });
        format!("{{action: {action}, {protocol} source: {{{source}}}, destination: {{{destination}}}}}")
    }

    fn net(&mut self) -> &'static str {
        self.pick(&["10.0.0.0/30", "10.0.0.2/31", "10.0.0.4/31", "10.0.0.1/32", "10.0.0.4/32"])
    }

    pub(crate) fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.below(choices.len())]
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0.next_u32() as usize % limit
    }
}
