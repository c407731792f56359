//! Reduces responses to the fields that scripts and older clients get.
//!
//! The evaluator's types also have fields for a terminal, which a client gets only if it asks for them with a flag.

use appliance_analysis::exposure::{
    Block, EndpointExposure, Exposure, FailsafePort, HostExposure, ListedNat, RuleExposure, Service,
};
use appliance_protocol::queries::exposure::ExposureStatus;
use appliance_protocol::queries::traffic::TrafficStatus;
use appliance_resources::blocks::list_age::ListAge;
use appliance_resources::host::state::{Gap, HostState};

/// Keeps the listed fields of each struct in `$values`. Any other field gets its default value, which the JSON omits.
macro_rules! keep_only {
    ($values:expr, $type:ident: $($field:ident)+) => {
        for value in $values {
            let all = std::mem::take(value);
            #[allow(clippy::needless_update, reason = "it resets the fields that the struct gets later")]
            let kept = $type { $($field: all.$field,)+ ..$type::default() };
            *value = kept;
        }
    };
}

/// An Exposure without the flag `view`. A new field of the evaluator stays out of it until it is listed here.
pub(super) fn exposure(mut status: ExposureStatus) -> ExposureStatus {
    keep_only!(&mut status.blocks, Block: name list entries host expires);
    keep_only!(&mut status.lists, ListAge: name changed every_seconds downloaded left_out problem);
    keep_only!(&mut status.hosts, HostExposure: name host_state expired_trial exposure answered problems open_interfaces
        ssh_ports nat_addresses relay addresses followed_names failsafe_change future_endpoint access remarks);

    for host in &mut status.hosts {
        keep_only!(host.host_state.iter_mut(), HostState: protection gaps trial policy_may_be_old drop_problems);
        keep_only!(host.host_state.iter_mut().flat_map(|state| &mut state.gaps), Gap: kind name message);
        reduce_rules_and_ports(&mut host.exposure);
    }
    status
}

fn reduce_rules_and_ports(exposure: &mut Exposure) {
    keep_only!([&mut *exposure], Exposure: endpoints failsafes cluster_ports has_cluster_access without_rule ignores_ipv6
        services protocols forwarding nat named_behind_nat other_firewalls tiers);
    keep_only!(&mut exposure.endpoints, EndpointExposure: name interface labels rules outgoing);
    keep_only!(&mut exposure.failsafes, FailsafePort: protocol port net interface is_absent opened_by drops);
    keep_only!(&mut exposure.nat, ListedNat: rule expires lacks_ipv6_forwarding);
    keep_only!(exposure.all_services(), Service: protocol port process addresses groups published_as redirected_to
        forwarded_at is_cluster_ip targets is_open is_open_by_gap audience open_on closes_on cannot_send);

    for endpoint in &mut exposure.endpoints {
        keep_only!(endpoint.rules.iter_mut().chain(&mut endpoint.outgoing), RuleExposure: policy number rule text is_hidden
            is_bypassed absent_interfaces comment command change usage forwards_to);
    }
}

/// Flows without the flag `advice`. Version 0.5.0 refuses a flow with that field.
pub(super) fn traffic(mut status: TrafficStatus) -> TrafficStatus {
    status.traffic.flows.iter_mut().for_each(|flow| flow.description.advice = None);
    status
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A status with the fields of a view, or without them.
    fn status(is_view: bool) -> Value {
        let with = |mut released: Value, view: Value| {
            if is_view {
                released.as_object_mut().unwrap().extend(view.as_object().unwrap().clone());
            }
            released
        };
        let drops = json!([{"text": "Docker drops it"}]);
        let parts = json!(appliance_resources::Message::from("run ").ctl("status"));

        let rule = with(
            json!({"number": 1, "command": "allow 80", "isHidden": true}),
            json!({"title": "80", "drops": drops}),
        );
        let host = json!({
            "name": "web1",
            "hostState": {"gaps": [with(json!({"message": "a gap"}), json!({"parts": parts}))]},
            "endpoints": [{"rules": [rule], "outgoing": [rule]}],
            "failsafes": [with(json!({"port": 22, "openedBy": "ssh", "drops": drops}), json!({"openedByTitle": "22"}))],
            "nat": [with(json!({"rule": "masquerade"}), json!({"drops": drops}))],
            "services": [{"port": 80, "process": "nginx"}],
        });
        json!({
            "revision": 7,
            "hosts": [with(host, json!({"alarms": [parts]}))],
            "blocks": [{"name": "spam", "entries": 2}],
            "moreBlocks": 0,
            "lists": [with(json!({"name": "spam", "problem": "it is old"}), json!({"problemParts": parts}))],
        })
    }

    #[test]
    fn script_gets_an_exposure_without_the_fields_of_a_view() {
        let [for_view, for_script] =
            [true, false].map(|is_view| serde_json::from_value::<ExposureStatus>(status(is_view)).unwrap());

        assert_ne!(json!(for_view), json!(for_script));
        assert_eq!(json!(exposure(for_view)), json!(for_script));
    }
}
