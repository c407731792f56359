//! Random scripts for ufw, iptables and nft. They name few addresses and ports, so that their rules overlap.

use appliance_tests::rng::Rng;

const IPV4: [&str; 7] = [
    "172.17.0.0/16",
    "172.17.5.0/24",
    "172.17.5.7",
    "172.17.0.2",
    "172.17.0.1",
    "198.51.100.0/24",
    "198.51.100.2",
];
const IPV6: [&str; 3] = ["fd98::/64", "fd98::2", "fd00::/8"];
const PORTS: [&str; 6] = ["22", "7001", "7002", "7003", "7001:7002", "22,7003"];

/// Each chain jumps only to later ones.
const CHAINS: [&str; 7] = ["INPUT", "INPUT", "OUTPUT", "FORWARD", "one", "two", "three"];
const BUILT_IN: usize = 4;

/// `iptables -D` cannot find these rules by their text. No probe uses their port.
const RATE_LIMIT: &str =
    "-I INPUT -p tcp --dport 7009 -m recent --name slow --update --seconds 9 --hitcount 4 -j DROP
-I INPUT -p tcp --dport 7009 -m recent --name slow --set\n";

/// Statements that `iptables-save` leaves out, or for which it refuses the table.
const NATIVE: [&str; 5] = ["", "counter", "ct state new", "meta mark set 1", "ip saddr != @filled-later"];

pub(super) fn ufw(rng: &mut Rng) -> String {
    let mut script = String::new();
    for (direction, policy) in
        [("incoming", "allow"), ("incoming", "reject"), ("outgoing", "deny"), ("routed", "allow")]
    {
        script += &maybe(rng, 20, &format!("ufw default {policy}"), &[direction]);
        script += "\n";
    }
    for _ in 0..2 + rng.below(8) {
        let action = rng.choose(&["allow", "allow", "allow", "deny", "reject"]);
        let on = |rng: &mut Rng, words| maybe(rng, 30, words, &["eth0", "eth1"]);
        let start = match rng.below(6) {
            0 => format!("route {action}{}{}", on(rng, "in on"), on(rng, "out on")),
            1 => format!("{action} out{}", on(rng, "on")),
            _ => format!("{}{action} in{}", if rng.percent(15) { "prepend " } else { "" }, on(rng, "on")),
        };
        let addresses = if rng.percent(75) { &IPV4[..] } else { &IPV6 };
        let [from, to] =
            [55, 20].map(|percent| if rng.percent(percent) { *rng.choose(addresses) } else { "any" });
        let port = maybe(rng, 75, "port", &PORTS);
        let protocol = maybe(rng, if port.contains([',', ':']) { 100 } else { 50 }, "proto", &["tcp", "udp"]);
        script += &format!(
            "ufw {start} from {from} to {to}{port}{protocol}{}\n",
            maybe(rng, 20, "comment", &["a", "b"])
        );
    }
    script + "ufw --force enable\n"
}

pub(super) fn iptables(rng: &mut Rng) -> String {
    let mut script = String::new();
    for (program, addresses) in [("iptables", &IPV4[..]), ("ip6tables", &IPV6)] {
        script += &format!("{program}-restore <<END\n");
        for (table, rules) in [("filter", 6 + rng.below(20)), ("mangle", rng.below(4))] {
            script += &format!("*{table}\n:one -\n:two -\n:three -\n");
            for (chain, drops) in [("INPUT", 75), ("OUTPUT", 20), ("FORWARD", 50)] {
                script += &format!(
                    "-P {chain} {}\n",
                    if table == "filter" && rng.percent(drops) { "DROP" } else { "ACCEPT" }
                );
                script +=
                    &format!("-A {chain} -m conntrack --ctstate ESTABLISHED,RELATED,UNTRACKED -j ACCEPT\n");
            }
            for _ in 0..rules {
                script += &rule(rng, table, addresses);
            }
            if table == "filter" && rng.percent(40) {
                script += RATE_LIMIT;
            }
            script += "COMMIT\n";
        }
        script += "END\n";
    }
    if rng.percent(30) {
        let target =
            rng.choose(&["DNAT --to-destination 198.51.100.2:7001", "DNAT --to-destination 172.17.0.1:7003"]);
        script +=
            &format!("iptables -t nat -A PREROUTING -i eth0 -d 172.17.0.1 -p tcp --dport 7002 -j {target}\n");
    }
    script
}

/// Rules of iptables, and rules of nft in the same chains.
pub(super) fn iptables_and_nft(rng: &mut Rng) -> String {
    let mut script = iptables(rng) + "nft -f - <<END\nadd set ip filter filled-later { type ipv4_addr; }\n";
    for _ in 0..1 + rng.below(5) {
        let position = rng.choose(&["add", "insert"]);
        let chain = rng.choose(&CHAINS);
        let sources = rng.choose(&["172.17.5.7, 172.17.0.2", "172.17.5.0/24, 198.51.100.2"]);
        let ports = rng.choose(&["tcp dport 7001", "udp dport { 7001, 7003 }", "tcp dport { 22, 7002 }"]);
        let native = rng.choose(&NATIVE);
        let verdict = rng.choose(&["accept", "accept", "drop"]);

        script += &format!(
            "{position} rule ip filter {chain} ip saddr {{ {sources} }} {ports} {native} {verdict}\n"
        );
    }

    if rng.percent(50) {
        script += "add chain ip filter own { type filter hook input priority 5; }\nadd rule ip filter own udp dport 7002 drop\n";
    }
    if rng.percent(50) {
        script += "table inet off { flags dormant; chain input { type filter hook input priority 0; policy drop; }; }\n";
    }

    // In a chain that iptables cannot print, nft does not translate `-m recent` either.
    script.replace(RATE_LIMIT, "") + "END\n"
}

fn rule(rng: &mut Rng, table: &str, addresses: &[&str]) -> String {
    let position = rng.below(CHAINS.len() as u64) as usize;
    let (chain, later) = (CHAINS[position], &CHAINS[(position + 1).max(BUILT_IN)..]);
    let mut rule =
        format!("-A {chain}{}{}", condition(rng, 45, "-s", addresses), condition(rng, 20, "-d", addresses));
    for (flag, _) in [("-i", "OUTPUT"), ("-o", "INPUT")].into_iter().filter(|(_, without)| *without != chain)
    {
        rule += &condition(rng, 20, flag, &["eth0", "eth1", "eth+", "lo"]);
    }
    if rng.percent(55) {
        rule += &format!(
            " -p {} -m multiport{}",
            rng.choose(&["tcp", "udp"]),
            condition(rng, 100, "--dports", &PORTS)
        );
    } else {
        rule += &condition(rng, 45, "-p", &["tcp", "udp", if addresses == IPV4 { "icmp" } else { "icmpv6" }]);
    }
    if !later.is_empty() && rng.percent(30) {
        return format!("{rule} {} {}\n", rng.choose(&["-j", "-j", "-g"]), rng.choose(later));
    }
    let rejection = if table == "filter" { "REJECT" } else { "DROP" };
    format!("{rule} -j {}\n", rng.choose(&["ACCEPT", "ACCEPT", "ACCEPT", "DROP", rejection, "RETURN"]))
}

fn condition(rng: &mut Rng, percent: u8, flag: &str, values: &[&str]) -> String {
    let negation = if rng.percent(20) { "! " } else { "" };
    maybe(rng, percent, &format!("{negation}{flag}"), values)
}

fn maybe(rng: &mut Rng, percent: u8, words: &str, values: &[&str]) -> String {
    if rng.percent(percent) { format!(" {words} {}", rng.choose(values)) } else { String::new() }
}
