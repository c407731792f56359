//! Encodes changes of set members as one netlink batch, which is much faster than running nft.
//!
//! The kernel commits a batch completely or not at all. The length of a list of members has 16 bits, so a large change
//! needs several messages.

use std::net::IpAddr;
use std::time::Duration;

use appliance_host::netlink::wire::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, Open, Writer};
use appliance_host::nf_tables::{INET, SUBSYSTEM};
use ipnet::IpNet;

use crate::nft::family::nfproto_number;
use crate::nft::ruleset::{Delta, Element, SetKind};

// Constants of the kernel, from `linux/netfilter/nfnetlink.h` and `linux/netfilter/nf_tables.h`.

/// `NFNL_MSG_BATCH_BEGIN`.
pub(super) const BATCH_BEGIN: u16 = 0x10;
/// `NFNL_MSG_BATCH_END`.
pub(super) const BATCH_END: u16 = 0x11;
/// `NFNL_BATCH_GENID`.
const BATCH_GENID: u16 = 1;
/// `NFT_MSG_NEWSETELEM`.
pub(super) const NEW_ELEMENTS: u16 = SUBSYSTEM << 8 | 12;
/// `NFT_MSG_DELSETELEM`.
const DELETE_ELEMENTS: u16 = SUBSYSTEM << 8 | 14;
/// `NFTA_SET_ELEM_LIST_TABLE`.
pub(super) const LIST_TABLE: u16 = 1;
/// `NFTA_SET_ELEM_LIST_SET`.
pub(super) const LIST_SET: u16 = 2;
/// `NFTA_SET_ELEM_LIST_ELEMENTS`.
pub(super) const LIST_ELEMENTS: u16 = 3;
/// `NFTA_LIST_ELEM`.
const LIST_ELEMENT: u16 = 1;
/// `NFTA_SET_ELEM_KEY`.
pub(super) const ELEMENT_KEY: u16 = 1;
/// `NFTA_SET_ELEM_FLAGS`.
pub(super) const ELEMENT_FLAGS: u16 = 3;
/// `NFTA_SET_ELEM_TIMEOUT`, in milliseconds.
pub(super) const ELEMENT_TIMEOUT: u16 = 4;
/// `NFTA_DATA_VALUE`.
pub(super) const DATA_VALUE: u16 = 1;
/// `NFT_SET_ELEM_INTERVAL_END`.
pub(super) const INTERVAL_END: u32 = 1;

/// A list of members ends after this many bytes. Its length has 16 bits, and a member has at most 80 bytes.
const LIST_BYTES_MAX: usize = 65_535 - 200;

/// The change of one set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SetChange<'a> {
    pub(crate) set: &'a str,
    pub(crate) kind: SetKind,
    pub(crate) delta: &'a Delta,
}

/// An encoded batch, and the sequence numbers for its answers.
pub(crate) struct Batch {
    /// The bytes, to be sent with one call.
    pub(crate) bytes: Vec<u8>,
    /// The sequence number of the begin message. If the kernel answers it with an error, the whole batch was refused.
    pub(crate) first: u32,
    /// The sequence number of the last change. Its acknowledgement means that the batch was committed.
    pub(crate) last: u32,
    /// For each message after `first`, the set that it changes.
    pub(crate) sets: Vec<String>,
}

/// Encodes `changes` of `table`. The kernel refuses the batch if its generation is not `generation`.
pub(crate) fn batch(table: &str, changes: &[SetChange<'_>], generation: u32, first: u32) -> Batch {
    let mut encoder = Encoder::begin(table, Some(generation), first);
    // Removals come first, because a new prefix may overlap with a removed one.
    for change in changes {
        encoder.members((change.set, change.kind), DELETE_ELEMENTS, &change.delta.removed);
    }
    for change in changes {
        encoder.members((change.set, change.kind), NEW_ELEMENTS, &change.delta.added);
    }
    encoder.end(first)
}

/// Encodes the replacement of all members of a timed set. The kernel removes the new ones after `timeout`.
pub(super) fn fill_batch(
    table: &str,
    (set, kind): (&str, SetKind),
    members: &[Element],
    timeout: Duration,
    first: u32,
) -> Batch {
    let mut encoder = Encoder::begin(table, None, first);
    encoder.timeout = Some(timeout);
    // Without a list, the kernel removes all members.
    let message = encoder.open_message(set, DELETE_ELEMENTS);
    encoder.writer.end_message(message);
    encoder.members((set, kind), NEW_ELEMENTS, members);
    encoder.end(first)
}

/// Sets `NLM_F_ACK` in the encoded message with this sequence number. The kernel reports errors without that flag.
fn request_acknowledgement(bytes: &mut [u8], sequence: u32) {
    let mut at = 0;
    // `struct nlmsghdr` has the length at offset 0, the flags at 6 and the sequence number at 8.
    while let Some(header) = bytes.get_mut(at..at + 16) {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        if header[8..12] == sequence.to_ne_bytes() {
            let flags = u16::from_ne_bytes([header[6], header[7]]) | NLM_F_ACK;
            header[6..8].copy_from_slice(&flags.to_ne_bytes());
            return;
        }
        at += length.max(1).next_multiple_of(4);
    }
}

struct Encoder<'a> {
    table: &'a str,
    writer: Writer,
    /// The sequence number of the last message.
    sequence: u32,
    sets: Vec<String>,
    /// When the kernel removes the added members.
    timeout: Option<Duration>,
}

impl Encoder<'_> {
    fn begin(table: &str, generation: Option<u32>, first: u32) -> Encoder<'_> {
        let writer = Writer::default();
        let mut encoder = Encoder { table, writer, sequence: first, sets: Vec::new(), timeout: None };
        encoder.batch_message(BATCH_BEGIN, generation);
        encoder
    }

    fn end(mut self, first: u32) -> Batch {
        let last = self.sequence;
        self.batch_message(BATCH_END, None);
        let mut bytes = self.writer.bytes().to_vec();
        request_acknowledgement(&mut bytes, last);
        Batch { bytes, first, last, sets: self.sets }
    }

    /// Writes the begin or end message.
    fn batch_message(&mut self, kind: u16, generation: Option<u32>) {
        let message = self.writer.message(kind, NLM_F_REQUEST, self.sequence);
        self.writer.nfgen(0, SUBSYSTEM);
        if let Some(generation) = generation {
            self.writer.attribute(BATCH_GENID, &generation.to_be_bytes());
        }
        self.writer.end_message(message);
    }

    /// Writes as many messages of the type `kind` as the members need.
    fn members(&mut self, (set, set_kind): (&str, SetKind), kind: u16, members: &[Element]) {
        let mut members = members.iter().peekable();
        while members.peek().is_some() {
            let message = self.open_message(set, kind);
            let list = self.writer.nest(LIST_ELEMENTS);
            while self.writer.since(&list) < LIST_BYTES_MAX
                && let Some(member) = members.next()
            {
                self.member(set_kind, member);
            }
            self.writer.end(list);
            self.writer.end_message(message);
        }
    }

    fn open_message(&mut self, set: &str, kind: u16) -> Open {
        self.sequence += 1;
        self.sets.push(set.to_owned());
        let create = if kind == NEW_ELEMENTS { NLM_F_CREATE } else { 0 };
        let message = self.writer.message(kind, NLM_F_REQUEST | create, self.sequence);
        self.writer.nfgen(INET, 0);
        self.writer.text(LIST_TABLE, self.table);
        self.writer.text(LIST_SET, set);
        message
    }

    /// Writes one member. In an interval set, a prefix has two keys: its first address, and the address after its last
    /// one with the flag `INTERVAL_END`.
    fn member(&mut self, kind: SetKind, member: &Element) {
        match member {
            Element::Net(net) if kind.is_interval() => {
                self.key(&octets(net.network()), 0);
                if let Some(end) = address_after(*net) {
                    self.key(&octets(end), INTERVAL_END);
                }
            }
            Element::Net(net) => self.key(&octets(net.addr()), 0),
            Element::AddressPort { address, protocol, port } => {
                let mut key = octets(*address);
                key.extend(protocol_port(*protocol, *port));
                self.key(&key, 0);
            }
            Element::ProtocolPort { protocol, port } => self.key(&protocol_port(*protocol, *port), 0),
            Element::Family(family) => self.key(&[nfproto_number(*family)], 0),
        }
    }

    fn key(&mut self, key: &[u8], flags: u32) {
        let element = self.writer.nest(LIST_ELEMENT);
        let data = self.writer.nest(ELEMENT_KEY);
        self.writer.attribute(DATA_VALUE, key);
        self.writer.end(data);
        if let Some(timeout) = self.timeout {
            let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            self.writer.attribute(ELEMENT_TIMEOUT, &milliseconds.to_be_bytes());
        }
        if flags != 0 {
            self.writer.attribute(ELEMENT_FLAGS, &flags.to_be_bytes());
        }
        self.writer.end(element);
    }
}

/// The protocol and the port as parts of a key. The kernel pads each part to four bytes.
fn protocol_port(protocol: u8, port: u16) -> [u8; 8] {
    let [high, low] = port.to_be_bytes();
    [protocol, 0, 0, 0, high, low, 0, 0]
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// The address after `net`; `None` if `net` ends with the last address, because then the interval has no end.
fn address_after(net: IpNet) -> Option<IpAddr> {
    match net {
        IpNet::V4(net) => u32::from(net.broadcast()).checked_add(1).map(|next| IpAddr::V4(next.into())),
        IpNet::V6(net) => u128::from(net.broadcast()).checked_add(1).map(|next| IpAddr::V6(next.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::ruleset::Family;
    use appliance_host::netlink::wire::{attributes, messages};

    fn delta(added: Vec<Element>) -> Delta {
        Delta { added, removed: Vec::new() }
    }

    #[test]
    fn prefix_has_a_start_and_an_exclusive_end() {
        let delta =
            delta(["10.0.0.0/8", "255.0.0.0/8"].map(|net| Element::Net(net.parse().unwrap())).to_vec());
        let change = SetChange { set: "s", kind: SetKind::Nets(Family::V4), delta: &delta };
        let batch = batch("t", &[change], 7, 100);
        let sent: Vec<_> = messages(&batch.bytes).collect();
        assert_eq!(sent.iter().map(|message| message.sequence).collect::<Vec<_>>(), [100, 101, 101]);
        assert_eq!(sent[0].attribute(BATCH_GENID), Some(&[0u8, 0, 0, 7][..]));
        assert_eq!(sent[1].flags & NLM_F_ACK, NLM_F_ACK);
        let list = sent[1].attribute(LIST_ELEMENTS).unwrap();
        let keys: Vec<(Vec<u8>, usize)> = attributes(list)
            .map(|(_, element)| {
                let key = attributes(element).next().unwrap().1;
                (attributes(key).next().unwrap().1.to_vec(), attributes(element).count())
            })
            .collect();
        assert_eq!(keys, [(vec![10, 0, 0, 0], 1), (vec![11, 0, 0, 0], 2), (vec![255, 0, 0, 0], 1)]);
    }

    #[test]
    fn large_change_is_split_into_messages() {
        let many = (0..20_000u32).map(|number| Element::address(IpAddr::V4(number.into()))).collect();
        let delta = delta(many);
        let change = SetChange { set: "s", kind: SetKind::Addresses(Family::V4), delta: &delta };
        let batch = batch("t", &[change], 7, 1);
        let mut members = 0;
        for message in messages(&batch.bytes).filter(|message| message.kind == NEW_ELEMENTS) {
            let list = message.attribute(LIST_ELEMENTS).unwrap();
            assert!(list.len() < 65_532);
            members += attributes(list).count();
        }
        assert_eq!(members, 20_000);
        assert_eq!(batch.sets.len(), batch.last as usize - 1);
        assert!(batch.sets.len() > 4);
    }
}
