//! Asks nf_tables whether a rule in our table has `--past-docker`, and whether iptables-nft has certain chains, such as Docker's.

use std::io;

use appliance_resources::address::Family;

use crate::netlink::wire::{Message, Writer, text};
use crate::nf_tables::{CHAIN_NAME, GET_CHAIN, INET, IPV4, IPV6, NfTables, TABLE};

/// The base chain that our table has while a stored rule or a rule on trial has `--past-docker`.
pub const MARKING_CHAIN: &str = "nat-before-docker";

/// The mark follows this text in the name of a chain. A trial puts its prefix before it.
const BEFORE_MARK: &str = "nat/past_docker/mark_";

/// The name of the chain that selects the connections. It records the mark, which depends on a setting.
pub fn chain_with_mark(mark: u32) -> String {
    format!("{BEFORE_MARK}{mark:x}")
}

/// The mark that our table gives to the packets of `--past-docker`. `None` if no rule has that option.
pub(super) fn own_mark(netlink: &NfTables, own_table: &str) -> io::Result<Option<u32>> {
    if !exists(netlink, INET, own_table, MARKING_CHAIN)? {
        return Ok(None);
    }

    let read = |chain: Message<'_>| {
        if text(chain.attribute(TABLE)?) != own_table {
            return None;
        }
        let name = text(chain.attribute(CHAIN_NAME)?);
        u32::from_str_radix(name.split_once(BEFORE_MARK)?.1, 16).ok()
    };
    let mark = netlink.dump(GET_CHAIN, |request| request.nfgen(INET, 0), read)?.first().copied();

    // The last rule may have ended since the first request.
    if mark.is_none() && exists(netlink, INET, own_table, MARKING_CHAIN)? {
        return Err(io::Error::other("the option needs a kernel with labels for connections"));
    }
    Ok(mark)
}

/// Whether the table `filter` of iptables-nft has a chain.
pub(super) fn is_in_filter(netlink: &NfTables, family: Family, chain: &str) -> io::Result<bool> {
    exists(netlink, family.select(IPV4, IPV6), "filter", chain)
}

fn exists(netlink: &NfTables, family: u8, table: &str, chain: &str) -> io::Result<bool> {
    let request = |request: &mut Writer| {
        request.nfgen(family, 0);
        request.text(TABLE, table);
        request.text(CHAIN_NAME, chain);
    };

    match netlink.socket().ask(GET_CHAIN, 0, request, |_| ()) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
