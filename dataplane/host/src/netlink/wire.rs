//! Encodes and decodes netlink messages and their attributes. On input, an invalid length ends the iteration and never causes a panic.

use std::net::IpAddr;

use rustix::net::AddressFamily;

/// Netlink aligns everything to four bytes.
const ALIGN: usize = 4;
/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// `struct nfgenmsg`.
pub const NFGEN_BYTES: usize = 4;
/// `struct nlattr`.
const ATTRIBUTE_BYTES: usize = 4;
/// Flag of attributes that contain attributes.
const NESTED: u16 = 0x8000;

/// A request.
pub const NLM_F_REQUEST: u16 = 0x01;
/// Request an acknowledgement also without an error.
pub const NLM_F_ACK: u16 = 0x04;
/// List everything.
pub const NLM_F_DUMP: u16 = 0x300;
/// Create if missing.
pub const NLM_F_CREATE: u16 = 0x400;
/// In answers: the listing may be inconsistent because of a change.
pub const NLM_F_DUMP_INTR: u16 = 0x10;
/// `struct nlmsgerr` follows; errno 0 is an acknowledgement.
pub const NLMSG_ERROR: u16 = 2;
/// The end of a listing.
pub const NLMSG_DONE: u16 = 3;

/// Writes messages.
#[derive(Default)]
pub struct Writer {
    bytes: Vec<u8>,
}

/// The start of a message or attribute whose length is not written yet.
#[must_use]
pub struct Open(usize);

impl Writer {
    /// Starts a message. The port is zero, because the kernel knows the socket.
    pub fn message(&mut self, kind: u16, flags: u16, sequence: u32) -> Open {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(&flags.to_ne_bytes());
        self.bytes.extend_from_slice(&sequence.to_ne_bytes());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        Open(start)
    }

    /// `struct nfgenmsg`: family, version 0, and a resource id in network order.
    pub fn nfgen(&mut self, family: u8, resource: u16) {
        self.bytes.extend_from_slice(&[family, 0]);
        self.bytes.extend_from_slice(&resource.to_be_bytes());
    }

    /// Ends a message.
    pub fn end_message(&mut self, open: Open) {
        let length = (self.bytes.len() - open.0) as u32;
        self.bytes[open.0..open.0 + 4].copy_from_slice(&length.to_ne_bytes());
    }

    /// One attribute.
    pub fn attribute(&mut self, kind: u16, value: &[u8]) {
        let open = self.attribute_header(kind);
        self.bytes.extend_from_slice(value);
        self.end(open);
    }

    /// A text attribute with the final zero that the kernel expects.
    pub fn text(&mut self, kind: u16, value: &str) {
        let open = self.attribute_header(kind);
        self.bytes.extend_from_slice(value.as_bytes());
        self.bytes.push(0);
        self.end(open);
    }

    /// Starts an attribute that contains attributes.
    pub fn nest(&mut self, kind: u16) -> Open {
        self.attribute_header(kind | NESTED)
    }

    /// Ends an attribute. It must have less than 64 KiB, because its length has 16 bits.
    pub fn end(&mut self, open: Open) {
        let length = (self.bytes.len() - open.0) as u16;
        self.bytes[open.0..open.0 + 2].copy_from_slice(&length.to_ne_bytes());
        self.bytes.resize(aligned(self.bytes.len()), 0);
    }

    /// Appends bytes as they are, for the fixed struct that follows the header of a message.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The number of bytes written since `open` began.
    pub fn since(&self, open: &Open) -> usize {
        self.bytes.len() - open.0
    }

    /// The messages.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn attribute_header(&mut self, kind: u16) -> Open {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&0u16.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        Open(start)
    }
}

fn aligned(length: usize) -> usize {
    length.next_multiple_of(ALIGN)
}

/// One received message.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// The type.
    pub kind: u16,
    /// The flags.
    pub flags: u16,
    /// The request it answers.
    pub sequence: u32,
    /// Everything after the header.
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// The value of the first attribute of this type, after the `nfgenmsg`.
    pub fn attribute(&self, kind: u16) -> Option<&'a [u8]> {
        attribute(self.payload.get(NFGEN_BYTES..)?, kind)
    }

    /// For an error or acknowledgement: the positive errno.
    pub fn errno(&self) -> Option<i32> {
        Some(i32::from_ne_bytes(self.payload.get(..4)?.try_into().ok()?).saturating_neg())
    }
}

/// The messages of a datagram.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let message = bytes.get(..length).or(bytes.get(..bytes.len().min(length)))?;
        let payload = message.get(HEADER_BYTES..)?;
        let two = |at: usize| Some(u16::from_ne_bytes(message.get(at..at + 2)?.try_into().ok()?));
        let sequence = u32::from_ne_bytes(message.get(8..12)?.try_into().ok()?);
        let parsed = Message { kind: two(4)?, flags: two(6)?, sequence, payload };
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some(parsed)
    })
}

/// Type and value of each attribute.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?) & !NESTED;
        let value = bytes.get(ATTRIBUTE_BYTES..length)?;
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of type `wanted`.
pub fn attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// The value of a text attribute without its final zero.
pub fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned()
}

/// An IPv4 or IPv6 address, by the length of the value.
pub fn ip_address(value: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

/// The family and the bytes of an address, for netlink.
pub fn encode_address(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (AddressFamily::INET.as_raw() as u8, address.octets().into()),
        IpAddr::V6(address) => (AddressFamily::INET6.as_raw() as u8, address.octets().into()),
    }
}

/// A 32-bit number in network byte order.
pub fn be32(value: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(value.get(..4)?.try_into().ok()?))
}

/// A 64-bit number in network byte order.
pub fn be64(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.get(..8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn written_messages_can_be_read() {
        let mut writer = Writer::default();
        let message = writer.message(7, NLM_F_REQUEST, 42);
        writer.nfgen(1, 0);
        writer.text(1, "abc");
        let nest = writer.nest(2);
        writer.attribute(3, &[1, 2, 3, 4, 5]);
        writer.end(nest);
        writer.end_message(message);
        assert_eq!(writer.bytes().len() % ALIGN, 0);
        let read: Vec<Message<'_>> = messages(writer.bytes()).collect();
        assert_eq!((read[0].kind, read[0].sequence, read.len()), (7, 42, 1));
        let found: Vec<(u16, &[u8])> = attributes(&read[0].payload[NFGEN_BYTES..]).collect();
        assert_eq!(found[0], (1, &b"abc\0"[..]));
        assert_eq!(attributes(found[1].1).next(), Some((3, &[1u8, 2, 3, 4, 5][..])));
    }

    proptest! {
        #[test]
        fn random_bytes_cause_no_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            for message in messages(&bytes) {
                let _ = (message.errno(), message.attribute(1));
            }
            prop_assert!(attributes(&bytes).count() <= bytes.len());
        }
    }
}
