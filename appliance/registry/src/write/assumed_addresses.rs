//! Guesses the addresses of a host that is about to be protected, for PolicyTests and previews.
//!
//! A host reports its addresses only once it has an endpoint. Without a guess, a rule that selects the new endpoint would match no address
//! in a preview, although it matches the host soon after the write.

use std::collections::BTreeSet;
use std::net::IpAddr;

use appliance_analysis::evaluator::Changes;
use appliance_cluster::records::{MemberRecord, reported_addresses};
use appliance_resources::{AnyResource, is_visible_to_others};
use appliance_storage::{Fatal, Key, Reader};

use crate::planner_source::member_by_name;

/// Sets `expectedIPs` of each new endpoint of `protect` in `changes` to the addresses that the cluster uses for its host, unless the
/// addresses are known already. `joining` is the member of a host whose record is not stored yet.
pub(crate) fn add(
    reader: &Reader,
    changes: &mut Changes,
    joining: Option<&MemberRecord>,
) -> Result<(), Fatal> {
    for (key, object) in changes {
        let Some(AnyResource::HostEndpoint(endpoint)) = object else { continue };
        let host = &endpoint.spec.node;
        if !endpoint.is_protected()
            || !endpoint.spec.expected_ips.is_empty()
            || reader.contains(&Key::from(key.path()))
            || reader.contains(&reported_addresses::key(host))
        {
            continue;
        }

        if let Some(member) = member_by_name(reader, host)?.as_ref().or(joining) {
            endpoint.spec.expected_ips = addresses(member).iter().map(IpAddr::to_string).collect();
        }
    }
    Ok(())
}

/// The addresses that a member advertises. Those of a restricted host are only its claims, so they count only if it has connected from
/// them.
fn addresses(member: &MemberRecord) -> BTreeSet<IpAddr> {
    let advertised = member.socket_addresses().map(|address| address.ip()).filter(is_visible_to_others);
    advertised.filter(|address| !member.restricted || member.seen.contains(address)).collect()
}
