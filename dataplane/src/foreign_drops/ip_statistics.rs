//! Reads how many packets have entered and left the kernel's IP stack. These counters always exist, so they cost packets nothing.
//!
//! No counter has the drops of netfilter, so they show as the difference between both numbers. That difference also has harmless
//! losses, such as multicast without a receiver. So its growth is only a reason to count exactly, with chains of our own.

use std::collections::BTreeMap;
use std::fs;

use crate::nft::HookPoint;

/// The counters of packets that have ended on this host.
const ENDED: [&str; 7] = [
    "InDelivers",
    "InHdrErrors",
    "InAddrErrors",
    "InNoRoutes",
    "InUnknownProtos",
    "InDiscards",
    "ReasmReqds",
];
/// The counter of the sent packets, just before `postrouting`. Older kernels lack it, and their other counters show no drop in the
/// output hook.
const TRANSMITTED: &str = "OutTransmits";

/// The sums of both IP versions, by name.
pub(super) struct IpStatistics(BTreeMap<String, i128>);

impl IpStatistics {
    /// Reads those of the network namespace of the calling thread.
    pub(super) fn read() -> IpStatistics {
        IpStatistics::parse(&network_file("snmp"), &network_file("snmp6"))
    }

    fn parse(ipv4: &str, ipv6: &str) -> IpStatistics {
        let mut lines = ipv4.lines().filter_map(|line| line.strip_prefix("Ip: "));
        let names = lines.next().unwrap_or_default().split(' ');
        let values = lines.next().unwrap_or_default().split(' ');
        let ipv6 = ipv6.lines().filter_map(|line| line.strip_prefix("Ip6")?.split_once(char::is_whitespace));

        let mut sums = BTreeMap::new();
        for (name, value) in names.zip(values).chain(ipv6) {
            *sums.entry(name.to_owned()).or_default() += value.trim().parse::<u64>().map_or(0, i128::from);
        }
        IpStatistics(sums)
    }

    /// Whether a drop in this hook changes the difference.
    pub(super) fn cover(&self, point: HookPoint) -> bool {
        match point {
            HookPoint::Prerouting | HookPoint::Input => self.0.contains_key("InReceives"),
            HookPoint::Forward | HookPoint::Output => self.0.contains_key(TRANSMITTED),
            HookPoint::Postrouting => false,
        }
    }

    /// Whether a drop in this hook can escape them on a host with br_netfilter. A bridge calls these hooks before the IP stack has
    /// counted the packet, and a packet between two of its ports is never counted.
    pub(super) fn miss_bridged_drops(point: HookPoint) -> bool {
        matches!(point, HookPoint::Prerouting | HookPoint::Forward)
    }

    pub(super) fn entered(&self) -> i128 {
        let own = if self.cover(HookPoint::Output) { self.sum(&["OutRequests"]) } else { 0 };
        own + self.sum(&["InReceives", "ReasmOKs"])
    }

    pub(super) fn left(&self) -> i128 {
        let forwarded = self.sum(&["ForwDatagrams", "OutForwDatagrams"]);
        self.sum(&ENDED) + self.0.get(TRANSMITTED).copied().unwrap_or(forwarded)
    }

    fn sum(&self, names: &[&str]) -> i128 {
        names.iter().filter_map(|name| self.0.get(*name)).sum()
    }
}

/// A file about the network namespace of the calling thread. It is empty if the kernel lacks the module.
pub(super) fn network_file(name: &str) -> String {
    fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
}

#[test]
fn older_kernel_shows_only_the_loss_of_incoming_packets() {
    let names = "Ip: InReceives InDelivers ForwDatagrams OutRequests";
    let ipv6 = "Ip6InReceives  \t7\nIp6InDelivers  \t6\n";
    let older = IpStatistics::parse(&format!("{names}\nIp: 100 80 18 50\n"), ipv6);
    let newer = IpStatistics::parse(&format!("{names} OutTransmits\nIp: 100 80 18 36 50\n"), ipv6);

    assert_eq!((older.entered() - older.left(), older.cover(HookPoint::Output)), (3, false));
    assert_eq!((newer.entered() - newer.left(), newer.cover(HookPoint::Output)), (7, true));
}
