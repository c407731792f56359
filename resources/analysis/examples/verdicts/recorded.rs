//! Reads recorded verdicts: scenarios with a host, its policy, and packets that a real enforcer accepted or dropped.
//!
//! `resources/testdata/verdicts/README.md` describes the format. The example and the tests include this file.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use appliance_analysis::evaluator::Host;
use appliance_resources::packet::always_open::AlwaysOpen;
use appliance_resources::packet::{ConnectionState, IcmpMessage, Packet, Path};
use appliance_resources::{
    AnyResource, FelixConfiguration, FelixConfigurationSpec, ObjectMeta, ProtoPort, Unknown,
};
use serde::Deserialize;
use serde_json::Value;

/// A host with its policy, and the verdicts for its packets.
pub(crate) struct Scenario {
    /// The number in the file.
    pub(crate) number: u64,
    /// The host.
    pub(crate) host: Host,
    /// The objects, with the settings of the host as a FelixConfiguration.
    pub(crate) objects: Vec<AnyResource>,
    /// The packets.
    pub(crate) probes: Vec<Probe>,
}

/// A packet and its verdict.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    /// The first packet of a connection.
    pub(crate) packet: Packet,
    /// What happened to it.
    pub(crate) outcome: Outcome,
}

/// What happened to a packet and to the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// The packet passed. For TCP, the answer passed too.
    Allow,
    /// The packet passed, but the TCP answer did not.
    Half,
    /// The packet passed without the translation of its destination.
    Untranslated,
    /// The packet was dropped.
    Deny,
}

#[derive(Deserialize)]
struct Line {
    scenario: u64,
    host: RecordedHost,
    resources: Vec<Value>,
    probes: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RecordedHost {
    name: String,
    interfaces: BTreeMap<String, Vec<IpAddr>>,
    failsafe_inbound: Vec<ProtoPort>,
    failsafe_outbound: Vec<ProtoPort>,
    endpoint_to_host_action: String,
}

/// Reads one line of a file.
pub(crate) fn read(line: &str) -> Result<Scenario, String> {
    let line: Line = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let mut objects = vec![settings(&line.host).into()];
    for value in line.resources {
        let object = AnyResource::from_value(value, Unknown::Refuse);
        let mut object = object.map_err(|error| format!("{error:?}"))?;
        object.set_defaults();
        objects.push(object);
    }
    let always_open = AlwaysOpen::default();
    let host =
        Host { name: line.host.name, interfaces: line.host.interfaces, always_open, ..Host::default() };
    let probes = line.probes.into_iter().map(probe).collect::<Result<_, _>>()?;
    Ok(Scenario { number: line.scenario, host, objects, probes })
}

/// The settings that the host had.
fn settings(host: &RecordedHost) -> FelixConfiguration {
    FelixConfiguration {
        metadata: ObjectMeta::named("default"),
        spec: FelixConfigurationSpec {
            failsafe_inbound_host_ports: Some(host.failsafe_inbound.clone()),
            failsafe_outbound_host_ports: Some(host.failsafe_outbound.clone()),
            default_endpoint_to_host_action: Some(host.endpoint_to_host_action.clone()),
            ..FelixConfigurationSpec::default()
        },
    }
}

/// Arriving and leaving interface, protocol, source, destination, outcome, and sometimes the translated destination.
fn probe(value: Value) -> Result<Probe, String> {
    let read = |value: &Value| -> Result<Probe, serde_json::Error> {
        let (from, to): (String, String) = (field(value, 0)?, field(value, 1)?);
        let protocol: u8 = field(value, 2)?;
        let (source, destination): (IpAddr, IpAddr) = (field(value, 3)?, field(value, 5)?);
        let (source_port, destination_port): (u16, u16) = (field(value, 4)?, field(value, 6)?);
        let translated_to: Option<(IpAddr, u16)> = field(value, 8)?;
        let icmp = match protocol {
            1 | 58 => Some(IcmpMessage { r#type: field(value, 4)?, code: field(value, 6)? }),
            _ => None,
        };
        let ports = if icmp.is_some() { (0, 0) } else { (source_port, destination_port) };
        let packet = Packet {
            path: path(from, to),
            protocol,
            source: SocketAddr::new(source, ports.0),
            destination: SocketAddr::new(destination, ports.1),
            translated_to: translated_to.map(|(address, port)| SocketAddr::new(address, port)),
            leaves_untranslated: None,
            icmp,
            connection: ConnectionState::of_first(protocol, icmp),
            names: Default::default(),
        };
        Ok(Probe { packet, outcome: field(value, 7)? })
    };
    read(&value).map_err(|error| format!("{value}: {error}"))
}

fn field<T: serde::de::DeserializeOwned>(probe: &Value, index: usize) -> Result<T, serde_json::Error> {
    serde_json::from_value(probe.get(index).cloned().unwrap_or(Value::Null))
}

fn path(from: String, to: String) -> Path {
    match (from.as_str(), to.as_str()) {
        ("lo", "lo") => Path::Loopback,
        ("", _) => Path::Out { to },
        (_, "") => Path::In { from },
        _ => Path::Through { from, to },
    }
}
