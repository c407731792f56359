//! Plans `rollback` and `undo`, which restore the policy of an earlier revision.
//!
//! The planner compares three states: the objects of that revision (`past`), the stored ones (`now`), and the result (`after`). The result
//! begins as the past state of the chosen objects, among the kinds in [`Kind::POLICY`]. Hosts that joined later keep their protection, and
//! objects that the result still needs, such as the tier of `deny`, stay unless the request names them.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::command::WarningReason;
use appliance_resources::command_result::{ResultAction, ResultLine};
use appliance_resources::compact::CollectMap;
use appliance_resources::host::sites::SITES;
use appliance_resources::kinds::felix_configuration::NODE_PREFIX;
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::kinds::tier::built_in_values;
use appliance_resources::kinds::trial::OBJECTS_MAX;
use appliance_resources::protection::{self, Ssh};
use appliance_resources::{AnyResource, HostEndpoint, Kind, Message, ResourceKey};

use crate::as_command;
use crate::facts::{Facts, Past};
use crate::plan::{ObjectPlan, StatedRule, Step, manifest};
use crate::rule::id::RuleId;
use crate::source::{PlanError, Source, as_configuration, as_endpoint};
use crate::text::{NAMED_MAX, first_names};

/// A request to restore a revision.
#[derive(Debug)]
pub struct Rollback {
    /// The revision whose objects are restored.
    pub revision: u64,
    pub(crate) scope: Scope,
}

/// The objects of a rollback.
#[derive(Debug)]
pub(crate) enum Scope {
    /// All policy except bans, which belong to their programs.
    All,
    /// The user has named these.
    Only(BTreeSet<ResourceKey>),
    /// Those that the next revision has changed.
    Undo,
}

type Objects<'a> = BTreeMap<ResourceKey, &'a AnyResource>;

/// The objects that a rollback reads, at three times.
struct States<'a> {
    past: Objects<'a>,
    now: Objects<'a>,
    after: Objects<'a>,
}

impl Rollback {
    /// The request to undo one revision.
    pub fn undo(revision: u64) -> Rollback {
        Rollback { revision: revision.saturating_sub(1), scope: Scope::Undo }
    }

    /// The revision to undo, if this is an undo.
    pub fn undone(&self) -> Option<u64> {
        matches!(self.scope, Scope::Undo).then(|| self.revision + 1)
    }

    /// The objects to restore, or `None` for all.
    fn chosen(&self, undone: &[ResourceKey]) -> Option<BTreeSet<ResourceKey>> {
        match &self.scope {
            Scope::All => None,
            Scope::Only(keys) => Some(keys.clone()),
            Scope::Undo => {
                Some(undone.iter().filter(|key| Kind::POLICY.contains(&key.kind)).cloned().collect())
            }
        }
    }

    /// The objects whose old versions the node must read from the history, or `None` for all. It asks for no more than it needs, because
    /// the history may lack old versions of large objects. `undone` is [`Past::undone`].
    pub fn keys(&self, undone: &[ResourceKey]) -> Option<BTreeSet<ResourceKey>> {
        let named = self.chosen(undone)?;
        let mut keys = named.clone();
        for host in named.iter().filter_map(protection::host_of_endpoint) {
            keys.insert(protection::configuration_key(host));
            keys.extend(protection::policies().map(|policy| policy.key()));
        }
        Some(keys)
    }

    /// Plans the changes.
    pub fn plan(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let stored = self.read(source, &facts.past)?;
        let mut states = self.states(&stored, &facts.past)?;

        let mut plan = ObjectPlan::default();
        let later = self.keep_later_hosts(source, &mut states, &mut plan)?;
        self.keep_needed(source, &mut states, &mut plan);
        let configurations = with_ssh_ports(&later, &states);
        states.after.extend(by_key(&configurations));
        self.add_changes(&states, &mut plan);

        let count = plan.changes().count();
        if facts.is_trial && count > OBJECTS_MAX {
            return Err(format!(
                "{count} objects differ, but a trial has at most {OBJECTS_MAX}: choose objects with --only, or restore all without a \
                 trial with --now; nothing was changed"
            ).into());
        }

        self.warn_of_later_changes(&mut plan);
        if !source.on_trial().is_empty() {
            plan.warn(
                WarningReason::Kept,
                Message::from("the changes of the open trial stay in force; to end it: ").ctl("trial abort"),
            );
        }
        Ok(plan)
    }

    /// The stored objects. Network sets can be large and policies many, so they are read only if they can change. All policies are read
    /// before a change of a tier, which stays while one of them needs it.
    fn read(&self, source: &dyn Source, past: &Past) -> Result<Vec<AnyResource>, PlanError> {
        let mut keys = self.keys(&past.undone);
        if let Some(keys) = &mut keys {
            keys.extend(protection::policies().map(|policy| policy.key()));
        }

        let changes_tier = keys.iter().flatten().any(|key| key.kind == Kind::Tier);
        let is_read_by_key = |kind: Kind| match kind {
            Kind::GlobalNetworkSet | Kind::NetworkSet => true,
            Kind::GlobalNetworkPolicy | Kind::NetworkPolicy | Kind::NatPolicy => !changes_tier,
            _ => false,
        };

        let mut stored = Vec::new();
        for kind in Kind::POLICY {
            match &keys {
                Some(keys) if is_read_by_key(kind) => {
                    for key in keys.iter().filter(|key| key.kind == kind) {
                        let object = source.get(key);
                        // `Source::list` skips a policy that cannot be read. It is skipped here too, because it would prevent each undo.
                        let is_set = matches!(kind, Kind::GlobalNetworkSet | Kind::NetworkSet);
                        stored.extend(if is_set { object? } else { object.unwrap_or_default() });
                    }
                }
                _ => stored.extend(source.list(kind, "")?),
            }
        }
        Ok(stored)
    }

    /// Builds the three states. `after` has the past version of each chosen object, and the present version of the others.
    fn states<'a>(&self, stored: &'a [AnyResource], history: &'a Past) -> Result<States<'a>, String> {
        let mut past = by_key(&history.objects);
        let mut now = by_key(stored);

        // The network set of a `site-of:` stays even if it is newer than the revision. Later rules and those on trial share it, and without
        // a rule it has no effect.
        now.retain(|key, object| {
            !object.meta().labels.contains_key(SITES) || past.contains_key(key) || self.is_named(key)
        });
        let Some(keys) = &self.chosen(&history.undone) else {
            // Bans are not restored. The exception is a set that still has the name of a ban, although an edit has turned it into something
            // else.
            now.retain(|_, object| object.ban().is_none());
            past.retain(|key, _| !key.names_ban() || now.contains_key(key));
            return Ok(States { after: past.clone(), past, now });
        };

        let mut after = now.clone();
        for key in keys {
            if self.is_named(key) && !past.contains_key(key) && !now.contains_key(key) {
                return Err(format!("--only: {key} exists neither now nor at revision {}", self.revision));
            }
            copy(key, &past, &mut after);
            // Without its failsafe ports, a restored protection could close SSH.
            if let Some(host) = protection::host_of_endpoint(key)
                && past.contains_key(key)
                && !now.contains_key(key)
            {
                copy(&protection::configuration_key(host), &past, &mut after);
            }
        }
        Ok(States { past, now, after })
    }

    /// Warns if an undo also takes back later changes, because it restores whole objects.
    fn warn_of_later_changes(&self, plan: &mut ObjectPlan) {
        let Some(undone) = self.undone() else { return };
        let name = |step: &Step| step.earlier.as_ref().map_or_else(|| step.key.to_string(), as_command::name);
        let later: BTreeSet<String> = plan.changes().filter(|step| step.version > undone).map(name).collect();

        let later = first_names(later, NAMED_MAX);
        if !later.is_empty() {
            plan.warn(WarningReason::Replaced, format!("this also takes back the later changes of {later}"));
        }
    }

    /// Whether the user has named this object with `--only`.
    fn is_named(&self, key: &ResourceKey) -> bool {
        matches!(&self.scope, Scope::Only(keys) if keys.contains(key))
    }

    /// Leaves the protection of the hosts that joined later, and returns their endpoints.
    fn keep_later_hosts<'a>(
        &self,
        source: &dyn Source,
        states: &mut States<'a>,
        plan: &mut ObjectPlan,
    ) -> Result<Vec<&'a HostEndpoint>, PlanError> {
        let mut later = Vec::new();
        if !matches!(self.scope, Scope::All) {
            return Ok(later);
        }
        for endpoint in states.now.values().copied().filter_map(as_endpoint) {
            let host = &endpoint.spec.node;
            if protection::is_own_endpoint(endpoint) && source.joined_after(host, self.revision)? {
                copy(&protection::endpoint_key(host), &states.now, &mut states.after);
                copy(&protection::configuration_key(host), &states.now, &mut states.after);
                later.push(endpoint);
            }
        }
        if !later.is_empty() {
            let hosts = first_names(later.iter().map(|endpoint| &endpoint.spec.node), NAMED_MAX);
            let revision = self.revision;
            let message = format!(
                "hosts that joined after revision {revision} keep their protection, with the rules of that revision: {hosts}"
            );
            plan.warn(WarningReason::Kept, message);
        }
        Ok(later)
    }

    /// Keeps the built-in objects, and those that commands share. The objects of the open trial count as their users too.
    fn keep_needed(&self, source: &dyn Source, states: &mut States<'_>, plan: &mut ObjectPlan) {
        let tried = || source.on_trial().values().flatten();
        let mut needed: Vec<ResourceKey> =
            states.now.keys().filter(|key| is_built_in(key)).cloned().collect();
        for name in [protection::DENY_TIER, protection::FORWARD_TIER] {
            let tier = ResourceKey::global(Kind::Tier, name);
            if !self.is_named(&tier)
                && states.after.values().copied().chain(tried()).any(|object| object.tier() == Some(name))
            {
                needed.push(tier);
            }
        }

        for key in protection::policies().map(|policy| policy.key()) {
            // If a state has protected hosts without the policy, a user has deleted it on purpose.
            let basis = if matches!(self.scope, Scope::All) { &states.past } else { &states.now };
            let is_unwanted = has_protection(basis.values().copied()) && !basis.contains_key(&key);
            if !self.is_named(&key)
                && !is_unwanted
                && has_protection(states.after.values().copied().chain(tried()))
            {
                needed.push(key);
            } else if states.now.contains_key(&key) && !states.after.contains_key(&key) {
                plan.depends_on_endpoints = true;
            }
        }

        for key in needed {
            if let Some(object) = states.now.get(&key).or(states.past.get(&key)) {
                states.after.entry(key).or_insert(object);
            }
        }
    }

    /// Plans the writes and deletions that turn `now` into `after`.
    fn add_changes(&self, States { now, after, .. }: &States<'_>, plan: &mut ObjectPlan) {
        // The tiers and shared policies that the restored objects rely on. The plan is valid only while these stay unchanged.
        let mut used = BTreeSet::new();
        for (key, object) in in_order(after) {
            let stored = now.get(key).copied();
            if stored.is_none_or(|stored| !is_same(stored, object)) {
                plan.put(object.clone(), stored);
                plan.report(ResultLine::new(ResultAction::Other, format!("restore {key}"), true));
                if RuleId::of_unedited(object).is_some() {
                    plan.stated_rules.push(StatedRule::Added { policy: key.clone(), sets_option: false });
                }
                if let Some(stored) = stored {
                    warn_of_opening(stored, object, plan);
                }
                used.extend(object.tier().map(|tier| ResourceKey::global(Kind::Tier, tier)));
                if has_protection([object].into_iter()) {
                    used.extend(protection::policies().map(|policy| policy.key()));
                }
            }
        }

        // Policies go before their tiers.
        for (key, stored) in in_order(now).rev().filter(|(key, _)| !after.contains_key(key)) {
            plan.delete(stored);
            plan.report(ResultLine::new(ResultAction::Other, format!("delete {key}"), true));
            // A trial cannot show this danger, because each login works on an open host.
            if key.kind == Kind::HostEndpoint {
                let revision = self.revision;
                let message = match protection::host_of_endpoint(key) {
                    Some(host) => {
                        format!("{host} was not protected at revision {revision}, so it accepts all traffic")
                    }
                    None => format!(
                        "{key} did not exist at revision {revision}; an interface without an endpoint accepts all traffic"
                    ),
                };
                plan.warn(WarningReason::OpensMore, message);
            }
        }

        for key in used {
            plan.depend_on(key.clone(), now.get(&key).copied());
        }
    }
}

/// The reason in the history, unless the user gives one. `revision` is the one that the user has named.
pub fn reason(revision: u64, is_undo: bool) -> String {
    if is_undo { format!("undo revision {revision}") } else { format!("rollback to revision {revision}") }
}

/// Warns if a restored object opens a host. A trial would not reveal that, because the user's login still works.
fn warn_of_opening(now: &AnyResource, restored: &AnyResource, plan: &mut ObjectPlan) {
    let is_observed = |object| as_endpoint(object).is_some_and(HostEndpoint::is_observed);
    if is_observed(restored) && !is_observed(now) {
        plan.warn(
            WarningReason::OpensMore,
            format!("{} was only observed then, so all its ports open", as_command::name(now)),
        );
    }
    let limits_ssh = |object| as_configuration(object).is_some_and(|own| !Ssh::of(own).from.is_empty());
    if limits_ssh(now) && !limits_ssh(restored) {
        plan.warn(
            WarningReason::OpensMore,
            format!("{} had no --ssh-from then, so SSH opens to other networks", as_command::name(now)),
        );
    }
}

/// New FelixConfigurations for the hosts that keep their protection. Their SSH ports may be in a shared configuration that the rollback
/// changes, and must stay open.
fn with_ssh_ports(hosts: &[&HostEndpoint], States { now, after, .. }: &States<'_>) -> Vec<AnyResource> {
    let shared = |objects: &Objects<'_>| -> Vec<_> {
        let all = objects.values().copied().filter_map(as_configuration);
        all.filter(|one| !one.metadata.name.starts_with(NODE_PREFIX)).cloned().collect()
    };
    let restored = shared(after);
    if restored.iter().map(|one| &one.spec).eq(shared(now).iter().map(|one| &one.spec)) {
        return Vec::new();
    }

    let of_host = |endpoint: &&HostEndpoint| {
        let host = &endpoint.spec.node;
        let own = as_configuration(after.get(&protection::configuration_key(host))?)?;
        let all = [&restored[..], std::slice::from_ref(own)].concat();
        let ssh = Some(Ssh::of(own)).filter(|ssh| !ssh.ports.is_empty())?;
        Some(protection::configuration(host, &endpoint.metadata.labels, &all, &ssh).into())
    };
    hosts.iter().filter_map(of_host).collect()
}

fn by_key(objects: &[AnyResource]) -> Objects<'_> {
    objects.iter().map(|object| (object.key(), object)).collect_map()
}

/// The objects in the order of [`Kind::POLICY`].
fn in_order<'a>(
    objects: &'a Objects<'a>,
) -> impl DoubleEndedIterator<Item = (&'a ResourceKey, &'a AnyResource)> {
    let of_kind = move |kind| objects.iter().filter(move |(key, _)| key.kind == kind);
    Kind::POLICY.into_iter().flat_map(of_kind).map(|(key, object)| (key, *object))
}

/// Makes an object in one state as it is in another, where it may not exist.
fn copy<'a>(key: &ResourceKey, from: &Objects<'a>, to: &mut Objects<'a>) {
    match from.get(key) {
        Some(object) => to.insert(key.clone(), object),
        None => to.remove(key),
    };
}

fn is_same(one: &AnyResource, other: &AnyResource) -> bool {
    one == other || manifest(one.clone()) == manifest(other.clone())
}

fn has_protection<'a>(objects: impl Iterator<Item = &'a AnyResource>) -> bool {
    objects.filter_map(as_endpoint).any(HostEndpoint::is_protected)
}

/// A new cluster creates these objects in its first revisions. They cannot be deleted.
fn is_built_in(key: &ResourceKey) -> bool {
    match key.kind {
        Kind::Tier => built_in_values(&key.name).is_some(),
        Kind::Profile => key.name == DEFAULT_ALLOW_PROFILE,
        _ => false,
    }
}
