//! Decodes the rules in the tables of other programs, as nft or iptables-nft writes them, from netlink attributes into `Expression`s.
//!
//! In the kernel, a rule is a small program over registers: `tcp dport 22` loads two bytes of the packet into a register, and compares that
//! register with 22. The numbers in this file are those of `linux/netfilter/nf_tables.h`.

use appliance_resources::address::Family;

use super::extensions::{Match, Target};
use super::numbers::{IPV4, IPV6, RULE_EXPRESSIONS, VERDICT_CODE};
use crate::netlink::wire::{Message, attribute, attributes, be32, be64, text};

/// `NFTA_EXPR_NAME` and `NFTA_EXPR_DATA`.
const NAME: u16 = 1;
const DATA: u16 = 2;

/// `NFTA_DATA_VALUE`, `NFTA_DATA_VERDICT` and `NFTA_VERDICT_CHAIN`.
pub(super) const VALUE: u16 = 1;
const VERDICT: u16 = 2;
const VERDICT_CHAIN: u16 = 2;

/// `NFT_REG_VERDICT`.
const VERDICT_REGISTER: u32 = 0;

/// One step of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields have the meaning of the kernel's attributes")]
pub enum Expression {
    /// Loads a fact about the packet.
    Load { register: Register, value: Loaded },
    /// Loads a constant.
    Constant { register: Register, value: Vec<u8> },
    /// Calculates `(from & mask) ^ xor`.
    Bitwise { from: Register, to: Register, mask: Vec<u8>, xor: Vec<u8> },
    /// Converts between the byte orders of the host and of the network.
    ByteOrder { from: Register, to: Register },
    /// Ends the rule unless the comparison is true.
    Compare { register: Register, operator: Operator, value: Vec<u8> },
    /// Ends the rule unless the register is in the range.
    Range { register: Register, first: Vec<u8>, last: Vec<u8>, is_negated: bool },
    /// Ends the rule unless the register is in the set.
    Lookup { register: Register, set: String, is_negated: bool },
    /// Loads the value that a map has for the register, or ends the rule.
    Map { register: Register, set: String, to: Register },
    /// Takes the verdict that a map has for the register, or ends the rule.
    VerdictMap { register: Register, set: String },
    /// Decides where the packet continues.
    Verdict(Verdict),
    /// `snat` or `dnat`.
    Nat(Nat),
    /// Sends the packet to the host itself. The registers have the first and the last port.
    Redirect { ports: [Option<Register>; 2] },
    /// Gives the packet the address of the leaving interface.
    Masquerade,
    /// Drops the packet, and tells its sender.
    Reject,
    /// Passes the packet to a program.
    Queue,
    /// Sets the mark of the packet.
    SetMark { register: Register },
    /// Sets another fact about the packet or its connection.
    SetOther,
    /// Adds an element to a set, and can end the rule.
    UpdateSet,
    /// Counts the packet.
    Counter { packets: u64 },
    /// Logs the packet.
    Log,
    /// Ends the rule beyond a rate, or with `is_over` below it.
    Limit { is_over: bool },
    /// Compares the number of open connections.
    ConnectionLimit,
    /// A match of iptables.
    Match(Match),
    /// A target of iptables.
    Target(Target),
    /// Any other expression. It may write to any register, and may end the rule.
    Unknown,
}

/// The position of a register, in units of four bytes. A longer value continues in the next registers.
pub type Register = usize;

/// What an expression loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of nft")]
pub enum Loaded {
    /// Some bytes of the IP header.
    Network {
        offset: u32,
        length: usize,
    },
    /// Some bytes of the header that follows it.
    Transport {
        offset: u32,
        length: usize,
    },
    Family,
    Protocol,
    Mark,
    ArrivingName,
    ArrivingIndex,
    LeavingName,
    LeavingIndex,
    ConnectionState,
    /// `fib saddr type`.
    SourceType,
    /// `fib daddr type`.
    DestinationType,
    /// One of `count` numbers, from `numgen` or a hash.
    Choice {
        first: u32,
        count: u32,
    },
    Other,
}

/// The operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

/// A verdict in a rule or in a map.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are those of nft")]
pub enum Verdict {
    Continue,
    Jump(String),
    Goto(String),
    Return,
    /// The packet passes, or a program decides about it.
    Accept,
    Drop,
}

/// The translation of one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nat {
    pub(super) is_of_source: bool,
    /// `None` for both IP versions.
    pub(super) family: Option<Family>,
    /// The registers with the first and the last address.
    pub(super) addresses: [Option<Register>; 2],
    pub(super) ports: [Option<Register>; 2],
    /// Whether a part of the address stays, as with NETMAP.
    pub(super) maps_network: bool,
}

/// The attributes of one expression.
#[derive(Clone, Copy)]
struct Attributes<'a>(&'a [u8]);

impl Expression {
    /// The expressions in the kernel's message about a rule.
    pub fn all_of(rule: &Message<'_>) -> Vec<Expression> {
        let family = if rule.payload.first() == Some(&IPV6) { Family::V6 } else { Family::V4 };
        let decode = |(_, encoded)| {
            let name = attribute(encoded, NAME).map(text).unwrap_or_default();
            let data = Attributes(attribute(encoded, DATA).unwrap_or_default());
            Expression::decode(&name, data, family).unwrap_or(Expression::Unknown)
        };

        attributes(rule.attribute(RULE_EXPRESSIONS).unwrap_or_default()).map(decode).collect()
    }

    /// Whether it drops or rejects the packet.
    pub fn drops(&self) -> bool {
        matches!(
            self,
            Expression::Reject | Expression::Verdict(Verdict::Drop) | Expression::Target(Target::Drop)
        )
    }

    /// The chain to which it jumps or goes.
    pub fn chain(&self) -> Option<&str> {
        let Expression::Verdict(verdict) = self else { return None };
        verdict.chain()
    }

    /// The set or the map in which it searches.
    pub(super) fn set(&self) -> Option<&str> {
        match self {
            Expression::Lookup { set, .. }
            | Expression::Map { set, .. }
            | Expression::VerdictMap { set, .. } => Some(set),
            _ => None,
        }
    }

    fn decode(name: &str, data: Attributes<'_>, family: Family) -> Option<Expression> {
        match name {
            "payload" => data.payload(),
            "meta" => data.meta(),
            "ct" => data.conntrack(),
            "fib" => data.route(),
            "numgen" => data.number_generator(),
            "hash" => data.hash(),
            "immediate" => data.immediate(),
            "bitwise" => data.bitwise(),
            "byteorder" => data.byte_order(),
            "cmp" => data.comparison(),
            "range" => data.range(),
            "lookup" => data.lookup(),
            "nat" => data.nat(),
            "redir" => Some(data.redirect()),
            "counter" => data.counter(),
            "limit" => Some(data.limit()),
            "masq" => Some(Expression::Masquerade),
            "reject" => Some(Expression::Reject),
            "queue" => Some(Expression::Queue),
            "dynset" => Some(Expression::UpdateSet),
            "log" => Some(Expression::Log),
            "connlimit" => Some(Expression::ConnectionLimit),
            "match" => {
                let (name, revision, info) = data.extension()?;
                Some(Expression::Match(Match::decode(&name, revision, info, family)))
            }
            "target" => {
                let (name, revision, info) = data.extension()?;
                Some(Expression::Target(Target::decode(&name, revision, info, family)))
            }
            _ => None,
        }
    }
}

impl Verdict {
    /// The verdict in a `struct nft_data`.
    pub(super) fn decode(data: &[u8]) -> Option<Verdict> {
        let verdict = Attributes(attribute(data, VERDICT)?);

        // The codes are `NFT_CONTINUE`, `NFT_JUMP`, `NFT_GOTO`, `NFT_RETURN` and `NF_DROP`.
        Some(match verdict.number(VERDICT_CODE)?.cast_signed() {
            -1 => Verdict::Continue,
            -3 => Verdict::Jump(verdict.text(VERDICT_CHAIN)?),
            -4 => Verdict::Goto(verdict.text(VERDICT_CHAIN)?),
            -5 => Verdict::Return,
            0 => Verdict::Drop,
            _ => Verdict::Accept,
        })
    }

    pub(super) fn chain(&self) -> Option<&str> {
        match self {
            Verdict::Jump(chain) | Verdict::Goto(chain) => Some(chain),
            _ => None,
        }
    }
}

/// The bytes in a `struct nft_data`.
pub(super) fn decode_value(data: &[u8]) -> Option<Vec<u8>> {
    Some(attribute(data, VALUE)?.to_vec())
}

impl<'a> Attributes<'a> {
    fn payload(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const HEADER: u16 = 2;
        const OFFSET: u16 = 3;
        const LENGTH: u16 = 4;

        let offset = self.number(OFFSET)?;
        let length = usize::from(u8::try_from(self.number(LENGTH)?).ok()?);
        let value = match self.number(HEADER)? {
            1 => Loaded::Network { offset, length },
            2 => Loaded::Transport { offset, length },
            _ => Loaded::Other,
        };
        self.load(REGISTER, value)
    }

    fn meta(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const KEY: u16 = 2;
        const SOURCE_REGISTER: u16 = 3;

        let value = match self.number(KEY)? {
            3 => Loaded::Mark,
            4 => Loaded::ArrivingIndex,
            5 => Loaded::LeavingIndex,
            6 => Loaded::ArrivingName,
            7 => Loaded::LeavingName,
            15 => Loaded::Family,
            16 => Loaded::Protocol,
            _ => Loaded::Other,
        };
        match self.register(SOURCE_REGISTER) {
            Some(register) if value == Loaded::Mark => Some(Expression::SetMark { register }),
            Some(_) => Some(Expression::SetOther),
            None => self.load(REGISTER, value),
        }
    }

    fn conntrack(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const KEY: u16 = 2;
        const STATE: u32 = 0;

        let value = if self.number(KEY)? == STATE { Loaded::ConnectionState } else { Loaded::Other };
        self.load(REGISTER, value).or(Some(Expression::SetOther))
    }

    fn route(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const RESULT: u16 = 2;
        const FLAGS: u16 = 3;
        const ADDRESS_TYPE: u32 = 3;
        const OF_SOURCE: u32 = 1;
        const OF_DESTINATION: u32 = 2;

        let value = match (self.number(RESULT)?, self.number(FLAGS)?) {
            (ADDRESS_TYPE, OF_SOURCE) => Loaded::SourceType,
            (ADDRESS_TYPE, OF_DESTINATION) => Loaded::DestinationType,
            _ => Loaded::Other,
        };
        self.load(REGISTER, value)
    }

    fn number_generator(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const MODULUS: u16 = 2;
        const OFFSET: u16 = 4;

        let first = self.number(OFFSET).unwrap_or(0);
        self.load(REGISTER, Loaded::Choice { first, count: self.number(MODULUS)? })
    }

    fn hash(self) -> Option<Expression> {
        const REGISTER: u16 = 2;
        const MODULUS: u16 = 4;
        const OFFSET: u16 = 6;

        let first = self.number(OFFSET).unwrap_or(0);
        self.load(REGISTER, Loaded::Choice { first, count: self.number(MODULUS)? })
    }

    fn immediate(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const CONTENT: u16 = 2;

        if self.number(REGISTER)? == VERDICT_REGISTER {
            return Verdict::decode(attribute(self.0, CONTENT)?).map(Expression::Verdict);
        }
        Some(Expression::Constant { register: self.register(REGISTER)?, value: self.value(CONTENT)? })
    }

    /// `None` for a shift, which has no mask and is not supported.
    fn bitwise(self) -> Option<Expression> {
        const FROM: u16 = 1;
        const TO: u16 = 2;
        const MASK: u16 = 4;
        const XOR: u16 = 5;

        Some(Expression::Bitwise {
            from: self.register(FROM)?,
            to: self.register(TO)?,
            mask: self.value(MASK)?,
            xor: self.value(XOR)?,
        })
    }

    fn byte_order(self) -> Option<Expression> {
        const FROM: u16 = 1;
        const TO: u16 = 2;

        Some(Expression::ByteOrder { from: self.register(FROM)?, to: self.register(TO)? })
    }

    fn comparison(self) -> Option<Expression> {
        use Operator::{AtLeast, AtMost, Equal, Greater, Less, NotEqual};
        const REGISTER: u16 = 1;
        const OPERATOR: u16 = 2;
        const OPERAND: u16 = 3;

        let operator =
            *[Equal, NotEqual, Less, AtMost, Greater, AtLeast].get(self.number(OPERATOR)? as usize)?;
        Some(Expression::Compare {
            register: self.register(REGISTER)?,
            operator,
            value: self.value(OPERAND)?,
        })
    }

    fn range(self) -> Option<Expression> {
        const REGISTER: u16 = 1;
        const OPERATOR: u16 = 2;
        const FIRST: u16 = 3;
        const LAST: u16 = 4;
        const OUTSIDE: u32 = 1;

        Some(Expression::Range {
            register: self.register(REGISTER)?,
            first: self.value(FIRST)?,
            last: self.value(LAST)?,
            is_negated: self.number(OPERATOR)? == OUTSIDE,
        })
    }

    fn lookup(self) -> Option<Expression> {
        const SET: u16 = 1;
        const KEY_REGISTER: u16 = 2;
        const RESULT_REGISTER: u16 = 3;
        const FLAGS: u16 = 5;
        const INVERTED: u32 = 1;

        let set = self.text(SET)?;
        let register = self.register(KEY_REGISTER)?;

        Some(match self.number(RESULT_REGISTER) {
            None => Expression::Lookup { register, set, is_negated: self.has_flag(FLAGS, INVERTED) },
            Some(VERDICT_REGISTER) => Expression::VerdictMap { register, set },
            Some(_) => Expression::Map { register, set, to: self.register(RESULT_REGISTER)? },
        })
    }

    fn nat(self) -> Option<Expression> {
        const TYPE: u16 = 1;
        const FAMILY: u16 = 2;
        const ADDRESSES: [u16; 2] = [3, 4];
        const PORTS: [u16; 2] = [5, 6];
        const FLAGS: u16 = 7;
        const OF_SOURCE: u32 = 0;
        const NETMAP: u32 = 0x40;

        let family = match self.number(FAMILY).and_then(|number| u8::try_from(number).ok()) {
            Some(IPV4) => Some(Family::V4),
            Some(IPV6) => Some(Family::V6),
            _ => None,
        };
        Some(Expression::Nat(Nat {
            is_of_source: self.number(TYPE)? == OF_SOURCE,
            family,
            addresses: ADDRESSES.map(|kind| self.register(kind)),
            ports: PORTS.map(|kind| self.register(kind)),
            maps_network: self.has_flag(FLAGS, NETMAP),
        }))
    }

    fn redirect(self) -> Expression {
        const PORTS: [u16; 2] = [1, 2];

        Expression::Redirect { ports: PORTS.map(|kind| self.register(kind)) }
    }

    fn counter(self) -> Option<Expression> {
        const PACKETS: u16 = 2;

        Some(Expression::Counter { packets: be64(attribute(self.0, PACKETS)?)? })
    }

    fn limit(self) -> Expression {
        const FLAGS: u16 = 5;
        const OVER: u32 = 1;

        Expression::Limit { is_over: self.has_flag(FLAGS, OVER) }
    }

    /// The name, the revision and the data of a match or a target of iptables.
    fn extension(self) -> Option<(String, u32, &'a [u8])> {
        const EXTENSION: u16 = 1;
        const REVISION: u16 = 2;
        const INFO: u16 = 3;

        let info = attribute(self.0, INFO).unwrap_or_default();
        Some((self.text(EXTENSION)?, self.number(REVISION)?, info))
    }

    fn load(self, register: u16, value: Loaded) -> Option<Expression> {
        Some(Expression::Load { register: self.register(register)?, value })
    }

    /// Reads a register number. The kernel has two numberings for the same memory: 1 to 4 for 16 bytes each, and 8 to 23 for 4 bytes each.
    fn register(self, kind: u16) -> Option<Register> {
        match self.number(kind)? as usize {
            number @ 1..=4 => Some((number - 1) * 4),
            number @ 8..=23 => Some(number - 8),
            _ => None,
        }
    }

    fn has_flag(self, kind: u16, flag: u32) -> bool {
        self.number(kind).is_some_and(|flags| flags & flag != 0)
    }

    fn number(self, kind: u16) -> Option<u32> {
        be32(attribute(self.0, kind)?)
    }

    fn value(self, kind: u16) -> Option<Vec<u8>> {
        decode_value(attribute(self.0, kind)?)
    }

    fn text(self, kind: u16) -> Option<String> {
        attribute(self.0, kind).map(text)
    }
}
