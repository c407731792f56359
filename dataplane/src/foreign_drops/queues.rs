//! Finds out whether a program receives packets through NFQUEUE, as Suricata and our learner of DNS names do.

use crate::foreign_drops::ip_statistics::network_file;

/// The column of `nfnetlink_queue` with the id of the last packet.
const LAST_ID: usize = 7;

/// Whether an open queue has ever had a packet. The learner opens its queue also where it only reads copies of the responses.
pub(super) fn has_used_queue() -> bool {
    is_any_used(&network_file("netfilter/nfnetlink_queue"))
}

fn is_any_used(listing: &str) -> bool {
    listing.lines().any(|queue| queue.split_whitespace().nth(LAST_ID).is_some_and(|id| id != "0"))
}

#[test]
fn queue_counts_from_its_first_packet() {
    let idle = "16720   4711     0 2 65531     0     0        0  1\n";
    let used = "    0   4712     0 2 65531     0     0      310  1\n";

    assert!(!is_any_used("") && !is_any_used(idle));
    assert!(is_any_used(&format!("{idle}{used}")));
}
