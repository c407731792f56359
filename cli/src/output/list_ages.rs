//! The lines of `status` in a pipe that say when each list of addresses was changed and downloaded.

use appliance_resources::blocks::list_age::ListAge;
use appliance_resources::expiry::{EARLIEST, Time};

use crate::duration::humanize;

pub(super) fn lines(lists: &[ListAge], now: Time) -> Vec<String> {
    let mut lines = Vec::new();
    for list in lists {
        let title = if lines.is_empty() { "Lists:" } else { "" };
        lines.push(format!("{title:19}{}: {}", list.name, describe(list, now)));
        for note in &list.left_out {
            lines.push(format!("{:21}{note}", ""));
        }
        if let Some(problem) = &list.problem {
            lines.push(format!("{:21}Problem: {problem}", ""));
        }
    }
    lines
}

fn describe(list: &ListAge, now: Time) -> String {
    let mut facts = Vec::new();
    for (verb, time) in [("changed", &list.changed), ("downloaded", &list.downloaded)] {
        let Some(time) = time.as_ref().and_then(|time| time.parse::<Time>().ok()) else { continue };

        // A clock that is not set would give a wrong age.
        if now < EARLIEST.into() {
            facts.push(format!("{verb} at {time}"));
        } else {
            facts.push(format!("{verb} {} ago", humanize(now.0.saturating_sub(time.0).max(1) * 1_000)));
        }
    }
    if facts.is_empty() {
        facts.push("age unknown".to_owned());
    }
    if let Some(seconds) = list.every_seconds {
        facts.push(format!("refreshed every {}", humanize(seconds.saturating_mul(1_000))));
    }
    facts.join(", ")
}
