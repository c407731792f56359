//! A task that raises alarms about copied disks, wrong clocks and a proxy that refuses this host. Each alarm names the host and the remedy.
//!
//! The transport notices most of these problems on its connections, and records each as an [`Incident`].

use std::collections::BTreeSet;
use std::time::Duration;

use appliance_consensus::transport::Incident;
use appliance_resources::Message;
use time::OffsetDateTime;

use crate::address::parse_member_address;
use crate::clock;
use crate::members::cluster_handle::ClusterHandle;
use crate::peers::entry::Entry;
use crate::records::{self, MemberId, MemberRecord};
use crate::recovery::replaced_host;

const INTERVAL: Duration = Duration::from_secs(2);

/// The expiry of the voters' certificates is read once in this many intervals, and in every interval once it has passed.
const INTERVALS_FOR_EXPIRY: usize = 150;

/// The name of the alarms.
const ALARM: &str = "incidents";

const COPY_REMEDY: &str = "run \"appliance reset\" there, and join it under its own name";

/// Runs until it is aborted.
pub(crate) async fn run(cluster: ClusterHandle) {
    let mut valid_until: Option<OffsetDateTime> = None;
    for round in (0..INTERVALS_FOR_EXPIRY).cycle() {
        let now = OffsetDateTime::now_utc();
        let incidents = cluster.transport.incidents();

        let wrong_clock =
            || Message::from(format!("the clock of {} is wrong: it shows {}", cluster.node_name, now.date()));

        let mut alarms = Vec::new();
        if now < clock::EARLIEST {
            alarms.push(wrong_clock().then("; set it"));
        }
        alarms.extend(cluster.entry.as_ref().and_then(Entry::refusal).map(Message::from));

        let status = cluster.records.raft().status();
        let is_unknown_or_past = valid_until.is_none_or(|end| end < now);
        if round == 0 || is_unknown_or_past {
            valid_until = last_expiry(&cluster, &status.voters);
        }

        // The other voters work, so if all their certificates seem expired, the clock of this host is wrong. An expiry before the earliest
        // possible time would instead show a wrong clock at the issuer.
        if status.has_quorum() && valid_until.is_some_and(|end| (clock::EARLIEST..now).contains(&end)) {
            let alarm =
                wrong_clock().then(", when the certificates of the other voting hosts have expired; set it");
            alarms.push(alarm);
        }

        if !incidents.is_empty() {
            let members = cluster.records.members_local().unwrap_or_default();
            let has_quorum = status.has_quorum();
            let observer = Observer {
                name: &cluster.node_name,
                members: &members,
                incidents: &incidents,
                has_quorum,
                now,
            };
            alarms.extend(incidents.iter().filter_map(|incident| observer.describe(incident)));
        }

        // The change of the alarms causes the next report, so it comes last.
        cluster.reports.set_contested(contested_members(&incidents, cluster.member));
        cluster.alarms.set(ALARM, alarms);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The members that two machines claim to be.
fn contested_members(incidents: &[Incident], own: MemberId) -> BTreeSet<MemberId> {
    let contested = |incident: &Incident| match incident {
        Incident::Copy { member, .. } | Incident::Replaced { member, .. } | Incident::Displaced(member) => {
            Some(MemberId(*member))
        }
        Incident::Rival(_) => Some(own),
        Incident::Superseded | Incident::ExpiredThere(_) | Incident::ExpiredHere => None,
    };
    incidents.iter().filter_map(contested).collect()
}

/// When the last certificate of the other voters expires. Connections from before a jump of the clock go on working.
fn last_expiry(cluster: &ClusterHandle, voters: &[u64]) -> Option<OffsetDateTime> {
    let others = voters.iter().map(|id| MemberId(*id)).filter(|id| *id != cluster.member);
    let end = |id| {
        cluster.records.get_local::<MemberRecord>(&records::member_key(id)).ok()??.value.certificate_expires
    };
    others.filter_map(end).max()
}

/// What this node knows when it describes an incident.
struct Observer<'a> {
    name: &'a str,
    members: &'a [MemberRecord],
    incidents: &'a [Incident],
    /// With a quorum, the other members accept the clock and the certificate of this node.
    has_quorum: bool,
    now: OffsetDateTime,
}

impl Observer<'_> {
    /// The alarm for an incident. `None` if it needs none.
    fn describe(&self, incident: &Incident) -> Option<Message> {
        let own = self.name;
        let today = self.now.date();
        let record_of = |member: &u64| self.members.iter().find(|record| record.id.0 == *member);

        match incident {
            // The usual remedy would end the quorum.
            Incident::Copy { member, .. } if self.incidents.contains(&Incident::Displaced(*member)) => None,
            Incident::Copy { member, address } => {
                let name = &record_of(member)?.name;
                Some(Message::from(format!(
                    "the host at {address} runs with a copy of the data directory of {name}: {COPY_REMEDY}. If that host is \
                     the real {name}, stop the node on the other machine instead"
                )))
            }
            Incident::Displaced(member) => {
                let MemberRecord { name, peer, .. } = record_of(member)?;
                let alarm = Message::from(format!(
                    "the real {name} receives no policy, because the cluster needs the vote of"
                ))
                .then(format!(" a copy of it at {}: start the ", peer.join(", ")))
                .then("voting hosts that are off, or remove them with ")
                .mention("member remove");
                Some(alarm.then(format!("; {name} then replaces the copy")))
            }
            Incident::Replaced { member, address } => {
                let MemberRecord { name, restricted, .. } = record_of(member)?;
                Some(replaced_host::describe(&format!("the host at {address}"), name, *restricted))
            }
            Incident::Rival(addresses) => Some(Message::from(format!(
                "two machines run as {own}, and one of them has the address {}: find out which is the copy, {COPY_REMEDY}",
                addresses.join(", ")
            ))),
            // The other members have accepted this process again.
            Incident::Superseded if self.has_quorum => None,
            Incident::Superseded => Some(Message::from(format!(
                "this host runs with a copy of the data directory of {own}, and receives no policy: {COPY_REMEDY}"
            ))),
            Incident::ExpiredThere(address) if self.has_quorum => {
                let is_there = |peer: &String| {
                    parse_member_address(peer).is_ok_and(|peer| peer.host.to_string() == *address)
                };
                let name = &self.members.iter().find(|record| record.peer.iter().any(is_there))?.name;
                Some(Message::from(format!(
                    "the clock of {name} is wrong, so it rejects the certificates of the members and receives no policy; set it to {today}"
                )))
            }
            Incident::ExpiredHere if !self.has_quorum => Some(Message::from(format!(
                "the clock of {own} shows {today}, when the certificates of other members have expired; if that date is wrong, set the \
                 clock of {own}, and otherwise theirs"
            ))),
            Incident::ExpiredThere(_) | Incident::ExpiredHere => None,
        }
    }
}
