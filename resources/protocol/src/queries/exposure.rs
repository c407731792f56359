//! The request and responses of an Exposure, the query behind `status`: how well some hosts are protected, which of their ports are open,
//! and what is blocked.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::blocked_address::BlockedAddress;
use appliance_analysis::diagnosis::ClientRemarks;
use appliance_analysis::exposure::{Block, HostExposure};
use appliance_resources::blocks::list_age::ListAge;
use appliance_resources::{Message, TrialDeletion};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::query;
use crate::flags::flags;
use crate::request::Returning;

query!("Exposure", "exposures", ExposureRequest => ExposureStatus, ExposureFlags);

/// The spec of an Exposure.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ExposureRequest {
    /// The names of members. Without any, the responding one.
    pub hosts: BTreeSet<String>,
    /// All members. The response has rules only if it is about one host.
    pub all: bool,
    /// Whether the hosts look for their SSH ports.
    pub ssh: bool,
    /// Objects that count as stored.
    pub objects: Vec<Value>,
    /// Objects that count as deleted.
    pub delete: Vec<TrialDeletion>,
    /// Whether a response about one host lists its tiers instead of its rules.
    pub tiers: bool,
    /// Whether a response about one host says who has written each rule, and when it has last matched.
    pub audit: bool,
    /// The tables of several hosts have only the ports on which programs listen. With this, they also have the rows of this port.
    pub port: Option<u16>,
    /// With this, the response is an [`AddressStatus`].
    pub address: Option<IpAddr>,
    /// The parameters of the URL.
    #[serde(skip)]
    pub flags: ExposureFlags,
}

flags! {
    /// What the node adds to the fields that scripts get.
    pub struct ExposureFlags {
        /// The fields that only a terminal or the web page needs, such as the titles of rules and the parts of messages.
        pub view: bool,
        /// The table of access and the remarks of each host.
        pub access: bool,
        /// The remarks of each host, without the tables.
        pub remarks: bool,
        /// Each of several hosts is described as fully as in a response about it alone. The response then has only the first hosts, if
        /// their rules are many.
        pub full: bool,
        /// With `view`, the owner and the last change of each block. For an address, whether the user can block it.
        pub blocks: bool,
    }
}

impl ExposureRequest {
    /// Asks about these hosts.
    pub fn of_hosts(hosts: &[String]) -> ExposureRequest {
        ExposureRequest { hosts: hosts.iter().cloned().collect(), ..ExposureRequest::default() }
    }

    /// Asks only whether and why an address is blocked, and what else stops it.
    pub fn of_address(address: IpAddr, flags: ExposureFlags) -> Returning<ExposureRequest, AddressStatus> {
        Returning::new(ExposureRequest { address: Some(address), flags, ..ExposureRequest::default() })
    }
}

/// The status of an Exposure about hosts.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExposureStatus {
    /// The revision of the policy.
    pub revision: u64,
    /// The hosts, by name.
    pub hosts: Vec<HostExposure>,
    /// Whether the node has followed the flag `full`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// The first blocks.
    pub blocks: Vec<Block>,
    /// The number of the other blocks.
    pub more_blocks: usize,
    /// The networks that are never blocked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub never_blocked: Vec<String>,
    /// The age of each list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lists: Vec<ListAge>,
    /// The open trial, whose objects count as stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial: Option<OpenTrial>,
}

/// The open trial.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OpenTrial {
    /// Its name.
    pub name: String,
    /// The time until it ends.
    pub seconds_left: u64,
}

/// The status of an Exposure about one address.
#[derive(Debug, Serialize, Deserialize)]
pub struct AddressStatus {
    /// Whether and why the address is blocked.
    #[serde(flatten)]
    pub verdict: BlockedAddress,
    /// Notes that qualify the verdict, such as that the address is never blocked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// With the flag `blocks`: whether the node would accept a block of the address from this user.
    #[serde(default, rename = "canBlock", skip_serializing_if = "Option::is_none")]
    pub can_block: Option<bool>,
    /// What else stops the address. A client that shows no view gets this only for the responding host.
    #[serde(flatten)]
    pub remarks: ClientRemarks,
    /// The texts of `notes`, with their commands as separate parts.
    #[serde(default, rename = "noteParts", skip_serializing_if = "Vec::is_empty")]
    pub note_parts: Vec<Message>,
}
