//! Checks that a command warns of each verdict that it changes without naming it, and that it warns of no others.

use appliance_cli::testing::Output;

use crate::coverage::{Coverage, Warning};
use crate::facts::{Fact, Facts, Subject, without_blocks};
use crate::model::Model;
use crate::names::{IpVersion, Machine, address, ip_version, service};
use crate::step::{Action, Command, Rule, Way, Who};
use crate::verdicts::{NO_RULE, Probe, Verdict};

/// The causes of a verdict that `protect` and `unprotect` set for their hosts, whatever the rules say.
const BEFORE_RULES: [&str; 3] = ["not protected", "observed", "SSH"];

/// The causes that the settings of `protect` give to a connection for which no rule decides.
const WITHOUT_RULE: [&str; 3] = [NO_RULE, "outgoing", "forwarding"];

/// One state of the model. Blocks are left out, because they change only what they name.
struct State<'a> {
    model: &'a Model,
    facts: Facts,
}

/// A connection whose verdict has changed.
#[derive(Debug)]
struct Changed {
    probe: Probe,
    is_open: bool,
    /// The causes of the verdicts before and after the command.
    causes: [&'static str; 2],
}

/// Compares the verdicts before and after a command that has succeeded with its warnings.
pub(crate) fn check(
    before: &Model,
    after: &Model,
    command: &Command,
    output: &Output,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let [before, after] = [before, after].map(State::new);
    if !is_judged(command, &before, &after) {
        return Ok(());
    }

    // A plan replaces the warnings that repeat its rows, and `shown::plan` judges it.
    let has_plan = output.out.contains(" after this change:");
    let changed = changed_verdicts(&before, &after);
    for (verb, is_open, kind) in [("opens", true, Warning::Opens), ("closes", false, Warning::Closes)] {
        let beginning = format!("Warning: this also {verb} ");
        let warnings: Vec<&str> = output.err.lines().filter(|line| line.starts_with(&beginning)).collect();
        let changed: Vec<&Changed> = changed.iter().filter(|one| one.is_open == is_open).collect();

        let unnamed: Vec<&&Changed> =
            changed.iter().filter(|one| !is_named(one, command, &before, &after)).collect();
        let overruled = changed.iter().filter(|one| ends_exception(one, command, &before));
        let needed =
            unnamed.iter().map(|one| (*one, kind)).chain(overruled.map(|one| (one, Warning::Overrules)));
        for (one, kind) in needed {
            if has_plan || warnings.iter().any(|warning| covers(warning, one.probe)) {
                coverage.add_warning(kind, one.probe);
            } else if !output.err.contains("are left out") {
                return Err(format!("no warning says that the command also {verb} {one:?}"));
            }
        }

        // A warning about an earlier rule is about connections that the command has named.
        let is_about_earlier_rule =
            |warning: &str| warning.contains("deny wins over allow") || warning.contains("order of rules");
        let is_wrong = |warning: &&&str| {
            if is_about_earlier_rule(warning) {
                changed.is_empty() && after.filters_everywhere()
            } else {
                // The probes go to a few ports, so they cannot confirm a warning about ping, or about a rule for all other ports.
                let is_beyond_probes = warning.contains(" ping ")
                    || (warning.contains(" most ports ") && warning.contains(" any "));
                !is_beyond_probes && !unnamed.iter().any(|one| covers(warning, one.probe))
            }
        };
        if let Some(warning) = warnings.iter().find(is_wrong) {
            return Err(format!("the command does what it says, but warns: {warning}"));
        }
    }
    Ok(())
}

impl State<'_> {
    fn new(model: &Model) -> State<'_> {
        State { model, facts: without_blocks(&model.in_force()) }
    }

    /// A conflict of two rules is also told for a host that does not enforce them yet.
    fn filters_everywhere(&self) -> bool {
        let filters = |host: &Machine| {
            matches!(
                self.facts.get(&Subject::Protection(host)),
                Some(Fact::Protected { is_observed: false, .. })
            )
        };
        self.model.nodes.keys().all(filters)
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.facts.keys().filter_map(|subject| match subject {
            Subject::Rule(rule) | Subject::LocalRule(rule) | Subject::Nat { rule, .. } => Some(rule),
            _ => None,
        })
    }
}

/// Whether the node can know all that the model knows about the effect of this command.
fn is_judged(command: &Command, before: &State<'_>, after: &State<'_>) -> bool {
    // The start of a trial has told its effect, and a leave has no response with warnings.
    let has_warnings =
        !matches!(command.action, Action::Confirm | Action::Abort | Action::Leave(_) | Action::DeleteNode(_));

    // The new content of a list is meant for all of its rules.
    let has_warnings = has_warnings && !matches!(command.action, Action::StoreList(_));

    // Only the hosts know the addresses of DNS names, and the leader updates those of sites after the command.
    let is_resolved_later = |who: &Who| matches!(who, Who::Domain(_) | Who::SiteOf(_));
    let has_unknown_addresses =
        before.rules().chain(after.rules()).any(|rule| rule.other.iter().any(is_resolved_later));

    // The comparison for a change of the cluster leaves out the local rules, which have a warning of their own.
    let is_local = matches!(command.action, Action::LocalRule { .. });
    let has_local_rules = before.facts.keys().any(|subject| matches!(subject, Subject::LocalRule(_)));

    // The model has no probes for a protected host that has left the cluster.
    let is_former_member = |subject: &Subject| matches!(subject, Subject::Protection(host) if !after.model.members.contains_key(host));
    let has_former_member = before.facts.keys().chain(after.facts.keys()).any(is_former_member);

    has_warnings && !has_unknown_addresses && (is_local || !has_local_rules) && !has_former_member
}

fn changed_verdicts(before: &State<'_>, after: &State<'_>) -> Vec<Changed> {
    if before.facts == after.facts && before.model.members == after.model.members {
        return Vec::new();
    }

    let compare = |probe: Probe| {
        let [earlier, later] = [before, after].map(|state| state.model.decide(&state.facts, probe));
        let [was_open, is_open] = [earlier, later].map(|(verdict, _)| verdict != Verdict::Closed);

        (was_open != is_open).then_some(Changed { probe, is_open, causes: [earlier.1, later.1] })
    };
    after.model.probes().into_iter().filter_map(compare).collect()
}

/// Whether the command has changed a rule for this connection, or the setting of its host that decides.
fn is_named(changed: &Changed, command: &Command, before: &State<'_>, after: &State<'_>) -> bool {
    let Changed { probe, causes, .. } = *changed;

    // A command that gives the list of an existing rule another content names that rule.
    let repeated = match command.action {
        Action::Add { rule, .. } => rule.for_each_port().into_iter().map(Subject::Rule).collect(),
        _ => Vec::new(),
    };
    let subjects = before.facts.keys().chain(after.facts.keys());
    let mut subjects = subjects.filter(|subject| {
        before.facts.get(subject) != after.facts.get(subject) || repeated.contains(subject)
    });

    subjects.any(|subject| match subject {
        Subject::Rule(rule) | Subject::LocalRule(rule) | Subject::Nat { rule, .. } => {
            [before, after].iter().any(|state| {
                state.facts.contains_key(subject)
                    && state.model.names(rule, probe, &state.facts)
                    && state.model.knows_other(rule, probe.other, &state.facts)
            })
        }
        Subject::GitWeb => causes.contains(&"git-web"),
        Subject::GitDatabase => causes.contains(&"git-database"),
        Subject::Protection(host) | Subject::Ssh(host) if *host == probe.host => {
            causes.iter().any(|cause| BEFORE_RULES.contains(cause))
                || causes.iter().all(|cause| WITHOUT_RULE.contains(cause))
        }
        _ => false,
    })
}

/// Whether a `deny` for everybody cuts off a client that an earlier `allow` has named.
fn ends_exception(changed: &Changed, command: &Command, before: &State<'_>) -> bool {
    let Action::Add { rule: deny, .. } = *command.action.edit() else { return false };
    if deny.allows || !deny.other.is_empty() || changed.is_open || changed.causes[0] != "allow" {
        return false;
    }

    before.model.rules(&before.facts).iter().any(|(allow, _)| {
        allow.allows
            && !allow.other.is_empty()
            && before.model.names(allow, changed.probe, &before.facts)
            && before.model.knows_other(allow, changed.probe.other, &before.facts)
    })
}

/// Whether a warning has a row for a connection before it names the cause.
fn covers(warning: &str, probe: Probe) -> bool {
    let rows = warning.split(": ").nth(1).unwrap_or_default();

    rows.split(", and ").any(|row| row == "further connections" || row_covers(row, probe))
}

/// Whether a row has the direction, the port and both ends of a connection.
fn row_covers(connections: &str, probe: Probe) -> bool {
    let Some((start, end)) = connections.split_once(" to ") else { return false };
    let (way, hosts, others) = match end.split_once("forwarded by") {
        Some((_, hosts)) => (Way::Forwarded, hosts, start),
        None if start.contains("outgoing") => (Way::Out, start, end),
        None => (Way::In, end, start),
    };
    let has_port = connections.contains(&service(probe.port)) || connections.contains(" ports");

    way == probe.way && has_port && hosts.contains(probe.host) && has_machine(others, probe.other)
}

fn has_machine(text: &str, machine: Machine) -> bool {
    let whole_version = match ip_version(machine) {
        IpVersion::V4 => "any IPv4 address",
        IpVersion::V6 => "any IPv6 address",
    };
    let groups = ["anywhere", "anyone", "list ", " host", " more", whole_version];

    groups.iter().any(|group| text.contains(group))
        || text.contains(machine)
        || text.contains(&address(machine).to_string())
}
