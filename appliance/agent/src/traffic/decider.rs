//! Evaluates the recorded connections of this host, to find the rule that has allowed each.
//!
//! Conntrack does not say which rule has accepted a connection. So the [`Decider`] rebuilds the first packet, and evaluates it with the
//! policy that the kernel had then. It loads that policy only when a new flow needs it, and caches the decisions. For previews and trials,
//! it also evaluates flows with a change that is not stored.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use appliance_analysis::evaluator::{Changes, Evaluation, Evaluator, Host, KernelForwarding};
use appliance_analysis::tracer::PreparedPolicy;
use appliance_analysis::traffic::{Decision, Direction, Flow, Key as FlowKey, Outcome, StopCause};
use appliance_dataplane::connections::Connection;
use appliance_dataplane::traffic::{RuleNames, Sample, rule_id};
use appliance_registry::policy_cache::changes;
use appliance_registry::policy_cache::host_policy::{HostPolicy, HostScope};
use appliance_registry::policy_cache::prepared::{self, CachedPolicy};
use appliance_resources::host::drop_problem::{DropProblem, NamedConnections};
use appliance_resources::host::state::Gap;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::stage::HookPoint;
use appliance_resources::packet::{Packet, Path};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, Kind, NodeReportStatus, TrialState};
use appliance_storage::Revision;

use super::PendingChange;
use super::decisions::{Decided, SharedDecisions, TrialEffect};
use super::own_policies::OwnPolicies;
use super::paths::Paths;
use crate::connections::changed_host::ChangedHost;
use crate::connections::denied;
use crate::connections::local::{LocalConnections, protected_interfaces};
use crate::connections::messages::flow_key;

/// After this time without a new flow, the policy is released.
const POLICY_KEPT: Duration = Duration::from_secs(120);

/// Identifies the policy in the kernel.
#[derive(Clone, Default, PartialEq, Eq)]
struct InForce {
    revision: u64,
    trial: Option<String>,
    local_rules: Vec<Gap>,
}

/// Everything on which the decision for a connection depends, besides the policy and the network.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey {
    flow: FlowKey,
    /// The index of the interface at which the flow has arrived, if a sample has shown it.
    arrival: Option<u32>,
    is_translated: bool,
    /// A hash of the DNS names of its addresses, which can be many.
    names: u64,
}

pub(super) struct Decider {
    pub(super) local: LocalConnections,
    paths: Paths,
    in_force: InForce,
    /// The policies that need to be loaded for this host. `None` if all are needed.
    own_policies: Option<OwnPolicies>,
    /// Whether the host has endpoints or NAT.
    can_deny: bool,
    /// Whether the host has an observed endpoint or staged policies, so that flows also get the verdict of that future policy.
    has_preview: bool,
    /// The cache of decisions. A value is `None` for a flow inside of the host.
    known: BTreeMap<CacheKey, Option<Decided>>,
    known_max: usize,
    decisions: SharedDecisions,
    evaluators: Option<Evaluators>,
    /// The cached result of `predicted_problems`. `None` after a change of the policy or of the network.
    predicted: Option<Vec<DropProblem>>,
    /// The policy from which the evaluators were built. It outlives them, so that the registry decodes only the changes for the next
    /// revision.
    cached: Arc<CachedPolicy>,
    /// When the policy was last needed.
    used: Instant,
}

struct Evaluators {
    enforced: Evaluator,
    /// The policy after the end of observation and staging.
    preview: Option<Evaluator>,
}

/// This host without and with the open trial.
pub(super) struct UnderTrial {
    pub(super) host: ChangedHost,
    changes: Changes,
}

impl UnderTrial {
    /// The part of the trial that denies a first packet.
    pub(super) fn cause(&self, first: &Packet) -> StopCause {
        let changes_only_lists = self.changes.keys().all(|key| key.kind == Kind::GlobalNetworkSet);
        self.host.cause(first, changes_only_lists)
    }
}

impl InForce {
    fn of(report: &NodeReportStatus) -> InForce {
        let trial = report.trial.as_ref().filter(|trial| matches!(trial.state, TrialState::InForce));
        InForce {
            revision: report.revision,
            trial: trial.map(|trial| trial.name.clone()),
            local_rules: report.local_rules.clone(),
        }
    }
}

impl Decider {
    pub(super) fn new(local: LocalConnections, known_max: usize) -> io::Result<Decider> {
        Ok(Decider {
            paths: Paths::open(known_max)?,
            local,
            in_force: InForce::default(),
            own_policies: None,
            can_deny: false,
            has_preview: false,
            known: BTreeMap::new(),
            known_max,
            decisions: SharedDecisions::default(),
            evaluators: None,
            predicted: None,
            cached: Arc::default(),
            used: Instant::now(),
        })
    }

    /// Whether the policy in the kernel has changed since the last call of `follow`.
    pub(super) fn is_behind(&self) -> bool {
        self.in_force != InForce::of(&self.local.report.borrow())
    }

    /// Continues with the revision in the kernel if only policies and settings of other hosts have changed. The evaluators and the decisions
    /// then stay valid, so the recorder need not list the connections.
    pub(super) fn skip_changes_for_others(&mut self) {
        let Some(own) = &self.own_policies else { return };
        let (now, has_same_endpoints) = {
            let report = self.local.report.borrow();
            if report.revision <= self.in_force.revision {
                return;
            }
            (InForce::of(&report), own.is_current(&report))
        };

        let has_same_additions =
            now.trial == self.in_force.trial && now.local_rules == self.in_force.local_rules;
        let revisions = Revision(self.in_force.revision)..=Revision(now.revision);
        if has_same_endpoints
            && has_same_additions
            && own.are_for_others(self.local.registry.reader(), revisions, &self.local.node_name)
        {
            self.in_force = now;
        }
    }

    /// Whether the decider has followed any policy yet.
    pub(super) fn has_policy(&self) -> bool {
        self.in_force.revision > 0
    }

    /// Continues with the policy that the kernel has now.
    pub(super) fn follow(&mut self, names: &RuleNames) {
        let has_expired = self.evaluators.is_some()
            && !self.cached.policy.is_at(prepared::now(self.local.registry.reader()));
        if self.is_behind() || has_expired {
            let restores = self.local.registry.reader().restores();
            let report = self.local.report.borrow();
            self.in_force = InForce::of(&report);
            self.evaluators = None;

            // A trial and the end of an observation give an endpoint other labels, so that any policy can select it.
            let needs_all_policies = self.in_force.trial.is_some() || names.has_preview();
            self.own_policies =
                if needs_all_policies { None } else { Some(OwnPolicies::of(&report, names, restores)) };
            self.can_deny = names.has_rules();
            self.has_preview = names.has_preview();
            self.known.clear();
            self.predicted = None;
        }

        if self.used.elapsed() > POLICY_KEPT {
            self.evaluators = None;
            self.cached = Arc::default();
        }
        self.decisions.release_unused();
    }

    /// Continues with the network that the host has now.
    pub(super) fn follow_network(&mut self) -> Arc<HostNetwork> {
        if let Some(earlier) = self.paths.refresh() {
            self.known.clear();
            self.predicted = None;
            // The evaluators are dropped only if a fact that they were built from has changed.
            let (earlier, now) = (earlier.summary(), self.paths.network.summary());
            if earlier.links().ne(now.links())
                || earlier.found_bridges() != now.found_bridges()
                || earlier.resolvers != now.resolvers
                || KernelForwarding::of(&earlier) != KernelForwarding::of(&now)
            {
                self.evaluators = None;
            }
        }
        Arc::clone(&self.paths.network)
    }

    /// Notes the interface of a sample, and decides about it unless the kernel has denied it.
    pub(super) fn see(&mut self, sample: &Sample) -> Option<Decided> {
        self.paths.note_arrival(sample);
        let mut connection = Connection::of_flow(&sample.flow);
        match sample.hook {
            _ if sample.denied_by.is_some() => return None,
            // The next listing of the connections has both destinations.
            HookPoint::Forward if sample.is_translated => return None,
            HookPoint::Prerouting => self.paths.translate(&mut connection, &self.paths.network),
            _ => {}
        }
        self.decide(&connection)
    }

    /// Whether the policy allows a denied flow now, at the interface where it was denied.
    pub(super) fn allows_now(&mut self, flow: &Flow) -> bool {
        let mut packets = self.first_packets(flow, &Arc::clone(&self.paths.network));

        // Without an address of the client, no interface is more probable than another, so all of them must allow the flow.
        if !flow.key.source.is_unspecified() {
            packets.truncate(1);
        }

        // The verdict for the other direction says nothing about a packet that has arrived with an address of this host.
        let is_outgoing = flow.direction == Direction::Outgoing;
        packets.retain(|packet| packet.path.begins_here() == is_outgoing);

        let is_allowed = |Decided { decision, .. }: Decided| {
            decision.verdict == Outcome::Allow && !decision.is(Check::PolicyUnknown)
        };
        !packets.is_empty() && packets.chunks(1).all(|packet| self.evaluate(packet).is_some_and(is_allowed))
    }

    /// The flows that the stored policy allows, and that a change denies. Each gets the decision after the change.
    pub(super) fn denied_after(
        &mut self,
        change: &PendingChange,
        flows: Vec<Flow>,
    ) -> Result<Vec<Flow>, String> {
        if flows.is_empty() {
            return Ok(flows);
        }
        let registry = &self.local.registry;
        let changes = match change {
            PendingChange::Objects { objects, delete } => changes::of_request(objects, delete),
            PendingChange::Trial(name) => registry.trial_changes(name),
        };
        let host = self.changed_host(changes.map_err(|error| error.to_string())?)?;

        let mut denied = Vec::new();
        for flow in flows {
            let packets = self.first_packets(&flow, &host.network_before);
            if let Some(packet) = packets.iter().find(|packet| host.allowed_before(packet))
                && let Some(decision) = host.denial(packet)
            {
                denied.push(Flow { decision, ..flow });
            }
        }
        Ok(denied)
    }

    /// What the open trial does to each flow.
    pub(super) fn trial_effects(&mut self, flows: &[Flow]) -> Result<Vec<TrialEffect>, String> {
        let trial = self.under_trial()?;
        let host = &trial.host;
        let ends_past_docker = trial.changes.keys().any(|key| host.loses_past_docker(key));

        let effect = |flow| {
            let packets = self.first_packets(flow, &host.network_before);
            match packets.iter().find(|packet| host.allowed_before(packet)) {
                Some(packet) if host.denial(packet).is_some() => TrialEffect::Stops(trial.cause(packet)),
                Some(Packet { path: Path::Through { .. }, .. }) if ends_past_docker => {
                    TrialEffect::PassesOwnTable
                }
                None if !packets.is_empty() => TrialEffect::DeniedAnyway,
                _ => TrialEffect::Passes,
            }
        };
        Ok(flows.iter().map(effect).collect())
    }

    pub(super) fn under_trial(&mut self) -> Result<UnderTrial, String> {
        let changes = self.local.registry.open_trial_changes().map_err(|error| error.to_string())?;
        Ok(UnderTrial { host: self.changed_host(changes.clone())?, changes })
    }

    fn changed_host(&mut self, changes: Changes) -> Result<ChangedHost, String> {
        self.follow_network();
        let change = self.local.registry.expand(changes).map_err(|error| error.to_string())?;

        // The policy is not kept: most hosts need all of it only for this answer.
        let stored = self.local.registry.temporary_policy().map_err(|error| error.to_string())?;
        Ok(ChangedHost::new(&change.states(&stored.policy), self.host(&change.changes), &self.paths.network))
    }

    /// The possible first packets of a recorded flow, the most probable one first. They are translated by the DNAT rules of `network`.
    fn first_packets(&mut self, flow: &Flow, network: &HostNetwork) -> Vec<Packet> {
        let FlowKey { source, destination, protocol, port } = flow.key;
        let mut connection = Connection::to_port(source, destination, protocol, port);
        if flow.direction != Direction::Outgoing {
            self.paths.translate(&mut connection, network);
        }
        let mut packets = self.named_packets(&connection);

        // The kernel copies a broadcast: the sender receives it too, and a bridge forwards it to its other ports.
        if self.paths.network.is_group(destination) {
            for packet in &mut packets {
                packet.path = match (&packet.path, flow.direction) {
                    (Path::Out { to }, Direction::Incoming) => Path::In { from: to.clone() },
                    (Path::In { from }, Direction::Forwarded) => {
                        Path::Through { from: from.clone(), to: from.clone() }
                    }
                    _ => continue,
                };
            }
        }
        packets
    }

    /// The possible first packets of a connection, with the DNS names of their addresses.
    pub(super) fn named_packets(&mut self, connection: &Connection) -> Vec<Packet> {
        let mut packets = self.paths.first_packets(connection);
        self.local.dns.add_to(&mut packets);
        packets
    }

    /// Decides about a connection that has passed. `None` for one inside of the host, or without a route.
    pub(super) fn decide(&mut self, connection: &Connection) -> Option<Decided> {
        let mut names = DefaultHasher::new();
        self.local.dns.of(connection.client.ip(), connection.final_server.ip()).hash(&mut names);
        let key = CacheKey {
            names: names.finish(),
            flow: flow_key(connection),
            arrival: self.paths.arrival(connection),
            is_translated: connection.final_server != connection.server,
        };

        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        if self.known.len() >= self.known_max {
            self.known.clear();
        }

        let packets = self.named_packets(connection);
        let decided = self.evaluate(&packets);
        self.known.insert(key, decided.clone());
        decided
    }

    /// Decides about a connection from its possible first packets. The first one that the policy allows counts.
    fn evaluate(&mut self, packets: &[Packet]) -> Option<Decided> {
        let first = packets.first()?;
        if first.path == Path::Loopback {
            return None;
        }

        let direction = denied::direction(first, &self.paths.network);
        self.load_if_needed();
        let Some(Evaluators { enforced, preview }) = &self.evaluators else {
            let decision = Decision::by(
                Outcome::Allow,
                if self.can_deny { Check::PolicyUnknown } else { Check::NoPolicy },
            );
            return Some(Decided { direction, decision: self.decisions.share(decision), rule: None });
        };

        let packet =
            packets.iter().find(|packet| enforced.verdict(packet) == Verdict::Allow).unwrap_or(first);

        // `now` is the result of the enforced policy, and `later` that of the preview. The preview names the decision if only it denies the
        // packet, or if the packet passes because the endpoint is only observed.
        let now = enforced.evaluate(packet);
        let later = preview.as_ref().map(|preview| preview.evaluate(packet));
        let decision = match (Decision::of(Outcome::Allow, &now), later) {
            _ if now.verdict == Verdict::Deny => Decision::of(Outcome::Deny, &now),
            (_, Some(later)) if later.verdict == Verdict::Deny => Decision::of(Outcome::WouldDeny, &later),
            (decision, Some(later)) if decision.is(Check::Observed) => Decision::of(Outcome::Allow, &later),
            (decision, _) => decision,
        };
        let rule = deciding_rule(&now);
        Some(Decided { direction, decision: self.decisions.share(decision), rule })
    }

    /// Whether any rule applies to this host.
    pub(super) fn has_rules(&self) -> bool {
        self.can_deny
    }

    /// The evaluator for the policy in the kernel. `None` without any rule, and if the policy cannot be read.
    pub(super) fn enforced(&mut self) -> Option<&Evaluator> {
        self.load_if_needed();
        Some(&self.evaluators.as_ref()?.enforced)
    }

    /// The rule of ours that allows a packet, as the set of connections that it names.
    pub(super) fn named_connections(&mut self, first: &Packet) -> Option<NamedConnections> {
        self.enforced()?.named_connections(first)
    }

    /// Like `named_connections`, for a packet that another program has dropped. It is also `None` for a stranger at a failsafe port that
    /// admits all addresses, because the user has not asked for that client.
    pub(super) fn wanted_connections(&mut self, first: &Packet) -> Option<NamedConnections> {
        let evaluator = self.enforced()?;
        evaluator.named_connections(first).filter(|named| !evaluator.is_uninvited(first, named))
    }

    /// The rules that the forward chain of another table stops. `None` if the policy cannot be read.
    pub(super) fn predicted_problems(&mut self) -> Option<&[DropProblem]> {
        if !self.can_deny || self.follow_network().forward_policies.is_empty() {
            return Some(&[]);
        }

        if self.predicted.is_none() {
            let network = Arc::clone(&self.paths.network);
            self.predicted =
                self.with_policy(|policy, host, _| policy.predicted_problems(&host.name, &network)).ok();
        }
        self.predicted.as_deref()
    }

    fn load_if_needed(&mut self) {
        self.used = Instant::now();
        if !self.can_deny || self.evaluators.is_some() {
            return;
        }

        let has_preview = self.has_preview;
        let loaded = self.with_policy(|policy, host, staged| Evaluators {
            preview: has_preview.then(|| policy.as_if_enforced(staged).evaluator_for(host.clone())),
            enforced: policy.evaluator_for(host),
        });
        self.evaluators = loaded.inspect_err(|error| tracing::debug!("cannot read the policy: {error}")).ok();
    }

    /// Calls `work` with the policy in the kernel, this host, and the staged policies.
    fn with_policy<T>(
        &mut self,
        work: impl FnOnce(&PreparedPolicy, Host, &[AnyResource]) -> T,
    ) -> Result<T, String> {
        self.used = Instant::now();

        let mut changes = match &self.in_force.trial {
            Some(name) => self.local.registry.trial_changes(name).map_err(|error| error.to_string())?,
            None => Changes::new(),
        };
        changes.extend(self.local.registry.local_rules().changes());

        let HostPolicy { prepared, staged } =
            self.local.registry.host_policy(self.scope(&changes)).map_err(|error| error.to_string())?;
        self.cached = prepared;

        let host = self.host(&changes);
        let tried = (!changes.is_empty()).then(|| self.cached.policy.with_changes(changes));
        let policy = tried.as_ref().unwrap_or(&self.cached.policy);
        Ok(work(policy, host, &staged))
    }

    fn host(&self, changes: &Changes) -> Host {
        let mut host = Host {
            name: self.local.node_name.clone(),
            interfaces: self.paths.network.addresses(),
            links: self.paths.network.to_links(),
            found_bridges: self.paths.network.found_bridges(),
            protected: protected_interfaces(&self.local.report.borrow(), changes),
            always_open: self.local.always_open.borrow().clone(),
            forwarding: KernelForwarding::for_open_connections(&self.paths.network),
        };
        host.always_open.resolvers.clone_from(&self.paths.network.resolvers);
        host
    }

    /// The part of the stored policy that the decider loads: the revision in the kernel, without the policies that this host does not need.
    /// `changes` are added to it afterwards.
    fn scope(&self, changes: &Changes) -> HostScope {
        HostScope {
            node: self.local.node_name.clone(),
            needs_all_endpoints: self.own_policies.is_none()
                || changes.values().flatten().any(|object| object.block().is_none()),
            revision: Revision(self.in_force.revision),
            is_excluded: match &self.own_policies {
                Some(own) => Box::new(own.excludes()),
                None => Box::new(|_| false),
            },
        }
    }
}

/// The id of the rule that has decided.
fn deciding_rule(evaluation: &Evaluation<'_>) -> Option<u32> {
    let stage = evaluation.decided_by()?;
    let step = stage.steps.last()?;
    let rule = step.rule.filter(|rule| rule.mismatch.is_none())?;
    Some(rule_id(step.policy, stage.stage.info().direction(), rule.index))
}
