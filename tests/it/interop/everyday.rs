//! A script for the newest release gets the same exit statuses and the same standard output from the current version.

use std::sync::LazyLock;

use appliance_tests::eventually::eventually_true;
use appliance_tests::prerequisites::{appliance, newest_release};
use regex_lite::Regex;

use super::installation::{Installation, PORT};

const SCRIPT: &str = include_str!("everyday.txt");

/// What differs between two runs of one version. All other numbers are compared.
const VARIABLE: &[&str] = &[
    // Times and durations.
    r"\d{4}-\d\d-\d\d(T[\d:.]+Z)?",
    r"\b(\d+[dhms] ?)+(ago|left)",
    r"(none in|the last|return in|--for) (\d+[dhms])+",
    // The client can repeat a denied packet.
    r"deny +\d+ |exactly \d+ packets, of which \d+|\d+ by end",
    // The node's own writes get revisions between those of the script.
    r#"([Rr]evision|resourceVersion)"?:? ?"?\d+"#,
    r"(?m)^\d+ +\d{4}-\S+Z",
    // The ids of objects, trials and tokens.
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    r"\bt-\w+",
    r"at1\.\S+",
];

#[test]
fn script_gets_the_exit_statuses_and_the_output_of_the_release() {
    let hosts = [
        Installation::start(&newest_release(), &newest_release()),
        Installation::start(&appliance(), &appliance()),
        Installation::start(&newest_release(), &appliance()),
    ];
    let mut differences = Vec::new();

    for line in SCRIPT.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        differences.extend(compare(&hosts, line));
    }

    for host in &hosts {
        assert!(!host.accepts(PORT));
        host.wait_output("drops", "8055/tcp");
    }
    differences.extend(compare(&hosts, "0 drops"));
    differences.extend(compare(&hosts, "0 flows --port 8055"));

    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn forward_keeps_its_last_use_after_an_upgrade() {
    let mut host = Installation::start(&newest_release(), &newest_release());
    host.succeeds("protect --ssh-port 22 --yes", "", "h1");
    host.succeeds("port-forward 8060/tcp --to :8055 --wait", "", "8060/tcp");
    eventually_true("the port to be forwarded", || host.accepts(8060));

    // The node saves the use of a rule under the name of its policy. No packet for the forward arrives after the upgrade.
    let has_last_use = |host: &Installation| {
        let report = host.ctl("report", "").out;
        report.lines().any(|row| row.contains("8060/tcp") && row.contains(" ago"))
    };
    eventually_true("the release to note the use", || has_last_use(&host));

    host.node.stop();
    host.forget_traffic();
    host.node.set_binary(&appliance());
    host.node.run();
    eventually_true("the current version to show the use", || has_last_use(&host));
}

/// Runs a line of the script on each host, and describes the first result that differs from that of the release on the first host.
fn compare(hosts: &[Installation; 3], line: &str) -> Option<String> {
    let (status, command) = line.split_once(' ').expect("an exit status and a command");
    let (arguments, input) = command.split_once(" < ").unwrap_or((command, ""));
    let outputs = hosts.each_ref().map(|host| host.ctl(arguments, &input.replace(" ; ", "\n")));

    let released = &outputs[0];
    assert!(released.code != 0 || !released.out.is_empty(), "`{arguments}` prints nothing to compare");

    let expected = stable(&released.out);
    let other =
        outputs.iter().find(|output| output.code.to_string() != status || stable(&output.out) != expected)?;
    Some(format!(
        "`{arguments}` should exit with {status}, and print:\n{expected}\nIt exits with {}, and prints:\n{}{}",
        other.code,
        stable(&other.out),
        other.err
    ))
}

/// The text without its variable fields, and without the padding of columns, which depends on them.
fn stable(text: &str) -> String {
    static FIELDS: LazyLock<Regex> = LazyLock::new(|| Regex::new(&VARIABLE.join("|")).expect("a pattern"));
    static PADDING: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(\S)  +").expect("a pattern"));

    PADDING.replace_all(&FIELDS.replace_all(text, "#"), "$1  ").into_owned()
}
