//! Lists the tables of iptables-legacy that the kernel has loaded, from `/proc`. Neither tool can tell this: nftables does not see these
//! tables, and `iptables-legacy -S` would create a missing one.

use std::collections::BTreeSet;

use appliance_resources::address::Family;

/// The names of the tables, such as `filter`. Empty if the kernel lacks the module.
pub fn loaded(family: Family) -> BTreeSet<String> {
    let path = format!("/proc/thread-self/net/{}_tables_names", family.select("ip", "ip6"));

    std::fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}
