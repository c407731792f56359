//! The results of `test`, as text and in the XML format of JUnit.

use appliance_analysis::policy_tests::CaseReport;

use super::printable;

/// Each case that fails with its trace, and a summary.
pub(crate) fn text(cases: &[CaseReport]) -> String {
    let failures = failed(cases).map(|case| format!("FAIL {}", failure(case)));
    let summary =
        format!("{} passed, {} failed\n", cases.len() - failed(cases).count(), failed(cases).count());
    failures.chain([summary]).collect()
}

/// The lines about one case that fails.
fn failure(case: &CaseReport) -> String {
    format!("{}: {}", case.name(), case.explanation()).lines().map(|line| printable(line) + "\n").collect()
}

/// One suite for each PolicyTest.
pub(crate) fn junit(cases: &[CaseReport]) -> String {
    let mut lines = vec![r#"<?xml version="1.0" encoding="UTF-8"?>"#.to_owned(), "<testsuites>".to_owned()];
    for suite in cases.chunk_by(|one, next| one.test == next.test) {
        let (name, count, failures) = (escaped(&suite[0].test), suite.len(), failed(suite).count());
        lines.push(format!(r#"  <testsuite name="{name}" tests="{count}" failures="{failures}">"#));
        for case in suite {
            let trace: Vec<String> = case.trace.iter().map(|line| escaped(line)).collect();
            let failure =
                format!(r#"<failure message="{}">{}</failure>"#, escaped(&case.message), trace.join("\n"));
            let content = if case.passed { "" } else { &failure };
            lines.push(format!(
                r#"    <testcase classname="{name}" name="case {}">{content}</testcase>"#,
                case.case
            ));
        }
        lines.push("  </testsuite>".to_owned());
    }
    lines.join("\n") + "\n</testsuites>\n"
}

fn failed(cases: &[CaseReport]) -> impl Iterator<Item = &CaseReport> {
    cases.iter().filter(|case| !case.passed)
}

fn escaped(text: &str) -> String {
    printable(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
