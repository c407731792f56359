//! Runs what the rules by DNS name need: the learner with its chains, and the follower with the members of its sets.
//!
//! The *learner* reads the DNS responses that the host receives, for outgoing rules. The *follower* looks names up itself, for incoming
//! rules. A *list* is the names and patterns of one outgoing rule, such as `example.com, *.example.org`.
//!
//! Both are added to the wanted table on its way to the kernel. A failure here never keeps the policy from being enforced: its rules by
//! name then admit no new address, and the report says why.
//!
//! The chains of the learner are never saved, and the addresses in the sets do not count as drift.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use appliance_host::network::resolvers;
use appliance_resources::PolicyType;
use appliance_resources::host::state::{Gap, GapKind};
use appliance_resources::protection::Outgoing;
use appliance_resources::rule::domain;
use tokio::time::Instant;

use crate::dns::Names;
use crate::dns::follower::{FOLLOWED_MAX, Follower};
use crate::dns::learner::Learner;
use crate::dns::rules::Learning;
use crate::nft::netlink::dns_packets::HeldPackets;
use crate::nft::netlink::queue_rule;
use crate::nft::ruleset::DNS_QUEUE;
use crate::nft::{Element, Family, Nft, Ruleset};
use crate::policy::Structure;
use crate::policy::desired::Domains;
use crate::reconciler::controller::Event;
use crate::reconciler::enforcer::Enforcer;
use crate::rule_renderer::names;
use crate::saved_ruleset::DnsNotes;

/// Upper limit for the outgoing rules with different names on one host. Further ones admit nothing.
const LISTS_MAX: usize = 1_024;

/// Upper limit for the followed names with a failure in the report, whose size is limited.
const REPORTED_MAX: usize = 8;

/// How often a learner that has failed is started again, and refused chains are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the policy needs, with that of a trial.
#[derive(Default, PartialEq)]
struct Needs {
    /// The patterns of the outgoing rules.
    servers: BTreeSet<Arc<Domains>>,
    /// The names of the incoming rules.
    clients: BTreeSet<Arc<Domains>>,
    /// Whether the records of traffic need the names of servers.
    explains: bool,
}

pub(super) struct Dns {
    names: Names,
    table: String,
    /// Whether the kernel can copy packets, and the node records traffic.
    can_copy: bool,
    needs: Needs,
    follower: Follower,
    /// `None` while nothing needs it. The error says why it has not started.
    learner: Option<Result<Learner, String>>,
    /// When the learner or its chains were last tried.
    tried: Instant,
    /// The lists that the learner has. `None` before it has got any.
    learned_for: Option<Vec<Arc<Domains>>>,
    /// The exact names that the node has looked up at the present resolvers.
    looked_up: BTreeSet<String>,
    resolvers: BTreeSet<IpAddr>,
    are_responses_hidden: bool,
    /// The last chains, and what they were rendered from.
    rendered: (Learning, Ruleset),
    /// Why the kernel has refused the chains for these needs.
    refusal: Option<String>,
    /// Whether the chains or the learner need another pass.
    is_changed: bool,
}

impl Needs {
    fn add(&mut self, structure: &Structure) {
        self.explains |= structure.outgoing() != Outgoing::Open
            || structure.endpoints.values().any(|endpoint| endpoint.is_observed);
        if !structure.policies.has_domains() {
            return;
        }
        for (direction, domains) in structure.policies.iter().flat_map(|policy| policy.domains()) {
            let lists = if direction == PolicyType::Egress { &mut self.servers } else { &mut self.clients };
            lists.insert(Arc::clone(domains));
        }
    }

    fn lists(&self) -> impl Iterator<Item = &Arc<Domains>> {
        self.servers.iter().take(LISTS_MAX)
    }

    fn client_names(&self) -> BTreeSet<&str> {
        self.clients.iter().flat_map(|domains| domains.patterns()).map(String::as_str).collect()
    }
}

fn is_queue_free() -> bool {
    queue_rule::is_supported() && HeldPackets::open().is_ok()
}

impl Dns {
    pub(super) fn new(names: Names, table: &str, can_copy: bool) -> Dns {
        Dns {
            follower: Follower::new(&names),
            names,
            table: table.to_owned(),
            can_copy,
            needs: Needs::default(),
            learner: None,
            tried: Instant::now(),
            learned_for: None,
            looked_up: BTreeSet::new(),
            resolvers: BTreeSet::new(),
            are_responses_hidden: false,
            rendered: Default::default(),
            refusal: None,
            is_changed: false,
        }
    }

    /// Continues with the notes of the last process.
    pub(super) fn on_saved(&mut self, notes: &DnsNotes) {
        self.needs.servers = notes.patterns.iter().map(|patterns| Arc::new(Domains::new(patterns))).collect();
        self.follower.on_saved(&notes.followed);
    }

    /// Learns for the saved ruleset. Otherwise the host could not reach its servers until the store is in sync.
    pub(super) async fn resume<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) {
        self.is_changed = false;
        self.run_learner();
        let learning = self.learning(|set| enforcer.has_set(set));
        if learning.sets.is_empty() {
            return;
        }
        match enforcer.add(&learning.render()).await {
            Ok(()) => self.after_change(enforcer).await,
            Err(error) => tracing::warn!("cannot learn addresses until the store is in sync: {error}"),
        }
    }

    /// Starts and stops what the stored policy and the trial need.
    pub(super) async fn prepare(&mut self, stored: &Arc<Structure>, trial: Option<&Arc<Structure>>) {
        let mut needs = Needs::default();
        [stored].into_iter().chain(trial).for_each(|structure| needs.add(structure));
        if needs != self.needs {
            (self.needs, self.refusal) = (needs, None);
        }
        self.is_changed = false;
        self.run_learner();
        self.follower.follow(&self.needs.client_names()).await;
    }

    /// The wanted table with the chains of the learner, and with the addresses of the followed names.
    pub(super) fn beside<'a>(&mut self, mut ruleset: Cow<'a, Ruleset>) -> Cow<'a, Ruleset> {
        let learning = self.learning(|set| ruleset.sets.contains_key(set));
        if learning != self.rendered.0 {
            let part = learning.render();
            self.rendered = (learning, part);
        }
        if self.has_chains() {
            ruleset.to_mut().sets.extend(self.rendered.1.sets.clone());
            ruleset.to_mut().chains.extend(self.rendered.1.chains.clone());
        }
        self.with_followed(ruleset)
    }

    /// The wanted table with the addresses of the followed names, as it is saved.
    pub(super) fn with_followed<'a>(&self, mut ruleset: Cow<'a, Ruleset>) -> Cow<'a, Ruleset> {
        for domains in &self.needs.clients {
            for family in Family::ALL {
                let Some(set) = ruleset.to_mut().sets.get_mut(&names::followed(domains, family)) else {
                    continue;
                };
                let addresses = domains
                    .patterns()
                    .iter()
                    .filter_map(|name| self.follower.addresses().get(name))
                    .flatten();
                let of_family = addresses.filter(|address| Family::of_address(**address) == family);
                set.elements = of_family.copied().map(Element::address).collect();
            }
        }
        ruleset
    }

    /// Creates and fills the sets of new lists before a rule uses them. Otherwise the names that stay in an edited rule would be
    /// closed for a moment.
    pub(super) async fn before_change<N: Nft>(&mut self, wanted: &Ruleset, enforcer: &mut Enforcer<N>) {
        let (Some(Ok(learner)), Some(earlier)) = (&self.learner, &self.learned_for) else { return };
        let lists: BTreeSet<Arc<Domains>> = earlier.iter().chain(self.needs.lists()).cloned().collect();

        // Collect the sets of the old and the new lists, and note those that the kernel lacks.
        let (mut updates, mut new_sets) = (Learning::default(), BTreeMap::new());
        for (domains, family) in lists.iter().flat_map(|domains| Family::ALL.map(|family| (domains, family)))
        {
            let name = names::learned(domains, family);
            if !enforcer.has_set(&name) {
                let Some(set) = wanted.sets.get(&name) else { continue };
                new_sets.insert(name, set.clone());
            }
            updates.sets.push((Arc::clone(domains), family));
        }
        let has_earlier_sets = updates.sets.len() > new_sets.len();
        if new_sets.is_empty() || !has_earlier_sets || self.refusal.is_some() {
            return;
        }
        let mut part = updates.render();
        part.sets.extend(new_sets);
        // After a failure, the change itself creates the sets.
        if enforcer.add(&part).await.is_ok() {
            let lists = Vec::from_iter(lists);
            learner.learn_for(&lists).await;
            self.learned_for = Some(lists);
        }
    }

    /// After the kernel has the chains: lets the learner fill their sets.
    pub(super) async fn after_change<N: Nft>(&mut self, enforcer: &mut Enforcer<N>) {
        let has_new_sets = enforcer.take_new_learned_sets();
        let Some(Ok(learner)) = &self.learner else { return };
        let lists: Vec<Arc<Domains>> = self.needs.lists().cloned().collect();
        if has_new_sets || self.learned_for.as_ref() != Some(&lists) {
            learner.learn_for(&lists).await;
        }
        let patterns = lists.iter().flat_map(|domains| domains.patterns());
        let exact: BTreeSet<String> =
            patterns.filter(|pattern| !domain::is_wildcard(pattern)).cloned().collect();
        if !exact.is_subset(&self.looked_up) {
            self.follower.look_up_once(exact.difference(&self.looked_up).cloned().collect());
        }
        (self.learned_for, self.looked_up) = (Some(lists), exact);
    }

    pub(super) fn has_chains(&self) -> bool {
        !self.rendered.1.chains.is_empty()
    }

    /// Omits the chains until the next attempt.
    pub(super) fn on_refused(&mut self, reason: String) {
        (self.refusal, self.tried) = (Some(reason), Instant::now());
    }

    /// Follows the resolvers, and tries again what has failed. The caller calls it every second.
    pub(super) fn check(&mut self) {
        let Some(learner) = &self.learner else { return };
        if self.tried.elapsed() >= RETRY_INTERVAL {
            self.tried = Instant::now();
            let needs_restart = match learner {
                Ok(learner) if learner.has_failed() => true,
                Ok(learner) => {
                    learner.queue_error.is_some() && !self.needs.servers.is_empty() && is_queue_free()
                }
                Err(_) => true,
            };
            if needs_restart {
                self.learner = None;
            }
            let was_refused = self.refusal.take().is_some();
            self.is_changed |= was_refused || needs_restart;
        }
        self.read_resolvers();
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// What has happened that the kernel must get.
    pub(super) fn take_event(&mut self) -> Option<Event> {
        if std::mem::take(&mut self.follower.is_changed) {
            return Some(Event::AddressesChanged);
        }
        self.is_changed.then_some(Event::LearnerChanged)
    }

    pub(super) fn follower(&mut self) -> &mut Follower {
        &mut self.follower
    }

    pub(super) fn notes(&self) -> DnsNotes {
        let patterns = self.needs.lists().map(|domains| domains.patterns().to_vec()).collect();
        DnsNotes { patterns, followed: self.follower.addresses().clone() }
    }

    /// Why rules by name do not follow DNS.
    pub(super) fn problems(&self) -> Vec<Gap> {
        let gap = |name: &str, message: String| Gap::new(GapKind::DnsName, name, message);
        let mut gaps = Vec::from_iter(self.learning_problem().map(|message| gap("", message)));
        gaps.extend(self.follower.failures().take(REPORTED_MAX).map(|(name, message)| gap(name, message)));
        if let Some(first) = self.needs.client_names().into_iter().nth(FOLLOWED_MAX) {
            let message = format!(
                "the host follows only {FOLLOWED_MAX} names, so those from {first} on admit nobody; remove some"
            );
            gaps.push(gap(first, message));
        }
        gaps
    }

    fn learning_problem(&self) -> Option<String> {
        if self.needs.servers.is_empty() {
            return None;
        }
        let closed = "outgoing rules by name admit no new address";
        let late = if self.can_copy {
            "outgoing rules by name can lose the first packet of a connection"
        } else {
            closed
        };
        let problem = match (&self.refusal, self.learner.as_ref()?) {
            (Some(reason), _) => format!("{closed}, because the kernel refuses their chains: {reason}"),
            (None, Err(reason)) => {
                format!("{closed}, because the node cannot use the loopback interface or netlink: {reason}")
            }
            _ if self.are_responses_hidden => format!(
                "{closed}, because programs ask systemd-resolved directly, and it uses TLS; remove `resolve` from the line `hosts` \
                 of /etc/nsswitch.conf"
            ),
            _ if !queue_rule::is_supported() => {
                format!(
                    "{late}, because the kernel cannot hold DNS responses; it needs the modules nfnetlink_queue and nft_queue"
                )
            }
            (None, Ok(Learner { queue_error: Some(error), .. })) => format!(
                "{late}, because the node cannot read the netfilter queue {DNS_QUEUE}, which needs the module nfnetlink_queue and no other reader: {error}"
            ),
            _ if self.needs.servers.len() > LISTS_MAX => format!(
                "the host has more than {LISTS_MAX} outgoing rules with different names, so some admit nothing, such as that for {}; \
                 give one rule several names",
                self.needs.servers.last()?.patterns().first()?
            ),
            _ => return None,
        };
        Some(problem)
    }

    fn run_learner(&mut self) {
        let is_needed = !self.needs.servers.is_empty() || (self.needs.explains && self.can_copy);
        if !is_needed {
            if self.learner.take().is_some() {
                self.names.forget_lists();
            }
            self.looked_up.clear();
        } else if self.learner.is_none() {
            self.learner = Some(Learner::start(&self.names, &self.table).map_err(|error| error.to_string()));
            (self.tried, self.learned_for) = (Instant::now(), None);
            self.read_resolvers();
            self.is_changed = false;
        }
    }

    fn read_resolvers(&mut self) {
        self.are_responses_hidden = !self.needs.servers.is_empty() && resolvers::are_hidden();
        let resolvers = resolvers::trusted();
        if resolvers != self.resolvers {
            (self.resolvers, self.is_changed) = (resolvers, true);
            self.looked_up.clear();
        }
    }

    /// What the chains are for a table with these sets.
    fn learning(&self, has_set: impl Fn(&str) -> bool) -> Learning {
        if self.learner.is_none() || self.refusal.is_some() {
            return Learning::default();
        }
        let mut sets = Vec::new();
        for domains in self.needs.lists() {
            let families =
                Family::ALL.into_iter().filter(|family| has_set(&names::learned(domains, *family)));
            sets.extend(families.map(|family| (Arc::clone(domains), family)));
        }
        let holds = !sets.is_empty() && queue_rule::is_supported();
        Learning { sets, resolvers: self.resolvers.clone(), holds, copies: self.can_copy }
    }
}
