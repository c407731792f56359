//! Warns of a written ClusterAccess that would cut off members. Such a member connects through a *relay*, which is a proxy or a load
//! balancer, and the networks of the ClusterAccess lack the address of that relay.

use appliance_cluster::records::{self, MEMBERS, MemberRecord};
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::{AnyResource, Kind};
use appliance_storage::{Key, Reader};

use super::Written;
use super::objects::Objects;

pub(super) fn check(reader: &Reader, objects: &Objects<'_>, written: &Written<'_>) -> Option<String> {
    let object = objects.resource(written.of_kind(Kind::ClusterAccess).next()?)?;
    let AnyResource::ClusterAccess(access) = &object else { return None };
    let nets = access.spec.parsed_nets();
    let (_, members) = reader.list(&Key::from(MEMBERS)).ok()?;

    let mut cut_off = Vec::new();
    for member in members.iter().filter_map(|record| records::decode::<MemberRecord>(&record.value).ok()) {
        if let Some(relay) = member.relay.filter(|relay| !nets.iter().any(|net| net.contains(relay))) {
            cut_off.push(format!("{} through {relay}", member.name));
        }
    }
    if cut_off.is_empty() {
        return None;
    }

    Some(format!(
        "the ClusterAccess cuts off members that connect through a proxy or load balancer: {}; add these addresses to its networks",
        first_names(cut_off, NAMED_MAX)
    ))
}
