//! A command with typed values. Each error that needs no stored object is found while it is parsed.
//!
//! `fields` parses the fields of each command, and `values` the values that several commands share. `need` has the facts that a command
//! can ask for.

mod fields;
mod need;
mod values;

use std::collections::BTreeSet;

use appliance_resources::Action;
use appliance_resources::Message;
use appliance_resources::command::{CommandSpec, ProtectSpec};
use appliance_resources::expiry::Time;

use self::fields::{
    Parser, parse_list, parse_never_block, parse_refresh, parse_rollback, parse_sync, parse_unblock,
};
pub use self::need::Need;
use crate::block::{Block, Unblock};
use crate::cluster_access::ClusterClients;
use crate::facts::Facts;
use crate::list::List;
use crate::nat::NatRules;
use crate::never_block::NeverBlock;
use crate::plan::ObjectPlan;
use crate::protect::Protect;
use crate::rollback::Rollback;
use crate::rule::Rules;
use crate::rule::id::RuleId;
use crate::rules_file::{RulesFile, export};
use crate::source::{PlanError, Source};
use crate::{as_command, list_removal, list_source, local, replacement, text, unprotect};

/// Upper limit for `--for`.
pub const FOR_SECONDS_MAX: u64 = 3_650 * 24 * 60 * 60;

/// A command.
#[derive(Debug)]
pub enum Request {
    /// `protect`.
    Protect(Protect),
    /// `unprotect` of these hosts.
    Unprotect(BTreeSet<String>),
    /// `allow` or `deny`.
    Rules(Box<Rules>),
    /// `port-forward` or `masquerade`.
    Nat(NatRules),
    /// A rule or NAT with `--instead-of`, together with the removal of the rule that it replaces.
    Replacement {
        /// The removal.
        removed: Box<Request>,
        /// The new rule.
        added: Box<Request>,
    },
    /// `block`.
    Block(Block),
    /// `unblock`.
    Unblock(Unblock),
    /// `never-block`.
    NeverBlock(NeverBlock),
    /// `cluster-access`.
    ClusterAccess(ClusterClients),
    /// `list`.
    List(List),
    /// `list --remove` of this list.
    RemoveList(String),
    /// `refresh`.
    Refresh(List),
    /// `rollback`.
    Rollback(Rollback),
    /// `export`.
    Export,
    /// `sync`.
    Sync(Box<RulesFile>),
}

/// What a command needs for the values that it omits.
#[derive(Clone, Copy)]
pub struct Defaults<'a> {
    /// The host at whose socket the command arrives. Over the network, the user does not choose which node answers.
    pub host: Option<&'a str>,
    /// The time.
    pub now: Time,
}

/// Parses the protection that a token gives to each host that joins with it.
pub fn token_protection(spec: &ProtectSpec) -> Result<Protect, PlanError> {
    if spec.hosts.is_some() || spec.all || spec.observe || spec.with.is_some() {
        return Err(
            "a token protects the host that joins, so it excludes hosts, all, observe and with".into()
        );
    }

    // Only the rules of `with` need the host and the time.
    let parser = Parser { host: Err("a token names no host"), now: Time::default() };
    Ok(parser.protect(&ProtectSpec { all: true, ..spec.clone() })?)
}

impl Request {
    /// Parses a command.
    pub fn parse(spec: &CommandSpec, defaults: Defaults<'_>) -> Result<Request, PlanError> {
        let host = defaults.host.ok_or("this command does not use the socket of a host");
        let parser = Parser { host, now: defaults.now };

        // A command with `--instead-of` takes the first path even if it is local.
        if !spec.local || spec.instead_of.is_some() {
            return Request::for_cluster(spec, parser)?.instead_of(spec, parser);
        }
        let mut request = Request::for_cluster(&local::without_time(spec)?, parser)?;
        if let Request::Rules(rules) = &mut request {
            local::restrict(&mut rules.common, defaults.host)?;
        }
        Ok(request)
    }

    /// Combines the command with the removal of the rule in `--instead-of`. Without that flag, it returns the command as it is.
    fn instead_of(mut self, spec: &CommandSpec, parser: Parser<'_>) -> Result<Request, PlanError> {
        let Some(replaced) = &spec.instead_of else { return Ok(self) };
        let removal = replacement::removal(spec, replaced)?;

        let removed = Request::for_cluster(&removal, parser)
            .map_err(|why| Message::from("--instead-of: ").then(why.into_message()))?;
        if let (Request::Rules(added), Request::Rules(removed)) = (&mut self, &removed) {
            added.replaced = removed.ids()?.iter().map(RuleId::key).collect();
            added.profiles.replaced.clone_from(&removed.profiles.named);
        }
        if let Request::Nat(added) = &mut self {
            added.keeps_past_docker = false;
        }
        Ok(Request::Replacement { removed: Box::new(removed), added: Box::new(self) })
    }

    /// Parses the one command in `spec`, without regard to `--local` and `--instead-of`.
    fn for_cluster(spec: &CommandSpec, parser: Parser<'_>) -> Result<Request, PlanError> {
        let CommandSpec {
            protect,
            unprotect,
            allow,
            deny,
            port_forward,
            masquerade,
            block,
            unblock,
            never_block,
            cluster_access,
            list,
            refresh,
            rollback,
            export,
            sync,
            ..
        } = spec;

        // Parse each command that `spec` has. The two arrays differ only in their type of error.
        let requests = [
            unprotect.as_ref().map(|spec| parser.hosts(spec.hosts.as_deref()).map(Request::Unprotect)),
            allow.as_ref().map(|spec| parser.rules(Action::Allow, spec)),
            deny.as_ref().map(|spec| parser.rules(Action::Deny, spec)),
            port_forward.as_ref().map(|spec| parser.port_forwards(spec).map(Request::Nat)),
            masquerade.as_ref().map(|spec| parser.masquerade(spec).map(Request::Nat)),
            block.as_ref().map(|spec| parser.block(spec)),
            unblock.as_ref().map(parse_unblock),
            never_block.as_ref().map(parse_never_block),
            cluster_access.as_ref().map(|spec| ClusterClients::parse(spec).map(Request::ClusterAccess)),
            list.as_ref().map(parse_list),
            refresh.as_ref().map(parse_refresh),
            export.then_some(Ok(Request::Export)),
        ];
        let with_typed_errors = [
            protect.as_ref().map(|spec| Ok(Request::Protect(parser.protect(spec)?))),
            rollback.as_ref().map(|spec| Ok(parse_rollback(spec)?)),
            sync.as_ref().map(|spec| parse_sync(spec, parser.now)),
        ];

        let mut requests = requests
            .into_iter()
            .flatten()
            .map(|request| request.map_err(PlanError::from))
            .chain(with_typed_errors.into_iter().flatten());
        match (requests.next(), requests.next()) {
            (Some(request), None) => request,
            _ => Err(
                "spec must have exactly one of protect, unprotect, allow, deny, portForward, masquerade, block, unblock, neverBlock, clusterAccess, list, refresh, rollback, export and sync"
                    .into(),
            ),
        }
    }

    /// Whether the command protects this host without saying what it may forward.
    pub fn omits_forwarding_of(&self, host: &str) -> bool {
        match self {
            Request::Protect(protect) => protect.omits_forwarding_of(host),
            Request::Sync(file) => file.omits_forwarding_of(host),
            _ => false,
        }
    }

    /// Whether this is the `protect` with which `import` writes the rules of another firewall.
    pub fn is_import(&self) -> bool {
        matches!(self, Request::Protect(protect) if protect.batch.is_some())
    }

    /// Whether the command can change other verdicts than it names. A block cannot, and the new content of a list is meant for
    /// all of its rules.
    pub fn can_have_side_effects(&self) -> bool {
        match self {
            Request::Protect(_)
            | Request::Unprotect(_)
            | Request::Rules(_)
            | Request::Nat(..)
            | Request::Replacement { .. }
            | Request::Rollback(_)
            | Request::ClusterAccess(_)
            | Request::Sync(_) => true,
            Request::Block(_)
            | Request::Unblock(_)
            | Request::NeverBlock(_)
            | Request::List(_)
            | Request::RemoveList(_)
            | Request::Refresh(_)
            | Request::Export => false,
        }
    }

    /// The end that `--for` has set.
    pub fn end(&self) -> Option<Time> {
        match self {
            Request::Rules(rules) => rules.end,
            Request::Nat(rules) => rules.end(),
            Request::Replacement { added, .. } => added.end(),
            Request::Block(Block::List { end, .. } | Block::Addresses { end, .. }) => *end,
            Request::Protect(_)
            | Request::Unprotect(_)
            | Request::Unblock(_)
            | Request::NeverBlock(_)
            | Request::List(_)
            | Request::RemoveList(_)
            | Request::Refresh(_)
            | Request::ClusterAccess(_)
            | Request::Rollback(_)
            | Request::Export
            | Request::Sync(_) => None,
        }
    }

    /// The facts that [`Request::plan`] needs, in the order in which they should be gathered.
    pub fn needs(&self) -> Vec<Need<'_>> {
        let mut needs = Vec::new();
        match self {
            Request::Replacement { added, .. } => return added.needs(),
            Request::Protect(protect) => needs.push(Need::Hosts(protect)),
            Request::Rules(rules) if rules.common.is_local => needs.push(Need::OwnHost),
            Request::Rules(_) => needs.extend([Need::OwnHost, Need::LocalRules]),
            Request::RemoveList(_) => needs.push(Need::LocalRules),
            Request::Nat(rules) => needs.push(Need::UsedPorts(vec![rules])),
            Request::Rollback(rollback) => needs.push(Need::Past(rollback)),
            Request::Sync(file) => {
                needs.push(Need::Members(file));
                if file.nat().next().is_some() {
                    needs.push(Need::UsedPorts(file.nat().collect()));
                }
                needs.extend(file.lists_with_urls().map(|(line, list)| Need::FirstDownload(line, list)));
            }
            Request::Unprotect(_)
            | Request::Block(_)
            | Request::Unblock(_)
            | Request::NeverBlock(_)
            | Request::List(_)
            | Request::Refresh(_)
            | Request::ClusterAccess(_)
            | Request::Export => {}
        }

        needs.extend(self.list_to_download().map(Need::Download));
        needs
    }

    fn list_to_download(&self) -> Option<&List> {
        let list = match self {
            Request::Refresh(list) => return Some(list),
            Request::Rules(rules) => rules.list.as_ref(),
            Request::List(list) | Request::Block(Block::List { list, .. }) => Some(list),
            _ => None,
        };
        list.filter(|list| list.new_source().is_some())
    }

    /// Plans the command.
    pub fn plan(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        let mut plan = self.plan_objects(source, facts)?;
        for result in &mut plan.results {
            result.local_for = facts.local_for.map(|duration| text::duration(duration.as_secs()));
        }

        // `sync` has set the difference already, because it compares whole lines of a rules file.
        if plan.difference.is_empty() && plan.changes().count() > plan.choices {
            plan.difference = as_command::difference(&plan, facts.now);
        }
        Ok(plan)
    }

    fn plan_objects(&self, source: &dyn Source, facts: &Facts) -> Result<ObjectPlan, PlanError> {
        match self {
            Request::Export => export::plan(source),
            Request::Sync(file) => file.plan(source, facts),
            Request::Protect(protect) => protect.plan(source, facts),
            Request::Unprotect(hosts) => unprotect::plan(hosts, source),
            Request::Rules(rules) => rules.plan(source, facts),
            Request::Nat(rules) => rules.plan(source, facts),
            Request::Replacement { removed, added } => {
                replacement::plan(removed.plan_objects(source, facts)?, added.plan_objects(source, facts)?)
            }
            Request::Block(block) => block.plan(source, facts),
            Request::Unblock(unblock) => unblock.plan(source, facts.now),
            Request::NeverBlock(never) => never.plan(source, facts.is_trial),
            Request::ClusterAccess(clients) => clients.plan(source),
            Request::List(list) => list.store(source, facts),
            Request::RemoveList(name) => list_removal::plan(source, name, facts),
            Request::Refresh(list) => list.refresh(source, facts),
            Request::Rollback(rollback) => {
                let mut plan = rollback.plan(source, facts)?;
                list_source::warn_of_restored(source, &mut plan)?;
                Ok(plan)
            }
        }
    }
}
