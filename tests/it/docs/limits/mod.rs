//! The limits that users meet. One [`table`] gives the reference page, and the inputs just past each limit.

mod constants;
mod table;

use std::fmt::Write;

use appliance_tests::api::Api;
use appliance_tests::eventually::eventually;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;

use self::table::{Input, Limit, SECTIONS, Unit};

const ABOUT: &str = "\
# Limits

A request beyond a limit is refused before it changes anything. The message names the limit, the actual size and what to do. Objects that an
older version has stored beyond a limit can still be read, replaced and deleted.

The size of an object is that of its compact JSON, with defaults and metadata; 4 MiB are about 220,000 IPv4 networks. Server-side apply
stores each network once more for each manager. Until all members have
feature level 7, a write can have 1.5 MiB: after compression in a transaction, and otherwise before. Until they have level 10, it can have
16 MiB, and 5 MiB after compression.
";

/// The reference page.
pub(super) fn page() -> String {
    let mut page = ABOUT.to_owned();
    for (title, limits) in SECTIONS {
        write!(page, "\n## {title}\n\n| what | limit | beyond it |\n|---|---|---|\n")
            .expect("write to memory");
        for Limit { what, constant, unit, beyond, .. } in *limits {
            writeln!(page, "| {what} | {} | {beyond} |", shown(constants::value(constant), *unit))
                .expect("write to memory");
        }
    }
    page
}

fn shown(value: usize, unit: Unit) -> String {
    let units: &[(usize, &str)] = match unit {
        Unit::Count => &[(1, "")],
        Unit::Bytes => &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")],
        Unit::Mebibytes => &[(1, " MiB")],
        Unit::Seconds => &[(86_400, " days"), (60, " min"), (1, " s")],
    };
    let (size, name) =
        units.iter().find(|(size, _)| value.is_multiple_of(*size)).expect("the last unit fits");
    let digits = (value / size).to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    if (value / size, *name) == (1, " days") { "1 day".to_owned() } else { groups.join(",") + name }
}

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
