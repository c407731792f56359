//! A command with typed values. Each error that needs no stored object is found here.

use std::collections::{BTreeMap, BTreeSet};

use appliance_resources::command::{
    BatchSpec, BlockSpec, CommandSpec, NatSpec, NeverBlockSpec, ProtectSpec, RefreshSpec, RollbackSpec,
    RuleSpec, SyncLine, SyncSpec, UnblockSpec,
};
use appliance_resources::expiry::{EARLIEST, Time};
use appliance_resources::protection::{COMMENT_MAX, Outgoing, check_label, comment_text};
use appliance_resources::{Action, Kind, PolicyType};

use crate::batch::Batch;
use crate::block::{self, Block, Unblock};
use crate::list::{self, List, Purpose};
use crate::nat::{self, HostFacts, NatRules};
use crate::never_block::NeverBlock;
use crate::peers::Peers;
use crate::plan::Plan;
use crate::ports::Ports;
use crate::protect::Protect;
use crate::replacement;
use crate::rollback::{Rollback, Scope};
use crate::rule::Rules;
use crate::rule::id::{Forward, RuleId};
use crate::rule::periods::RuleOption;
use crate::rules_file::{RulesFile, at_line, export};
use crate::source::{PlanError, Source};
use crate::{as_command, interfaces, list_source, local, nets, sites, unprotect};

/// Upper limit for `--for`.
pub const FOR_SECONDS_MAX: u64 = 3_650 * 24 * 60 * 60;

/// Upper limit for the ports, hosts, labels or single blocks that one command names.
const ITEMS_MAX: usize = 10_000;

/// The value of `limit` that removes a limit.
pub const NO_LIMIT: &str = "none";

/// Why a command must name its hosts.
const NO_SOCKET: &str = "this command does not use the socket of a host";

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

impl Defaults<'_> {
    fn protect(self, spec: &ProtectSpec) -> Result<Request, String> {
        if spec.all && spec.hosts.is_some() {
            return Err("all and hosts exclude each other".to_owned());
        }
        check_count("labels", spec.labels.len())?;
        for (key, value) in &spec.labels {
            check_label(key, value)?;
        }
        let ssh_from = peers("--ssh-from", spec.ssh_from.as_deref())?;
        if ssh_from.as_ref().is_some_and(|from| {
            !from.names.is_empty() || !from.labels.is_empty() || !from.sites.is_empty() || from.all
        }) {
            return Err("--ssh-from takes only addresses and networks. To admit hosts too: appliance ctl allow ssh --from WHO".to_owned());
        }
        Ok(Request::Protect(Protect {
            named: if spec.all { BTreeSet::new() } else { self.hosts(spec.hosts.as_deref())? },
            hosts: BTreeMap::new(),
            labels: spec.labels.clone(),
            allow: ports(&spec.allow)?,
            port_comments: port_comments(&spec.port_comments)?,
            ssh_from: ssh_from.map(|from| from.nets),
            ssh_on: interfaces::parse("--ssh-on", spec.ssh_on.as_deref(), interfaces::ANY)?,
            ssh_ports: spec.ssh_ports.iter().copied().collect(),
            outgoing: spec.outgoing.as_deref().map(Outgoing::from_value),
            closes_forwarding: spec.forward.as_ref().map(|forward| forward == "closed"),
            guests: interfaces::parse("--guests", spec.guests.as_deref(), interfaces::NONE)?,
            observe: spec.observe,
            is_join: false,
            replaces_labels: false,
            batch: spec.with.as_ref().map(|batch| self.batch(batch).map(Box::new)).transpose()?,
        }))
    }

    fn batch(self, spec: &BatchSpec) -> Result<Batch, String> {
        let mut batch = Batch::new(spec)?;
        let allows = spec.allow.iter().map(|rule| self.rules(Action::Allow, rule));
        let denies = spec.deny.iter().map(|rule| self.rules(Action::Deny, rule));
        for request in spec.block.iter().map(|block| self.block(block)).chain(denies).chain(allows) {
            let mut request = request?;
            let needs_download = request.list_to_download().is_some();
            match request {
                Request::Rules(rules) if rules.list.is_none() && !rules.removes => batch.rules.push(*rules),
                Request::Block(block) if !needs_download => batch.blocks.push(block),
                _ => return Err("with excludes remove and download, and in rules addresses".to_owned()),
            }
        }
        let forwards = spec.port_forward.iter().map(|nat| self.port_forwards(nat));
        batch.nat = forwards
            .chain(spec.masquerade.iter().map(|nat| self.masquerade(nat)))
            .collect::<Result<_, _>>()?;
        if batch.nat.iter().any(|nat| nat.removes) {
            return Err("with excludes remove".to_owned());
        }

        check_count("with", batch.rules.iter().map(|rules| rules.ports.len().max(1)).sum())?;
        Ok(batch)
    }

    fn rules(self, action: Action, spec: &RuleSpec) -> Result<Request, String> {
        let (mut common, name) = (self.rule_for_all_ports(action, spec)?, list_name(spec.list.as_deref())?);
        common.other.names.extend(name.clone());
        let ports = ports(&spec.ports)?;
        if ports.is_empty() && (!spec.ports.is_empty() || common.other.is_anywhere()) {
            let flag = if spec.out { "--to" } else { "--from" };
            return Err(format!(
                "name a port, such as 443/tcp or https, or say who is meant with {flag}; for all ports, write `any`"
            ));
        }
        check_comment(spec.comment.as_deref())?;
        if spec.remove && (spec.for_seconds.is_some() || spec.addresses.is_some()) {
            return Err("remove excludes forSeconds and addresses".to_owned());
        }
        let list = match (name, &spec.addresses, spec.download.clone()) {
            (_, None, None) => None,
            (Some(name), Some(addresses), None) => Some(List::parse(name, addresses)?),
            (None, Some(_), None) => return Err("addresses needs list; to name clients, use from".to_owned()),
            (Some(name), None, Some(mut download)) if !spec.remove => {
                download.public_only |= action == Action::Deny;
                Some(List::with_urls(name, download, Purpose::Rules)?)
            }
            (_, _, Some(_)) => {
                return Err("download needs list, and excludes addresses and remove".to_owned());
            }
        };
        let (option, end) = (option(action, spec)?, self.end(spec.for_seconds, 1)?);
        Ok(Request::Rules(Box::new(Rules {
            common,
            ports,
            option,
            end,
            list,
            replaced: Vec::new(),
            own_host: None,
            with_local_rules: Default::default(),
            removes: spec.remove,
            comment: spec.comment.clone(),
            port_comments: port_comments(&spec.port_comments)?,
        })))
    }

    fn rule_for_all_ports(self, action: Action, spec: &RuleSpec) -> Result<RuleId, String> {
        let (from, to) = (peers("--from", spec.from.as_deref())?, peers("--to", spec.to.as_deref())?);
        let on = interfaces::parse("--on", spec.on.as_deref(), interfaces::ANY)?.unwrap_or_default();
        let out_on = interfaces::parse("--out-on", spec.out_on.as_deref(), interfaces::ANY)?;
        let at = peers("--at", spec.at.as_deref())?;
        let (own_flag, own, other, forward) = match (spec.forward, spec.out) {
            (true, true) => return Err("forward and out exclude each other".to_owned()),
            (true, false) => {
                let forward = Forward { to: to.unwrap_or_default(), out_on: out_on.unwrap_or_default() };
                ("--at", at, from, Some(forward))
            }
            _ if out_on.is_some() => {
                return Err(
                    "--out-on needs --forward; for the host's own connections, write --out --on INTERFACE"
                        .to_owned(),
                );
            }
            _ if at.is_some() => {
                return Err("--at needs --forward; otherwise name the hosts with --to, or with --out --from"
                    .to_owned());
            }
            (false, true) => ("--from", from, to, None),
            (false, false) => ("--to", to, from, None),
        };
        let mut own = match own {
            Some(own) => own,
            None => Peers::host(self.this_host(&format!("name the hosts with {own_flag}"))?),
        };
        if !own.sites.is_empty() {
            return Err(format!(
                "{own_flag} names the hosts that enforce the rule, so write them without {}",
                sites::PREFIX
            ));
        }
        own.all |= own.is_anywhere();
        let direction = if spec.out { PolicyType::Egress } else { PolicyType::Ingress };
        Ok(RuleId {
            action,
            direction,
            ports: Ports::Any,
            is_local: false,
            own,
            other: other.unwrap_or_default(),
            on,
            forward,
        })
    }

    fn port_forwards(self, spec: &NatSpec) -> Result<NatRules, String> {
        let rules = nat::parse::port_forwards(
            spec,
            &ports(&spec.ports)?,
            &self.translating_hosts(spec)?,
            self.end(spec.for_seconds, 1)?,
        )?;

        nat_rules(spec, rules)
    }

    fn masquerade(self, spec: &NatSpec) -> Result<NatRules, String> {
        let rule =
            nat::parse::masquerade(spec, &self.translating_hosts(spec)?, self.end(spec.for_seconds, 1)?)?;

        nat_rules(spec, vec![rule])
    }

    fn translating_hosts(self, spec: &NatSpec) -> Result<Peers, String> {
        let Some(at) = peers("--at", spec.at.as_deref())? else {
            return Ok(Peers::host(self.this_host("name the hosts with --at")?));
        };

        if !at.nets.is_empty() || !at.sites.is_empty() {
            return Err(
                "--at takes only hosts, labels and `all`. A forward applies at all addresses of its hosts"
                    .to_owned(),
            );
        }
        Ok(if at.all || at.is_anywhere() { Peers { all: true, ..Peers::default() } } else { at })
    }

    fn block(self, spec: &BlockSpec) -> Result<Request, String> {
        let end = self.end(spec.for_seconds, block::step(spec.for_seconds))?;
        if spec.download.is_some() && (spec.list.is_none() || !spec.addresses.is_empty() || end.is_some()) {
            return Err("--url needs --list, and excludes addresses and --for".to_owned());
        }
        Ok(Request::Block(match list_name(spec.list.as_deref())? {
            Some(_) if spec.by.is_some() => return Err("list and by exclude each other".to_owned()),
            Some(name) => {
                let list = match spec.download.clone() {
                    Some(download) => List::with_urls(name, download, Purpose::Block { end })?,
                    None => List::parse(name, &spec.addresses)?,
                };
                Block::List { list, end }
            }
            None => Block::Addresses { nets: single_blocks(&spec.addresses)?, by: spec.by.clone(), end },
        }))
    }

    /// The named hosts, or this one.
    fn hosts(self, names: Option<&[String]>) -> Result<BTreeSet<String>, String> {
        let Some(names) = names else { return Ok([self.this_host("name the host")?].into()) };
        if names.is_empty() {
            return Err("hosts is empty".to_owned());
        }
        check_count("hosts", items(names))?;
        Ok(names.iter().flat_map(|names| names.split(',')).map(|name| name.trim().to_lowercase()).collect())
    }

    fn this_host(self, remedy: &str) -> Result<String, String> {
        self.host.map(str::to_owned).ok_or_else(|| format!("{NO_SOCKET}, so {remedy}"))
    }

    /// The end of something that lasts for some seconds, as a multiple of `step` seconds.
    fn end(self, seconds: Option<u64>, step: u64) -> Result<Option<Time>, String> {
        let Some(seconds) = seconds else { return Ok(None) };
        if !(1..=FOR_SECONDS_MAX).contains(&seconds) {
            return Err(format!(
                "forSeconds must be from 1 to {FOR_SECONDS_MAX}; without it, there is no end"
            ));
        }
        if self.now < EARLIEST.into() {
            return Err("--for needs the time, but the clock of this machine is not set; run the command on another host".to_owned());
        }
        Ok(Some(Time((self.now.0 + seconds + 1).next_multiple_of(step))))
    }
}

fn nat_rules(spec: &NatSpec, rules: Vec<nat::rule::NatRule>) -> Result<NatRules, String> {
    check_comment(spec.comment.as_deref())?;
    check_count("ports", rules.len())?;
    if spec.remove && spec.for_seconds.is_some() {
        return Err("remove excludes forSeconds".to_owned());
    }

    Ok(NatRules { rules, removes: spec.remove, comment: spec.comment.clone() })
}

fn check_comment(comment: Option<&str>) -> Result<(), String> {
    if comment.is_some_and(|comment| comment_text(comment) != comment) {
        return Err(format!(
            "--comment must be one line of at most {COMMENT_MAX} characters, without control characters"
        ));
    }
    Ok(())
}

fn option(action: Action, spec: &RuleSpec) -> Result<Option<RuleOption>, String> {
    match (action, spec.limit.as_deref(), spec.reject) {
        (_, None, None) => Ok(None),
        // For SSH, the first rule with a limit applies, so an earlier rule without one would have no effect.
        (Action::Allow, Some(NO_LIMIT), None) if spec.for_seconds.is_some() => {
            Err("a limit cannot be removed for a time; set a higher one for that time".to_owned())
        }
        (Action::Allow, Some(NO_LIMIT), None) | (Action::Deny, None, Some(false)) => {
            Ok(Some(RuleOption::Plain))
        }
        (Action::Allow, Some(limit), None) => {
            Ok(Some(RuleOption::Limit(limit.parse().map_err(|why| format!("limit: {why}"))?)))
        }
        (Action::Deny, None, Some(true)) => Ok(Some(RuleOption::Reject)),
        _ => Err("limit is only for allow, and reject only for deny".to_owned()),
    }
}

fn parse_sync(spec: &SyncSpec, now: Time) -> Result<Request, String> {
    let mut file = RulesFile::new(spec)?;
    for line in &spec.lines {
        add_line(&mut file, line, now).map_err(|why| at_line(line.number, &why))?;
    }
    file.check_size()?;
    Ok(Request::Sync(Box::new(file)))
}

fn add_line(file: &mut RulesFile, spec: &SyncLine, now: Time) -> Result<(), String> {
    let SyncLine { number: line, protect, unprotect, allow, deny, port_forward, masquerade, block } =
        spec.clone();
    let spec = CommandSpec {
        protect,
        unprotect,
        allow,
        deny,
        port_forward,
        masquerade,
        block,
        ..CommandSpec::default()
    };
    let request = Request::parse(&spec, Defaults { host: None, now })
        .map_err(|why| why.replace(NO_SOCKET, "a line must mean the same on every host"))?;
    if request.end().is_some() {
        return Err("a file has only what is permanent; run a command with --for by itself".to_owned());
    }
    match request {
        Request::Protect(protect) if protect.batch.is_none() => file.add_protection(line, protect),
        Request::Unprotect(hosts) => {
            file.add_unprotected(line, hosts);
            Ok(())
        }
        Request::Rules(rules) => file.add_rules(line, *rules),
        Request::Nat(rules, _) => file.add_nat(line, rules),
        Request::Block(block) => file.add_block(line, block),
        _ => Err("a file has no such command".to_owned()),
    }
}

fn parse_unblock(spec: &UnblockSpec) -> Result<Request, String> {
    Ok(Request::Unblock(match list_name(spec.list.as_deref())? {
        Some(name) if spec.addresses.is_empty() && spec.by.is_none() => Unblock::List(name),
        Some(_) => return Err("list excludes addresses and by".to_owned()),
        None => {
            let nets = single_blocks(&spec.addresses)
                .map_err(|why| format!("{why}; for a list, write --list NAME"))?;
            Unblock::Addresses { nets, by: spec.by.clone() }
        }
    }))
}

fn parse_never_block(spec: &NeverBlockSpec) -> Result<Request, String> {
    Ok(Request::NeverBlock(NeverBlock { nets: single_blocks(&spec.addresses)?, removes: spec.remove }))
}

fn parse_refresh(spec: &RefreshSpec) -> Result<Request, String> {
    let name = list::parse_name(&spec.list).map_err(|why| format!("list {why}"))?;
    Ok(Request::Refresh(List { is_accepted: spec.accept, ..List::to_refresh(name) }))
}

fn parse_rollback(spec: &RollbackSpec) -> Result<Request, String> {
    let (revision, mut keys) = (spec.revision, BTreeSet::new());
    for object in spec.only.iter().flatten() {
        let key = object.key().ok_or_else(|| format!("--only: there is no kind {:?}", object.kind))?;
        if !Kind::POLICY.contains(&key.kind) {
            return Err(format!(
                "--only: rollback restores no {}; `get --at {revision}` prints the object",
                key.kind
            ));
        }
        keys.insert(key);
    }
    let scope = match (spec.only.is_some(), spec.undo) {
        _ if revision == 0 => {
            return Err("revisions begin at 1; `appliance ctl history` lists them".to_owned());
        }
        (true, true) => return Err("only and undo exclude each other".to_owned()),
        (true, false) if keys.is_empty() => {
            return Err("only is empty; to restore all objects, omit it".to_owned());
        }
        (true, false) => Scope::Only(keys),
        (false, true) => return Ok(Request::Rollback(Rollback::undo(revision))),
        (false, false) => Scope::All,
    };
    Ok(Request::Rollback(Rollback { revision, scope, past: Vec::new() }))
}

/// An empty list in a program must not stand for everybody.
fn peers(flag: &str, values: Option<&[String]>) -> Result<Option<Peers>, String> {
    let Some(values) = values else { return Ok(None) };
    if values.is_empty() {
        return Err(format!("{flag} is empty; for everybody, write `any`"));
    }
    check_count(flag, items(values))?;
    Peers::parse(flag, values).map(Some)
}

fn ports(values: &[String]) -> Result<Vec<Ports>, String> {
    check_count("ports", items(values))?;
    Ports::parse(values, "")
}

fn port_comments(comments: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    check_count("portComments", comments.len())?;
    if comments.values().any(|comment| comment_text(comment) != *comment) {
        return Err(format!(
            "each of portComments must be one line of at most {COMMENT_MAX} characters, without control characters"
        ));
    }
    Ok(comments.clone())
}

fn single_blocks(addresses: &[String]) -> Result<Vec<ipnet::IpNet>, String> {
    let nets = nets::parse_all(addresses)?;
    check_count("addresses", nets.len())?;
    Ok(nets)
}

fn list_name(name: Option<&str>) -> Result<Option<String>, String> {
    name.map(list::parse_name).transpose().map_err(|why| format!("list {why}"))
}

/// The number of items in values that can have commas.
fn items(values: &[String]) -> usize {
    values.iter().map(|value| value.split(',').count()).sum()
}

fn check_count(what: &str, count: usize) -> Result<(), String> {
    if count > ITEMS_MAX {
        return Err(format!(
            "{what} has {count} entries, and the limit is {ITEMS_MAX}; use several commands, or a list"
        ));
    }
    Ok(())
}
