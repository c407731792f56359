//! Runs a sequence, and checks each step.

use std::collections::BTreeMap;

use appliance_cli::testing::Output;

use crate::cluster::Cluster;
use crate::model::{Facts, Model, Subject, Wanted, changed, labels, without_bans};
use crate::step::{AT_HOST, Action, Command, HOSTS, OPERATOR, Rule, Step, Way, Who};
use crate::verdicts::{LOCAL, NO_RULE, Probe, Verdict, is_known};
use crate::{observed, rules_file};

/// The beginnings of the lines with which a command says that it has done something.
const CLAIMS: [&str; 12] = [
    "Protected",
    "Observed",
    "Not protected",
    "Allowed",
    "Denied",
    "Removed",
    "Blocked",
    "Unblocked",
    "Already",
    "restore ",
    "delete ",
    "Successfully",
];

pub(crate) struct Fault {
    pub(crate) step: usize,
    pub(crate) message: String,
}

/// How often each command has run.
pub(crate) type Counts = BTreeMap<String, Count>;

#[derive(Debug, Default)]
pub(crate) struct Count {
    pub(crate) succeeded: usize,
    refused: usize,
}

struct Judge<'a> {
    cluster: Cluster,
    model: Model,
    saved: Option<Model>,
    /// Whether both orders of two commands explain the present state, and predict different later ones.
    is_ambiguous: bool,
    counts: &'a mut Counts,
}

pub(crate) async fn run(steps: &[Step], counts: &mut Counts) -> Result<(), Fault> {
    let mut judge = Judge {
        cluster: Cluster::start().await,
        model: Model::default(),
        saved: None,
        is_ambiguous: false,
        counts,
    };
    let result = judge.sequence(steps).await;
    judge.cluster.stop().await;
    result
}

impl Judge<'_> {
    async fn sequence(&mut self, steps: &[Step]) -> Result<(), Fault> {
        let mut earlier = String::new();
        for (index, step) in steps.iter().enumerate() {
            let fault = |message| Fault { step: index, message };
            self.step(step).await.map_err(fault)?;
            if self.is_ambiguous {
                return Ok(());
            }
            if index == steps.len() / 2 {
                earlier = rules_file::export(&self.cluster).await.map_err(fault)?;
            }
        }
        let checked = Box::pin(rules_file::check(&self.cluster, &self.model, &earlier)).await;
        checked.map_err(|message| Fault { step: steps.len(), message })
    }

    async fn step(&mut self, step: &Step) -> Result<(), String> {
        self.model.history.push((self.cluster.revision(), self.model.stored.clone()));
        match step {
            Step::Run(command) => {
                self.one(command).await?;
            }
            Step::Twice(command) => {
                // Without its protection, nothing may be left of a host that has no Node. Then its name is unknown.
                if self.one(command).await? && !command.on_trial && !is_impossible(&self.model, command) {
                    self.repeat(command).await?;
                }
            }
            Step::Together(one, other) => return self.together(one, other).await,
            Step::Wait { cleans_up } => {
                self.cluster.pass_hour(*cleans_up).await;
                self.model.pass_hour();
            }
            Step::Move { host, router } => {
                if self.model.members.contains_key(host) {
                    self.cluster.see_at(host, router).await;
                    self.model.routers.insert(host, router);
                }
            }
            Step::RequireTrial => {
                self.cluster.require_trial().await;
                self.model.requires_trial = true;
            }
            Step::AddTest => {
                self.cluster.add_test().await;
                self.model.has_test = true;
            }
            Step::Save => {
                self.cluster.save();
                self.saved = Some(self.model.clone());
            }
            Step::Restore => {
                let Some(saved) = self.saved.clone() else { return Ok(()) };
                self.cluster.restore().await;
                self.model.restore(saved);
            }
        }
        self.cluster.report_addresses().await;
        observed::compare(&self.cluster, &self.model)
    }

    /// Returns whether the command has succeeded.
    async fn one(&mut self, command: &Command) -> Result<bool, String> {
        match command.action {
            // A member would create its Node again.
            Action::DeleteNode(host) if self.model.members.contains_key(host) => return Ok(false),
            // The exit status would say that the list still has the address, which is no refusal.
            Action::Unblock(machine) if self.model.in_force().contains_key(&Subject::List(machine)) => {
                return Ok(false);
            }
            // The same holds for a ban that only the open trial has.
            Action::Unblock(machine)
                if self.model.in_force().contains_key(&Subject::Ban(machine))
                    && !self.model.stored.contains_key(&Subject::Ban(machine)) =>
            {
                return Ok(false);
            }
            _ => {}
        }
        let versions = self.cluster.versions();
        let tried = matches!(command.action, Action::Confirm).then(|| observed::settings(&self.cluster));
        let output = self.execute(command).await;
        self.count(command, &output);
        let with_output = |why: String| format!("{why}\n{output:?}");
        let wanted = self.model.wanted(&command.action);
        follow(&mut self.model, command, &output).map_err(with_output)?;
        if output.code == 0 {
            check_effect(&self.model, command, &wanted, &output).map_err(with_output)?;
        } else if self.cluster.versions() != versions {
            return Err(with_output("a refused command has changed an object".to_owned()));
        }
        if tried.is_some_and(|tried| tried != observed::settings(&self.cluster)) {
            return Err("the confirmation has other settings than its trial".to_owned());
        }
        Ok(output.code == 0)
    }

    async fn repeat(&self, command: &Command) -> Result<(), String> {
        let revision = self.cluster.revision();
        let output = self.execute(command).await;
        if output.code != 0 || self.cluster.revision() != revision {
            return Err(format!("the repetition has failed or changed something\n{output:?}"));
        }
        Ok(())
    }

    /// The result must be that of one of the two orders.
    async fn together(&mut self, one: &Command, other: &Command) -> Result<(), String> {
        let outputs = tokio::join!(self.execute(one), self.execute(other));
        self.cluster.report_addresses().await;
        let (first, second) = ((one, &outputs.0), (other, &outputs.1));
        let (mut reasons, mut models) = (Vec::new(), Vec::new());
        for order in [[first, second], [second, first]] {
            let mut model = self.model.clone();
            let followed = order.iter().try_for_each(|(command, output)| follow(&mut model, command, output));
            match followed.and_then(|()| observed::compare(&self.cluster, &model)) {
                Ok(()) => models.push(model),
                Err(why) => reasons.push(why),
            }
        }
        if models.is_empty() {
            return Err(format!("no order explains the result: {}\n{outputs:?}", reasons.join("; ")));
        }
        self.model = models.remove(0);
        self.is_ambiguous = models.iter().any(|other| other.in_force() != self.model.in_force());
        Ok(())
    }

    async fn execute(&self, command: &Command) -> Output {
        let line = match command.action {
            Action::Join { host, role } => return self.cluster.join(host, role).await,
            Action::Rollback { steps, .. } => {
                let (revision, _) = self.model.history[self.model.position(steps)];
                command.line().replace("REVISION", &revision.to_string())
            }
            _ => command.line().replace("TRIAL", &self.cluster.trial().unwrap_or_default()),
        };
        self.cluster.ctl(command.user, &line, &command.input()).await
    }

    fn count(&mut self, command: &Command, output: &Output) {
        let verb = command.line().split(' ').next().unwrap_or_default().to_owned();
        let count = self.counts.entry(verb).or_default();
        if output.code == 0 {
            count.succeeded += 1;
        } else {
            count.refused += 1;
        }
    }
}

/// Checks that the manual allows the success or the refusal, and changes the model.
fn follow(model: &mut Model, command: &Command, output: &Output) -> Result<(), String> {
    let after = changed(&model.stored, &model.wanted(&command.action));
    let is_unguarded =
        matches!(command.action, Action::Ban { .. } | Action::Unban(_)) || command.user == AT_HOST;
    let is_exempt =
        command.on_trial || is_unguarded || matches!(command.action, Action::Confirm | Action::Join { .. });
    let needs_trial = model.requires_trial && !is_exempt;
    // The member runs the tests with the real clock, and has no addresses of other hosts than members.
    let is_member = |host| {
        model.members.contains_key(host)
            || matches!(command.action, Action::Join { host: new, .. } if new == host)
    };
    // A host reports its interfaces only after its join.
    let needs_interfaces = matches!(command.action, Action::Join { .. })
        && model.rules(&after).iter().any(|(rule, _)| rule.on.is_some());
    let knows_test = model.hour == 0
        && !needs_interfaces
        && HOSTS
            .into_iter()
            .all(|host| model.members.contains_key(host) || labels(&model.stored, host).is_none())
        && HOSTS.into_iter().all(|host| is_member(host) || labels(&after, host).is_none());
    if output.code != 0 {
        if output.out.lines().any(|line| CLAIMS.iter().any(|claim| line.starts_with(claim))) {
            return Err("a refused command has printed a success".to_owned());
        }
        let says = |words: &str| output.err.contains(words);
        let is_justified = is_impossible(model, command)
            || (needs_trial && says("require a trial"))
            || (model.has_test
                && !is_unguarded
                && !(knows_test && model.passes_test(&after))
                && says("PolicyTest"))
            || (meets_trial(model, command) && says("trial"))
            || (command.user == OPERATOR && may_need_admin(&command.action) && says("admin"));
        return if is_justified { Ok(()) } else { Err("refused without a reason".to_owned()) };
    }
    let has_started_trial = command.on_trial && output.out.contains("Trial t-");
    let is_edit = without_bans(&after) != without_bans(&model.stored);
    if (is_edit && needs_trial) || (after != model.stored && command.on_trial && !has_started_trial) {
        return Err("a change has needed no trial".to_owned());
    }
    if model.has_test && knows_test && model.passes_test(&model.stored) && !model.passes_test(&after) {
        return Err("a change has broken the PolicyTest".to_owned());
    }
    model.apply(command, has_started_trial);
    Ok(())
}

/// Whether a command names something that does not exist.
fn is_impossible(model: &Model, command: &Command) -> bool {
    let is_unknown = |host| HOSTS.contains(&host) && !model.nodes.contains_key(host);
    match command.action {
        Action::Protect(ref protect) => !model.members.contains_key(protect.host),
        Action::Leave(host) => !model.members.contains_key(host),
        Action::Join { host, .. } => model.members.contains_key(host),
        Action::Unprotect(host) | Action::DeleteNode(host) => is_unknown(host),
        Action::Label { host, at_node: true, .. } if !command.on_trial => is_unknown(host),
        Action::Label { host, .. } => labels(&model.stored, host).is_none(),
        Action::Add { rule, .. } | Action::LocalRule { rule, removes: false }
            if has_impossible_domain(&rule) =>
        {
            true
        }
        Action::Add { rule, .. } | Action::LocalRule { rule, .. } => [rule.own, rule.other]
            .iter()
            .any(|who| matches!(who, Who::One(host) | Who::SiteOf(host) if is_unknown(host))),
        Action::Rollback { only: Some(_), .. } => model.wanted(&command.action).is_empty(),
        Action::Confirm | Action::Abort => model.trial.is_none(),
        _ => false,
    }
}

/// Only an `allow` for the host's own connections takes a DNS name, and only an outgoing one a pattern.
fn has_impossible_domain(rule: &Rule) -> bool {
    let Who::Domain(name) = rule.other else { return false };
    !rule.allows || rule.way == Way::Forwarded || (rule.way == Way::In && name.starts_with('*'))
}

/// Whether the open trial can have an object of the command. Protected hosts share policies, and denials and forwarded rules a tier.
fn meets_trial(model: &Model, command: &Command) -> bool {
    let Some((_, tried)) = &model.trial else { return false };
    match command.action {
        Action::Confirm | Action::Abort | Action::Leave(_) | Action::Join { role: None, .. } => false,
        Action::LocalRule { .. } | Action::LocalBlock { .. } => false,
        // The rules for a site share its set.
        Action::Add { rule: Rule { other: Who::SiteOf(_), .. }, .. } => true,
        // Later, the trial of a rollback can have expired objects, which the model has forgotten.
        Action::Add { rule: Rule { allows: true, way: Way::In | Way::Out, .. }, .. }
        | Action::Remove(_)
        | Action::Block { .. }
        | Action::Ban { .. }
        | Action::Unban(_)
            if !command.on_trial && model.hour == 0 =>
        {
            model.wanted(&command.action).keys().any(|subject| tried.contains_key(subject))
        }
        _ => true,
    }
}

fn may_need_admin(action: &Action) -> bool {
    matches!(
        action,
        Action::Protect(_)
            | Action::Unprotect(_)
            | Action::Rollback { .. }
            | Action::Label { at_node: true, .. }
    )
}

/// Checks that the stated effect is in force, or that a warning names the cause.
fn check_effect(model: &Model, command: &Command, wanted: &Wanted, output: &Output) -> Result<(), String> {
    let facts = model.in_force();
    let warns_of =
        |cause: &str| output.err.lines().any(|line| line.starts_with("Warning") && line.contains(cause));
    if changed(&facts, wanted) != facts && !warns_of("trial") {
        return Err("the open trial overrides the command, without a warning".to_owned());
    }
    let (rule, is_removed) = match command.action {
        Action::Add { rule, .. } => (rule, false),
        Action::Remove(rule) => (rule, true),
        Action::LocalRule { rule, removes } => (rule, removes),
        _ => return Ok(()),
    };
    for probe in model.probes().into_iter().filter(|probe| model.names(&rule, *probe, &facts)) {
        let (verdict, cause) = model.decide(&facts, probe);
        let is_as_stated = (verdict != Verdict::Closed) == (rule.allows != is_removed);
        // The end of a deny promises no access, and a rule for everybody is not meant for blocked addresses.
        let is_obvious = (is_removed && [NO_RULE, "blocked"].contains(&cause))
            || (cause == "blocked" && rule.other == Who::Anybody);
        // The simulated hosts send no reports, so only the first one knows its local rules.
        let is_unknown = command.user != AT_HOST
            && (cause == LOCAL
                || (probe.host == HOSTS[0] && facts.contains_key(&Subject::LocalBlock(probe.other))));
        let is_unknown = is_unknown || meets_address_by_name(model, &facts, &rule, probe, cause);
        let cause = if is_removed || is_known(rule.other, &facts) { cause } else { "not protected" };
        if !is_as_stated && !is_obvious && !is_unknown && !warns_of(cause) {
            return Err(format!("{probe:?} is {verdict:?}, and no warning says {cause:?}"));
        }
    }
    Ok(())
}

/// Whether a command and the rule or block that decides have the same machine only once by its DNS name, and once by its address.
/// The node that plans does not know these addresses.
fn meets_address_by_name(model: &Model, facts: &Facts, rule: &Rule, probe: Probe, cause: &str) -> bool {
    let is_by_name = |rule: &Rule| matches!(rule.other, Who::Domain(_));
    let has_address = ["blocked", "git-web", "git-database", "SSH"].contains(&cause);
    let differs = |subject: &Subject| match subject {
        Subject::Rule(other) | Subject::LocalRule(other) => {
            model.names(other, probe, facts)
                && is_by_name(other) != is_by_name(rule)
                && [rule, other].iter().any(|one| matches!(one.other, Who::One(_)))
        }
        _ => false,
    };
    (is_by_name(rule) && has_address) || facts.keys().any(differs)
}
