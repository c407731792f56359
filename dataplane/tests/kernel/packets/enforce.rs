//! Enforces the policy of a scenario as a node does: resources, calculation, rules, kernel.

use appliance_analysis::evaluator::Host;
use appliance_dataplane::Update;
use appliance_dataplane::nft::Ruleset;
use appliance_dataplane::policy::{Calculator, Desired};
use appliance_dataplane::rule_renderer::{PartSizes, RenderOptions, render};
use appliance_host::interfaces::{Interface, Interfaces};
use appliance_resources::AnyResource;

use super::host::{TestHost, Verdict};
use crate::recorded::Scenario;

/// Loads the rules of a scenario and sends its packets.
pub(crate) fn verdicts(host: &mut TestHost, scenario: &Scenario) -> Result<Vec<Verdict>, String> {
    verdicts_with(host, &ruleset(&scenario.host, &scenario.objects), scenario)
}

/// The same with other rules.
pub(super) fn verdicts_with(
    host: &mut TestHost,
    rules: &Ruleset,
    scenario: &Scenario,
) -> Result<Vec<Verdict>, String> {
    host.load(rules)?;
    let packets: Vec<_> = scenario.probes.iter().map(|probe| probe.packet.clone()).collect();
    Ok(host.send(&packets))
}

pub(super) fn ruleset(host: &Host, objects: &[AnyResource]) -> Ruleset {
    // Few objects have short lists, which would never be divided. Many have the usual parts, and a quarter of the others none.
    let parts = if objects.len() > 50 || objects.len().is_multiple_of(4) {
        PartSizes::USUAL
    } else {
        PartSizes::SMALLEST
    };
    with_parts(host, objects, parts)
}

pub(super) fn with_parts(host: &Host, objects: &[AnyResource], parts: PartSizes) -> Ruleset {
    let options = RenderOptions {
        always_open: host.always_open.clone(),
        // The rules have another form on a kernel that lacks one of these.
        samples: !objects.len().is_multiple_of(7),
        labels: !objects.len().is_multiple_of(5),
        parts,
        ..RenderOptions::default()
    };
    render(&desired(host, objects), &options)
}

pub(super) fn desired(host: &Host, objects: &[AnyResource]) -> Desired {
    let mut calculator = Calculator::new(&host.name);
    for object in objects {
        calculator.on_update(match object.ban() {
            Some(ban) => Update::Ban { name: object.meta().name.clone(), ban },
            None => Update::Set(Box::new(object.clone())),
        });
    }
    calculator.on_interfaces(&interfaces(host));
    calculator.on_in_sync();
    calculator.flush().expect("a result")
}

fn interfaces(host: &Host) -> Interfaces {
    let interface = |addresses: &Vec<_>| Interface {
        up: true,
        addresses: addresses.iter().copied().collect(),
        ..Interface::default()
    };
    host.interfaces.iter().map(|(name, addresses)| (name.clone(), interface(addresses))).collect()
}
