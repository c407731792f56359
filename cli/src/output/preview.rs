//! The preview of `protect` as plain text: what will close on a host, and how to keep it open. `facts::preview` has the content.

use appliance_analysis::exposure::HostExposure;
use appliance_resources::Message;

use super::fact_line::fact_line;
use super::printable;
use crate::facts::preview::{Keep, Preview};

/// `words` chooses the wording of each message: `Message::to_string` for scripts, or `Message::for_people` for standard error and the web
/// page.
pub(crate) fn render(host: &HostExposure, keep: Keep, words: fn(&Message) -> String) -> String {
    let Preview { facts, advice, problems } = Preview::of(host, keep);

    let problems = problems.into_iter().map(|problem| Message::from("Problem: ").then(problem));
    let lines = facts.into_iter().map(fact_line).chain(advice).chain(problems);
    let lines: String = lines.map(|line| format!("  {}\n", printable(&words(&line)))).collect();
    format!("{}:\n{lines}", printable(&host.name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn preview(is_observed: bool) -> String {
        let labels = json!({
            "appliance/protected": "true",
            "appliance/outgoing": "closed",
            "appliance/observe": is_observed.to_string(),
        });
        let host = json!({
            "name": "h1",
            "answered": true,
            "endpoints": [{"name": "protected-h1", "interface": "*", "labels": labels}],
            "failsafes": [{"protocol": 6, "port": 22, "net": "10.0.0.0/8", "interface": "wg0"}],
        });
        render(&serde_json::from_value(host).unwrap(), Keep::ByFlag, Message::to_string)
    }

    #[test]
    fn observed_host_has_no_limits() {
        let enforced = preview(false);
        let observed = preview(true);

        for limit in ["from 10.0.0.0/8", "on wg0", "closed, except DNS", "Also closed for"] {
            assert!(enforced.contains(limit), "{enforced}");
            assert!(!observed.contains(limit), "{observed}");
        }
        assert!(observed.contains("Only observed"), "{observed}");
    }
}
