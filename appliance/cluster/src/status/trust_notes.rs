//! The notes in the cluster status about who can administer the cluster, and who can reach it.

use appliance_resources::Message;
use appliance_resources::name_list::{NAMED_MAX, first_names};

use crate::records::MemberRecord;

/// The notes that apply, each with its remedy. `absent` are the hosts that have not returned after a recovery.
pub(crate) fn all(
    members: &[MemberRecord],
    absent: &[MemberRecord],
    has_cluster_access: bool,
    is_member_missing: bool,
) -> Vec<Message> {
    let trusted = || members.iter().filter(|member| !member.restricted);
    let mut notes = Vec::new();

    if let Some(names) = names(absent.iter().map(|host| &host.name)) {
        notes.push(
            Message::from("Not returned since the restore or recovery")
                .then(format!(": {names}. If a host is lost: "))
                .ctl("member remove NAME [--stolen]")
                .then(
                    ". With --purge in place of --stolen, that also deletes its labels and its protection.",
                ),
        );
    }

    if has_cluster_access && (is_member_missing || !absent.is_empty()) {
        let note = "Until the missing hosts return or are removed, some hosts let anyone connect to the cluster's ports, in case a \
                          missing host has a new address. The API still accepts only members and the networks of `cluster-access`.";
        notes.push(note.into());
    }

    let public = trusted().filter(|member| member.public && !has_cluster_access);
    if let Some(names) = names(public.map(|member| &member.name)) {
        let risk = "The whole internet can connect to the cluster's ports on hosts with a public address";
        let note = format!("{risk}: {names}. To limit that");
        notes.push(Message::from(note).then(": ").ctl("cluster-access --from NETWORK"));
    }
    notes
}

/// `a, b and 7 more`. `None` without names.
pub fn names(all: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let mut all: Vec<String> = all.into_iter().map(|name| name.to_string()).collect();
    all.sort();
    (!all.is_empty()).then(|| first_names(all, NAMED_MAX))
}
