//! Finds a site whose loss would cost the cluster its quorum, for the cluster status. A site is a value of the host label `site`.

use std::collections::BTreeMap;

use appliance_protocol::status::{ClusterStatus, MemberStatus};
use appliance_registry::planner_source::labels_of_host;
use appliance_storage::{Fatal, Reader};

/// The label that names the site of a host.
const SITE_LABEL: &str = "site";

/// Returns the site without whose voters there is no quorum. Returns `None` if there is no such site, or if no host is known to be at
/// another site: then its loss would leave nothing that needs the quorum.
pub(super) fn find(reader: &Reader, status: &ClusterStatus) -> Result<Option<String>, Fatal> {
    let site_of = |member: &MemberStatus| -> Result<Option<String>, Fatal> {
        Ok(labels_of_host(reader, &member.name)?.remove(SITE_LABEL))
    };

    let mut voters_at = BTreeMap::<String, usize>::new();
    for voter in status.voters() {
        if let Some(site) = site_of(voter)? {
            *voters_at.entry(site).or_default() += 1;
        }
    }

    let voters = status.voters().count();
    let critical = voters_at.into_iter().find(|(_, count)| voters - count < status.quorum_size());
    let Some((site, _)) = critical else { return Ok(None) };

    for member in &status.members {
        if site_of(member)?.is_some_and(|other| other != site) {
            return Ok(Some(site));
        }
    }
    Ok(None)
}
