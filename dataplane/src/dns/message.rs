//! Reads the addresses in a DNS response, and writes a query.

use std::net::IpAddr;

use appliance_resources::rule::domain as names;
use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::{Message, ParsedName, ToName};
use domain::rdata::{A, Aaaa, Cname};

use crate::nft::Family;

/// Upper limit for the aliases between a question and its addresses. Resolvers have a similar one.
const ALIASES_MAX: usize = 16;

/// A response to one question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) id: u16,
    pub(super) status: ResponseStatus,
    /// The name in the question, in the canonical form.
    pub(super) name: String,
    /// The addresses of this name and of its aliases, as far as a rule may admit them. Empty without an answer.
    pub(super) addresses: Vec<IpAddr>,
    /// The longest time to live among them, in seconds.
    pub(super) ttl: u32,
    /// The names to which the CNAME records lead from the question, each with the time to live of its record.
    pub(super) targets: Vec<(String, u32)>,
    pub(super) is_truncated: bool,
}

/// What a response says about its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseStatus {
    /// The name has these addresses, or none, or does not exist.
    Answer,
    /// The server does not look up names for this client.
    Refused,
    /// The server has failed.
    Failed,
}

type Name<'a> = ParsedName<&'a [u8]>;

impl Response {
    /// `None` for a malformed message, and for a name that no rule can have.
    pub(super) fn parse(bytes: &[u8]) -> Option<Response> {
        let message = Message::from_octets(bytes).ok()?;
        let (header, question) = (message.header(), message.sole_question().ok()?);
        if !header.qr() || header.opcode() != Opcode::QUERY || question.qclass() != Class::IN {
            return None;
        }

        // A referral only names other servers: it has no answer, and its server is neither recursive nor authoritative.
        let is_referral = !header.ra() && !header.aa() && message.header_counts().ancount() == 0;
        let status = match header.rcode() {
            Rcode::NOERROR if is_referral => ResponseStatus::Refused,
            Rcode::NOERROR | Rcode::NXDOMAIN => ResponseStatus::Answer,
            Rcode::REFUSED => ResponseStatus::Refused,
            _ => ResponseStatus::Failed,
        };

        let mut response = Response {
            id: header.id(),
            status,
            name: text(question.qname())?,
            addresses: Vec::new(),
            ttl: 0,
            targets: Vec::new(),
            is_truncated: header.tc(),
        };
        if header.rcode() == Rcode::NOERROR && !header.tc() {
            response.read_answer(&message, *question.qname())?;
        }
        Some(response)
    }

    /// Only the records that the question leads to count. A server can add any others.
    fn read_answer<'a>(&mut self, message: &'a Message<&'a [u8]>, question: Name<'a>) -> Option<()> {
        // Each entry has the name that owns the record, the time to live, and the target or the address.
        let (mut aliases, mut addresses) = (Vec::new(), Vec::new());
        for record in message.answer().ok()? {
            let record = record.ok()?;
            let (owner, ttl) = (record.owner().deref_octets(), record.ttl().as_secs());
            match (record.class(), record.rtype()) {
                (Class::IN, Rtype::CNAME) => {
                    aliases.push((
                        owner,
                        ttl,
                        record.into_record::<Cname<Name<'a>>>().ok()??.into_data().into_cname(),
                    ));
                }
                (Class::IN, Rtype::A) => {
                    addresses.push((
                        owner,
                        ttl,
                        IpAddr::from(record.into_record::<A>().ok()??.data().addr().octets()),
                    ));
                }
                (Class::IN, Rtype::AAAA) => {
                    addresses.push((
                        owner,
                        ttl,
                        IpAddr::from(record.into_record::<Aaaa>().ok()??.data().addr().octets()),
                    ));
                }
                _ => {}
            }
        }

        // Follow the CNAME records from the question to the name that has the addresses.
        let mut name = question;
        for _ in 0..ALIASES_MAX {
            let Some((_, ttl, target)) = aliases.iter().find(|(owner, ..)| owner.name_eq(&name)) else {
                break;
            };
            name = *target;
            self.targets.extend(text(target).map(|target| (target, *ttl)));
        }

        for (owner, ttl, address) in &addresses {
            if owner.name_eq(&name) && is_usable(*address) {
                self.addresses.push(*address);
                self.ttl = self.ttl.max(*ttl);
            }
        }
        Some(())
    }
}

/// The name in its canonical form. `None` if no rule can have it: a label can contain any bytes, even dots, and such a name must
/// neither match a pattern nor reach a terminal.
fn text(name: &Name<'_>) -> Option<String> {
    let mut labels = Vec::new();
    for label in name.iter().filter(|label| !label.is_root()) {
        labels.push(str::from_utf8(label.as_slice()).ok().filter(|label| names::is_label(label))?);
    }
    Some(labels.join(".").to_ascii_lowercase()).filter(|name| names::is_name(name))
}

/// Whether a rule may admit this address. DNS filters answer with `0.0.0.0` or a loopback address, and a link-local address can be the
/// metadata service of a cloud. The other excluded addresses belong to no single server.
fn is_usable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !is_special && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}

/// The query for the addresses of one family. `name` must be an exact name.
pub(super) fn query(id: u16, name: &str, family: Family) -> Vec<u8> {
    // The flags ask for recursion, and there is one question.
    let mut query = [id, 0x0100, 1, 0, 0, 0].map(u16::to_be_bytes).concat();
    for label in name.split('.').chain([""]) {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    let kind = if family == Family::V4 { Rtype::A } else { Rtype::AAAA };
    query.extend([kind.to_int(), Class::IN.to_int()].map(u16::to_be_bytes).concat());
    query
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A response with records such as `a.example CNAME b.example` and `b.example A 192.0.2.1`.
    pub(crate) fn response(question: &str, records: &[&str]) -> Vec<u8> {
        let wire = |name: &str| {
            let query = query(0, name, Family::V4);
            query[12..query.len() - 4].to_vec()
        };
        let mut bytes = query(7, question, Family::V4);
        bytes[2..4].copy_from_slice(&[0x81, 0x80]);
        bytes[7] = records.len() as u8;
        for record in records {
            let [owner, _, value] = record.split(' ').collect::<Vec<_>>()[..] else { panic!("{record}") };
            let (kind, data) = match value.parse() {
                Ok(IpAddr::V4(address)) => (1, address.octets().to_vec()),
                Ok(IpAddr::V6(address)) => (28, address.octets().to_vec()),
                Err(_) => (5, wire(value)),
            };
            bytes.extend([wire(owner), vec![0, kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8], data].concat());
        }
        bytes
    }

    fn addresses(bytes: &[u8]) -> Option<Vec<String>> {
        Some(Response::parse(bytes)?.addresses.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn only_the_addresses_that_the_question_leads_to_count() {
        let records = [
            "c.example A 192.0.2.1",
            "B.example CNAME c.example",
            "other.example A 192.0.2.2",
            "a.example CNAME b.example",
            "c.example AAAA 2001:db8::1",
        ];
        let parsed = Response::parse(&response("A.Example", &records)).unwrap();
        assert_eq!((parsed.name.as_str(), parsed.ttl), ("a.example", 60));
        assert_eq!(parsed.targets, [("b.example".to_owned(), 60), ("c.example".to_owned(), 60)]);
        assert_eq!(addresses(&response("a.example", &records)).unwrap(), ["192.0.2.1", "2001:db8::1"]);
        assert_eq!(addresses(&response("a.example", &["a.example CNAME b.example"])), Some(Vec::new()));
        assert_eq!(addresses(&response("a.example", &["a.example CNAME a.example"])), Some(Vec::new()));
    }

    #[test]
    fn special_addresses_are_skipped_and_private_ones_are_not() {
        let all = [
            "0.0.0.0",
            "127.0.0.1",
            "169.254.169.254",
            "224.0.0.1",
            "::",
            "::ffff:192.0.2.1",
            "fe80::1",
            "10.0.0.1",
        ];
        let records = all.map(|address| format!("a.example A {address}"));
        assert_eq!(
            addresses(&response("a.example", &records.each_ref().map(String::as_str))).unwrap(),
            ["10.0.0.1"]
        );
    }

    #[test]
    fn malformed_messages_and_errors_teach_nothing() {
        let good = response("a.example", &["a.example A 192.0.2.1", "a.example A 192.0.2.2"]);
        for length in 0..good.len() {
            assert_eq!(addresses(&good[..length]), None, "{length} bytes");
        }
        let with = |at: usize, byte: u8| addresses(&[&good[..at], &[byte], &good[at + 1..]].concat());
        assert_eq!(with(2, 0x01), None, "a query");
        assert_eq!(with(5, 0), None, "no question");
        assert_eq!(
            [with(13, b'.'), with(13, 0x1b), with(13, b'*')],
            [None, None, None],
            "other bytes in a label"
        );
        assert_eq!(
            [with(3, 0x82), with(3, 0x83)],
            [Some(Vec::new()), Some(Vec::new())],
            "SERVFAIL and NXDOMAIN"
        );
    }
}
