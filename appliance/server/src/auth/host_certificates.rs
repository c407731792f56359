//! Checks the two certificates of a host against the records: that of its node, and that in its `admin.kubeconfig`.
//!
//! The member id in a certificate decides, because another host may have the name now. If the same host has joined again as a new
//! member, its old certificates stay valid: the host may have to repeat its request to join, and kubeconfigs are copied.

use appliance_cluster::access::role::Role;
use appliance_cluster::join::returning::ReturningHost;
use appliance_cluster::members::cluster_handle::ClusterHandle;
use appliance_cluster::records::author::Provenance;
use appliance_cluster::records::record_store::{RecordStore, RecordStoreError};
use appliance_cluster::records::{self, MemberId, MemberRecord, RemovedRecord};

/// Upper limit for successive replacements of a member.
const REPLACEMENTS_MAX: usize = 64;

/// `None` for a certificate that is not valid.
type Checked<T> = Result<Option<T>, RecordStoreError>;

/// Checks the certificate of a node, and returns its role. The member's record can restrict the role, whatever the certificate says.
pub(super) fn of_node(cluster: &ClusterHandle, role: Role, uri: Option<&str>) -> Checked<(Role, Provenance)> {
    let (Role::Node(name) | Role::Restricted(name)) = &role else { return Ok(None) };

    // A host that returns with an old certificate needs an approval, and may then only ask for the status and join. It gets its other
    // rights with its new certificate.
    if let Some(uri) = uri
        && let Some(host) = ReturningHost::find(cluster, &role, uri)?
    {
        return Ok(host
            .is_approved()
            .then(|| (Role::Restricted(name.clone()), Provenance::of_member(host.id, name))));
    }

    // Find the member that the certificate names. Without one, the certificate is not valid.
    let id = match uri {
        // After a restore, the records cannot tell whether the host was removed later.
        Some(uri) if !cluster.takes_hosts_of(uri)? => None,
        Some(uri) => records::member_of_uri(uri),
        None if matches!(role, Role::Restricted(_)) => None,
        None => return of_first_versions(cluster, name),
    };
    let Some(id) = id else { return Ok(None) };
    let Some((id, _)) = current_id(&cluster.records, id)? else { return Ok(None) };
    // A missing record is no reason to refuse, because this member may not have received the record of a new member yet.
    let is_restricted = cluster.records.host_local(id)?.is_some_and(|host| host.value.restricted);
    let provenance = Provenance::of_member(id, name);
    Ok(Some((if is_restricted { Role::Restricted(name.clone()) } else { role }, provenance)))
}

/// Checks the certificate of an `admin.kubeconfig`. Its host must be an unrestricted member that has not revoked it. `generation` is the
/// member's `admin_generation` at the time of issue, which each revocation increases.
pub(super) fn of_admin(cluster: &ClusterHandle, uri: &str, generation: u32) -> Checked<Provenance> {
    let Some(id) = records::member_of_uri(uri) else { return Ok(None) };
    let Some((id, mut generations)) = current_id(&cluster.records, id)? else { return Ok(None) };
    let name =
        match cluster.records.get_local::<MemberRecord>(&records::member_key(id))?.map(|member| member.value)
        {
            Some(member) if !member.restricted => {
                generations.push(member.admin_generation);
                member.name
            }
            // The first member writes its record after its start.
            None if id == cluster.member => {
                generations.push(0);
                cluster.node_name.clone()
            }
            _ => return Ok(None),
        };
    // The certificate must have the last generation of its own member id. Each later id of the host begins with generation 0, so a higher
    // number there means a revocation.
    let is_valid =
        generations.first() == Some(&generation) && generations.iter().skip(1).all(|later| *later == 0);
    Ok(is_valid.then(|| Provenance::of_member(id, &name)))
}

/// The id that the host of a member has now, and the last `admin_generation` of each id before it. `None` if the host was removed.
fn current_id(records: &RecordStore, mut id: MemberId) -> Checked<(MemberId, Vec<u32>)> {
    let mut generations = Vec::new();
    while generations.len() < REPLACEMENTS_MAX {
        let Some(tombstone) = records.get_local::<RemovedRecord>(&records::removed_key(id))? else {
            return Ok(Some((id, generations)));
        };
        let Some(successor) = tombstone.value.successor else { break };
        generations.push(tombstone.value.admin_generation);
        id = successor;
    }
    Ok(None)
}

/// Checks a node certificate of the first releases, which has no member id. It is valid unless the last member with its name was removed or
/// restricted.
fn of_first_versions(cluster: &ClusterHandle, name: &str) -> Checked<(Role, Provenance)> {
    let is_valid = match cluster.records.get_local::<MemberId>(&records::name_key(name))? {
        Some(owner) => {
            let is_restricted =
                cluster.records.host_local(owner.value)?.is_some_and(|host| host.value.restricted);
            !is_restricted
        }
        None => cluster
            .records
            .list_local::<RemovedRecord>(records::REMOVED)?
            .iter()
            .all(|removed| removed.value.name != name),
    };
    Ok(is_valid.then(|| (Role::Node(name.to_owned()), Provenance::default())))
}
