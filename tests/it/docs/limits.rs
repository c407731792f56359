//! Sends a node an input just past each documented limit.

use appliance_tests::api::Api;
use appliance_tests::eventually::eventually;
use appliance_tests::manual::limits::constants;
use appliance_tests::manual::limits::table::{Input, Limit, SECTIONS};
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use serde_json::json;

#[test]
fn input_just_past_each_limit_is_refused_with_the_limit_the_size_and_advice() {
    let lan = Lan::new();
    let mut node = Node::prepare(&lan.host(2), "h1", &["--no-enforce"]);
    node.set_wrapper(&["prlimit", "--data=536870912"]);
    node.run();
    let api = Api::new(node.socket());
    let status = || api.ask("GET", "/cluster/status", None).expect("the status").body;
    eventually("the feature level", || status()["featureLevel"].as_u64(), |level| *level >= Some(7));
    let stored = || node.ctl(&["history"]).success();
    let before = stored();
    for Limit { what, constant, beyond, past, .. } in SECTIONS.iter().flat_map(|(_, limits)| *limits) {
        let Some(past) = past else { continue };
        let limit = constants::value(constant);
        let message = match past(limit + 1) {
            Input::Ctl(arguments, input) => {
                node.ctl_with(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), &input).failure()
            }
            Input::Api(method, path, content_type, body) => {
                let answer = api.ask_with(method, path, &[("Content-Type", content_type)], Some(&body));
                answer.expect("an answer").body["message"].to_string()
            }
        };
        let numbers: Vec<usize> = message.split(|c: char| !c.is_ascii_digit()).flat_map(str::parse).collect();
        // A reader that stops at its limit does not know the size.
        let has_size = numbers.iter().any(|number| (limit + 1..limit + limit / 8 + 2).contains(number))
            || ["more than", "larger than", "deeper than"].iter().any(|words| message.contains(words));
        let is_complete = numbers.contains(&limit) && has_size && message.contains(beyond);
        assert!(is_complete, "{what}: {}", &message[..message.len().min(1_000)]);
    }
    assert_eq!(stored(), before);
    node.assert_running();
}

/// `ctl` sends the objects of an import back for the preview, so a command that the node accepts must not fail there.
#[test]
fn preview_can_be_larger_than_an_ordinary_request() {
    let lan = Lan::new();
    let mut node = Node::prepare(&lan.host(2), "h1", &["--no-enforce"]);
    node.run();
    let set = |number| {
        let metadata = json!({"name": format!("s{number}"), "annotations": {"a": "x".repeat(250_000)}});
        json!({"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkSet", "metadata": metadata})
    };
    let request = json!({"spec": {"objects": Vec::from_iter((0..36).map(set))}});

    for query in ["exposures", "impacts"] {
        let response = node.api().ask("POST", &format!("/apis/appliance/v1/{query}"), Some(&request));
        let response = response.expect("a response");
        assert_eq!(response.status, 201, "{query}: {}", response.body["message"]);
    }
}
