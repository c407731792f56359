//! The addresses and source ports between which a host distinguishes among the packets to one port. One packet of each class then
//! stands for all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use appliance_resources::PolicyType;
use appliance_resources::address::Family;
use appliance_resources::packet::always_open::DHCP;
use appliance_resources::packet::stage::Stage;
use appliance_resources::packet::{TCP, UDP};
use ipnet::IpNet;

use super::Evaluator;
use super::address_classes::AddressClasses;
use super::address_set::AddressSet;
use super::policies::{Profile, Rules};
use super::rule::Rule;

/// The conditions that can decide about some packets.
#[derive(Default)]
pub(crate) struct Distinctions {
    /// Of each group of sets, only the union matters.
    sets: Vec<Vec<Arc<AddressSet>>>,
    /// Each of these networks matters by itself.
    pub(crate) nets: BTreeSet<IpNet>,
    /// Of each of these lists, only the union matters.
    pub(crate) lists: BTreeSet<Vec<IpNet>>,
    /// The source ports at which a verdict can change.
    pub(crate) source_ports: BTreeSet<u16>,
}

/// Equal for the distinctions of one evaluator that have the same classes.
pub(crate) type DistinctionsId = (BTreeSet<Vec<*const AddressSet>>, BTreeSet<IpNet>, BTreeSet<Vec<IpNet>>);

impl Distinctions {
    /// Adds the conditions for the first packets of connections to a port, on any path.
    pub(crate) fn add(&mut self, evaluator: &Evaluator, protocol: u8, port: u16) {
        for endpoint in evaluator.endpoints.values() {
            // The stages `published` and `output-translated` repeat the policies of others.
            let stages = endpoint
                .tiers
                .iter()
                .filter(|(stage, _)| !matches!(stage, Stage::Published | Stage::OutputTranslated));
            for (stage, tiers) in stages {
                let direction = stage.info().direction();
                for tier in tiers {
                    self.add_rules(
                        tier.policies.iter().flat_map(|policy| policy.of(direction)),
                        protocol,
                        port,
                    );
                }
            }
            for profile in &endpoint.profiles {
                if let Profile::Found(rules) = profile {
                    self.add_profile(rules, protocol, port);
                }
            }
            self.sets.push(endpoint.sources.0.to_vec());
        }
        self.add_built_in(evaluator, protocol, port);
    }

    pub(crate) fn id(&self) -> DistinctionsId {
        let sets = self.sets.iter().map(|group| group.iter().map(Arc::as_ptr).collect()).collect();

        (sets, self.nets.clone(), self.lists.clone())
    }

    pub(crate) fn classes(&self, family: Family) -> AddressClasses {
        let mut sets = Vec::new();
        for group in &self.sets {
            sets.push(match &group[..] {
                [only] => Arc::clone(only),
                _ => Arc::new(AddressSet::union(group.iter().map(|set| &**set))),
            });
        }
        sets.extend(self.nets.iter().map(|net| Arc::new(AddressSet::from_iter([*net]))));
        sets.extend(self.lists.iter().map(|nets| Arc::new(nets.iter().copied().collect())));
        AddressClasses::new(&sets, family)
    }

    fn add_profile(&mut self, rules: &Rules, protocol: u8, port: u16) {
        for direction in [PolicyType::Ingress, PolicyType::Egress] {
            self.add_rules(rules.of(direction).iter(), protocol, port);
        }
    }

    /// Adjacent rules that differ only in their clients count as one, so a thousand denied addresses need one packet.
    fn add_rules<'a>(&mut self, rules: impl Iterator<Item = &'a Rule>, protocol: u8, port: u16) {
        let mut previous: Option<&Rule> = None;
        for rule in rules.filter(|rule| rule.may_match(protocol, port)) {
            let continues = previous.is_some_and(|previous| previous.differs_only_in_clients(rule));
            match (rule.clients(), self.sets.last_mut()) {
                (Some(clients), Some(group)) if continues => group.extend(clients.0.iter().cloned()),
                _ => {
                    self.sets.extend(rule.address_sets().map(|addresses| addresses.0.to_vec()));
                    self.nets.extend(rule.owners_of_named_ports().map(IpNet::from));
                    self.source_ports.extend(rule.source_port_edges());
                }
            }
            previous = Some(rule);
        }
    }

    fn add_built_in(&mut self, evaluator: &Evaluator, protocol: u8, port: u16) {
        let (settings, open) = (&evaluator.settings, &evaluator.host.always_open);
        for failsafe in settings.inbound_groups.iter().chain(&settings.outbound_groups) {
            if (failsafe.protocol, failsafe.port) == (protocol, port) {
                self.sets.extend(failsafe.remote.iter().map(|addresses| addresses.0.to_vec()));
            }
        }
        if protocol == UDP {
            self.source_ports
                .extend(DHCP.iter().filter(|dhcp| dhcp.destination == port).filter_map(|dhcp| dhcp.source));
        }
        if let Some(nets) = &evaluator.cluster_access
            && protocol == TCP
            && open.inbound.contains(&port)
        {
            self.nets.extend(nets);
            self.nets.extend(IpNet::aggregate(&open.sources.iter().copied().map(IpNet::from).collect()));
        }
        // A client can choose a source port with which untracked policy takes its packet for a reply.
        if evaluator.has_untracked_policy {
            for failsafe in settings.outbound_groups.iter().filter(|failsafe| failsafe.protocol == protocol) {
                self.sets.extend(failsafe.remote.iter().map(|addresses| addresses.0.to_vec()));
                self.source_ports.insert(failsafe.port);
            }
            self.nets.extend(open.outbound.iter().map(|member| IpNet::from(member.ip())));
            self.source_ports.extend(open.outbound.iter().map(|member| member.port()));
        }
    }
}
