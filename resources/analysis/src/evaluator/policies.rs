//! The policies and profiles of an endpoint, with prepared rules.

use std::sync::{Arc, OnceLock};

use appliance_resources::address::Ranges;
use appliance_resources::expiry::Time;
use appliance_resources::kinds::profile::DEFAULT_ALLOW_PROFILE;
use appliance_resources::packet::stage::{PolicyClass, Stage};
use appliance_resources::protection::is_tier_of_commands;
use appliance_resources::{Kind, PolicyType, ResourceKey, TierAction};

use super::members::Members;
use super::objects::Objects;
use super::rule::Rule;

/// The number of neighbouring policies that form a block. A packet skips a whole block if none of its rules is for the packet's port.
const POLICIES_IN_BLOCK: usize = 32;

/// The policies of a tier that apply to an endpoint in one stage.
pub(super) struct Tier {
    pub(super) name: Arc<str>,
    pub(super) default_action: TierAction,
    /// Whether only commands have policies here. These close only what they name.
    pub(super) is_of_commands: bool,
    pub(super) policies: Vec<Arc<Rules>>,
    /// The ports that the rules in each block of policies can match.
    ports: OnceLock<Vec<Ranges>>,
}

/// The rules of a policy or a profile.
pub(super) struct Rules {
    pub(super) key: ResourceKey,
    pub(super) order: Option<f64>,
    pub(super) ingress: Vec<Rule>,
    pub(super) egress: Vec<Rule>,
}

/// A profile that an endpoint names.
pub(super) enum Profile {
    Found(Rules),
    Missing(String),
}

impl Tier {
    pub(super) fn new(name: Arc<str>) -> Tier {
        Tier {
            name,
            default_action: TierAction::Pass,
            is_of_commands: true,
            policies: Vec::new(),
            ports: OnceLock::new(),
        }
    }

    /// Adds the next policy of a stage. `default_action` is that of the Tier object.
    pub(super) fn add(&mut self, policy: &Arc<Rules>, stage: Stage, default_action: TierAction) {
        // A policy of `allow --address` must not close forwarding for other packets, so it does not bring in the tier's default action.
        let keeps_forwarding_open =
            stage.info().policies == PolicyClass::Forward && policy.only_opens_addresses();
        if !keeps_forwarding_open {
            self.default_action = default_action;
            self.is_of_commands = is_tier_of_commands(&self.name);
        }
        self.policies.push(Arc::clone(policy));
    }

    /// The policies in their order. With a port, most of those that cannot match it are left out.
    pub(super) fn policies_for(&self, port: Option<u16>) -> impl Iterator<Item = &Arc<Rules>> {
        let ports_of = |block: &[Arc<Rules>]| {
            Ranges::new(
                block
                    .iter()
                    .flat_map(|policy| policy.ingress.iter().chain(&policy.egress))
                    .map(Rule::seen_ports),
            )
        };
        let blocks = self.policies.chunks(POLICIES_IN_BLOCK);
        let ports = self.ports.get_or_init(|| blocks.clone().map(ports_of).collect());

        blocks
            .zip(ports)
            .filter(move |(_, ports)| port.is_none_or(|port| ports.has(port)))
            .flat_map(|(block, _)| block)
    }
}

impl Rules {
    /// Prepares the rules of a policy or profile. The error is the key of an object that cannot be used.
    pub(super) fn new(
        key: &ResourceKey,
        ingress: &[appliance_resources::Rule],
        egress: &[appliance_resources::Rule],
        members: &Members,
        now: Option<Time>,
    ) -> Result<Rules, ResourceKey> {
        let prepare = |rules: &[appliance_resources::Rule]| -> Result<Vec<Rule>, ResourceKey> {
            // `collect` would leave room for four rules.
            let mut prepared = Vec::with_capacity(rules.len());
            for rule in rules {
                prepared.push(Rule::new(rule, key, members, now)?);
            }
            Ok(prepared)
        };
        Ok(Rules { key: key.clone(), order: None, ingress: prepare(ingress)?, egress: prepare(egress)? })
    }

    /// Whether it has only Allow rules for dialled addresses, as the policy of `allow --address` has.
    fn only_opens_addresses(&self) -> bool {
        let opens = |rule: &Rule| rule.is_before_nat && rule.action == appliance_resources::Action::Allow;

        !self.ingress.is_empty() && self.egress.is_empty() && self.ingress.iter().all(opens)
    }

    pub(super) fn of(&self, direction: PolicyType) -> &[Rule] {
        match direction {
            PolicyType::Ingress => &self.ingress,
            PolicyType::Egress => &self.egress,
        }
    }
}

impl Profile {
    /// Finds a profile. The one that allows everything always exists.
    pub(super) fn new(
        name: &str,
        objects: &Objects,
        members: &Members,
        now: Option<Time>,
    ) -> Result<Profile, ResourceKey> {
        let key = ResourceKey::global(Kind::Profile, name);
        let allow = [appliance_resources::Rule::new(appliance_resources::Action::Allow)];
        let rules = match objects.profile(name) {
            _ if name == DEFAULT_ALLOW_PROFILE => Rules::new(&key, &allow, &allow, members, now),
            Some(profile) => Rules::new(&key, &profile.spec.ingress, &profile.spec.egress, members, now),
            None => return Ok(Profile::Missing(name.to_owned())),
        };
        rules.map(Profile::Found)
    }
}
