//! PolicyTest: connections that policy must allow or deny. A change of policy that breaks such a test is refused. This kind is not
//! from Calico.

use super::{
    Definition,
    definition::{AGE, APPLIANCE, Cell, KindInfo, NAME, Writers, always},
    kind,
};
use crate::{
    rule::{protocol::ProtocolName, verdict::Verdict},
    schema::{FieldType, Missing, Shape, object, string_enum},
    validate::{Checker, is_net, name},
};

/// Maximum number of cases in a test.
const CASES_MAX: usize = 500;

/// Maximum number of ports in a case, and of networks in its `from` or `to`.
const ITEMS_MAX: usize = 50;

kind! {
    /// Connections that policy must allow or deny. The API refuses a change of policy that breaks a test.
    PolicyTest {
        /// The connections, and what happens if they are not as expected.
        spec: PolicyTestSpec,
    }
}

impl Definition for PolicyTest {
    const INFO: KindInfo = KindInfo {
        name: "PolicyTest",
        plural: "policytests",
        group: &APPLIANCE,
        writers: Writers::Operators,
        kubectl_columns: &[
            always("Cases", Cell::Count("/spec/cases")),
            always("OnFailure", Cell::Value("/spec/onFailure")),
            AGE,
        ],
        ctl_columns: &[
            NAME,
            always("CASES", Cell::Count("/spec/cases")),
            always("ONFAILURE", Cell::Value("/spec/onFailure")),
        ],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        let cases = &self.spec.cases;
        if cases.is_empty() {
            checker.required("spec.cases", "the test must have a case");
        }
        checker.at_most("spec.cases", cases.len(), CASES_MAX, "move the others to a second test");
        for (index, case) in cases.iter().enumerate() {
            check_case(checker, &format!("spec.cases[{index}]"), case);
        }
    }
}

fn check_case(checker: &mut Checker, path: &str, case: &PolicyTestCase) {
    check_end(checker, &format!("{path}.from"), &case.from);
    check_end(checker, &format!("{path}.to"), &case.to);

    let ports = format!("{path}.ports");
    match case.protocol {
        ProtocolName::Icmp | ProtocolName::IcmpV6 if !case.ports.is_empty() => {
            checker.forbidden(&ports, format!("{} has no ports", case.protocol.as_str()));
        }
        ProtocolName::Icmp | ProtocolName::IcmpV6 => {}
        _ if case.ports.is_empty() => checker.required(&ports, "the case must name the ports of the server"),
        _ => checker.at_most(&ports, case.ports.len(), ITEMS_MAX, "move the others to a second case"),
    }
    if let Some(index) = case.ports.iter().position(|port| *port == 0) {
        checker.invalid(&format!("{ports}[{index}]"), 0, "must be a port from 1 to 65535");
    }
}

fn check_end(checker: &mut Checker, path: &str, end: &PolicyTestEnd) {
    let given = [!end.selector.is_empty(), !end.nets.is_empty(), !end.endpoint.is_empty()];
    if given.into_iter().filter(|is_given| *is_given).count() != 1 {
        checker.required(path, "exactly one of selector, nets and endpoint must be specified");
    }
    if !end.selector.is_empty() {
        checker.selector_without_global(
            &format!("{path}.selector"),
            &end.selector,
            "global() selects no endpoint",
        );
    }
    checker.at_most(&format!("{path}.nets"), end.nets.len(), ITEMS_MAX, "move the others to a second case");
    checker.unique_texts(&format!("{path}.nets"), &end.nets, is_net);
    checker.optional_text(&format!("{path}.endpoint"), &end.endpoint, name::endpoint);
}

object! {
    /// The connections, and what happens if they are not as expected.
    pub struct PolicyTestSpec {
        /// What happens to a change of policy after which a case fails that passed before: Refuse (the default) or Warn.
        "onFailure" => on_failure: OnFailure,
        /// The connections with the expected verdicts.
        "cases" => cases: Vec<PolicyTestCase>,
    }

    /// Connections from every client to every port of every server, which must all have the expected verdict.
    pub struct PolicyTestCase {
        /// The clients.
        "from" => from: PolicyTestEnd,
        /// The servers.
        "to" => to: PolicyTestEnd,
        /// TCP (the default), UDP, SCTP, UDPLite, ICMP or ICMPv6. The last two test ping.
        "protocol" => protocol: ProtocolName,
        /// The ports of the servers.
        "ports" => ports: Vec<u16>,
        /// Allow or Deny.
        "expect" => expect: Verdict,
    }

    /// One end of the connections. Exactly one field must be specified.
    #[derive(Eq)]
    pub struct PolicyTestEnd {
        /// All endpoints that this selector matches. At least one must exist.
        "selector" => selector: String,
        /// All addresses in these networks, for example 10.0.0.0/8.
        "nets" => nets: Vec<String>,
        /// The name of a HostEndpoint.
        "endpoint" => endpoint: String,
    }
}

string_enum! {
    /// What happens to a change of policy that breaks a test.
    #[derive(Default)]
    pub enum OnFailure {
        /// The change is refused.
        #[default]
        Refuse,
        /// The change is stored, and the answer has a warning.
        Warn,
    } or Default
}

impl FieldType for Verdict {
    const SHAPE: Shape = Shape::Enum(&["Allow", "Deny"]);
    const MISSING: Missing = Missing::Error;
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{AnyResource, Unknown};

    fn errors(case: &Value) -> String {
        let value = json!({"apiVersion": "appliance/v1", "kind": "PolicyTest", "metadata": {"name": "t"},
            "spec": {"cases": [case]}});
        match AnyResource::from_value(value, Unknown::Refuse) {
            Ok(test) => test.validate().map_or_else(|errors| errors.to_string(), |()| String::new()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn wrong_cases_name_the_field() {
        let valid = json!({"from": {"selector": "role == 'prometheus'"}, "to": {"nets": ["10.0.0.0/8"]}, "ports": [9100],
            "expect": "Allow"});
        assert_eq!(errors(&valid), "");
        for (field, value, expected) in [
            ("from", json!({}), "spec.cases[0].from: Required value: exactly one of"),
            ("from", json!({"selector": "all()", "endpoint": "a"}), "exactly one of"),
            ("from", json!({"selector": "role = 1"}), "spec.cases[0].from.selector"),
            ("to", json!({"nets": ["10.0.0.0/33"]}), "spec.cases[0].to.nets[0]"),
            ("ports", json!([]), "must name the ports"),
            ("ports", json!([0]), "spec.cases[0].ports[0]"),
            ("protocol", json!("ICMP"), "ICMP has no ports"),
            ("protocol", json!("GRE"), "spec.cases[0].protocol"),
            ("expect", json!("Pass"), "spec.cases[0].expect"),
            ("expect", Value::Null, "spec.cases[0].expect"),
        ] {
            let mut case = valid.clone();
            case[field] = value;
            let found = errors(&case);
            assert!(found.contains(expected), "{field}: {found}");
        }
    }
}
