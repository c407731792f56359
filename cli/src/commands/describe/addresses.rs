//! The line `Addresses` of `describe` for a HostEndpoint: the addresses that a rule matches if its selector selects this endpoint. They are
//! the endpoint's `expectedIPs`, or else the addresses that its node reports for the interface.

use appliance_protocol::path;
use appliance_resources::ReportedAddresses;
use serde_json::Value;

use super::{Reader, line};
use crate::error::ClientError;
use crate::object::{array, text};

/// The line about the addresses of an endpoint.
pub(super) async fn describe(reader: &Reader, endpoint: &Value) -> Result<String, ClientError> {
    let expected: Vec<&str> = array(endpoint, "/spec/expectedIPs").iter().filter_map(Value::as_str).collect();
    let found = if expected.is_empty() {
        let answer = reader.client.get(path::ADDRESSES).await?;
        reported(endpoint, &serde_json::from_value(answer).unwrap_or_default())
    } else {
        format!("{} (from expectedIPs)", expected.join(", "))
    };
    Ok(line("Addresses", &[found]))
}

fn reported(endpoint: &Value, reported: &ReportedAddresses) -> String {
    let (node, interface) = (text(endpoint, "/spec/node"), text(endpoint, "/spec/interfaceName"));
    let addresses = reported.of_interface(&node, &interface);
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    match addresses.is_empty() {
        true => {
            format!("none, because there are no expectedIPs and node {node} reports none for {interface}")
        }
        false => format!("{} (reported by node {node})", addresses.join(", ")),
    }
}
