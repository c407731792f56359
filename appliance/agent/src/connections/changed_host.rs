//! Decides whether a connection of this host would still reach its server after a change of the rules or of NAT.
//!
//! A connection is judged by its first packet. Previews and trials use this for the open connections and for the recorded flows.

use appliance_analysis::evaluator::{Evaluator, Host};
use appliance_analysis::traffic::{Decision, Outcome, PolicyState, StopCause};
use appliance_registry::expanded_change::States;
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::check::Check;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::packet::{Packet, TransportMessage};
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{AnyResource, ResourceKey};

/// This host before and after a change.
pub(crate) struct ChangedHost {
    states: States,
    before: Evaluator,
    after: Evaluator,
    /// Both networks include the NAT of their policy.
    pub(crate) network_before: HostNetwork,
    network_after: HostNetwork,
}

impl ChangedHost {
    pub(crate) fn new(states: &States, host: Host, network: &HostNetwork) -> ChangedHost {
        ChangedHost {
            states: states.clone(),
            network_before: states.before.with_own_nat(&host.name, network).into_owned(),
            network_after: states.after.with_own_nat(&host.name, network).into_owned(),
            before: states.before.evaluator_for(host.clone()),
            after: states.after.evaluator_for(host),
        }
    }

    pub(crate) fn allowed_before(&self, first: &Packet) -> bool {
        self.before.verdict(first) == Verdict::Allow
    }

    /// The decision that keeps the connection with this first packet from its server after the change. `None` if it still reaches the
    /// server.
    pub(crate) fn denial(&self, first: &Packet) -> Option<Decision> {
        if self.after.verdict(first) == Verdict::Deny {
            return Some(Decision::of(Outcome::Deny, &self.after.evaluate(first)));
        }

        let has_other_nat = self.after.loses_nat_of(&self.before, first) || self.gets_another_server(first);
        has_other_nat.then(|| Decision::by(Outcome::Deny, Check::NatEnds))
    }

    /// The part of the change that causes the denial of this packet.
    pub(crate) fn cause(&self, first: &Packet, changes_only_lists: bool) -> StopCause {
        let before = PolicyState { cluster: &self.states.before, host: &self.before };
        let after = PolicyState { cluster: &self.states.after, host: &self.after };
        StopCause::of(first, before, after, changes_only_lists)
    }

    /// Whether the change removes or alters a rule of this object that has `--past-docker`.
    pub(crate) fn loses_past_docker(&self, key: &ResourceKey) -> bool {
        let after = self.states.after.object(key);

        match self.states.before.object(key) {
            Some(AnyResource::NatPolicy(nat)) => {
                nat.spec.past_docker
                    && !matches!(after, Some(AnyResource::NatPolicy(kept)) if kept.spec == nat.spec)
            }
            Some(policy) => {
                let is_kept = |rule| after.is_some_and(|after| after.rules().any(|kept| kept == rule));
                policy.rules().any(|rule| rule.options().past_docker && !is_kept(rule))
            }
            None => false,
        }
    }

    /// Whether NAT leads an arriving packet to another server after the change. For example, a new forward takes a port from a local
    /// service.
    fn gets_another_server(&self, first: &Packet) -> bool {
        let Some(arriving) = first.path.interface(InterfaceSide::Arriving) else { return false };
        let Packet { protocol, source, destination, icmp, .. } = *first;
        let message =
            TransportMessage { protocol, source_port: source.port(), port: destination.port(), icmp };

        let target = |network: &HostNetwork| {
            network.receive(arriving, message, source.ip(), destination.ip()).packets.first()?.translated_to
        };
        !self.network_after.own_nat.is_empty() && target(&self.network_before) != target(&self.network_after)
    }
}
