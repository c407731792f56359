//! A NatPolicy beside stored policies with the usual name of its derived policy.

use serde_json::json;

use super::*;

const NAME: &str = "appliance-nat-web";

fn protected_host() -> Update {
    set(&format!(
        "kind: HostEndpoint\nmetadata: {{name: h1, labels: {{{}: 'true'}}}}\nspec: {{node: h1, interfaceName: '*'}}",
        appliance_resources::protection::PROTECTED
    ))
}

fn forward() -> Update {
    let spec = json!({"selector": "all()", "portForward": {"port": 80, "toPort": 81}});
    let object =
        json!({"apiVersion": "appliance/v1", "kind": "NatPolicy", "metadata": {"name": "web"}, "spec": spec});

    Update::Set(Box::new(AnyResource::from_value(object, Unknown::Refuse).unwrap()))
}

fn namesake(kind: Kind) -> Update {
    set(&format!("kind: {kind}\nmetadata: {{name: {NAME}}}\nspec: {{ingress: [{{action: Deny}}]}}"))
}

#[test]
fn both_policies_apply_after_any_order_of_writes_and_deletions() {
    // Each bit of a sequence chooses the object that the next step writes or deletes.
    for sequence in 0..16 {
        let mut calculator = in_sync(vec![protected_host()]);
        let mut has_forward = false;
        let mut has_namesake = false;

        for step in 0..4 {
            if sequence & (1 << step) == 0 {
                has_forward = !has_forward;
                calculator.on_update(if has_forward { forward() } else { deleted(Kind::NatPolicy, "web") });
            } else {
                let kind = Kind::GlobalNetworkPolicy;
                has_namesake = !has_namesake;
                calculator.on_update(if has_namesake { namesake(kind) } else { deleted(kind, NAME) });
            }

            let structure = calculator.flush().expect("a result").structure;
            let mut found: Vec<String> = structure
                .rules()
                .map(|rules| {
                    format!(
                        "{} {:?}",
                        rules.key.name,
                        rules.rules(appliance_resources::PolicyType::Ingress)[0].action
                    )
                })
                .collect();
            found.sort();

            let expected = match (has_forward, has_namesake) {
                (false, false) => "",
                (true, false) => "appliance-nat-web Allow",
                (false, true) => "appliance-nat-web Deny",
                (true, true) => "appliance-nat-web Deny, appliance-nat-web..derived Allow",
            };
            assert_eq!(found.join(", "), expected, "step {step} of {sequence:04b}");
        }
    }
}

#[test]
fn staged_policy_replaces_only_a_stored_one() {
    let replaces = |other: Update| {
        let mut calculator =
            in_sync(vec![protected_host(), namesake(Kind::StagedGlobalNetworkPolicy), other]);
        let structure = calculator.flush().expect("a result").structure;

        structure.endpoints.values().any(|endpoint| !endpoint.replacing.is_empty())
    };

    assert!(replaces(namesake(Kind::GlobalNetworkPolicy)));
    assert!(!replaces(forward()));
}
