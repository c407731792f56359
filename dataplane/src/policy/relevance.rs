//! Finds the hosts whose rules a change of an object can affect. The API uses this to say which hosts still lack a change. The
//! interfaces of the hosts are not known here, so a host counts as affected in case of doubt.
//!
//! The current objects are enough to judge a series of past changes. If a host had other labels or policies in between, then the series
//! also contains the change that has ended that state, and this change affects the host.
//!
//! A *peer* is an endpoint or a network set whose addresses the selector of a rule can match.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::blocks::applies_to;
use appliance_resources::nat::{NatPolicies, admission};
use appliance_resources::node_configuration::is_for_other_node;
use appliance_resources::protection::Outgoing;
use appliance_resources::{Action, AnyResource, Kind, Labels, ResourceKey, Selector};

use crate::policy::effective_labels::{labels_of, node_of, profiles_of};
use crate::policy::ip_sets::is_network_set;
use crate::policy::rule_scanner::{policy_selector, scan};

/// The names of nodes.
pub type HostNames<'a> = BTreeSet<&'a str>;

/// The current objects, arranged for questions about some hosts.
#[derive(Debug, Default)]
pub struct Relevance<'a> {
    hosts: HostNames<'a>,
    /// The endpoints of these hosts.
    endpoints: Vec<Endpoint<'a>>,
    /// All objects but the policies.
    objects: BTreeMap<ResourceKey, &'a AnyResource>,
    /// The policies and the profiles.
    with_rules: Vec<&'a AnyResource>,
    /// The selectors in their rules, each with the hosts that have the rule. Most changes do not need them.
    peer_selectors: OnceCell<Vec<(Selector, HostNames<'a>)>>,
}

#[derive(Debug)]
struct Endpoint<'a> {
    host: &'a str,
    object: &'a AnyResource,
    labels: Labels,
}

impl<'a> Relevance<'a> {
    /// All results are subsets of `hosts`.
    pub fn new(objects: impl IntoIterator<Item = &'a AnyResource>, hosts: HostNames<'a>) -> Relevance<'a> {
        let mut relevance = Relevance { hosts, ..Relevance::default() };
        for object in objects {
            if object.policy().is_some() || object.kind() == Kind::Profile {
                relevance.with_rules.push(object);
            }
            if object.policy().is_none() {
                relevance.objects.insert(object.key(), object);
            }
        }

        for object in relevance.objects.values() {
            if let Some(host) = node_of(object).filter(|host| relevance.hosts.contains(host)) {
                let labels = relevance.labels(object);
                relevance.endpoints.push(Endpoint { host, object, labels });
            }
        }
        relevance
    }

    /// The result for a change that cannot be judged.
    pub fn all_hosts(&self) -> HostNames<'a> {
        self.hosts.clone()
    }

    /// The hosts that can be affected if an object is created, replaced or deleted.
    pub fn of_change(&self, before: Option<&AnyResource>, after: Option<&AnyResource>) -> HostNames<'a> {
        // The first and the last workload of the cluster change the rules of every host, and this can be one of them.
        let created_or_deleted = before.xor(after);
        if created_or_deleted.is_some_and(|object| object.kind() == Kind::WorkloadEndpoint) {
            return self.all_hosts();
        }
        if let (Some(AnyResource::Node(before)), Some(AnyResource::Node(after))) = (before, after)
            && before.metadata.labels == after.metadata.labels
        {
            return HostNames::new();
        }

        let mut hosts = self.with_changed_peers(before, after);
        for version in before.into_iter().chain(after) {
            hosts.extend(self.users_of(version));
        }
        hosts
    }

    /// The hosts that can be affected if a host reports other addresses.
    pub fn of_addresses(&self, node: &str) -> HostNames<'a> {
        let endpoints = self.objects.values().filter(|object| node_of(object) == Some(node));
        endpoints.flat_map(|endpoint| self.with_changed_peers(None, Some(endpoint))).collect()
    }

    /// The hosts that can be affected if a member gets other addresses. Each host always permits connections to members, so this
    /// matters only where something else could close them.
    pub fn of_member(&self) -> HostNames<'a> {
        if self.objects.keys().any(|key| key.kind == Kind::ClusterAccess) {
            return self.all_hosts();
        }

        let mut hosts = self.with_endpoint(|endpoint| match endpoint.object {
            AnyResource::HostEndpoint(own) => {
                !own.is_protected() || Outgoing::of(&endpoint.labels) != Outgoing::Open
            }
            _ => false,
        });
        for object in &self.with_rules {
            if object.policy().is_some_and(|spec| spec.egress.iter().any(|rule| rule.action == Action::Deny))
            {
                hosts.extend(self.users_of(object));
            }
        }
        hosts
    }

    /// Whether one of the hosts has an endpoint.
    pub fn has_endpoint(&self, host: &str) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.host == host)
    }

    /// The hosts that enforce the object itself.
    fn users_of(&self, object: &AnyResource) -> HostNames<'a> {
        let name = &object.meta().name;
        if let Some(spec) = object.policy() {
            let selector =
                policy_selector(spec, object.meta().namespace.as_deref()).unwrap_or_else(|_| Selector::all());
            return self.with_endpoint(|endpoint| selector.matches(&endpoint.labels));
        }
        if let Some(block) = object.block() {
            return self.named(|host| applies_to(&block.metadata, host));
        }

        match object.kind() {
            Kind::HostEndpoint | Kind::WorkloadEndpoint => self.named(|host| node_of(object) == Some(host)),
            Kind::Node => self.named(|host| host == name),
            Kind::FelixConfiguration => self.named(|host| !is_for_other_node(name, host)),
            Kind::Profile => self.with_endpoint(|endpoint| profiles_of(endpoint.object).contains(name)),
            Kind::Tier => {
                let policies = self.with_rules.iter().filter(|policy| policy.tier() == Some(name));
                policies.flat_map(|policy| self.users_of(policy)).collect()
            }
            Kind::NatPolicy => self.users_of_nat(object),
            Kind::GlobalNetworkSet | Kind::NetworkSet | Kind::ClusterInformation => HostNames::new(),
            kind if kind.info().no_effect.is_some() => HostNames::new(),
            _ => self.all_hosts(),
        }
    }

    fn users_of_nat(&self, object: &AnyResource) -> HostNames<'a> {
        let nat = NatPolicies::new([object]);
        let mut hosts =
            self.named(|host| !nat.of_host(host, |key| self.objects.get(key).copied()).is_empty());

        if let Some(policy) = admission::key(&object.key()).and_then(|key| admission::policy(object, &key)) {
            hosts.extend(self.users_of(&policy));
        }
        hosts
    }

    /// The hosts with a rule whose selector can match other addresses or ports after the change.
    fn with_changed_peers(&self, before: Option<&AnyResource>, after: Option<&AnyResource>) -> HostNames<'a> {
        if applied_labels(before) != applied_labels(after) {
            return self.with_peer_selector(|_| true);
        }

        let [before, after] = [before, after].map(|version| version.filter(|object| is_peer(object)));
        if before.is_none() && after.is_none() {
            return HostNames::new();
        }

        let labels = [before, after].map(|version| version.map(|object| self.labels(object)));
        let has_same_addresses = matches!(
            (before, after),
            (Some(AnyResource::HostEndpoint(old)), Some(AnyResource::HostEndpoint(new))) if old.spec == new.spec
        );
        self.with_peer_selector(|selector| {
            // A selector that matches only one version gains or loses the peer. If it matches both, only other addresses matter.
            let matching = labels.iter().flatten().filter(|labels| selector.matches(labels)).count();
            matching == 1 || (matching == 2 && !has_same_addresses)
        })
    }

    fn with_peer_selector(&self, is_changed: impl Fn(&Selector) -> bool) -> HostNames<'a> {
        let selectors = self.peer_selectors.get_or_init(|| self.find_peer_selectors());
        let changed = selectors.iter().filter(|(selector, _)| is_changed(selector));
        changed.flat_map(|(_, hosts)| hosts).copied().collect()
    }

    fn find_peer_selectors(&self) -> Vec<(Selector, HostNames<'a>)> {
        let mut found = BTreeMap::new();
        for object in &self.with_rules {
            let mut sets = BTreeMap::new();
            for rule in object.rules() {
                // A rule with an error closes its endpoints, whatever its peers are.
                let _ = scan(std::slice::from_ref(rule), object.meta().namespace.as_deref(), &mut sets);
            }

            for (id, set) in sets {
                let (_, hosts) =
                    found.entry(id).or_insert_with(|| (set.selector().clone(), HostNames::new()));
                hosts.extend(self.users_of(object));
            }
        }
        found.into_values().collect()
    }

    /// The labels of an object, with those that it inherits.
    fn labels(&self, object: &AnyResource) -> Labels {
        let mut labels = labels_of(object);
        for name in profiles_of(object) {
            let profile = self.objects.get(&ResourceKey::global(Kind::Profile, name)).copied();
            for (label, value) in applied_labels(profile).into_iter().flatten() {
                labels.entry(label.clone()).or_insert_with(|| value.clone());
            }
        }
        labels
    }

    fn with_endpoint(&self, is_wanted: impl Fn(&Endpoint<'_>) -> bool) -> HostNames<'a> {
        self.endpoints.iter().filter(|endpoint| is_wanted(endpoint)).map(|endpoint| endpoint.host).collect()
    }

    fn named(&self, is_wanted: impl Fn(&str) -> bool) -> HostNames<'a> {
        self.hosts.iter().copied().filter(|host| is_wanted(host)).collect()
    }
}

/// Whether the selector of a rule can match the object.
fn is_peer(object: &AnyResource) -> bool {
    node_of(object).is_some() || (is_network_set(object) && object.block().is_none())
}

/// The labels that a profile passes on, if it has any.
fn applied_labels(object: Option<&AnyResource>) -> Option<&Labels> {
    match object? {
        AnyResource::Profile(profile) if !profile.spec.labels_to_apply.is_empty() => {
            Some(&profile.spec.labels_to_apply)
        }
        _ => None,
    }
}
