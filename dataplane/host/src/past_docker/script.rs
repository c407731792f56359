//! Calculates the input for `iptables-restore` that lets the connections of `--past-docker` pass Docker's FORWARD policy `DROP`. Our
//! nftables table marks their packets, and a jump in FORWARD sends marked packets to our chain in the table `filter`.
//!
//! Our jump is the last rule of FORWARD, so it overrules only the policy. Before Docker 28, that policy also closes the ports that a
//! container does not publish. So our chain accepts nothing that leaves at one of Docker's bridges.

use std::collections::BTreeSet;

use appliance_resources::nat::PAST_DOCKER_CHAIN;
use appliance_resources::network::docker::{MAIN_CHAIN, POLICY_CHAIN};

/// Docker's chain that drops the packets to each of its bridges. Our chain jumps to it, so that a new Docker network is closed even while
/// the node is stopped. Versions of Docker without this chain drop those packets before our jump.
const ISOLATION_CHAIN: &str = "DOCKER-ISOLATION-STAGE-2";

/// The chain for the administrator, whose rules can name any interface.
const USER_CHAIN: &str = "DOCKER-USER";

/// The output of `iptables -S`.
#[derive(Clone, Copy)]
pub(super) struct Listing<'a>(pub(super) &'a str);

impl<'a> Listing<'a> {
    pub(super) fn has_chain(self, name: &str) -> bool {
        self.0.lines().any(|line| line.strip_prefix("-N ") == Some(name))
    }

    /// The bridges in Docker's chains and in ours.
    pub(super) fn bridges(self) -> impl Iterator<Item = &'a str> {
        let names_bridges = |chain: &str| {
            chain == PAST_DOCKER_CHAIN || (chain.starts_with(MAIN_CHAIN) && chain != USER_CHAIN)
        };
        let rules = self.rules().filter(move |(chain, _)| names_bridges(chain));

        rules.filter_map(|(_, rule)| rule.split(' ').skip_while(|word| *word != "-o").nth(1))
    }

    /// The input for `iptables-restore --noflush`, or `None` if the table needs no change. Without a `mark`, the script removes our chain
    /// and our jump.
    pub(super) fn script(self, mark: Option<u32>, bridges: &BTreeSet<String>) -> Option<String> {
        let target = format!("-j {PAST_DOCKER_CHAIN}");
        let jumps = Vec::from_iter(self.rules_of(POLICY_CHAIN).filter(|rule| rule.ends_with(&target)));

        // The declaration creates the chain, or empties it.
        let mut lines = vec![format!(":{PAST_DOCKER_CHAIN} - [0:0]")];
        lines.extend(jumps.iter().map(|rule| format!("-D {POLICY_CHAIN} {rule}")));

        match mark {
            Some(mark) if self.has_policy_of_docker() => {
                let jump = format!("-m mark --mark {mark:#x}/{mark:#x} {target}");
                let rules = self.own_rules(bridges);
                let is_last = jumps.len() == 1 && self.rules_of(POLICY_CHAIN).last() == Some(&jump);
                let is_up_to_date = is_last && self.rules_of(PAST_DOCKER_CHAIN).eq(&rules);
                if is_up_to_date {
                    return None;
                }

                lines.extend(rules.iter().map(|rule| format!("-A {PAST_DOCKER_CHAIN} {rule}")));
                lines.push(format!("-A {POLICY_CHAIN} {jump}"));
            }
            // Our chain is not needed, so it is deleted if it exists.
            _ if self.has_chain(PAST_DOCKER_CHAIN) => lines.push(format!("-X {PAST_DOCKER_CHAIN}")),
            _ => return None,
        }
        Some(format!("*filter\n{}\nCOMMIT\n", lines.join("\n")))
    }

    fn has_policy_of_docker(self) -> bool {
        let policy = format!("-P {POLICY_CHAIN} DROP");

        self.has_chain(MAIN_CHAIN) && self.0.lines().any(|line| line == policy)
    }

    fn own_rules(self, bridges: &BTreeSet<String>) -> Vec<String> {
        let mut rules = Vec::from_iter(bridges.iter().map(|bridge| format!("-o {bridge} -j RETURN")));
        if self.has_chain(ISOLATION_CHAIN) {
            rules.push(format!("-j {ISOLATION_CHAIN}"));
        }

        rules.push("-j ACCEPT".to_owned());
        rules
    }

    fn rules_of(self, name: &str) -> impl Iterator<Item = &'a str> {
        self.rules().filter(move |(chain, _)| *chain == name).map(|(_, rule)| rule)
    }

    /// Each rule with its chain.
    fn rules(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.lines().filter_map(|line| line.strip_prefix("-A ")?.split_once(' '))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: &str = "-P FORWARD DROP\n-N DOCKER\n-N DOCKER-ISOLATION-STAGE-2\n-A FORWARD -j DOCKER-USER\n\
        -A DOCKER-USER -o eth0 -j DROP\n-A DOCKER-ISOLATION-STAGE-2 -o shop -j DROP\n";
    const OURS: &str = "-A APPLIANCE-FORWARD -o shop -j RETURN\n-A APPLIANCE-FORWARD -j DOCKER-ISOLATION-STAGE-2\n\
        -A APPLIANCE-FORWARD -j ACCEPT\n-A FORWARD -m mark --mark 0x10/0x10 -j APPLIANCE-FORWARD\n";
    const DELETE_JUMP: &str = "-D FORWARD -m mark --mark 0x10/0x10 -j APPLIANCE-FORWARD\n";
    const MARK: Option<u32> = Some(0x10);

    #[track_caller]
    fn check(text: &str, mark: Option<u32>, expected: Option<&str>) {
        let listing = Listing(text);
        let script = listing.script(mark, &listing.bridges().map(str::to_owned).collect());

        assert_eq!(
            script,
            expected.map(|lines| format!("*filter\n:APPLIANCE-FORWARD - [0:0]\n{lines}COMMIT\n"))
        );
    }

    fn complete() -> String {
        format!("{DOCKER}-N APPLIANCE-FORWARD\n{OURS}")
    }

    #[test]
    fn rules_are_added_once() {
        check(DOCKER, MARK, Some(OURS));
        check(&complete(), MARK, None);
    }

    #[test]
    fn jump_moves_behind_a_later_rule() {
        check(&(complete() + "-A FORWARD -i wg0 -j DROP\n"), MARK, Some(&[DELETE_JUMP, OURS].concat()));
    }

    #[test]
    fn rules_need_the_consent_and_the_policy_of_docker() {
        let removal = [DELETE_JUMP, "-X APPLIANCE-FORWARD\n"].concat();

        check(DOCKER, None, None);
        check("-P FORWARD DROP\n", MARK, None);
        check(&complete(), None, Some(&removal));
        check(&complete().replace("FORWARD DROP", "FORWARD ACCEPT"), MARK, Some(&removal));
    }
}
