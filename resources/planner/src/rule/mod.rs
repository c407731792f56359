//! Plans `allow` and `deny`. A command writes one GlobalNetworkPolicy for each of its ports, and then warns of whatever changes the effect.
//!
//! * [`id`] has the name and the policy of one rule, and `exception` the conditions for `--except`.
//! * [`periods`] has the options of a rule over time, and [`profiles`] the application profiles that need it.
//! * `write` adds, changes or removes the policy, and `ssh_move` lets a rule follow the SSH server.
//! * `warnings` says at which hosts and for which clients a rule is not enforced, with the help of `protocols` and `ssh`.
//! * `network` compares a rule with the networks of its hosts.
//! * `unmatched` warns if no packet can match it, and `ambiguous` if a value has two possible meanings.
//!
//! Only the evaluator can tell whether another rule wins, so a plan just lists the rules that it announces, as [`StatedRule`]s.

mod ambiguous;
mod exception;
pub mod id;
pub(crate) mod network;
pub mod periods;
pub mod profiles;
pub(crate) mod protocols;
pub(crate) mod ssh;
pub(crate) mod ssh_move;
mod unmatched;
pub(crate) mod warnings;
pub(crate) mod write;

use std::collections::BTreeMap;

use appliance_resources::command::{RuleSpec, WarningReason};
use appliance_resources::expiry::Time;
use appliance_resources::protection::{DENY_TIER, FORWARD_TIER, FORWARD_TIER_ORDER, LOCAL_TIER};
use appliance_resources::rule::domain;
use appliance_resources::{
    Action, AnyResource, Kind, ObjectMeta, PolicyType, ResourceKey, Tier, TierAction, TierSpec,
};

use self::id::{Ends, RuleId};
use self::network::NetworkCheck;
use self::periods::{NamedOptions, Options, Periods};
use self::profiles::Profiles;
use self::warnings::Check;
use self::write::{Wanted, add, policy, remove};
use crate::facts::Facts;
use crate::fleet::Fleet;
use crate::list::{List, Purpose};
use crate::peers::{Resolved, Unknown};
use crate::plan::{ObjectPlan, StatedRule};
use crate::ports::Ports;
use crate::rule_command::flag_words;
use crate::source::{PlanError, Source};
use crate::text::{NAMED_MAX, first_names};

/// A local rule must be able to correct any rule of the cluster.
const LOCAL_TIER_ORDER: f64 = -1_000_000.0;
/// The tier of `deny` comes before all built-in tiers.
const DENY_TIER_ORDER: f64 = 100.0;

/// Upper limit for the number of ports times the number of clients times the number of servers in one command.
const COMBINATIONS_MAX: usize = 1_000_000;

/// A request to add or remove rules that differ only in their ports.
#[derive(Debug)]
pub struct Rules {
    /// What the rules have in common, for all ports.
    pub(crate) common: RuleId,
    /// Empty if the command names no port, which means all.
    pub(crate) ports: Vec<Ports>,
    /// The options that the command sets or removes, such as `--limit`.
    pub(crate) named: NamedOptions,
    pub(crate) end: Option<Time>,
    /// With `--list` and a file or a URL: the new content of that list, which is one of the rule's remote peers.
    pub(crate) list: Option<List>,
    pub(crate) removes: bool,
    pub(crate) comment: Option<String>,
    /// The comments for rules that would have none, by the text of their ports.
    pub(crate) port_comments: BTreeMap<String, String>,
    pub(crate) profiles: Profiles,
    /// The rules in `--instead-of`. One that the command adds again keeps neither its option nor its end.
    pub(crate) replaced: Vec<ResourceKey>,
}

impl Rules {
    /// One permanent rule without an option.
    pub(crate) fn plain(id: RuleId) -> Rules {
        Rules {
            ports: vec![id.ports],
            common: id,
            named: NamedOptions::default(),
            end: None,
            list: None,
            removes: false,
            comment: None,
            port_comments: BTreeMap::new(),
            profiles: Profiles::default(),
            replaced: Vec::new(),
        }
    }

    pub(crate) fn plan(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let mut plan = ObjectPlan::default();
        let new_lists = Vec::from_iter(self.list.iter().map(|list| list.name.as_str()));
        let ends = self.write(source, &mut plan, &new_lists, facts)?;

        self.state(&ends, &mut plan)?;
        self.compare(&Fleet::read(source, &plan, facts.now)?, facts, &ends, &mut plan)?;
        Ok(plan)
    }

    /// Adds the rules of the command to `stated_rules` of the plan, so that the node checks their effect.
    pub(crate) fn state(&self, ends: &Ends, plan: &mut ObjectPlan) -> Result<(), PlanError> {
        for id in self.announced(plan)? {
            if self.removes {
                state_removal(&id, ends, plan);
            } else {
                plan.stated_rules
                    .push(StatedRule::Added { policy: id.key(), sets_option: self.named.option.is_some() });
            }
        }
        Ok(())
    }

    /// The rules of the command, except those that a removal leaves for another profile.
    fn announced(&self, plan: &ObjectPlan) -> Result<Vec<RuleId>, String> {
        let mut ids = self.ids()?;
        if self.removes {
            ids.retain(|id| plan.object(&id.key()).is_none());
        }
        Ok(ids)
    }

    /// Warns of the hosts, blocks and networks that change the effect.
    pub(crate) fn compare(
        &self,
        fleet: &Fleet<'_>,
        facts: &Facts,
        ends: &Ends,
        plan: &mut ObjectPlan,
    ) -> Result<(), PlanError> {
        let ids = self.announced(plan)?;
        if let Some(check) = Check::new(fleet, &ids, ends)? {
            if self.removes {
                check.removed(plan);
            } else {
                check.added(self.named.option, plan)?;
            }
            check.local_rules(&facts.with_local_rules, plan);
        }
        if !self.removes {
            unmatched::warn(fleet, &ids, ends, &self.replacement_flags(facts), plan)?;
            if plan.is_change() {
                ambiguous::warn(fleet.source, &self.common, ends, plan)?;
            }

            let check = NetworkCheck::new(
                fleet,
                facts.own_host.as_deref(),
                &ids,
                ends,
                self.option_flags(fleet.now),
            )?;
            check.run(plan);
            check.open_services(fleet.source, plan)?;
            check.forward_policies(fleet, plan)?;
        }
        Ok(())
    }

    /// Plans the objects, without a look at other rules. The same plan writes the `new_lists`.
    pub(crate) fn write(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        new_lists: &[&str],
        facts: &Facts,
    ) -> Result<Ends, PlanError> {
        // The rule for a deleted host or list can still be removed.
        let (unknown_own, unknown_other) = if self.removes {
            (Unknown::IsHost, Unknown::IsDomainOrHost)
        } else {
            (Unknown::Refuse, Unknown::IsDomain)
        };
        let ends = Ends {
            own: self.common.own.resolve(source, &[], unknown_own)?,
            other: self.common.other.resolve(source, new_lists, unknown_other)?,
            forwarded_to: match &self.common.forward {
                Some(forward) => forward.to.resolve(source, new_lists, unknown_other)?,
                None => Resolved::default(),
            },
            except: match &self.common.except {
                Some(except) => {
                    except.resolve(source, new_lists, unknown_other).map_err(with_values_of_exception)?
                }
                None => Resolved::default(),
            },
            excepts_only_servers: false,
        };
        if self.removes {
            self.ids()?.iter().try_for_each(|id| remove(source, plan, id, &self.profiles, facts.now))?;
        } else {
            self.prepare(source, plan, &ends, facts)?;
            for id in self.ids()? {
                let wanted = Wanted {
                    named: self.named,
                    end: self.end,
                    replaces: self.replaced.contains(&id.key()),
                    comment: self.comment.as_deref(),
                    default_comment: self.port_comments.get(&id.ports.to_string()).map(String::as_str),
                    profiles: &self.profiles,
                };
                add(source, plan, &id, &ends, wanted, facts.now)?;
            }
            self.explain_names(&ends, plan);
        }
        Ok(ends)
    }

    /// Removes those of the rules that are stored, and that the plan does not write.
    pub(crate) fn remove_remaining(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        facts: &Facts,
    ) -> Result<(), PlanError> {
        for id in self.ids()? {
            if !plan.decides(&id.key()) && source.get(&id.key())?.is_some() {
                remove(source, plan, &id, &self.profiles, facts.now)?;
            }
        }
        Ok(())
    }

    /// Adds notes that say which names are DNS names. That is not obvious, because a host or a list with the same name wins.
    fn explain_names(&self, ends: &Ends, plan: &mut ObjectPlan) {
        let Resolved { domains, hosts, .. } = &ends.other;
        if !domains.is_empty() {
            let effect = match self.common.direction {
                PolicyType::Egress => "with all other sites on the same addresses",
                PolicyType::Ingress => "at the addresses that each host looks up",
            };
            plan.note(format!("From DNS: {}, {effect}", first_names(domains, NAMED_MAX)));
        }

        let only_looks_like_dns =
            |name: &&String| domain::is_name(name) && domains.binary_search(name).is_err();
        for name in self.common.other.names.iter().filter(only_looks_like_dns) {
            if !hosts.contains(name) {
                plan.note(format!("Not from DNS: {name} is a list of the cluster"));
            } else if !domains.is_empty() {
                plan.note(format!("Not from DNS: {name} is a host of the cluster"));
            }
        }
    }

    /// The flags for the command's options and its `--for`, which a rule that a warning suggests must repeat.
    fn option_flags(&self, now: Time) -> Vec<String> {
        let mut flags = self.named.applied_to(Options::NONE).flags();
        if let Some(end) = self.end {
            // The end is rounded up by one second.
            flags.extend(["--for".to_owned(), format!("{}s", end.0.saturating_sub(now.0 + 1))]);
        }
        flags
    }

    /// The same with the comment and the time of a local rule, for a rule that takes the place of this one.
    fn replacement_flags(&self, facts: &Facts) -> Vec<String> {
        let comment = self.comment.clone().filter(|comment| !comment.is_empty());
        let for_seconds = facts.local_for.map(|time| time.as_secs());

        [self.option_flags(facts.now), flag_words(RuleSpec { comment, for_seconds, ..RuleSpec::default() })]
            .concat()
    }

    /// One rule for each port of the command.
    pub(crate) fn ids(&self) -> Result<Vec<RuleId>, String> {
        let RuleId { own, other, address, forward, .. } = &self.common;
        // The end opposite `other` is the servers of `--forward`, or else `--address`, or else the hosts.
        let own = if self.common.has_address() { address } else { own };
        let own = forward.as_ref().map_or(own, |forward| &forward.to);
        let ports = if self.ports.is_empty() { &[Ports::Any] } else { &self.ports[..] };
        if ports.len().saturating_mul(own.count()).saturating_mul(other.count()) > COMBINATIONS_MAX {
            return Err(format!(
                "the command has more than {COMBINATIONS_MAX} combinations of port, client and server; use a list, or ranges"
            ));
        }
        Ok(ports.iter().map(|ports| RuleId { ports: *ports, ..self.common.clone() }).collect())
    }

    /// Checks that the rules can be added, and plans the objects that they need.
    pub(crate) fn prepare(
        &self,
        source: &dyn Source,
        plan: &mut ObjectPlan,
        ends: &Ends,
        facts: &Facts,
    ) -> Result<(), PlanError> {
        let is_forwarded = self.common.forward.is_some();
        let has_addresses = !ends.own.nets.is_empty() || !ends.own.lists.is_empty();
        if is_forwarded && has_addresses {
            return Err("--at takes only hosts, labels and `all`; name the servers with --to".into());
        }
        if self.common.has_address() && has_addresses {
            return Err("with --address, --to takes only hosts, labels and `all`, and no list".into());
        }
        if !ends.own.selectors.is_empty() && has_addresses {
            let flag = if self.common.direction == PolicyType::Ingress { "--to" } else { "--from" };
            return Err(format!("{flag} has hosts and addresses; use one command for each").into());
        }

        if let Some(list) = &self.list {
            list.replace(source, facts, plan, Purpose::Rules)?;
            let changes_stored_object = plan.changes().any(|step| step.version != 0);
            if self.end.is_some() && changes_stored_object {
                plan.warn(
                    WarningReason::Replaced,
                    format!("--for ends only the rule; the list {} keeps its new content", list.name),
                );
            }
        }
        for set in ends.other.sites.iter().chain(&ends.forwarded_to.sites).chain(&ends.except.sites) {
            set.plan(source, plan)?;
        }

        if self.common.is_local {
            add_tier(source, plan, LOCAL_TIER, LOCAL_TIER_ORDER)?;
        } else if self.common.action == Action::Deny {
            add_tier(source, plan, DENY_TIER, DENY_TIER_ORDER)?;
        } else if is_forwarded {
            add_tier(source, plan, FORWARD_TIER, FORWARD_TIER_ORDER)?;
        }

        if self.common.action == Action::Deny {
            return Ok(());
        }
        if self.ports.is_empty() {
            let message = format!(
                "the command names no port, so it opens every port for {}; if you mean that, write `allow any`",
                self.common.other
            );
            plan.warn(WarningReason::OpensMore, message);
        }
        if !is_forwarded && !facts.is_trial && !self.common.own.labels.is_empty() {
            refuse_closing(source, ends)?;
        }
        Ok(())
    }
}

/// Adds to an error what `--except` takes, because people also try ports, interfaces and the codes of countries.
fn with_values_of_exception(error: PlanError) -> PlanError {
    const VALUES: &str = ". --except takes addresses, hosts, labels and lists, but no ports or interfaces. \
        `appliance list NAME -f FILE` stores a list";

    match error {
        PlanError::Refused(why) => PlanError::Refused(why.then(VALUES)),
        other => other,
    }
}

/// Notes that the connections of a rule no longer get its verdict. A rule that could never be written has no connections.
fn state_removal(id: &RuleId, ends: &Ends, plan: &mut ObjectPlan) {
    // Build the policy of the permanent rule without options.
    let mut periods = Periods::default();
    periods.set(NamedOptions::default(), None);

    if let Ok(mut policy) = policy(id, ends, &periods, None, None) {
        policy.set_defaults();
        plan.stated_rules.push(StatedRule::Removed(Box::new(policy)));
    }
}

/// Plans a tier for commands, unless it exists. Its default action must be Pass, so that its policies close only what they name.
pub(crate) fn add_tier(
    source: &dyn Source,
    plan: &mut ObjectPlan,
    name: &str,
    order: f64,
) -> Result<(), PlanError> {
    match source.get(&ResourceKey::global(Kind::Tier, name))? {
        Some(AnyResource::Tier(tier)) if tier.spec.default_action != Some(TierAction::Pass) => {
            return Err(format!(
                "the tier {name} would deny all other packets too; set its defaultAction to Pass"
            )
            .into());
        }
        Some(tier) => plan.keep(&tier),
        None => {
            let spec = TierSpec { order: Some(order), default_action: Some(TierAction::Pass) };
            plan.put(Tier { metadata: ObjectMeta::named(name), spec, ..Tier::default() }.into(), None);
        }
    }
    Ok(())
}

/// Refuses an `allow` that selects endpoints with profiles. Once a policy in the tier `default` applies to an endpoint, its profiles no
/// longer decide, so the `allow` would close what they have opened.
fn refuse_closing(source: &dyn Source, ends: &Ends) -> Result<(), PlanError> {
    let selector = ends.parsed_selector()?;
    let endpoints = [source.list(Kind::HostEndpoint, "")?, source.list(Kind::WorkloadEndpoint, "")?];
    let has_profiles = |endpoint: &&AnyResource| match endpoint {
        AnyResource::HostEndpoint(endpoint) => !endpoint.is_protected() && !endpoint.spec.profiles.is_empty(),
        AnyResource::WorkloadEndpoint(endpoint) => !endpoint.spec.profiles.is_empty(),
        _ => false,
    };
    let closed = endpoints
        .iter()
        .flatten()
        .filter(has_profiles)
        .filter(|endpoint| selector.matches(&endpoint.meta().labels));
    let closed = first_names(closed.map(|endpoint| endpoint.key().to_string()), NAMED_MAX);
    if closed.is_empty() {
        return Ok(());
    }

    let why = format!(
        "a policy for these labels would close what the profiles of {closed} allow. Add the rule to a \
         profile, or try the change with --confirm 60s"
    );
    Err(PlanError::Unsafe(why.into()))
}
