//! The records of the addresses that hosts report for their interfaces.
//!
//! Each host has one record, by node name, so that it stays when the host gets another member id. [`crate::members::membership`] deletes
//! it together with the member.

use appliance_resources::{InterfaceAddresses, ReportedAddresses};
use appliance_storage::{Fatal, Key, Reader};
use serde::{Deserialize, Serialize};

use crate::records::{self, ADDRESSES, Other};

/// What one host reports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AddressRecord {
    pub interfaces: InterfaceAddresses,
    #[serde(flatten)]
    pub other: Other,
}

pub fn key(node_name: &str) -> Key {
    Key::from(format!("{ADDRESSES}{node_name}"))
}

/// The node whose record has this key. `None` for the keys of other records.
pub fn node_of(key: &Key) -> Option<&str> {
    key.as_str()?.strip_prefix(ADDRESSES)
}

/// The addresses in a record. The result is empty if this version cannot read the record.
pub fn decode(key: &Key, value: &[u8]) -> InterfaceAddresses {
    match records::decode::<AddressRecord>(value) {
        Ok(record) => record.interfaces,
        Err(error) => {
            tracing::warn!("the record {key} {error}");
            InterfaceAddresses::default()
        }
    }
}

/// What all hosts report, in the state of this member.
pub fn all(reader: &Reader) -> Result<ReportedAddresses, Fatal> {
    let (_, records) = reader.list(&Key::from(ADDRESSES))?;
    let report = |key: &Key, value: &[u8]| Some((node_of(key)?.to_owned(), decode(key, value)));
    Ok(records.iter().filter_map(|record| report(&record.key, &record.value)).collect())
}
