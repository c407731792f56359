//! Makes the sequence of a seed.

use appliance_tests::rng::Rng;

use crate::step::{
    AT_HOST, Action, Command, DOMAINS, HOSTS, Machine, OFFICE, OPERATOR, PORTS, PUBLIC, Protect, ROLES,
    ROUTERS, Rule, STRANGER, Step, VPN, Way, Who,
};

/// The steps of a sequence, after the joins and the settings.
const STEPS: usize = 12;

/// Some sequences have this many more steps about edge devices.
const EDGE_STEPS: usize = 6;

struct Generator {
    rng: Rng,
    steps: Vec<Step>,
    /// Most commands name an earlier rule again.
    rules: Vec<Rule>,
    /// The percentage of commands on trial.
    trials: u8,
    may_have_trial: bool,
}

pub(crate) fn sequence(seed: u64) -> Vec<Step> {
    let mut generator = Generator {
        rng: Rng::new(seed),
        steps: Vec::new(),
        rules: Vec::new(),
        trials: 15,
        may_have_trial: false,
    };
    generator.join(HOSTS[0]);
    generator.join(HOSTS[1]);
    if generator.rng.percent(30) {
        generator.steps.push(Step::AddTest);
    }
    if generator.rng.percent(15) {
        generator.steps.push(Step::RequireTrial);
        generator.trials = 80;
    }
    for _ in 0..STEPS {
        generator.step();
    }
    if generator.rng.percent(40) {
        for _ in 0..EDGE_STEPS {
            generator.insert_edge_step();
        }
    }
    generator.steps
}

impl Generator {
    /// Adds a local rule, a rule for a site or a new address of a site somewhere after the first joins.
    fn insert_edge_step(&mut self) {
        let (rule, host, removes) = (self.rule(), self.host(), self.rng.percent(20));
        let at_host = |action| Step::Run(Command { user: AT_HOST, action, on_trial: false });
        let step = match self.rng.below(10) {
            0..3 => at_host(Action::LocalRule { rule: Rule { own: Who::One(HOSTS[0]), ..rule }, removes }),
            3 => at_host(Action::LocalBlock { machine: self.outsider(), removes }),
            4..7 => Step::Move { host, router: self.one_of(&ROUTERS) },
            _ => {
                let rule = Rule { other: Who::SiteOf(host), ..rule };
                Step::Run(self.command("admin", |_| Action::Add { rule, option: None, hours: None }))
            }
        };
        let position = self.steps.len() - self.rng.below(STEPS as u64) as usize;
        self.steps.insert(position, step);
    }

    fn step(&mut self) {
        if self.may_have_trial && self.rng.percent(50) {
            self.may_have_trial = false;
            let decision = if self.rng.percent(80) { Action::Confirm } else { Action::Abort };
            self.as_root(decision);
        }
        let step = match self.rng.below(100) {
            0..40 => Step::Run(self.command("root", Self::everyday)),
            40..52 => Step::Twice(self.command("admin", Self::everyday)),
            52..62 => {
                let subject = self.rng.below(100);
                let action = |generator: &mut Generator| generator.about(subject);
                Step::Together(self.command("root", action), self.command("admin", action))
            }
            62..81 => Step::Run(self.command("admin", Self::other)),
            81..90 => Step::Wait { cleans_up: self.rng.percent(50) },
            _ => return self.membership(),
        };
        self.steps.push(step);
    }

    fn membership(&mut self) {
        let host = self.host();
        match self.rng.below(10) {
            0..4 => self.join(HOSTS[2]),
            4..7 => {
                self.as_root(Action::Leave(host));
                if self.rng.percent(40) {
                    self.as_root(Action::DeleteNode(host));
                }
                if self.rng.percent(80) {
                    self.join(host);
                }
            }
            _ if self.steps.iter().any(|step| matches!(step, Step::Save)) => {
                self.steps.push(Step::Restore);
                self.join(HOSTS[0]);
                self.join(HOSTS[1]);
            }
            _ => self.steps.push(Step::Save),
        }
    }

    fn join(&mut self, host: Machine) {
        let role = self.maybe(60, &ROLES);
        self.as_root(Action::Join { host, role });
    }

    fn as_root(&mut self, action: Action) {
        self.steps.push(Step::Run(Command { user: "root", action, on_trial: false }));
    }

    fn command(&mut self, user: &'static str, action: impl Fn(&mut Generator) -> Action) -> Command {
        let on_trial = self.rng.percent(self.trials);
        self.may_have_trial |= on_trial;
        let user = if self.rng.percent(12) { OPERATOR } else { user };
        Command { user, action: action(self), on_trial }
    }

    /// A command that can be repeated.
    fn everyday(&mut self) -> Action {
        let subject = self.rng.below(100);
        self.about(subject)
    }

    fn about(&mut self, subject: u64) -> Action {
        let hours = self.maybe(40, &[1, 2]);
        match subject {
            0..35 if self.rng.percent(35) => Action::Unprotect(self.host()),
            0..35 => Action::Protect(Protect {
                host: self.host(),
                role: self.maybe(30, &ROLES),
                outgoing: self.maybe(35, &["open", "closed"]),
                ssh_from: self.maybe(25, &[OFFICE, OFFICE, "any"]),
                ssh_on: self.maybe(20, &[VPN, VPN, "any"]),
                forward: self.maybe(30, &["open", "closed", "closed"]),
                allow: self.maybe(15, &PORTS),
                observe: self.rng.percent(20),
            }),
            35..85 if self.rng.percent(25) => Action::Remove(self.rule()),
            35..85 => {
                let rule = self.rule();
                let options: &[u32] = if hours.is_some() { &[1, 2] } else { &[0, 1, 2] };
                Action::Add { rule, option: self.maybe(40, options), hours }
            }
            85..92 if self.rng.percent(30) => Action::Unban(self.outsider()),
            85..92 => Action::Ban { machine: self.outsider(), hours },
            _ => Action::Block { machine: self.outsider(), as_list: self.rng.percent(30), hours },
        }
    }

    fn other(&mut self) -> Action {
        match self.rng.below(10) {
            0 => Action::Unblock(self.outsider()),
            1..4 => {
                Action::Label { host: self.host(), role: self.one_of(&ROLES), at_node: self.rng.percent(60) }
            }
            4..6 => Action::Prune { denies_web: self.rng.percent(50), allows_database: self.rng.percent(50) },
            _ => Action::Rollback { steps: self.one_of(&[1, 2, 3, 5, 9]), only: self.maybe(25, &HOSTS) },
        }
    }

    fn rule(&mut self) -> Rule {
        if !self.rules.is_empty() && self.rng.percent(50) {
            return *self.rng.choose(&self.rules);
        }
        let other = match self.rng.below(3) {
            0 => Who::Anybody,
            1 => Who::One(self.outsider()),
            _ => self.hosts(),
        };
        let mut rule = Rule {
            allows: self.rng.percent(65),
            way: self.maybe(30, &[Way::Out, Way::Forwarded]).unwrap_or(Way::In),
            on: self.maybe(25, &[PUBLIC, VPN, "wg*"]),
            port: self.maybe(90, &PORTS),
            own: self.hosts(),
            other,
        };
        if self.rng.percent(if rule.allows { 25 } else { 3 }) {
            rule.other = Who::Domain(self.one_of(&DOMAINS));
        }
        self.rules.push(rule);
        rule
    }

    fn hosts(&mut self) -> Who {
        match self.rng.below(4) {
            0 => Who::All,
            1 => Who::Role(self.one_of(&ROLES)),
            _ => Who::One(self.host()),
        }
    }

    /// The last host is often no member.
    fn host(&mut self) -> Machine {
        HOSTS[self.one_of(&[0, 0, 0, 0, 1, 1, 1, 2])]
    }

    fn outsider(&mut self) -> Machine {
        self.one_of(&[OFFICE, STRANGER, STRANGER])
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *self.rng.choose(choices)
    }

    fn maybe<T: Copy>(&mut self, percent: u8, choices: &[T]) -> Option<T> {
        if self.rng.percent(percent) { Some(self.one_of(choices)) } else { None }
    }
}
