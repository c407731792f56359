//! Finds out whether a packet that iptables-legacy has dropped belongs to a banned client, as with fail2ban. A ban is intended, whereas
//! another drop can be an outage. The kernel does not say which legacy rule has dropped a packet, so this file runs iptables to list the
//! bans.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use appliance_host::nf_tables::legacy_bans;
use appliance_resources::network::{ForeignBan, HostNetwork};
use appliance_resources::packet::Packet;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// For how long a ban is remembered. A banned client can keep trying for hours.
const KEPT_SECONDS: u32 = 60;

/// Time limit for iptables, which can wait for its lock. The recorder is blocked meanwhile.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// The bans of the clients that were recently looked up. At most one is added in each second.
#[derive(Default)]
pub(super) struct LegacyBans {
    /// The time of the lookup and the bans, by client.
    by_client: BTreeMap<IpAddr, (u32, Vec<ForeignBan>)>,
    /// The second in which iptables has last run.
    last_listing: Option<u32>,
}

impl LegacyBans {
    /// Whether a ban may have dropped this packet. iptables runs at most once a second, and if it cannot run again yet, the result is true.
    pub(super) fn may_explain(&mut self, now: u32, packet: &Packet, network: &HostNetwork) -> bool {
        let client = packet.source.ip();
        let explain = |bans: &[ForeignBan]| bans.iter().any(|ban| ban.stops(packet, network));

        self.by_client.retain(|_, (listed, _)| now < *listed + KEPT_SECONDS);
        let is_known = self.by_client.get(&client).is_some_and(|(_, bans)| explain(bans));
        if is_known || self.last_listing.replace(now) == Some(now) {
            return true;
        }

        let listed = Handle::current().block_on(async { timeout(TIME_LIMIT, legacy_bans(client)).await });
        let Ok(Ok(bans)) = listed else { return false };

        let is_banned = explain(&bans);
        self.by_client.insert(client, (now, bans));
        is_banned
    }
}
