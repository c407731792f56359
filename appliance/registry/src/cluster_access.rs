//! The ClusterAccess, as the API applies it to its clients. The kernel applies it too, but not while a member is missing.

use std::net::IpAddr;

use appliance_resources::kinds::cluster_access::CLUSTER_ACCESS;
use appliance_resources::{AnyResource, Kind, ResourceKey, Status};
use appliance_storage::{Key, Op};

use crate::error::ApiError;
use crate::registry::Registry;
use crate::{open_trial, stored};

fn key() -> ResourceKey {
    ResourceKey::global(Kind::ClusterAccess, CLUSTER_ACCESS)
}

/// Whether a stored ClusterAccess names an address. One that cannot be read has no effect in the kernel either.
fn names(value: &[u8], address: IpAddr) -> bool {
    match stored::decode(&key(), value) {
        Ok(AnyResource::ClusterAccess(access)) => {
            access.spec.parsed_nets().iter().any(|net| net.contains(&address))
        }
        _ => true,
    }
}

impl Registry {
    /// Whether a client may connect from an address that no member has. While a trial changes the networks, the kernel decides.
    pub fn admits(&self, address: IpAddr) -> Result<bool, ApiError> {
        let (reader, key) = (self.reader(), Key::from(key().path()));
        if reader.get(&key)?.is_none_or(|record| names(&record.value, address)) {
            return Ok(true);
        }
        Ok(open_trial::read(reader)?.is_some_and(|trial| trial.value.changes(&key)))
    }

    /// Whether the ClusterAccess has no network, so that no host can join.
    pub fn admits_only_members(&self) -> Result<bool, ApiError> {
        let stored =
            self.reader().get(&Key::from(key().path()))?.map(|record| stored::decode(&key(), &record.value));

        Ok(matches!(stored, Some(Ok(AnyResource::ClusterAccess(access))) if access.spec.nets.is_empty()))
    }
}

/// Refuses a write that would cut off its own client.
pub(crate) fn check_write(ops: &[Op], client: IpAddr) -> Result<(), ApiError> {
    let path = Key::from(key().path());
    if !ops.iter().any(|op| matches!(op, Op::Put { key, value } if *key == path && !names(value, client))) {
        return Ok(());
    }
    let why =
        format!("it would cut off this client; add {client} to the networks, or run the command on a member");
    Err(Status::forbidden(Kind::ClusterAccess, CLUSTER_ACCESS, &why).into())
}
