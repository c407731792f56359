//! Reads the services of firewalld as application profiles. Each service is one XML file.
//!
//! A rule from a profile has only a protocol and the port of the server. A part of a service with a further condition, such as a source
//! port, is left out, because a rule without that condition would open too much.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use appliance_planner::ports::Ports;
use appliance_resources::ProtocolName;
use appliance_resources::compact::CollectMap;
use appliance_resources::services::{PROTOCOL_PREFIX, protocol_number};
use roxmltree::{Document, Node};

use super::profiles::{Profile, Profiles, numbered, read_text};

/// A file in a later folder replaces the file with the same name in an earlier one.
const FOLDERS: [&str; 2] = ["usr/lib/firewalld/services", "etc/firewalld/services"];

/// Upper limit for the tags in a file. The parser needs stack for each level of elements.
const TAGS_MAX: usize = 500;

/// The content of one file.
#[derive(Default)]
struct Service {
    ports: Vec<Ports>,
    includes: Vec<String>,
    left_out: Vec<String>,
}

pub(super) fn read(root: &Path, profiles: &mut Profiles) {
    let mut files: BTreeMap<String, PathBuf> = BTreeMap::new();
    for file in FOLDERS.iter().flat_map(|folder| profiles.files(&root.join(folder))) {
        if let Some(name) = file.file_name().and_then(|name| name.to_str()?.strip_suffix(".xml")) {
            files.insert(name.to_owned(), file.clone());
        }
    }

    let parsed = |file: &Path| read_text(file).and_then(|text| parse(&text));
    let services = files.iter().map(|(name, file)| (name.as_str(), parsed(file))).collect_map();

    for (name, file) in &files {
        let mut left_out = Vec::new();
        let ports = with_included(name, &services, &mut left_out);
        profiles.all.push(Profile { name: name.clone(), file: file.clone(), ports, left_out });
    }
}

/// The ports of a service and of all that it includes. Each service counts once, so a cycle ends.
fn with_included(
    name: &str,
    services: &BTreeMap<&str, Result<Service, String>>,
    left_out: &mut Vec<String>,
) -> Result<Vec<Ports>, String> {
    let mut ports = Vec::new();
    // `names` is the queue of services, of which the first `done` have been read.
    let mut names = vec![name];
    let mut done = 0;

    while let Some(&next) = names.get(done) {
        let service = match services.get(next) {
            Some(Ok(service)) => service,
            Some(Err(why)) if next == name => return Err(why.clone()),
            Some(Err(why)) => return Err(format!("it includes the damaged service {next}: {why}")),
            None => return Err(format!("it includes the service {next}, which does not exist")),
        };
        done += 1;

        ports.extend(&service.ports);
        left_out.extend_from_slice(&service.left_out);
        for included in &service.includes {
            if !names.contains(&included.as_str()) {
                names.push(included);
            }
        }
    }
    Ok(ports)
}

fn parse(text: &str) -> Result<Service, String> {
    if text.matches('<').count() > TAGS_MAX {
        return Err(format!("it has more than {TAGS_MAX} tags"));
    }
    let document =
        Document::parse(text.trim_start()).map_err(|error| format!("it is no valid XML: {error}"))?;
    if !document.root_element().has_tag_name("service") {
        return Err("it is no <service> of firewalld".to_owned());
    }

    let mut service = Service::default();
    let mut destinations = Vec::new();
    for node in document.root_element().children().filter(Node::is_element) {
        match node.tag_name().name() {
            "short" | "description" => {}
            "include" => service.includes.push(attribute(node, "service")?.to_owned()),
            "port" => service.ports.push(port(node)?),
            "protocol" => service.ports.push(protocol(attribute(node, "value")?)?),
            "destination" => destinations.push(addresses(node)),
            "source-port" => service.left_out.push(format!(
                "the packets from the client's port {}, which need a policy in YAML",
                port(node)?
            )),
            "helper" | "module" => service.left_out.push(format!(
                "the helper {}, with which firewalld admits related connections at other ports",
                attribute(node, "name")?
            )),
            other => return Err(format!("it has the unknown element <{other}>")),
        }
    }

    // A destination restricts the ports of its own file, and not those of the included services.
    if !destinations.is_empty() {
        let describe =
            |ports| format!("{ports}, which firewalld admits only to {}", destinations.join(" and "));
        service.left_out.extend(service.ports.drain(..).map(describe));
    }
    Ok(service)
}

fn port(node: Node<'_, '_>) -> Result<Ports, String> {
    let name = attribute(node, "protocol")?;
    match attribute(node, "port")? {
        "" => protocol(name),
        range => numbered(range, Some(name)),
    }
}

/// All packets of a protocol, which has a name or a number.
fn protocol(name: &str) -> Result<Ports, String> {
    let known = ProtocolName::ALL.iter().find(|known| known.as_str().eq_ignore_ascii_case(name));
    let number = known.map(|known| known.number()).or_else(|| protocol_number(name));

    let number = number.or_else(|| protocol_number(&format!("{PROTOCOL_PREFIX}{name}")));
    number.map(Ports::Protocol).ok_or_else(|| format!("{name:?} is no known protocol"))
}

fn addresses(destination: Node<'_, '_>) -> String {
    Vec::from_iter(destination.attributes().map(|family| family.value())).join(" and ")
}

fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Result<&'a str, String> {
    let value = node.attribute(name).map(str::trim);
    value.ok_or_else(|| format!("<{}> lacks the attribute {name}", node.tag_name().name()))
}
