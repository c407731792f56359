//! Finds the rule that has allowed a connection, with the policy that the kernel had then.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_analysis::evaluator::{Changes, Evaluation, Evaluator, Host};
use appliance_analysis::traffic::{Decision, Direction, Key as FlowKey, Outcome};
use appliance_dataplane::connections::{Connection, Connections};
use appliance_dataplane::interfaces::{Interfaces, Monitor};
use appliance_dataplane::traffic::{RuleNames, rule_id};
use appliance_registry::policy_cache::host_policy::{HostPolicy, HostScope};
use appliance_registry::policy_cache::prepared::{self, Prepared};
use appliance_resources::check::Check;
use appliance_resources::packet::Path;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{NodeReportStatus, TrialState};
use appliance_storage::Revision;

use super::decisions::{Decided, SharedDecisions, flow_key};
use super::own_policies::OwnPolicies;
use crate::connections::local::{LocalConnections, protected_interfaces};

/// After this time without a new flow, the policy is released.
const POLICY_KEPT: Duration = Duration::from_secs(120);

/// The policy in the kernel.
#[derive(Clone, Default, PartialEq, Eq)]
struct InForce {
    revision: u64,
    trial: Option<String>,
}

/// The routes and the connections of this host at one time.
pub(super) struct Network {
    pub(super) kernel: Connections,
    interfaces: Interfaces,
}

pub(super) struct Decider {
    pub(super) local: LocalConnections,
    in_force: InForce,
    /// `None` if any policy may decide.
    own_policies: Option<OwnPolicies>,
    has_endpoints: bool,
    has_preview: bool,
    /// `None` for a flow inside of the host.
    known: BTreeMap<FlowKey, Option<Decided>>,
    known_max: usize,
    decisions: SharedDecisions,
    evaluators: Option<Evaluators>,
    /// It outlives the evaluators, so that the registry decodes only the changes for the next revision.
    prepared: Arc<Prepared>,
    used: Instant,
}

struct Evaluators {
    enforced: Evaluator,
    /// The policy after the end of observation and staging.
    preview: Option<Evaluator>,
}

impl InForce {
    fn of(report: &NodeReportStatus) -> InForce {
        let trial = report.trial.as_ref().filter(|trial| matches!(trial.state, TrialState::InForce));
        InForce { revision: report.revision, trial: trial.map(|trial| trial.name.clone()) }
    }
}

impl Network {
    pub(super) fn open() -> io::Result<Network> {
        let interfaces = Monitor::open()?.list()?;
        Ok(Network { kernel: Connections::open(interfaces.clone())?, interfaces })
    }
}

impl Decider {
    pub(super) fn new(local: LocalConnections, known_max: usize) -> Decider {
        Decider {
            local,
            in_force: InForce::default(),
            own_policies: None,
            has_endpoints: false,
            has_preview: false,
            known: BTreeMap::new(),
            known_max,
            decisions: SharedDecisions::default(),
            evaluators: None,
            prepared: Arc::default(),
            used: Instant::now(),
        }
    }

    /// Whether the kernel has another policy than this.
    pub(super) fn is_behind(&self) -> bool {
        self.in_force != InForce::of(&self.local.report.borrow())
    }

    /// Whether it has any policy yet.
    pub(super) fn has_policy(&self) -> bool {
        self.in_force.revision > 0
    }

    /// Continues with the policy that the kernel has now.
    pub(super) fn follow(&mut self, names: &RuleNames) {
        let has_expired = self.evaluators.is_some()
            && !self.prepared.tracer.is_at(prepared::now(self.local.registry.reader()));
        if self.is_behind() || has_expired {
            let report = self.local.report.borrow();
            (self.in_force, self.evaluators) = (InForce::of(&report), None);
            // A trial and the end of an observation give an endpoint other labels.
            self.own_policies = (self.in_force.trial.is_none() && !names.has_preview())
                .then(|| OwnPolicies::of(&report, names));
            (self.has_endpoints, self.has_preview) = (names.has_endpoints(), names.has_preview());
            self.known.clear();
        }
        if self.used.elapsed() > POLICY_KEPT {
            (self.evaluators, self.prepared) = (None, Arc::default());
        }
        self.decisions.release_unused();
    }

    /// Returns [`Decider::decide`] for one batch of connections. It reads the routes at its first call, because most batches need none.
    pub(super) fn for_batch(&mut self) -> impl FnMut(&Connection) -> Option<Decided> {
        let mut network = None;
        move |connection| {
            let network = network.get_or_insert_with(Network::open).as_mut().ok()?;
            self.decide(connection, network)
        }
    }

    /// `None` for a connection inside of the host, or without a route.
    pub(super) fn decide(&mut self, connection: &Connection, network: &mut Network) -> Option<Decided> {
        let key = flow_key(connection);
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        if self.known.len() >= self.known_max {
            self.known.clear();
        }
        let decided = self.evaluate(connection, network);
        self.known.insert(key, decided.clone());
        decided
    }

    fn evaluate(&mut self, connection: &Connection, network: &mut Network) -> Option<Decided> {
        let packets = network.kernel.first_packets(connection).ok()?;
        let is_own =
            |address| network.interfaces.values().any(|interface| interface.addresses.contains(&address));
        let direction = match packets.first()?.path {
            Path::Loopback => return None,
            Path::Out { .. } => Direction::Outgoing,
            Path::Through { .. } if !is_own(connection.server.ip()) => Direction::Forwarded,
            _ => Direction::Incoming,
        };
        if self.has_endpoints && self.evaluators.is_none() {
            self.evaluators = self
                .load(&network.interfaces)
                .inspect_err(|error| tracing::debug!("cannot read the policy: {error}"))
                .ok();
        }
        let Some(Evaluators { enforced, preview }) = &self.evaluators else {
            let decision = Decision::by(
                Outcome::Allow,
                if self.has_endpoints { Check::PolicyUnknown } else { Check::NoPolicy },
            );
            return Some(Decided { direction, decision: self.decisions.share(decision), rule: None });
        };
        self.used = Instant::now();
        let packet =
            packets.iter().find(|packet| enforced.verdict(packet) == Verdict::Allow).unwrap_or(&packets[0]);
        let (now, later) =
            (enforced.evaluate(packet), preview.as_ref().map(|preview| preview.evaluate(packet)));
        let decision = match (Decision::of(Outcome::Allow, &now), later) {
            _ if now.verdict == Verdict::Deny => Decision::of(Outcome::Deny, &now),
            (_, Some(later)) if later.verdict == Verdict::Deny => Decision::of(Outcome::WouldDeny, &later),
            (decision, Some(later)) if decision.is(Check::Observed) => Decision::of(Outcome::Allow, &later),
            (decision, _) => decision,
        };
        let rule = rule(&now);
        Some(Decided { direction, decision: self.decisions.share(decision), rule })
    }

    fn load(&mut self, interfaces: &Interfaces) -> Result<Evaluators, String> {
        let HostPolicy { prepared, staged } =
            self.local.registry.host_policy(self.scope()).map_err(|error| error.to_string())?;
        self.prepared = prepared;
        let changes = match &self.in_force.trial {
            Some(name) => self.local.registry.trial_changes(name).map_err(|error| error.to_string())?,
            None => Changes::new(),
        };
        let mut host = Host {
            name: self.local.node_name.clone(),
            always_open: self.local.always_open.borrow().clone(),
            ..Host::default()
        };
        host.protected = protected_interfaces(&self.local.report.borrow(), &changes);
        host.interfaces.extend(
            interfaces
                .iter()
                .map(|(name, interface)| (name.clone(), interface.addresses.iter().copied().collect())),
        );
        let tried = (!changes.is_empty()).then(|| self.prepared.tracer.with_changes(changes));
        let tracer = tried.as_ref().unwrap_or(&self.prepared.tracer);
        let preview = self.has_preview.then(|| tracer.as_if_enforced(&staged).evaluator_for(host.clone()));
        Ok(Evaluators { enforced: tracer.evaluator_for(host), preview })
    }

    fn scope(&self) -> HostScope {
        HostScope {
            revision: Revision(self.in_force.revision),
            is_excluded: match &self.own_policies {
                Some(own) => Box::new(own.excludes()),
                None => Box::new(|_| false),
            },
        }
    }
}

/// The id of the rule that has decided.
fn rule(evaluation: &Evaluation<'_>) -> Option<u32> {
    let stage = evaluation.decided_by()?;
    let step = stage.steps.last()?;
    let rule = step.rule.filter(|rule| rule.mismatch.is_none())?;
    Some(rule_id(step.policy, stage.stage.info().direction(), rule.index))
}
