//! Turns the XML file of a firewalld zone into a script for nft, which the reader for nftables then reads. For example,
//! `<port port="80" protocol="tcp"/>` becomes a rule with `tcp dport 80 accept`.
//!
//! The order within a zone is: negative priorities, denials, permissions, positive priorities, ICMP, and the target.

use std::collections::BTreeMap;
use std::path::PathBuf;

use appliance_resources::compact::CompactSort;
use roxmltree::{Document, Node};

use super::system::{Input, System};
use crate::model::firewall::{Firewall, Origin};

/// Upper limit for the services that one service includes, directly or not.
const SERVICES_MAX: usize = 64;

/// Upper limit for the levels of elements. The parser needs stack for each.
const LEVELS_MAX: usize = 32;

/// The base chains, from which the packets go to the chains of a zone.
const FRAME: &str = "add table inet zones
    add chain inet zones input { type filter hook input priority 10; policy drop; ct state established accept; ct status dnat accept; }
    add chain inet zones forward { type filter hook forward priority 10; policy drop; ct state established accept; ct status dnat accept; }
    add chain inet zones prerouting { type nat hook prerouting priority -90; }
    add chain inet zones postrouting { type nat hook postrouting priority 110; }";

const HOOKS: [&str; 4] = ["input", "forward", "prerouting", "postrouting"];

/// Writes the lines of one zone into the script.
struct Zone<'a> {
    system: &'a dyn System,
    input: &'a Input,
    /// The beginning of the names of its chains.
    name: &'static str,
    script: &'a mut Vec<Origin>,
    /// The rules with their priority, and whether they allow.
    rules: Vec<(i32, bool, Origin)>,
    /// The position of each line in the file.
    line_starts: Vec<usize>,
}

/// Why a zone is in the script.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// The user has named its file.
    Named,
    /// It is firewalld's default zone, and gets all packets that the named zone does not get.
    Default,
}

/// The script for a zone. If the zone is only for some clients, the script also has the default zone for the others.
pub(super) fn script(
    system: &dyn System,
    input: &Input,
    firewall: &mut Firewall,
) -> Result<Vec<Origin>, String> {
    let mut script: Vec<Origin> = Input::new("firewalld", FRAME).lines().collect();
    let mut note = "Only this zone is read, and counts for all interfaces".to_owned();
    let mut services = service_names(input);
    let is_bound = Zone::new(system, input, "named", &mut script).add(Role::Named)?;
    if is_bound {
        let settings = Input::find(
            system,
            &[input.beside("../firewalld.conf"), "/etc/firewalld/firewalld.conf".into()],
        )?;
        let name = settings.as_ref().and_then(|settings| settings.setting("DefaultZone")).unwrap_or("public");
        let default = find(system, input, "zones", name)?;
        Zone::new(system, &default, "other", &mut script).add(Role::Default)?;
        services.extend(service_names(&default));
        note = format!(
            "Only this zone is read, and for other clients the default zone {}",
            default.path.display()
        );
    }

    firewall.service_names = names_by_port(system, input, &services);
    firewall.notes.insert(format!("{note}. Without -f, the import also has the other zones, policies, helpers and runtime rules of firewalld."));
    Ok(script)
}

/// Asks firewalld for the services in use, whose names become the comments of the live rules. The kernel has only their ports. If firewalld
/// does not respond, the rules get no names.
pub(super) fn name_live_ports(system: &dyn System, live: &mut Firewall) {
    if !live.has_chain("filter_INPUT") {
        return;
    }
    let Ok(zones) = system.run("firewall-cmd", &["--list-all-zones"], "") else { return };

    let mut services = Vec::new();
    let mut is_in_use = false;
    for line in zones.lines() {
        if !line.starts_with(char::is_whitespace) {
            is_in_use = live.has_chain(&format!("filter_IN_{}", line.split(' ').next().unwrap_or_default()));
        } else if is_in_use && let Some(names) = line.trim().strip_prefix("services:") {
            services.extend(names.split_whitespace().map(str::to_owned));
        } else if is_in_use && let Some((_, rest)) = line.split_once("service name=\"") {
            services.extend(rest.split('"').next().map(str::to_owned));
        }
    }
    live.service_names = names_by_port(system, &Input::new("/etc/firewalld/zones/any", ""), &services);
}

fn service_names(zone: &Input) -> Vec<String> {
    let Ok(document) = parse(zone, "zone") else { return Vec::new() };
    let services = document.descendants().filter(|node| node.has_tag_name("service"));

    services.filter_map(|node| node.attribute("name")).map(str::to_owned).collect()
}

/// The first of these services that has each port, by a text such as `9090/tcp`.
fn names_by_port(system: &dyn System, zone: &Input, services: &[String]) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    for service in services {
        for alternative in matches_of_service(system, zone, service).unwrap_or_default() {
            if let [.., protocol, "dport", port] = Vec::from_iter(alternative.split(' '))[..] {
                names.entry(format!("{port}/{protocol}")).or_insert_with(|| service.clone());
            }
        }
    }
    names
}

impl<'a> Zone<'a> {
    fn new(
        system: &'a dyn System,
        input: &'a Input,
        name: &'static str,
        script: &'a mut Vec<Origin>,
    ) -> Zone<'a> {
        let line_starts =
            [0].into_iter().chain(input.text.match_indices('\n').map(|(position, _)| position + 1)).collect();
        Zone { system, input, name, script, rules: Vec::new(), line_starts }
    }

    /// Adds the chains and rules of the zone. Returns whether it is bound to interfaces or sources, and so is only for some clients.
    fn add(mut self, role: Role) -> Result<bool, String> {
        let document = parse(self.input, "zone")?;
        let zone = document.root_element();
        for hook in HOOKS {
            self.push(zone, format!("add chain inet zones {}_{hook}", self.name));
        }

        let mut is_bound = false;
        for node in zone.children().filter(Node::is_element) {
            let result = match node.tag_name().name() {
                "short" | "description" | "forward" | "icmp-block-inversion" => Ok(()),
                "interface" | "source" => {
                    is_bound = true;
                    self.bind(node)
                }
                "rule" => self.rich_rule(node),
                _ => self.element(node, "", 0, "accept"),
            };
            result.map_err(|why| format!("{}: <{}>: {why}", self.place(node), node.tag_name().name()))?;
        }

        self.end(zone)?;
        self.rules.compact_sort_by_key(|(priority, allows, _)| (*priority, *allows));
        self.script.extend(self.rules.drain(..).map(|(_, _, line)| line));
        if role == Role::Default || !is_bound {
            self.dispatch(zone, "", "");
        }
        Ok(is_bound)
    }

    /// Sends the packets of an `<interface>` or a `<source>` to this zone.
    fn bind(&mut self, node: Node<'_, '_>) -> Result<(), String> {
        let (from, to) = if node.has_tag_name("interface") {
            let name = attribute(node, "name")?.replace('+', "*");
            (format!("iifname \"{name}\""), format!("oifname \"{name}\""))
        } else {
            (self.address(node, "saddr")?, self.address(node, "daddr")?)
        };
        self.dispatch(node, &from, &to);
        if has_sibling(node, "forward") {
            self.rule(node, "forward", 0, format!("{to} accept"));
        }
        Ok(())
    }

    /// Adds the jumps from the base chains to this zone. `from` matches the packets from the zone, and `to` those that go to it.
    fn dispatch(&mut self, node: Node<'_, '_>, from: &str, to: &str) {
        for hook in HOOKS {
            let matches = if hook == "postrouting" { to } else { from };
            self.push(node, format!("add rule inet zones {hook} {matches} goto {}_{hook}", self.name));
        }
    }

    /// Adds the last rules, which carry out the zone's target.
    fn end(&mut self, zone: Node<'_, '_>) -> Result<(), String> {
        let is_inverted = zone.children().any(|node| node.has_tag_name("icmp-block-inversion"));
        let (icmp, rest) = match zone.attribute("target").unwrap_or("default") {
            "default" => (if is_inverted { "reject" } else { "accept" }, "reject"),
            "ACCEPT" => (if is_inverted { "reject" } else { "accept" }, "accept"),
            "%%REJECT%%" | "REJECT" => ("reject", "reject"),
            "DROP" => ("drop", "drop"),
            other => {
                return Err(format!(
                    "{}: the target must be ACCEPT, DROP or %%REJECT%%, not {other:?}",
                    self.place(zone)
                ));
            }
        };

        if icmp != rest {
            self.rule(zone, "input", i32::MAX - 1, format!("meta l4proto {{ 1, 58 }} {icmp}"));
        }

        self.rule(zone, "input", i32::MAX, rest.to_owned());
        self.rule(zone, "forward", i32::MAX, rest.to_owned());
        Ok(())
    }

    fn rich_rule(&mut self, rule: Node<'_, '_>) -> Result<(), String> {
        let priority: i16 = rule
            .attribute("priority")
            .unwrap_or("0")
            .parse()
            .map_err(|_| "its priority is no valid number")?;

        let (mut matches, mut action, mut element) = (String::new(), "continue".to_owned(), None);
        if rule.has_attribute("family") {
            matches = format!("meta nfproto {} ", attribute(rule, "family")?);
        }

        for node in rule.children().filter(Node::is_element) {
            match node.tag_name().name() {
                "source" => matches += &self.address(node, "saddr")?,
                "destination" => matches += &self.address(node, "daddr")?,
                "log" | "nflog" | "audit" => {}
                verdict @ ("accept" | "drop" | "reject") => action = format!("{}{verdict}", rate(node)?),
                _ if element.is_none() => element = Some(node),
                other => return Err(unknown(other)),
            }
        }

        match element {
            Some(element) => self.element(element, &matches, priority.into(), &action)?,
            None => self.rule(rule, "input", priority.into(), format!("{matches}{action}")),
        }
        Ok(())
    }

    /// Adds the rules for an element such as `<service>` or `<port>`. Inside a rich rule, `matches` and `action` come from that rule.
    fn element(
        &mut self,
        node: Node<'_, '_>,
        matches: &str,
        priority: i32,
        mut action: &str,
    ) -> Result<(), String> {
        // Without a family, firewalld translates only IPv4.
        let is_ipv6 = matches.contains("nfproto ipv6")
            || node.attribute("to-addr").is_some_and(|address| address.contains(':'));
        let family = if is_ipv6 { "meta nfproto ipv6" } else { "meta nfproto ipv4" };
        let alternatives = match node.tag_name().name() {
            "service" => matches_of_service(self.system, self.input, attribute(node, "name")?)?,
            kind @ ("icmp-block" | "icmp-type") => {
                if kind == "icmp-block" && !has_sibling(node, "icmp-block-inversion") {
                    action = "reject";
                }
                if attribute(node, "name")? == "echo-request" {
                    vec!["meta l4proto { 1, 58 }".to_owned()]
                } else {
                    Vec::new()
                }
            }
            "masquerade" => {
                self.rule(
                    node,
                    "postrouting",
                    priority,
                    format!("{family} {matches}oifname != lo masquerade"),
                );
                Vec::new()
            }
            "forward-port" => {
                self.rule(
                    node,
                    "prerouting",
                    priority,
                    format!("{family} {matches}{} {}", port(node)?, translation(node)?),
                );
                Vec::new()
            }
            _ => vec![port(node)?],
        };

        for alternative in alternatives {
            let is_of_other_family = (alternative.starts_with("ip ") && is_ipv6)
                || (alternative.starts_with("ip6 ") && matches.contains("nfproto ipv4"));
            if !is_of_other_family {
                self.rule(node, "input", priority, format!("{matches}{alternative} {action}"));
            }
        }
        Ok(())
    }

    /// The match of nft for an element with an address, an ipset or a MAC address. `field` is `saddr` or `daddr`.
    fn address(&mut self, node: Node<'_, '_>, field: &str) -> Result<String, String> {
        let is_negated =
            node.attribute("invert").is_some_and(|value| ["true", "yes"].contains(&&*value.to_lowercase()));
        let (header, value) = if node.has_attribute("ipset") {
            let name = attribute(node, "ipset")?;
            (self.declare_set(node, name)?, format!("@ipset-{name}"))
        } else if node.has_attribute("mac") {
            ("ether", attribute(node, "mac")?.to_owned())
        } else {
            let address = attribute(node, "address")?;
            (if address.contains(':') { "ip6" } else { "ip" }, address.to_owned())
        };
        Ok(format!("{header} {field} {} {value} ", if is_negated { "!=" } else { "==" }))
    }

    /// Adds an ipset of firewalld to the script, once. Returns the header that has such addresses: `ip` or `ip6`.
    fn declare_set(&mut self, user: Node<'_, '_>, name: &str) -> Result<&'static str, String> {
        let input = find(self.system, self.input, "ipsets", name)?;
        let document = parse(&input, "ipset")?;
        let set = document.root_element();
        let has_option = |key, value| set.children().any(|node| node.attribute(key) == Some(value));
        let (header, kind) =
            if has_option("value", "inet6") { ("ip6", "ipv6_addr") } else { ("ip", "ipv4_addr") };
        let flags = if has_option("name", "timeout") { "interval, timeout" } else { "interval" };
        let declaration =
            format!("add set inet zones ipset-{name} {{ type {kind}; flags {flags}; auto-merge; }}");
        if self.script.iter().all(|line| line.text != declaration) {
            self.push(user, declaration);
            let entries = set.children().filter(|node| node.has_tag_name("entry"));
            let entries = entries
                .map(|entry| plain(entry.text().unwrap_or_default()))
                .collect::<Result<Vec<_>, _>>()?;
            if !entries.is_empty() {
                self.push(user, format!("add element inet zones ipset-{name} {{ {} }}", entries.join(", ")));
            }
        }
        Ok(header)
    }

    /// Collects a rule of the zone, which `add` sorts by priority. In contrast, `push` writes its line into the script at once.
    fn rule(&mut self, node: Node<'_, '_>, hook: &str, priority: i32, rule: String) {
        let line = Origin {
            place: self.place(node),
            text: format!("add rule inet zones {}_{hook} {rule}", self.name),
        };
        self.rules.push((priority, rule.ends_with("accept"), line));
    }

    fn push(&mut self, node: Node<'_, '_>, text: String) {
        self.script.push(Origin { place: self.place(node), text });
    }

    fn place(&self, node: Node<'_, '_>) -> String {
        let position = node.range().start + self.input.text.len() - self.input.text.trim_start().len();
        self.input.place(self.line_starts.partition_point(|start| *start <= position) as u32)
    }
}

/// The matches of nft for a service of firewalld: one for each port and destination.
fn matches_of_service(system: &dyn System, zone: &Input, name: &str) -> Result<Vec<String>, String> {
    let (mut pending, mut alternatives) = (vec![name.to_owned()], Vec::new());
    for _ in 0..SERVICES_MAX {
        let Some(name) = pending.pop() else { return Ok(alternatives) };
        let input = find(system, zone, "services", &name)?;
        let document = parse(&input, "service")?;
        let (mut ports, mut destinations) = (Vec::new(), Vec::new());
        for node in document.root_element().children().filter(Node::is_element) {
            match node.tag_name().name() {
                "short" | "description" | "helper" | "module" => {}
                "include" => pending.push(attribute(node, "service")?.to_owned()),
                "destination" => {
                    for (key, header) in [("ipv4", "ip"), ("ipv6", "ip6")]
                        .into_iter()
                        .filter(|(key, _)| node.has_attribute(*key))
                    {
                        destinations.push(format!("{header} daddr {} ", attribute(node, key)?));
                    }
                }
                _ => ports.push(port(node)?),
            }
        }
        if destinations.is_empty() {
            destinations.push(String::new());
        }
        alternatives
            .extend(destinations.iter().flat_map(|to| ports.iter().map(move |port| format!("{to}{port}"))));
    }
    Err(format!("it includes itself, or more than {SERVICES_MAX} services"))
}

fn find(system: &dyn System, zone: &Input, kind: &str, name: &str) -> Result<Input, String> {
    let file = format!("{kind}/{}.xml", name.replace('/', ""));
    let folders: [PathBuf; 3] = [zone.beside(".."), "/etc/firewalld".into(), "/usr/lib/firewalld".into()];
    let found = Input::find(system, &folders.map(|folder| folder.join(&file)))?;
    found.ok_or_else(|| format!("{file} is neither in /etc/firewalld nor in /usr/lib/firewalld; run the import on the host of the zone"))
}

fn parse<'a>(input: &'a Input, root: &str) -> Result<Document<'a>, String> {
    let path = input.path.display();

    // Check the depth before the parser recurses into the elements.
    let mut levels = 0_usize;
    for tag in input.text.split('<').skip(1) {
        if tag.starts_with('/') {
            levels = levels.saturating_sub(1);
        } else if !tag.starts_with(['!', '?']) && !tag.contains("/>") {
            levels += 1;
        }
        if levels > LEVELS_MAX {
            return Err(format!("{path} has more than {LEVELS_MAX} levels of elements"));
        }
    }

    let document = Document::parse(input.text.trim_start())
        .map_err(|error| format!("{path} is no valid XML: {error}"))?;
    if document.root_element().has_tag_name(root) {
        Ok(document)
    } else {
        Err(format!("{path} is no <{root}> of firewalld"))
    }
}

fn port(node: Node<'_, '_>) -> Result<String, String> {
    match node.tag_name().name() {
        "protocol" => Ok(format!("meta l4proto {}", attribute(node, "value")?)),
        "port" if node.attribute("port") == Some("") => {
            Ok(format!("meta l4proto {}", attribute(node, "protocol")?))
        }
        "port" | "forward-port" => {
            Ok(format!("{} dport {}", attribute(node, "protocol")?, attribute(node, "port")?))
        }
        "source-port" => Ok(format!("{} sport {}", attribute(node, "protocol")?, attribute(node, "port")?)),
        other => Err(unknown(other)),
    }
}

fn translation(node: Node<'_, '_>) -> Result<String, String> {
    let optional = |key| node.attribute(key).filter(|value| !value.is_empty()).map(plain).transpose();
    let port = optional("to-port")?.map(|port| format!(":{port}")).unwrap_or_default();
    Ok(match optional("to-addr")? {
        Some(address) if address.contains(':') => format!("dnat ip6 to [{address}]{port}"),
        Some(address) => format!("dnat ip to {address}{port}"),
        None => format!("redirect to {port}"),
    })
}

fn rate(action: Node<'_, '_>) -> Result<String, String> {
    let Some(limit) = action.first_element_child() else { return Ok(String::new()) };
    let (count, unit) = attribute(limit, "value")?.split_once('/').ok_or("a limit has the form 3/m")?;
    let unit =
        ["second", "minute", "hour", "day"].into_iter().find(|name| name.starts_with(unit)).unwrap_or(unit);
    Ok(format!(
        "limit rate {count}/{unit} burst {} packets ",
        plain(limit.attribute("burst").unwrap_or("5"))?
    ))
}

fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Result<&'a str, String> {
    plain(node.attribute(name).ok_or_else(|| format!("the attribute {name} is missing"))?)
}

/// Checks that a value stays one word of the script, so that it cannot add commands.
fn plain(text: &str) -> Result<&str, String> {
    let word = text.trim();
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.:/+*".contains(letter));
    if is_plain && !word.is_empty() { Ok(word) } else { Err(format!("{text:?} is no valid value")) }
}

fn has_sibling(node: Node<'_, '_>, name: &str) -> bool {
    node.parent().is_some_and(|parent| parent.children().any(|other| other.has_tag_name(name)))
}

fn unknown(name: &str) -> String {
    format!("the import does not know <{name}> here; remove it, or import the live rules without -f")
}
