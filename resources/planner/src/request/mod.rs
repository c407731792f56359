//! A command with typed values. Each error that needs no stored object is found while it is parsed.
//!
//! `fields` parses the fields of each command, and `values` the values that several commands share.

mod fields;
mod values;

use std::collections::BTreeSet;

use appliance_resources::Action;
use appliance_resources::command::CommandSpec;
use appliance_resources::expiry::Time;

use self::fields::{parse_never_block, parse_refresh, parse_rollback, parse_sync, parse_unblock};
use crate::block::{Block, Unblock};
use crate::list::List;
use crate::nat::{HostFacts, NatRules};
use crate::never_block::NeverBlock;
use crate::plan::Plan;
use crate::protect::Protect;
use crate::rollback::Rollback;
use crate::rule::Rules;
use crate::rule::id::RuleId;
pub use crate::rule_command::NO_LIMIT;
use crate::rules_file::{RulesFile, export};
use crate::source::{PlanError, Source};
use crate::{as_command, list_source, local, replacement, unprotect};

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
    /// `port-forward` or `masquerade`. The caller adds the facts.
    Nat(NatRules, HostFacts),
    /// One of these two, together with the removal of another such rule.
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

impl Request {
    /// Parses a command.
    pub fn parse(spec: &CommandSpec, defaults: Defaults<'_>) -> Result<Request, String> {
        if !spec.local || spec.instead_of.is_some() {
            return Request::for_cluster(spec, defaults)?.instead_of(spec, defaults);
        }
        let mut request = Request::for_cluster(&local::without_time(spec)?, defaults)?;
        if let Request::Rules(rules) = &mut request {
            local::restrict(&mut rules.common, defaults.host)?;
        }
        Ok(request)
    }

    /// The command without the removal that `insteadOf` adds to it.
    pub fn main_part(&mut self) -> &mut Request {
        if let Request::Replacement { added, .. } = self { added } else { self }
    }

    fn instead_of(mut self, spec: &CommandSpec, defaults: Defaults<'_>) -> Result<Request, String> {
        let Some(replaced) = &spec.instead_of else { return Ok(self) };
        let removal = replacement::removal(spec, replaced)?;

        let removed =
            Request::for_cluster(&removal, defaults).map_err(|why| format!("--instead-of: {why}"))?;
        if let (Request::Rules(added), Request::Rules(removed)) = (&mut self, &removed) {
            added.replaced = removed.ids()?.iter().map(RuleId::key).collect();
        }
        Ok(Request::Replacement { removed: Box::new(removed), added: Box::new(self) })
    }

    /// Whether only a node of this version can run the command.
    pub fn needs_node(&mut self) -> bool {
        match self {
            Request::NeverBlock(_) | Request::Sync(_) | Request::Nat(..) | Request::Replacement { .. } => {
                true
            }
            Request::Protect(protect) => protect.batch.is_some(),
            Request::Rules(rules) if rules.common.has_sites() => true,
            _ => self.list_to_download().is_some(),
        }
    }

    fn for_cluster(spec: &CommandSpec, defaults: Defaults<'_>) -> Result<Request, String> {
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
            refresh,
            rollback,
            export,
            sync,
            ..
        } = spec;
        let requests = [
            protect.as_ref().map(|spec| defaults.protect(spec)),
            unprotect.as_ref().map(|spec| defaults.hosts(spec.hosts.as_deref()).map(Request::Unprotect)),
            allow.as_ref().map(|spec| defaults.rules(Action::Allow, spec)),
            deny.as_ref().map(|spec| defaults.rules(Action::Deny, spec)),
            port_forward
                .as_ref()
                .map(|spec| Ok(Request::Nat(defaults.port_forwards(spec)?, HostFacts::default()))),
            masquerade
                .as_ref()
                .map(|spec| Ok(Request::Nat(defaults.masquerade(spec)?, HostFacts::default()))),
            block.as_ref().map(|spec| defaults.block(spec)),
            unblock.as_ref().map(parse_unblock),
            never_block.as_ref().map(parse_never_block),
            refresh.as_ref().map(parse_refresh),
            rollback.as_ref().map(parse_rollback),
            export.then_some(Ok(Request::Export)),
            sync.as_ref().map(|spec| parse_sync(spec, defaults.now)),
        ];
        let mut requests = requests.into_iter().flatten();
        match (requests.next(), requests.next()) {
            (Some(request), None) => request,
            _ => Err(
                "spec must have exactly one of protect, unprotect, allow, deny, portForward, masquerade, block, unblock, neverBlock, refresh, rollback, export and sync"
                    .to_owned(),
            ),
        }
    }

    /// Whether the command can change other verdicts than it names. A block cannot, and a refresh names all rules of its list.
    pub fn can_have_side_effects(&self) -> bool {
        match self {
            Request::Protect(_)
            | Request::Unprotect(_)
            | Request::Rules(_)
            | Request::Nat(..)
            | Request::Replacement { .. }
            | Request::Rollback(_)
            | Request::Sync(_) => true,
            Request::Block(_)
            | Request::Unblock(_)
            | Request::NeverBlock(_)
            | Request::Refresh(_)
            | Request::Export => false,
        }
    }

    /// The end that `--for` has set.
    pub fn end(&self) -> Option<Time> {
        match self {
            Request::Rules(rules) => rules.end,
            Request::Nat(rules, _) => rules.end(),
            Request::Replacement { added, .. } => added.end(),
            Request::Block(Block::List { end, .. } | Block::Addresses { end, .. }) => *end,
            Request::Protect(_)
            | Request::Unprotect(_)
            | Request::Unblock(_)
            | Request::NeverBlock(_)
            | Request::Refresh(_)
            | Request::Rollback(_)
            | Request::Export
            | Request::Sync(_) => None,
        }
    }

    /// The list whose content the caller must download before it plans.
    pub fn list_to_download(&mut self) -> Option<&mut List> {
        let list = match self.main_part() {
            Request::Rules(rules) => rules.list.as_mut(),
            Request::Block(Block::List { list, .. }) | Request::Refresh(list) => Some(list),
            _ => None,
        };
        list.filter(|list| list.origin.spec().is_some())
    }

    /// Plans the command. `is_trial` is whether the changes will be tried first.
    pub fn plan(&self, source: &dyn Source, now: Time, is_trial: bool) -> Result<Plan, PlanError> {
        let mut plan = self.plan_objects(source, now, is_trial)?;
        // `sync` compares whole lines of a rules file, so it has its own.
        if plan.difference.is_empty() {
            plan.difference = as_command::difference(&plan, now);
        }
        Ok(plan)
    }

    fn plan_objects(&self, source: &dyn Source, now: Time, is_trial: bool) -> Result<Plan, PlanError> {
        match self {
            Request::Export => export::plan(source),
            Request::Sync(file) => file.plan(source, now, is_trial),
            Request::Protect(protect) => protect.plan(source, now),
            Request::Unprotect(hosts) => unprotect::plan(hosts, source),
            Request::Rules(rules) => rules.plan(source, now, is_trial),
            Request::Nat(rules, facts) => rules.plan(source, facts, now),
            Request::Replacement { removed, added } => replacement::plan(
                removed.plan_objects(source, now, is_trial)?,
                added.plan_objects(source, now, is_trial)?,
            ),
            Request::Block(block) => block.plan(source, now),
            Request::Unblock(unblock) => unblock.plan(source, now),
            Request::NeverBlock(never) => never.plan(source, is_trial),
            Request::Refresh(list) => list.refresh(source),
            Request::Rollback(rollback) => {
                let mut plan = rollback.plan(source, is_trial)?;
                list_source::warn_of_restored(source, &mut plan)?;
                Ok(plan)
            }
        }
    }
}
