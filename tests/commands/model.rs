//! What the manual says that each command changes. It uses no code of the product, and knows no objects.

use std::collections::BTreeMap;

use crate::step::{Action, Command, Machine, OPERATOR, Protect, Rule, Way, Who};

/// No sequence lasts longer.
pub(crate) const HOURS: usize = 16;

pub(crate) const ROLE: &str = "role";
pub(crate) const OUTGOING: &str = "appliance/outgoing";
pub(crate) const FORWARD: &str = "appliance/forward";

pub(crate) type Labels = BTreeMap<&'static str, &'static str>;

/// Something that a command can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Protection(Machine),
    /// Only the office can reach SSH.
    SshFrom(Machine),
    /// SSH is open only at the VPN.
    SshOn(Machine),
    Rule(Rule),
    Block(Machine),
    Ban(Machine),
    List(Machine),
    LocalRule(Rule),
    LocalBlock(Machine),
    GitWeb,
    GitDatabase,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fact {
    Exists,
    Protected {
        labels: Labels,
        is_observed: bool,
    },
    /// The hours in which a rule or a block is in force, each with its option.
    Hours(BTreeMap<usize, u32>),
}

pub(crate) type Facts = BTreeMap<Subject, Fact>;

/// What a command asks for. `None` removes a fact.
pub(crate) type Wanted = BTreeMap<Subject, Option<Fact>>;

#[derive(Clone, Default)]
pub(crate) struct Model {
    pub(crate) hour: usize,
    pub(crate) stored: Facts,
    /// The user of the open trial, and its changes.
    pub(crate) trial: Option<(&'static str, Wanted)>,
    /// What only the first host enforces.
    pub(crate) local: Facts,
    /// The NAT router of a member.
    pub(crate) routers: BTreeMap<Machine, Machine>,
    /// The labels of each Node.
    pub(crate) nodes: BTreeMap<Machine, Labels>,
    /// The length of the history when each member joined.
    pub(crate) members: BTreeMap<Machine, usize>,
    /// The revision and the facts before each step.
    pub(crate) history: Vec<(u64, Facts)>,
    pub(crate) requires_trial: bool,
    pub(crate) has_test: bool,
}

impl Model {
    /// The facts that a command names, as they are after it.
    pub(crate) fn wanted(&self, action: &Action) -> Wanted {
        match *action {
            Action::Protect(ref protect) => self.protect(protect),
            Action::Join { host, role: role @ Some(_) } => {
                self.protect(&Protect { host, role, ..Protect::default() })
            }
            Action::Unprotect(host) => [(Subject::Protection(host), None)].into(),
            Action::Add { rule, option, hours } => {
                let option = option.map(|option| if rule.allows { option } else { option.min(1) });
                self.add(Subject::Rule(rule), option, hours)
            }
            Action::Remove(rule) => [(Subject::Rule(rule), None)].into(),
            Action::Block { machine, as_list: true, hours } => self.add(Subject::List(machine), None, hours),
            Action::Block { machine, hours, .. } => self.add(Subject::Block(machine), None, hours),
            Action::Unblock(machine) => {
                [(Subject::Block(machine), None), (Subject::Ban(machine), None)].into()
            }
            Action::Ban { machine, hours } => self.add(Subject::Ban(machine), None, hours),
            Action::Unban(machine) => [(Subject::Ban(machine), None)].into(),
            Action::Label { host, role, .. } => {
                let mut protection = self.stored.get(&Subject::Protection(host)).cloned();
                if let Some(Fact::Protected { labels, .. }) = &mut protection {
                    labels.insert(ROLE, role);
                }
                [(Subject::Protection(host), protection)].into()
            }
            Action::Prune { denies_web, allows_database } => {
                [(Subject::GitWeb, exists(denies_web)), (Subject::GitDatabase, exists(allows_database))]
                    .into()
            }
            Action::Rollback { steps, only } => self.rollback(self.position(steps), only),
            Action::Confirm => self.trial.clone().unwrap_or_default().1,
            Action::DeleteNode(host) => [
                (Subject::Protection(host), None),
                (Subject::SshFrom(host), None),
                (Subject::SshOn(host), None),
            ]
            .into(),
            Action::Abort
            | Action::Join { .. }
            | Action::Leave(_)
            | Action::LocalRule { .. }
            | Action::LocalBlock { .. } => Wanted::new(),
        }
    }

    /// Labels and the restrictions of SSH stay, unless the command has others.
    fn protect(&self, protect: &Protect) -> Wanted {
        let Protect { host, role, outgoing, ssh_from, ssh_on, forward, allow, observe } = *protect;
        let mut labels = labels(&self.stored, host).or(self.nodes.get(host)).cloned().unwrap_or_default();
        if let Some(role) = role {
            labels.insert(ROLE, role);
        }
        for (key, value) in [(OUTGOING, outgoing), (FORWARD, forward)] {
            if value == Some("closed") {
                labels.insert(key, "closed");
            } else if value.is_some() {
                labels.remove(key);
            }
        }
        let mut wanted = Wanted::from([(
            Subject::Protection(host),
            Some(Fact::Protected { labels, is_observed: observe }),
        )]);
        if let Some(from) = ssh_from {
            wanted.insert(Subject::SshFrom(host), exists(from != "any"));
        }
        if let Some(on) = ssh_on {
            wanted.insert(Subject::SshOn(host), exists(on != "any"));
        }
        if allow.is_some() {
            let rule = Rule {
                allows: true,
                way: Way::In,
                on: None,
                port: allow,
                own: Who::One(host),
                other: Who::Anybody,
            };
            wanted.extend(self.add(Subject::Rule(rule), None, None));
        }
        wanted
    }

    /// A command changes only its own hours, and only the option that it names. `--for` extends a rule with its option.
    fn add(&self, subject: Subject, option: Option<u32>, lifetime: Option<usize>) -> Wanted {
        let mut hours = match self.stored.get(&subject) {
            Some(Fact::Hours(hours)) => hours.clone(),
            _ => BTreeMap::new(),
        };
        let extended = if lifetime.is_some() { hours.values().last().copied().unwrap_or(0) } else { 0 };
        for hour in self.hour..lifetime.map_or(HOURS, |lifetime| self.hour + lifetime) {
            let current = hours.entry(hour).or_insert(extended);
            *current = option.unwrap_or(*current);
        }
        [(subject, Some(Fact::Hours(hours)))].into()
    }

    /// The position in the history that is some steps ago.
    pub(crate) fn position(&self, steps: usize) -> usize {
        self.history.len().saturating_sub(steps + 1)
    }

    fn rollback(&self, position: usize, only: Option<Machine>) -> Wanted {
        let past = &self.history[position].1;
        let is_protected = |facts: &Facts, host| labels(facts, host).is_some();
        let is_restored = |subject: &&Subject| match (**subject, only) {
            (Subject::Protection(host) | Subject::SshFrom(host) | Subject::SshOn(host), None) => {
                let joined_later = self.members.get(host).is_some_and(|joined| *joined > position);
                !joined_later || !is_protected(&self.stored, host)
            }
            (Subject::Protection(host), Some(named)) => host == named,
            (Subject::SshFrom(host) | Subject::SshOn(host), Some(named)) => {
                host == named && is_protected(past, host) && !is_protected(&self.stored, host)
            }
            (Subject::Ban(_), _) => false,
            _ => only.is_none(),
        };
        let subjects = past.keys().chain(self.stored.keys()).filter(is_restored);
        subjects.map(|subject| (*subject, past.get(subject).cloned())).collect()
    }

    /// Follows a command that has succeeded.
    pub(crate) fn apply(&mut self, command: &Command, has_started_trial: bool) {
        let mut changes = self.wanted(&command.action);
        changes.retain(|subject, fact| self.stored.get(subject) != fact.as_ref());
        if has_started_trial {
            self.trial = Some((command.user, changes));
            return;
        }
        let mut user = command.user;
        match command.action {
            Action::Confirm | Action::Abort => user = self.trial.take().unwrap_or_default().0,
            Action::LocalRule { rule, removes } => self.set_local(Subject::LocalRule(rule), !removes),
            Action::LocalBlock { machine, removes } => self.set_local(Subject::LocalBlock(machine), !removes),
            Action::Join { host, role } => {
                self.routers.remove(host);
                self.members.insert(host, self.history.len());
                self.nodes.entry(host).or_default().extend(role.map(|role| (ROLE, role)));
            }
            Action::Label { host, role, at_node: true } if !command.on_trial && user != OPERATOR => {
                self.nodes.entry(host).or_default().insert(ROLE, role);
            }
            Action::Leave(host) => self.members.retain(|member, _| *member != host),
            Action::DeleteNode(host) => self.nodes.retain(|node, _| *node != host),
            _ => {}
        }
        let after = changed(&self.stored, &changes);
        if user != OPERATOR {
            self.label_nodes(&after);
        }
        self.stored = after;
    }

    fn set_local(&mut self, subject: Subject, is_added: bool) {
        self.local = changed(&self.local, &[(subject, exists(is_added))].into());
    }

    /// A Node gets the changes that an administrator makes in the labels of its protection.
    fn label_nodes(&mut self, after: &Facts) {
        for (host, node) in &mut self.nodes {
            let Some(new) = labels(after, host) else { continue };
            for key in [ROLE, OUTGOING, FORWARD] {
                let is_changed = match labels(&self.stored, host) {
                    Some(old) => old.get(key) != new.get(key),
                    None => new.contains_key(key) || key != ROLE,
                };
                if is_changed {
                    node.remove(key);
                    node.extend(new.get_key_value(key));
                }
            }
        }
    }

    pub(crate) fn pass_hour(&mut self) {
        self.hour += 1;
        self.trial = None;
        self.forget_past_hours();
    }

    /// Goes back to a snapshot. The clock goes on, and no host is a member of the new cluster.
    pub(crate) fn restore(&mut self, saved: Model) {
        *self = Model {
            hour: self.hour,
            trial: None,
            members: BTreeMap::new(),
            history: Vec::new(),
            local: Facts::new(),
            ..saved
        };
        self.forget_past_hours();
    }

    /// Afterwards, facts with the same effect are equal.
    fn forget_past_hours(&mut self) {
        for facts in self.history.iter_mut().map(|(_, facts)| facts).chain([&mut self.stored]) {
            facts.retain(|_, fact| {
                let Fact::Hours(hours) = fact else { return true };
                *hours = hours.split_off(&self.hour);
                !hours.is_empty()
            });
        }
    }

    /// What the hosts enforce.
    pub(crate) fn in_force(&self) -> Facts {
        let mut facts = changed(&self.stored, &self.wanted(&Action::Confirm));
        facts.extend(self.local.clone());
        facts
    }
}

pub(crate) fn changed(facts: &Facts, changes: &Wanted) -> Facts {
    let mut facts = facts.clone();
    for (subject, fact) in changes {
        match fact {
            Some(fact) => facts.insert(*subject, fact.clone()),
            None => facts.remove(subject),
        };
    }
    facts
}

/// The facts that trials and PolicyTests guard.
pub(crate) fn without_bans(facts: &Facts) -> Facts {
    let mut facts = facts.clone();
    facts.retain(|subject, _| !matches!(subject, Subject::Ban(_)));
    facts
}

/// The labels of a protected or observed host.
pub(crate) fn labels(facts: &Facts, host: Machine) -> Option<&Labels> {
    match facts.get(&Subject::Protection(host)) {
        Some(Fact::Protected { labels, .. }) => Some(labels),
        _ => None,
    }
}

fn exists(exists: bool) -> Option<Fact> {
    exists.then_some(Fact::Exists)
}
