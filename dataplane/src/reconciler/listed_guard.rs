//! Parses the NAT *guard* from nft's listing of our table. The guard is the chain that drops forwarded IPv4 packets which no NAT rule
//! needs. `kept_forwarding` learns from it which interfaces must forward, while the node has no policy from the store.
//!
//! The table can be that of an older release, so this relies only on the expressions of the rules.

use appliance_resources::packet::LOOPBACK;
use appliance_resources::rule::interface;

use crate::filtered_endpoints::{chain, lasting_lines};
use crate::rule_renderer::names::NAT_PREFIX;
use crate::rule_renderer::nat::FORWARD;
use crate::rule_renderer::samples::DENIED;

/// What the rules of the guard say about interfaces.
#[derive(Debug, Default)]
pub(super) struct ListedGuard {
    /// Two lists of interface patterns for each NAT rule: where its packets arrive, and where they leave. An empty list stands for all
    /// interfaces.
    ends: Vec<Vec<String>>,
    /// The interfaces from which the chain accepts every packet.
    unchecked: Vec<String>,
}

impl ListedGuard {
    /// Finds the guard in a listing. `None` unless its chain is attached to the forward hook and ends with a drop.
    pub(super) fn parse(listing: &str) -> Option<ListedGuard> {
        let mut lines = lasting_lines(listing).skip_while(|line| chain(line) != Some(FORWARD)).skip(1);
        let is_hooked = lines.next()?.contains("hook forward");
        let rules = Vec::from_iter(lines.map(without_comment).take_while(|rule| *rule != "}"));

        let last = rules.last()?;
        let drops = last.ends_with(" drop") || last.ends_with(&format!(" goto {DENIED}"));
        let drops_all_others = last.starts_with("counter ") && drops;
        if !is_hooked || !drops_all_others {
            return None;
        }

        let mut guard = ListedGuard::default();
        for rule in rules.iter().filter_map(|rule| rule.strip_suffix(" accept")) {
            guard.add_accepted(rule);
        }
        Some(guard)
    }

    /// Whether the packets or the replies of a NAT can arrive at this interface.
    pub(super) fn needs(&self, name: &str) -> bool {
        name != LOOPBACK && self.ends.iter().any(|patterns| interface::admits(patterns, Some(name)))
    }

    /// Whether the chain limits what this interface forwards.
    pub(super) fn checks(&self, name: &str) -> bool {
        self.unchecked.is_empty() || !interface::admits(&self.unchecked, Some(name))
    }

    /// Records the interfaces of one accepting rule. `matches` is the text of the rule before `accept`.
    fn add_accepted(&mut self, matches: &str) {
        let words = Vec::from_iter(matches.split(' '));
        let is_ipv6 = words.iter().any(|word| ["ipv6", "ip6"].contains(word));

        if let ["iifname", _] = words[..] {
            self.unchecked.extend(patterns(&words, "iifname"));
        } else if matches.contains(&format!("@{NAT_PREFIX}_targets4")) {
            // The route to the target of a forward can change at any time.
            self.ends.push(Vec::new());
        } else if matches.contains("ct state new") && !is_ipv6 {
            // A long list of interfaces is in a chain of its own, and so counts as all interfaces.
            self.ends.extend(["iifname", "oifname"].map(|key| patterns(&words, key)));
        }
    }
}

fn without_comment(line: &str) -> &str {
    line.split_once(" comment \"").map_or(line, |(rule, _)| rule).trim()
}

fn patterns(words: &[&str], key: &str) -> Vec<String> {
    let pairs = words.windows(2).filter(|pair| pair[0] == key);

    pairs.map(|pair| pair[1].trim_matches('"').to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASQUERADE: &str =
        r#"iifname "lan*" oifname "eth0" meta nfproto ipv4 ct state new accept comment "a""#;
    const DROP: &str = "counter packets 0 bytes 0 drop";

    /// The interfaces that may get the flag, or `None` if there is no guard.
    fn switched(rules: &[&str]) -> Option<String> {
        let hook = "type filter hook forward priority filter + 10; policy accept;";
        let listing =
            format!("table inet t {{\n\tchain {FORWARD} {{\n{hook}\n{}\n\t}}\n}}\n", rules.join("\n"));
        let guard = ListedGuard::parse(&listing)?;

        let mut names = vec!["lo", "eth0", "eth1", "lan0"];
        names.retain(|name| guard.needs(name) && guard.checks(name));
        Some(names.join(" "))
    }

    #[test]
    fn only_checked_interfaces_on_the_path_of_a_nat_forward() {
        let cases: [(&[&str], Option<&str>); 7] = [
            (&[MASQUERADE, DROP], Some("eth0 lan0")),
            (&[MASQUERADE, r#"iifname "eth0" accept"#, DROP], Some("lan0")),
            (&["ct status dnat ip daddr @nat_targets4 accept", DROP], Some("eth0 eth1 lan0")),
            (&[r#"oifname "eth0" ip6 saddr @n6 ct state new accept"#, DROP], Some("")),
            (&[MASQUERADE, "counter packets 0 bytes 0 meta mark set 0x1 goto denied"], Some("eth0 lan0")),
            (&[MASQUERADE, "ct state invalid counter packets 0 bytes 0 drop"], None),
            (&[], None),
        ];
        for (rules, expected) in cases {
            assert_eq!(switched(rules).as_deref(), expected, "{rules:?}");
        }
    }
}
