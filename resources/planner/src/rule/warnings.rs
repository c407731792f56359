//! Says why the stated effect of `allow`, `deny` or `--remove` is not in force for some of its connections.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::blocks::BLOCK;
use appliance_resources::command::WarningReason;
use appliance_resources::protection;
use appliance_resources::protection::Scope;
use appliance_resources::rule::domain;
use appliance_resources::{
    Action, AnyResource, Kind, PolicySpec, PolicyType, Rule, Selector, TierAction, TierSpec,
};

use super::id::{Ends, RuleId};
use super::overlap::{Machines, has_same_ports};
use super::periods::RuleOption;
use super::{protocols, ssh};
use crate::block::{Blocked, COUNTED_BANS_MAX};
use crate::fleet::{self, Fleet, Host};
use crate::plan::Plan;
use crate::ports::Ports;
use crate::source::{PlanError, in_force};
use crate::text::{NAMED_MAX, command_line, first_names};
use crate::{peers, sites};

/// Other policies that get a warning each. The rest shares one.
const POLICIES_MAX: usize = 10;

/// The rules of one command, which differ only in their ports.
pub(crate) struct Check<'a> {
    fleet: &'a Fleet<'a>,
    ids: &'a [RuleId],
    first: &'a RuleId,
    ends: &'a Ends,
    /// The protocols and ports of the command.
    ports: Vec<Rule>,
    /// The hosts that enforce the rules, or will when they are protected.
    hosts: Vec<&'a Host>,
    /// The other end.
    others: Machines,
}

/// The place of a policy on the way of a packet.
#[derive(PartialEq, PartialOrd)]
struct Position<'a> {
    /// False for the policies before connection tracking and before NAT.
    is_normal: bool,
    tier_order: f64,
    tier: &'a str,
    order: f64,
    name: &'a str,
}

impl<'a> Check<'a> {
    /// `None` without rules.
    pub(crate) fn new(
        fleet: &'a Fleet<'a>,
        ids: &'a [RuleId],
        ends: &'a Ends,
    ) -> Result<Option<Check<'a>>, PlanError> {
        let Some(first) = ids.first() else { return Ok(None) };
        let selector = ends.parsed_selector()?;
        let hosts = fleet.hosts.iter().filter(|host| selector.matches(host.labels())).collect();
        let ports = ids.iter().flat_map(|id| id.ports.rules(id.action)).collect();
        Ok(Some(Check { fleet, ids, first, ends, ports, hosts, others: Machines::new(fleet, &ends.other)? }))
    }

    pub(super) fn added(&self, option: Option<RuleOption>, plan: &mut Plan) -> Result<(), PlanError> {
        self.missing_hosts(plan)?;
        self.overriding_rules(plan)?;
        self.other_endpoints(plan);
        self.hosts_behind_nat(plan)?;
        let has_limit = matches!(option, Some(RuleOption::Limit(_)));
        if self.first.action == Action::Deny {
            self.closing(plan);
        } else if self.first.forward.is_some() {
            self.blocks(plan)?;
            self.open_forwarding("other forwarded connections pass too", plan);
        } else if self.first.direction == PolicyType::Ingress {
            if self.first.is_for_everybody() && self.ids.iter().any(|id| id.ports == Ports::Any) {
                plan.warn(
                    WarningReason::OpensMore,
                    "this opens all ports to everybody; name the clients with --from",
                );
            }
            self.blocks(plan)?;
            for host in &self.hosts {
                self.ids.iter().for_each(|id| ssh::check_opening(id, host, has_limit, plan));
            }
        } else {
            self.outgoing_names(plan);
        }
        self.ids.iter().for_each(|id| protocols::explain(id, plan));
        if has_limit {
            fleet::warn_of_gaps(&self.hosts, plan);
        }
        self.other_options(option, plan)
    }

    /// A rule by name is usually meant to limit the host to that name.
    fn outgoing_names(&self, plan: &mut Plan) {
        let names = &self.ends.other.domains;
        let stays_open =
            |host: &&&Host| host.endpoint.is_protected() && !protection::closes_outgoing(host.labels());
        let open = first_names(self.hosts.iter().filter(stays_open).map(|host| &host.name), NAMED_MAX);
        if !names.is_empty() && !open.is_empty() {
            let message =
                format!("{open} can connect to all other servers too, until `protect --outgoing closed`");
            plan.warn(WarningReason::OpensMore, message);
        }
        for pattern in names.iter().filter(|name| domain::is_wildcard(name) && name.split('.').count() == 2) {
            plan.warn(
                WarningReason::OpensMore,
                format!("{pattern} admits the servers of everybody who has such a name"),
            );
        }
    }

    /// Where an earlier rule with the same action decides, its option applies. A limit drops connections, so it also matters to a
    /// command without an option.
    fn other_options(&self, option: Option<RuleOption>, plan: &mut Plan) -> Result<(), PlanError> {
        let Some(own) = self.own_position() else { return Ok(()) };
        let differs = |other: &Position<'_>, rule: &Rule| {
            let is_unexpected = match option {
                Some(option) => RuleOption::of(rule) != option,
                None => rule.options().limit.is_some(),
            };
            *other < own && rule.action == self.first.action && is_unexpected
        };
        let keys: BTreeSet<_> = self.ids.iter().map(RuleId::key).collect();
        let mut earlier = self.policies_with(differs)?;
        earlier.retain(|policy| !keys.contains(&policy.key()));
        let (reason, effect) = match option {
            Some(_) => {
                (WarningReason::Overridden, "comes first, so this option does not apply to its connections")
            }
            None => (WarningReason::Kept, "comes first, so its limit still applies"),
        };
        warn_of_policies(&earlier, reason, effect, plan);
        Ok(())
    }

    pub(super) fn removed(&self, plan: &mut Plan) -> Result<(), PlanError> {
        let action = self.first.action;
        let profiles = in_force(self.fleet.source, Kind::Profile, "")?;
        let is_used = |profile: &&AnyResource| {
            self.first.forward.is_none()
                && self.hosts.iter().any(|host| host.endpoint.spec.profiles.contains(&profile.meta().name))
        };
        let mut remaining = self.policies_with(|_, rule| rule.action == action)?;
        remaining.extend(
            profiles
                .iter()
                .filter(is_used)
                .filter(|profile| self.matching(profile).any(|rule| rule.action == action)),
        );
        let effect = if action == Action::Allow {
            "still allows such connections"
        } else {
            "still denies such connections"
        };
        warn_of_policies(&remaining, WarningReason::OtherRuleRemains, effect, plan);
        if action == Action::Allow {
            let hosts: Vec<String> = self.hosts.iter().map(|host| host.name.clone()).collect();
            self.warn_of_open(&hosts, "all its ports stay open", plan);
            if self.first.forward.is_some() {
                self.open_forwarding("such connections can still pass", plan);
            }
            self.closing(plan);
        }
        Ok(())
    }

    /// Warns of the rules that decide first, and differently.
    pub(crate) fn overriding_rules(&self, plan: &mut Plan) -> Result<(), PlanError> {
        let Some(own) = self.own_position() else { return Ok(()) };
        let overrides = |other: &Position<'_>, rule: &Rule| match rule.action {
            _ if *other >= own => false,
            Action::Log => false,
            Action::Pass => other.is_normal && other.tier == own.tier,
            action => action != self.first.action,
        };
        warn_of_policies(
            &self.policies_with(overrides)?,
            WarningReason::Overridden,
            "wins over this rule",
            plan,
        );
        if self.first.action == Action::Allow {
            let is_hidden = |other: &Position<'_>, rule: &Rule| {
                rule.action == Action::Deny
                    && *other > own
                    && (other.tier, other.order) == (own.tier, own.order)
            };
            let effect = "does not deny what this rule allows, only because of the order of their names; set its spec.order";
            warn_of_policies(&self.policies_with(is_hidden)?, WarningReason::OpensMore, effect, plan);
            self.closed_tiers(&own, plan);
        }
        Ok(())
    }

    /// An earlier tier with a policy for a host denies what none of its rules passes on.
    fn closed_tiers(&self, own: &Position<'_>, plan: &mut Plan) {
        let mut passes: BTreeMap<&str, bool> = BTreeMap::new();
        for policy in &self.fleet.policies {
            let (Some(other), Some(spec)) = (self.position(policy), policy.policy()) else { continue };
            let denies =
                self.tier(other.tier).is_some_and(|tier| tier.default_action != Some(TierAction::Pass));
            if denies && other.is_normal && other.tier != own.tier && other < *own && self.applies(spec) {
                *passes.entry(other.tier).or_default() |=
                    self.matching(policy).any(|rule| rule.action != Action::Log);
            }
        }
        for (tier, _) in passes.into_iter().filter(|(_, passes)| !passes) {
            let message = format!(
                "the tier {tier} comes first, and denies such connections at its end; add a Pass rule to it"
            );
            plan.warn(WarningReason::Overridden, message);
        }
    }

    /// A rule for everybody is not meant for blocked addresses.
    fn blocks(&self, plan: &mut Plan) -> Result<(), PlanError> {
        if self.ends.other.nets.is_empty() && self.ends.other.lists.is_empty() {
            return Ok(());
        }
        let mut blocks = in_force(self.fleet.source, Kind::GlobalNetworkSet, BLOCK)?;
        blocks.extend(self.fleet.source.bans(&|net| self.others.has_some_of(net), COUNTED_BANS_MAX)?);
        let blocked = Blocked::find(blocks.iter(), self.fleet.now, |net| self.others.has_some_of(net));
        let entries = blocked.describe(blocked.nets.all());
        if !entries.is_empty() {
            plan.warn(
                WarningReason::Overridden,
                format!("a block wins over this rule, so these stay blocked: {entries}"),
            );
        }
        Ok(())
    }

    /// Warns of what stays open although the command closes it.
    fn closing(&self, plan: &mut Plan) {
        fleet::warn_of_gaps(&self.hosts, plan);
        if self.first.forward.is_some() {
            return;
        }
        for host in &self.hosts {
            self.ids.iter().for_each(|id| ssh::check_closing(id, host, &self.others, plan));
        }
    }

    /// An Allow restricts nothing on a host that forwards everything.
    fn open_forwarding(&self, consequence: &str, plan: &mut Plan) {
        let forwards_all = |host: &&&Host| {
            !host.is_open && Scope::of(&host.endpoint).is_some_and(|scope| !scope.closes_forwarding)
        };
        let open: BTreeSet<&String> = self.hosts.iter().filter(forwards_all).map(|host| &host.name).collect();
        if let Some(first) = open.first() {
            let (hosts, protect) =
                (first_names(&open, NAMED_MAX), command_line(["protect", first, "--forward", "closed"]));
            plan.warn(
                WarningReason::AlwaysOpen,
                format!("forwarding is open on {hosts}, so {consequence} until: {protect}"),
            );
        }
    }

    /// A host is named by the labels of its endpoint, so a rule waits for `protect`.
    fn missing_hosts(&self, plan: &mut Plan) -> Result<(), PlanError> {
        let mut named =
            [&self.ends.own.hosts[..], &self.ends.other.hosts, &self.ends.forwarded_to.hosts].concat();
        let of_servers = self.first.forward.iter().flat_map(|forward| &forward.to.labels);
        for labels in self.first.own.labels.iter().chain(&self.first.other.labels).chain(of_servers) {
            let has_them =
                |host: &&Host| labels.iter().all(|(key, value)| host.labels().get(key) == Some(value));
            let (open, matched): (Vec<&Host>, Vec<&Host>) =
                self.fleet.hosts.iter().filter(has_them).partition(|host| host.is_open);
            let matched: BTreeSet<&String> = matched.iter().map(|host| &host.name).collect();
            named.extend(open.iter().map(|host| &host.name).filter(|name| !matched.contains(name)).cloned());
            let labels = peers::together(labels);
            if matched.is_empty() && self.fleet.source.list(Kind::WorkloadEndpoint, &labels)?.is_empty() {
                let protect = command_line(["protect", "HOST", "--label", &labels]);
                plan.warn(
                    WarningReason::NoMatch,
                    format!("no protected host has {labels} yet; to label one: {protect}"),
                );
            }
        }
        if self.first.own.all || self.ends.own.selectors.is_empty() {
            let closes = self.first.action == Action::Deny;
            if closes || self.hosts.iter().all(|host| host.is_open) {
                named.extend(self.hosts.iter().map(|host| host.name.clone()));
            }
        }
        self.warn_of_open(&named, "the rule has no effect for it", plan);
        Ok(())
    }

    fn warn_of_open(&self, named: &[String], consequence: &str, plan: &mut Plan) {
        let named = BTreeSet::from_iter(named);
        let open = self.fleet.hosts.iter().filter(|host| host.is_open && named.contains(&host.name));
        let open: BTreeSet<&String> = open.map(|host| &host.name).collect();
        if let Some(first) = open.first() {
            let (hosts, protect) = (fleet::subject(&open), command_line(["protect", first]));
            plan.warn(
                WarningReason::NotEnforced,
                format!("{hosts} not protected, so {consequence} until: {protect}"),
            );
        }
    }

    pub(super) fn local_rules(&self, with_local_rules: &BTreeSet<String>, plan: &mut Plan) {
        let names = self.hosts.iter().map(|host| &host.name).filter(|name| with_local_rules.contains(*name));
        let names = first_names(names, NAMED_MAX);
        if !names.is_empty() {
            let message = format!(
                "the local rules of {names} come first until they end; `appliance ctl status HOST` shows them"
            );
            plan.warn(WarningReason::Overridden, message);
        }
    }

    fn hosts_behind_nat(&self, plan: &mut Plan) -> Result<(), PlanError> {
        let selectors = self.ends.other.selectors.iter().chain(&self.ends.forwarded_to.selectors);
        let selectors: Vec<Selector> = selectors.filter_map(|text| text.parse().ok()).collect();
        let is_named = |host: &&Host| selectors.iter().any(|selector| selector.matches(host.labels()));
        let named = self.fleet.hosts.iter().filter(is_named).map(|host| &host.name).collect();
        sites::warn_of_nat(
            self.fleet.source,
            &named,
            &self.hosts.iter().map(|host| &host.name).collect(),
            plan,
        )
    }

    /// An interface with an endpoint of its own does not have the rules of its protected host.
    fn other_endpoints(&self, plan: &mut Plan) {
        let enforcing = || self.hosts.iter().filter(|host| !host.is_open);
        let protected: BTreeSet<&String> =
            enforcing().filter(|host| host.is_of_protect()).map(|host| &host.name).collect();
        let selected: BTreeSet<&String> = enforcing().map(|host| &host.endpoint.metadata.name).collect();
        let others = self.fleet.hosts.iter().filter(|host| protected.contains(&host.name));
        let others = others.map(|host| &host.endpoint.metadata.name).filter(|name| !selected.contains(name));
        let others = first_names(others.map(|name| format!("HostEndpoint({name})")), NAMED_MAX);
        if !others.is_empty() {
            plan.warn(
                WarningReason::NotEnforced,
                format!("the rule does not apply to the interface of {others}"),
            );
        }
    }

    /// The policies of the hosts with a wanted rule that can match the connections of the command.
    fn policies_with(
        &self,
        is_wanted: impl Fn(&Position<'_>, &Rule) -> bool,
    ) -> Result<Vec<&'a AnyResource>, PlanError> {
        let mut found = Vec::new();
        // Most commands name hosts, and a rule for any of their addresses counts.
        let own = if self.first.forward.is_some() {
            Machines::new(self.fleet, &self.ends.forwarded_to)?
        } else if self.ends.own.selectors.is_empty() {
            Machines::new(self.fleet, &self.ends.own)?
        } else {
            Machines::All
        };
        for policy in &self.fleet.policies {
            let (Some(position), Some(spec)) = (self.position(policy), policy.policy()) else { continue };
            let is_incoming = self.first.direction == PolicyType::Ingress;
            let mut wanted =
                spec.rules(self.first.direction).iter().filter(|rule| is_wanted(&position, rule));
            let matches = |rule: &Rule| {
                self.can_match(rule) && own.meets(if is_incoming { &rule.destination } else { &rule.source })
            };
            if wanted.any(matches) && self.applies(spec) {
                found.push(policy);
            }
        }
        Ok(found)
    }

    fn matching<'o>(&self, object: &'o AnyResource) -> impl Iterator<Item = &'o Rule> {
        object.rules_for(self.first.direction).iter().filter(|rule| self.can_match(rule))
    }

    fn can_match(&self, rule: &Rule) -> bool {
        let other =
            if self.first.direction == PolicyType::Ingress { &rule.source } else { &rule.destination };
        rule.options().expires.is_none_or(|end| self.fleet.now < end)
            && self.first.shares_interfaces(rule)
            && has_same_ports(&self.ports, rule)
            && self.others.meets(other)
    }

    /// Whether a policy applies to one of the hosts, in the direction of the command.
    fn applies(&self, spec: &PolicySpec) -> bool {
        let selects = |selector: Selector| self.hosts.iter().any(|host| selector.matches(host.labels()));
        spec.types.contains(&self.first.direction)
            && (spec.apply_on_forward || self.first.forward.is_none())
            && spec.namespace_selector.is_empty()
            && (spec.selector == self.ends.selector() || spec.selector.parse().is_ok_and(selects))
    }

    /// The position of the last policy of the command.
    fn own_position(&self) -> Option<Position<'a>> {
        let names: BTreeSet<String> = self.ids.iter().map(|id| id.key().name).collect();
        let own = self.fleet.policies.iter().filter(|policy| names.contains(&policy.meta().name));
        own.filter_map(|policy| self.position(policy))
            .reduce(|last, next| if next > last { next } else { last })
    }

    fn position<'p>(&self, policy: &'p AnyResource) -> Option<Position<'p>> {
        let spec = policy.policy()?;
        Some(Position {
            is_normal: !spec.pre_dnat && !spec.do_not_track,
            tier_order: self.tier(&spec.tier).map_or(f64::INFINITY, TierSpec::effective_order),
            tier: &spec.tier,
            order: spec.order.unwrap_or(f64::INFINITY),
            name: &policy.meta().name,
        })
    }

    fn tier(&self, name: &str) -> Option<&'a TierSpec> {
        self.fleet.tiers.iter().find_map(|object| match object {
            AnyResource::Tier(tier) if tier.metadata.name == name => Some(&tier.spec),
            _ => None,
        })
    }
}

/// Names each policy, and the command that removes it if a command has written it.
fn warn_of_policies(policies: &[&AnyResource], reason: WarningReason, effect: &str, plan: &mut Plan) {
    for policy in policies.iter().take(POLICIES_MAX) {
        let message = match RuleId::of_policy(policy) {
            Some(id) => format!(
                "the rule {} {effect}; to take it back: {}",
                policy.meta().name,
                id.command_line("--remove")
            ),
            None => format!("{} {effect}", policy.key()),
        };
        plan.warn(reason, message);
    }
    if policies.len() > POLICIES_MAX {
        let more = policies.len() - POLICIES_MAX;
        plan.warn(
            reason,
            format!("each of {more} more policies {effect}; `appliance ctl status -o wide` lists them"),
        );
    }
}
