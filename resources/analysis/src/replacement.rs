//! Expresses the step from one whole policy to another, as in a join or a restore, as an ordinary change of objects.
//!
//! The later policy is the base, because its cluster knows the members and their networks. The host can have another name in each
//! policy, so the earlier objects get the later name.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::blocks::ban::Ban;
use appliance_resources::blocks::{BLOCK, ONLY_ON};
use appliance_resources::expiry::Time;
use appliance_resources::nat::NatPolicies;
use appliance_resources::protection::{self, configuration_key, endpoint_key};
use appliance_resources::{AnyResource, GlobalNetworkSet, Kind, ObjectMeta, ResourceKey};
use ipnet::IpNet;

use crate::evaluator::Changes;
use crate::tracer::{KINDS, PreparedPolicy};

/// The name of the block that stands for the bans which only one policy has.
const BANS_NAME: &str = "differing-bans";

/// The policy that one host has in a cluster.
#[derive(Clone, Copy)]
pub struct PolicyOfHost<'a> {
    /// The objects of the cluster, without the bans.
    pub prepared: &'a PreparedPolicy,
    /// The bans of the cluster.
    pub bans: &'a [Ban],
    /// The name of the host in that cluster.
    pub node: &'a str,
}

/// Two changes with the same keys, which lead from the later policy to the earlier one and back. They are right only for the one host, and
/// omit the bans that both policies have.
///
/// Members and reported addresses are no objects, so both states have those of the later cluster. If the host has reported its own addresses
/// only there, its earlier endpoints get them too.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Replacement {
    /// Turns the later policy into one that gives the host its earlier verdicts.
    pub before: Changes,
    /// Leads from there back to the later policy.
    pub after: Changes,
}

/// Exchanges the two names of the host, so that another host with the later name stays a different one.
struct Renaming<'a> {
    earlier: PolicyOfHost<'a>,
    later_name: &'a str,
}

impl Replacement {
    /// Compares the objects of two policies. Only the bans that are in force `now` count.
    pub fn new(earlier: PolicyOfHost<'_>, later: PolicyOfHost<'_>, now: Time) -> Replacement {
        let renaming = Renaming { earlier, later_name: later.node };
        let old = stored(earlier.prepared).map(|object| renaming.apply(object));
        let old = BTreeMap::from_iter(old.map(|object| (object.key(), object)));
        let new = BTreeMap::from_iter(stored(later.prepared).map(|object| (object.key(), object)));

        let mut replacement = Replacement::default();
        for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            let (before, after) = (old.get(key).map(Cow::as_ref), new.get(key).copied());
            if let (Some(before), Some(after)) = (before, after)
                && is_same(before, after)
            {
                continue;
            }

            let before = before.filter(|object| !is_peer_without_addresses(object, later.node));
            replacement.add(key.clone(), before.cloned(), after.cloned());
        }

        // The bans that differ become one block, under a name that no object has.
        let mut key = ResourceKey::global(Kind::GlobalNetworkSet, BANS_NAME);
        while old.contains_key(&key) || new.contains_key(&key) {
            key.name.push('0');
        }
        let [old_bans, new_bans] = [earlier, later].map(|policy| banned(policy.bans, now));
        let lifted = block(&key, old_bans.difference(&new_bans));
        let added = block(&key, new_bans.difference(&old_bans));
        replacement.add(key, lifted, added);

        replacement
    }

    fn add(&mut self, key: ResourceKey, before: Option<AnyResource>, after: Option<AnyResource>) {
        if before.is_some() || after.is_some() {
            self.before.insert(key.clone(), before);
            self.after.insert(key, after);
        }
    }
}

impl<'a> Renaming<'a> {
    /// An earlier object with the two names exchanged. Labels and the selectors of policies keep the earlier name, so they still select the
    /// same endpoints.
    fn apply(&self, object: &'a AnyResource) -> Cow<'a, AnyResource> {
        if self.earlier.node == self.later_name {
            return Cow::Borrowed(object);
        }

        let mut renamed = object.clone();
        renamed.meta_mut().name = self.exchange_key(&object.key()).name;
        match &mut renamed {
            AnyResource::HostEndpoint(endpoint) => self.exchange(&mut endpoint.spec.node),
            AnyResource::WorkloadEndpoint(endpoint) => {
                // The name of a valid workload contains that of its host.
                let is_derived = endpoint.spec.derived_name().as_ref() == Some(&endpoint.metadata.name);
                self.exchange(&mut endpoint.spec.node);
                if let Some(name) = endpoint.spec.derived_name()
                    && is_derived
                {
                    endpoint.metadata.name = name;
                }
            }
            AnyResource::GlobalNetworkSet(set) => {
                if let Some(host) = set.metadata.annotations.get_mut(ONLY_ON) {
                    self.exchange(host);
                }
            }
            AnyResource::NatPolicy(nat) => self.keep_selection(object, &mut nat.spec.selector),
            _ => {}
        }
        Cow::Owned(renamed)
    }

    fn exchange(&self, node: &mut String) {
        if node == self.earlier.node {
            self.later_name.clone_into(node);
        } else if node == self.later_name {
            self.earlier.node.clone_into(node);
        }
    }

    /// Exchanges the keys of the three objects that a host finds by its name: its endpoint, its configuration and its Node.
    fn exchange_key(&self, key: &ResourceKey) -> ResourceKey {
        let keys: [fn(&str) -> ResourceKey; 3] =
            [endpoint_key, configuration_key, |node| ResourceKey::global(Kind::Node, node)];

        for key_of in keys {
            let [old, new] = [self.earlier.node, self.later_name].map(key_of);
            if *key == old {
                return new;
            } else if *key == new {
                return old;
            }
        }
        key.clone()
    }

    /// Extends the selector of a NatPolicy so that it selects the renamed host exactly if it did before. Such a selector sees the real name
    /// of the host, whatever label its endpoint has.
    fn keep_selection(&self, nat: &AnyResource, selector: &mut String) {
        let PolicyOfHost { prepared, node, .. } = self.earlier;
        let nat = NatPolicies::new([nat]);
        let was_selected = !nat.of_host(node, |key| prepared.object(key)).is_empty();
        let is_selected =
            !nat.of_host(self.later_name, |key| prepared.object(&self.exchange_key(key))).is_empty();

        let host = protection::selector(self.later_name);
        match (was_selected, is_selected) {
            (true, false) => *selector = format!("({selector}) || {host}"),
            (false, true) => *selector = format!("({selector}) && !({host})"),
            _ => {}
        }
    }
}

/// The stored objects that decide about packets. The policies for NAT are left out, because a prepared policy derives them itself.
fn stored(policy: &PreparedPolicy) -> impl Iterator<Item = &AnyResource> {
    KINDS.into_iter().flat_map(|kind| policy.of_kind(kind)).filter(|object| !object.meta().is_derived)
}

/// Whether two objects differ at most in the metadata that each store sets for itself.
fn is_same(one: &AnyResource, other: &AnyResource) -> bool {
    let content = |object: &AnyResource| {
        let mut object = object.clone();
        // Of the configurations that select a host, the oldest applies.
        let age_matters =
            matches!(&object, AnyResource::FelixConfiguration(found) if found.spec.node_selector.is_some());

        let metadata = object.meta_mut();
        (metadata.uid, metadata.resource_version, metadata.generation) = (None, None, None);
        metadata.managed_fields.clear();
        if !age_matters {
            metadata.creation_timestamp = None;
        }
        object
    };

    one == other || content(one) == content(other)
}

/// Whether this is the endpoint of another host without addresses. It meant nothing to our host, but the later cluster would give it the
/// addresses that are reported there.
fn is_peer_without_addresses(object: &AnyResource, node: &str) -> bool {
    matches!(object, AnyResource::HostEndpoint(found) if found.spec.node != node && found.spec.expected_ips.is_empty())
}

fn banned(bans: &[Ban], now: Time) -> BTreeSet<IpNet> {
    bans.iter().filter(|ban| ban.end.is_none_or(|end| now < end)).map(|ban| ban.net).collect()
}

/// A block of these networks. `None` if there are none.
fn block<'a>(key: &ResourceKey, nets: impl Iterator<Item = &'a IpNet>) -> Option<AnyResource> {
    let mut set = GlobalNetworkSet { metadata: ObjectMeta::named(&key.name), ..GlobalNetworkSet::default() };
    set.metadata.labels.insert(BLOCK.to_owned(), "true".to_owned());
    set.spec.nets.extend(nets.map(IpNet::to_string));

    (!set.spec.nets.is_empty()).then(|| set.into())
}

#[cfg(test)]
mod tests {
    use appliance_resources::ReportedAddresses;
    use appliance_resources::packet::{Packet, Path, TCP};

    use super::*;
    use crate::evaluator::tests::objects;

    const NOW: Time = Time(1_800_000_000);

    /// Everything that depends on the name of a host. Each host opens, forwards and blocks something else.
    fn host(name: &str, number: u8) -> String {
        format!(
            "HostEndpoint | name: protected-{name}, labels: {{appliance/protected: 'true', appliance/host: {name}}} \
               | node: {name}, interfaceName: '*'
             Node | name: {name}, labels: {{rack: r{number}}} |
             FelixConfiguration | name: node.{name} | failsafeInboundHostPorts: [{{protocol: TCP, port: 1{number}}}]
             FelixConfiguration | name: r{number} | nodeSelector: rack == 'r{number}', interfacePrefix: w{number}
             WorkloadEndpoint | namespace: ns | node: {name}, orchestrator: cni, containerID: c, endpoint: eth0, \
               interfaceName: w{number}, ipNetworks: [10.0.1.{number}/32]
             NatPolicy | name: to-{name} | selector: appliance/host == '{name}', portForward: {{port: 2{number}, toPort: 80}}
             GlobalNetworkSet | name: b{number}, labels: {{appliance/block: 'true'}}, annotations: {{appliance/only-on: {name}}} \
               | nets: [10.0.0.{number}]
             GlobalNetworkPolicy | name: p{number} | selector: appliance/host == '{name}', ingress: [{{action: Allow, \
               protocol: TCP, source: {{selector: appliance/host != '{name}'}}, destination: {{ports: [3{number}]}}}}]\n"
        )
    }

    fn policy(text: &str, reported: &[(&str, &str)]) -> PreparedPolicy {
        let report = |(node, address): &(&str, &str)| {
            let interfaces = BTreeMap::from([("eth0".to_owned(), [address.parse().unwrap()].into())]);
            ((*node).to_owned(), interfaces.into())
        };
        PreparedPolicy::new(
            objects(text),
            &ReportedAddresses::from_iter(reported.iter().map(report)),
            Vec::new(),
        )
    }

    fn of_host<'a>(prepared: &'a PreparedPolicy, node: &'a str) -> PolicyOfHost<'a> {
        PolicyOfHost { prepared, bans: &[], node }
    }

    /// The NAT of a host, and its verdicts for some packets.
    fn behaviour(policy: &PreparedPolicy, node: &str) -> Vec<String> {
        let evaluator = policy.evaluator_of(node);
        let mut lines = Vec::from_iter(policy.own_nat_of(node).iter().map(|nat| format!("{nat:?}")));

        for (from, client) in
            ["eth0", "w1", "w2"].into_iter().flat_map(|from| (1..=6).map(move |last| (from, last)))
        {
            for port in 10..40 {
                let path = Path::In { from: from.to_owned() };
                let packet =
                    Packet::new(path, TCP, ([10, 0, 0, client], 999).into(), ([10, 0, 0, 9], port).into());
                lines.push(format!("{from} {client} {port} {:?}", evaluator.verdict(&packet)));
            }
        }
        lines
    }

    #[test]
    fn host_has_the_verdicts_of_each_policy_under_its_later_name() {
        let cluster = [host("a", 1), host("b", 2), host("c", 3)].concat();
        let earlier = policy(&cluster, &[("a", "10.0.0.4"), ("b", "10.0.0.5")]);
        let later = policy(&[host("a", 2), host("c", 1)].concat(), &[("a", "10.0.0.5"), ("c", "10.0.0.6")]);

        for (old, new) in [("a", "a"), ("a", "b"), ("a", "c"), ("b", "a"), ("b", "d"), ("d", "a")] {
            let Replacement { before, after } =
                Replacement::new(of_host(&earlier, old), of_host(&later, new), NOW);
            assert!(before.keys().eq(after.keys()));
            assert!(before.values().flatten().all(|object| object.validate().is_ok()));

            let before = later.with_changes(before);
            assert_eq!(behaviour(&before, new), behaviour(&earlier, old), "from {old} to {new}");
            assert_eq!(
                behaviour(&before.with_changes(after), new),
                behaviour(&later, new),
                "from {old} to {new}"
            );
        }
    }

    #[test]
    fn equal_objects_of_another_store_are_left_out() {
        let earlier = policy(&host("a", 1), &[]);
        let later =
            policy(&host("a", 1).replace("| name:", "| uid: other, resourceVersion: '7', name:"), &[]);

        assert_eq!(
            Replacement::new(of_host(&earlier, "a"), of_host(&later, "a"), NOW),
            Replacement::default()
        );
    }

    #[test]
    fn differing_bans_become_one_block() {
        let ban = |last: u8, end| Ban { net: format!("192.0.2.{last}/32").parse().unwrap(), end };
        let empty = PreparedPolicy::default();
        let earlier = [ban(1, None), ban(2, None), ban(3, Some(NOW)), ban(4, Some(Time(NOW.0 + 1)))];
        let later = [ban(1, None), ban(2, Some(NOW)), ban(5, None)];

        let with = |bans| PolicyOfHost { bans, ..of_host(&empty, "a") };
        let Replacement { before, after } = Replacement::new(with(&earlier), with(&later), NOW);

        let nets = |changes: Changes| {
            Vec::from_iter(changes.values().flatten().map(|set| set.block().unwrap().spec.nets.join(" ")))
        };
        assert_eq!([nets(before), nets(after)], [["192.0.2.2/32 192.0.2.4/32"], ["192.0.2.5/32"]]);
    }
}
