//! Applies the ClusterAccess object, which limits the cluster's ports to some networks, to the clients of the API.
//!
//! The kernel enforces the same limit, but not while a member is missing. So the API also checks the address of each client.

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

/// Whether the stored ClusterAccess `value` admits an address. An unreadable object admits all, because it has no effect in the kernel
/// either.
fn value_admits(value: &[u8], address: IpAddr) -> bool {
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
        let key = Key::from(key().path());
        if self.reader().get(&key)?.is_none_or(|record| value_admits(&record.value, address)) {
            return Ok(true);
        }

        Ok(open_trial::read(self.reader())?.is_some_and(|trial| trial.value.changes(&key)))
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
    if !ops
        .iter()
        .any(|op| matches!(op, Op::Put { key, value } if *key == path && !value_admits(value, client)))
    {
        return Ok(());
    }

    let why =
        format!("it would cut off this client; add {client} to the networks, or run the command on a member");
    Err(Status::forbidden(Kind::ClusterAccess, CLUSTER_ACCESS, &why).into())
}
