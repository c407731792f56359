//! The table of a host has the verdict of the model for each connection, and names what decides.

use std::collections::BTreeMap;

use appliance_analysis::access::{AccessDecision, AccessTable, Connection};

use super::reason;
use crate::cluster::Cluster;
use crate::coverage::Coverage;
use crate::facts::{Facts, Subject, without_blocks};
use crate::model::Model;
use crate::names::{Machine, TARGETS};
use crate::observed::packet;
use crate::step::Way;
use crate::verdicts::{Probe, Verdict};

pub(crate) type Tables = BTreeMap<Machine, AccessTable>;

pub(crate) async fn read(cluster: &Cluster, model: &Model) -> Tables {
    let mut tables = Tables::new();
    for host in model.members.keys() {
        tables.insert(host, cluster.table(host).await);
    }
    tables
}

pub(crate) fn check(tables: &Tables, model: &Model, coverage: &mut Coverage) -> Result<(), String> {
    let facts = without_blocks(&model.in_force());
    for probe in model.probes().into_iter().filter(|probe| model.is_known_to_node(&facts, *probe)) {
        let packet = packet(&probe);
        let connection = Connection::of(&packet);
        let table = &tables[probe.host];
        let Some((row, share)) = table.decision_for(&connection) else {
            let rows = Vec::from_iter(table.rows.iter().filter(|row| row.target.may_contain(&connection)));
            return Err(format!("{probe:?} is not in exactly one row and one share: {rows:?}"));
        };

        let decision = &share.decision;
        let fault = if connection.is_with(&row.access.admitted) == Some(!decision.passes()) {
            Some("the admitted clients are not those of the shares")
        } else {
            fault_of(model, &facts, probe, decision)
        };
        if let Some(fault) = fault {
            let expected = model.decide(&facts, probe);
            return Err(format!(
                "{fault}: {probe:?} is {expected:?}, but its row is `{:#}: {:#}` with {decision:?}",
                row.target, row.access
            ));
        }
        coverage.add_shown("table", model.situations(&facts, probe));
    }
    Ok(())
}

fn fault_of(model: &Model, facts: &Facts, probe: Probe, decision: &AccessDecision) -> Option<&'static str> {
    let targets = reason::nat_targets(model, facts, probe);
    let is_translated_as_expected = match decision.translation {
        None => targets.is_empty() || !decision.passes(),
        Some(translation) if probe.way == Way::Forwarded => translation.masquerades && !targets.is_empty(),
        Some(translation) => {
            let found = translation.target().unwrap_or_default();
            targets.iter().any(|target| found.contains(TARGETS[*target as usize].0))
        }
    };
    if !is_translated_as_expected {
        return Some("a table has another translation");
    }

    // The model does not follow a connection beyond its port forward, where the rules for forwarding can still deny or limit it.
    let restricts_forwarding = |subject: &Subject| matches!(subject, Subject::Rule(rule) | Subject::LocalRule(rule) if rule.way == Way::Forwarded);
    if probe.way == Way::In && !targets.is_empty() && facts.keys().any(restricts_forwarding) {
        return None;
    }

    let found = match (decision.passes(), &decision.limit) {
        (false, _) => Verdict::Closed,
        (true, Some(_)) => Verdict::Limited,
        (true, None) => Verdict::Open,
    };
    if found != model.decide(facts, probe).0 {
        return Some("a table has another verdict");
    }
    (!reason::fits(model, facts, probe, &decision.cause))
        .then_some("a table names a reason that does not decide")
}
