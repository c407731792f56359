//! Reads the addresses that no new block may contain: the networks of `never-block`, and the addresses of the members.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_cluster::records::{self, ADDRESSES, MEMBERS, MemberRecord, reported_addresses};
use appliance_planner::nets::NetSet;
use appliance_resources::address::Family;
use appliance_resources::kinds::safety_settings::SAFETY_SETTINGS;
use appliance_resources::{AnyResource, Kind, ReportedAddresses, ResourceKey};
use appliance_storage::{Fatal, Key, Reader};

use crate::stored;

/// The networks that the SafetySettings exempt from all blocks.
pub fn never_blocked(reader: &Reader) -> Result<NetSet, Fatal> {
    let key = ResourceKey::global(Kind::SafetySettings, SAFETY_SETTINGS);
    match reader.get(&Key::from(key.path()))?.map(|record| stored::decode(&key, &record.value)) {
        Some(Ok(AnyResource::SafetySettings(settings))) => Ok(NetSet::new(settings.spec.never_blocked())),
        _ => Ok(NetSet::default()),
    }
}

/// The member that has an address.
#[derive(PartialEq)]
pub(crate) struct Owner {
    pub(crate) name: String,
    /// False if the member has connected from another address of this IP version since.
    pub(crate) is_current: bool,
}

/// The verified addresses of all members, each with its member. Loopback addresses are left out, because the packets of the host itself are
/// never blocked.
pub(crate) fn members(reader: &Reader) -> Result<BTreeMap<IpAddr, Owner>, Fatal> {
    let (_, stored) = reader.list_several(&[Key::from(MEMBERS), Key::from(ADDRESSES)])?;
    let mut owners = BTreeMap::new();
    let mut reported = ReportedAddresses::default();
    let current = |name: &str| Owner { name: name.to_owned(), is_current: true };

    for record in stored {
        if let Some(node) = reported_addresses::node_of(&record.key) {
            reported.set(node, reported_addresses::decode(&record.key, &record.value));
        } else if let Ok(member) = records::decode::<MemberRecord>(&record.value) {
            // `seen` has the addresses from which the member has connected, the newest first. Only the newest of each family is current.
            for address in &member.seen {
                owners
                    .entry(*address)
                    .or_insert_with(|| Owner { name: member.name.clone(), is_current: false });
            }
            for family in Family::ALL {
                if let Some(newest) =
                    member.seen.iter().find(|address| Family::of_address(**address) == family)
                {
                    owners.insert(*newest, current(&member.name));
                }
            }

            // The addresses that a restricted host advertises are only its claims.
            if !member.restricted {
                owners.extend(member.socket_addresses().map(|address| (address.ip(), current(&member.name))));
            }
        }
    }

    owners.extend(reported.iter().map(|(node, _, address)| (address, current(node))));
    owners.retain(|address, _| !address.is_loopback());
    Ok(owners)
}
