//! Warns if the policy of another table would drop the forwarded connections of a new rule, and says whether `--past-docker` helps.
//!
//! The usual case is Docker, whose FORWARD chain drops all packets that are not for its containers. The check predicts the drops twice: for
//! the new rules as they are, and for the same rules with `--past-docker`. If a drop disappears, the warning advises that flag.

use appliance_resources::command::{CommandWarning, WarningReason};
use appliance_resources::host::other_firewalls::ForeignDrop;
use appliance_resources::nat::Nat;
use appliance_resources::network::{ForeignDrops, HostNetwork};
use appliance_resources::rule::options::RuleOptions;
use appliance_resources::{AnyResource, Kind, ResourceKey, Rule, Selector};

use crate::fleet::{Fleet, Host};
use crate::plan::ObjectPlan;
use crate::source::{PlanError, in_force};

/// Upper limit for the rules of one command that are compared with a host.
const COMPARED_MAX: usize = 64;

/// The NAT and the ingress rules of some objects.
#[derive(Default)]
struct Forwarded {
    nat: Vec<Nat>,
    /// The rules of the policies with `applyOnForward`.
    rules: Vec<Rule>,
    /// The rules for the ports of the host. Their connections are forwarded if another program publishes the port.
    of_ports: Vec<Rule>,
}

/// Adds the warnings for one host. `keys` are those of the new NatPolicies, or of the policies of `allow`.
pub(crate) fn compare(
    keys: &[ResourceKey],
    fleet: &Fleet<'_>,
    host: &Host,
    network: &HostNetwork,
    plan: &mut ObjectPlan,
) -> Result<(), PlanError> {
    let new = Forwarded::of(keys.iter().filter_map(|key| plan.object(key)));

    if new.drops_in(network).is_empty() {
        return Ok(());
    }

    // Predict the drops in the network after the plan, and in the same network if the new rules had `--past-docker`.
    let after_plan = new.added_to(&of_host(fleet, host, plan)?.added_to(network));
    let with_flag = new.with_flag().added_to(&after_plan);
    let drops_with_flag = new.drops_in(&with_flag);

    let drops = new.drops_in(&after_plan);
    for (family, by) in drops.policies() {
        let which = if drops.is_partial(family, by) { "some of these" } else { "these" };
        let needs_past_docker = !drops_with_flag.policies().any(|policy| policy == (family, by));

        warning(by, &host.name, which, needs_past_docker).add_to(&mut plan.warnings);
    }
    Ok(())
}

fn warning(by: &ForeignDrop, host: &str, which: &str, needs_past_docker: bool) -> CommandWarning {
    let message = if needs_past_docker {
        format!(
            "Docker on {host} drops the forwarded packets that are not for its containers. To let these connections pass, repeat the \
             command with --past-docker. The node then keeps a rule for them at the end of Docker's FORWARD chain"
        )
    } else if by.is_policy_of_docker() {
        format!(
            "Docker on {host} drops {which} connections, because it has not published their port. Publish the port of the container, \
             and connect to that port of the host"
        )
    } else {
        format!(
            "{} on {host} drops {which} connections with the policy of {} {}. Allow them in that chain too",
            by.who(),
            by.table,
            by.chain
        )
    };
    CommandWarning { needs_past_docker, ..CommandWarning::new(WarningReason::OtherFirewall, message) }
}

/// The stored rules with `--past-docker` that a host keeps. They can cover the connections of a new rule.
fn of_host(fleet: &Fleet<'_>, host: &Host, plan: &ObjectPlan) -> Result<Forwarded, PlanError> {
    let selects = |text: &str| text.parse::<Selector>().is_ok_and(|selector| selector.matches(host.labels()));
    let applies = |object: &&AnyResource| match object {
        AnyResource::NatPolicy(nat) => nat.spec.past_docker && selects(&nat.spec.selector),
        AnyResource::GlobalNetworkPolicy(policy) => {
            object.rules().any(|rule| rule.options().past_docker) && selects(&policy.spec.selector)
        }
        _ => false,
    };
    let stays = |object: &&AnyResource| object.expiries().next().is_none() && !plan.decides(&object.key());

    let mut stored = in_force(fleet.source, Kind::NatPolicy, "")?;
    stored.extend(in_force(fleet.source, Kind::GlobalNetworkPolicy, "")?);
    Ok(Forwarded::of(stored.iter().filter(applies).filter(stays)))
}

impl Forwarded {
    fn of<'a>(objects: impl Iterator<Item = &'a AnyResource>) -> Forwarded {
        let mut all = Forwarded::default();
        for object in objects.take(COMPARED_MAX) {
            match object {
                AnyResource::NatPolicy(policy) => all.nat.extend(Nat::of(policy)),
                _ => {
                    let Some(spec) = object.policy() else { continue };
                    let rules = if spec.apply_on_forward { &mut all.rules } else { &mut all.of_ports };
                    rules.extend(spec.ingress.iter().cloned());
                }
            }
        }
        all
    }

    /// The same rules with `--past-docker`.
    fn with_flag(&self) -> Forwarded {
        let options = RuleOptions { past_docker: true, ..RuleOptions::default() };
        let with_flag = |rule: &Rule| Rule { metadata: options.metadata(), ..rule.clone() };

        Forwarded {
            nat: self.nat.iter().map(|nat| Nat { past_docker: true, ..nat.clone() }).collect(),
            rules: self.rules.iter().map(with_flag).collect(),
            of_ports: self.of_ports.iter().map(with_flag).collect(),
        }
    }

    /// The network as it is once the node lets those of these rules that have `--past-docker` pass Docker's chain.
    fn added_to(&self, network: &HostNetwork) -> HostNetwork {
        let mut network = network.clone();
        for policy in &mut network.forward_policies {
            policy.accepts_our_mark = policy.by.is_policy_of_docker();
        }
        network.with_consents(&self.nat, &Vec::from_iter(&self.rules)).with_published_consents(&self.of_ports)
    }

    /// The policies of other tables that drop the connections of these rules.
    fn drops_in<'a>(&self, network: &'a HostNetwork) -> ForeignDrops<'a> {
        let mut drops = ForeignDrops::default();
        self.nat.iter().for_each(|nat| drops.add(network.foreign_drops_of_nat(nat)));
        self.rules.iter().for_each(|rule| drops.add(network.foreign_drops_of_rule(rule)));
        self.of_ports.iter().for_each(|rule| drops.add(network.foreign_drops_of_published(rule)));
        drops
    }
}
