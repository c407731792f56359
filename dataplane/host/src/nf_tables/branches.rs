//! Finds what one rule does under which conditions, by executing its expressions symbolically: a register holds the name of a packet's
//! field in place of its value.
//!
//! A rule with a map has one *branch* for each element. A form that is not understood becomes an unknown condition or an unknown
//! effect, and never a wider condition.
//!
//! For example, `tcp dport vmap { 22 : accept, 23 : drop }` has two branches: port 22 with the effect `accept`, and port 23 with `drop`.
//! A *run* is the execution of one branch, and splits at each map. A *choice* is a number from `numgen`, which selects a branch by chance.

use std::collections::BTreeMap;

use appliance_resources::address::{Family, Ranges};
use appliance_resources::host::nat::{NatCondition, NatTarget};
use appliance_resources::host::source_nat::SourceTarget;

use super::condition::{Condition, UNKNOWN};
use super::expression::{Expression, Loaded, Nat, Operator, Register, Verdict};
use super::extensions::{Target, port};
use super::fields::{Field, Range, compared, host_number};
use super::ruleset::Table;
use super::sets::{Data, Element};
use crate::netlink::wire::ip_address;

/// A larger set of plain values is an unknown condition.
const MEMBERS_MAX: usize = 64;

/// Upper limit for the branches of one rule. Each further map in a rule multiplies them.
const BRANCHES_MAX: usize = 65_536;

/// The bytes of one register.
const REGISTER_BYTES: usize = 4;

/// What a rule does with some packets. No packet takes two branches of a rule.
#[derive(Clone, Debug, Default)]
pub(super) struct Branch {
    pub(super) conditions: Vec<Condition>,
    /// The number of random choices in which this branch is the last possibility. For example, with `numgen random mod 2`, the branch
    /// for 1 gets all connections that the branch for 0 has left.
    pub(super) completed_choices: usize,
    pub(super) mark: Option<MarkChange>,
    pub(super) effect: Effect,
}

/// What a branch does with the mark of the packet.
#[derive(Clone, Copy, Debug)]
pub(super) enum MarkChange {
    /// The mark becomes `(mark & keep) ^ flip`.
    Known { keep: u32, flip: u32 },
    /// These bits can change.
    Unknown(u32),
}

/// What a branch does with the packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Effect {
    #[default]
    None,
    Verdict(Verdict),
    /// `None` if the new destination is not known.
    Destination(Option<NatTarget>),
    Source(SourceTarget),
    /// It may do anything.
    Unknown,
}

/// The content of a register.
#[derive(Clone, Debug)]
enum Content {
    Field(Field),
    Constant(Vec<u8>),
    /// One of these numbers, by chance.
    Choice {
        numbers: Ranges,
        is_in_network_order: bool,
    },
    /// `(mark & keep) ^ flip`.
    ChangedMark {
        keep: u32,
        flip: u32,
    },
}

/// The state of the symbolic execution of one branch, after some of the expressions.
#[derive(Clone)]
struct Run<'a> {
    table: &'a Table,
    registers: BTreeMap<Register, Content>,
    branch: Branch,
}

impl Table {
    /// The branches of one of its rules.
    pub(super) fn branches(&self, rule: &[Expression]) -> Vec<Branch> {
        let mut runs = vec![Run { table: self, registers: BTreeMap::new(), branch: Branch::default() }];

        for expression in rule {
            let room = BRANCHES_MAX / runs.len().max(1);
            let mut next = Vec::new();
            for mut run in runs {
                if let Some(split) = run.split(expression, room) {
                    next.extend(split);
                } else {
                    run.step(expression);
                    next.push(run);
                }
            }
            runs = next;
        }
        runs.into_iter().map(|run| run.branch).collect()
    }

    fn elements(&self, set: &str) -> Option<&[Element]> {
        self.sets.get(set)?.elements.as_deref()
    }
}

impl MarkChange {
    /// The bits that can change.
    pub(super) fn bits(self) -> u32 {
        match self {
            MarkChange::Known { keep, flip } => !keep | flip,
            MarkChange::Unknown(bits) => bits,
        }
    }
}

impl Effect {
    /// The chain to which the branch leads.
    pub(super) fn chain(&self) -> Option<&str> {
        let Effect::Verdict(verdict) = self else { return None };
        verdict.chain()
    }
}

impl<'a> Run<'a> {
    /// One run for each element of a map, or of a set that one condition cannot describe. `None` for any other expression.
    fn split(&self, expression: &Expression, room: usize) -> Option<Vec<Run<'a>>> {
        let elements = self.table.elements(expression.set()?).filter(|elements| elements.len() <= room)?;
        let (register, result) = match expression {
            Expression::Map { register, to, .. } => (*register, Some(*to)),
            Expression::VerdictMap { register, .. } => (*register, None),
            Expression::Lookup { register, is_negated: false, .. }
                if self.needs_split(*register, elements) =>
            {
                (*register, None)
            }
            _ => return None,
        };

        let mut runs = Vec::new();
        let mut covered = Vec::new();
        for Element { key, data } in elements {
            let mut run = self.clone();

            // The key is a condition of the new run. For a choice, a key that no number can have gets no run.
            match self.chosen(register, std::slice::from_ref(key)) {
                Some((numbers, _)) if numbers.is_empty() => continue,
                Some((numbers, _)) => {
                    run.branch.conditions.push(Condition::Chance);
                    covered.push(numbers);
                }
                None => run.require_key(register, key),
            }

            // The data is the value for a register, or the verdict.
            match (data, result) {
                (Data::Value(value), Some(to)) => run.write(to, Some(Content::Constant(value.clone()))),
                (Data::Verdict(verdict), _) if matches!(expression, Expression::VerdictMap { .. }) => {
                    run.branch.effect = Effect::Verdict(verdict.clone());
                }
                (_, Some(_)) => run.registers.clear(),
                _ => {}
            }
            runs.push(run);
        }

        // If the keys cover all numbers of a choice, the last run gets what the others have left.
        if let (Some(Content::Choice { numbers, .. }), Some(last)) =
            (self.registers.get(&register), runs.last_mut())
        {
            last.branch.completed_choices += usize::from(Ranges::union(&covered).covers(numbers));
        }
        Some(runs)
    }

    /// Whether a lookup needs one branch for each element. That is the case for concatenations and interfaces, which one condition
    /// cannot list.
    fn needs_split(&self, register: Register, elements: &[Element]) -> bool {
        let Some(Content::Field(field)) = self.registers.get(&register) else { return false };

        field.is_interface() || elements.iter().any(|element| element.key.0.len() > field.mask.len())
    }

    /// Executes an expression. One that is not understood adds an unknown condition.
    fn step(&mut self, expression: &Expression) {
        let conditions = self.branch.conditions.len();
        if self.try_step(expression).is_none() {
            self.branch.conditions.push(UNKNOWN);
        }

        // A packet keeps its new mark even if it fails a later condition.
        if self.branch.conditions.len() > conditions {
            self.branch.mark = self.branch.mark.map(|change| MarkChange::Unknown(change.bits()));
        }
    }

    /// `None` if it is not known which packets pass the expression.
    fn try_step(&mut self, expression: &Expression) -> Option<()> {
        match expression {
            Expression::Counter { .. } | Expression::Log | Expression::SetOther => {}
            Expression::Load { register, value } => self.write(*register, self.loaded(*value)),
            Expression::Constant { register, value } => {
                self.write(*register, Some(Content::Constant(value.clone())))
            }
            Expression::Bitwise { from, to, mask, xor } => self.write(*to, self.masked(*from, mask, xor)),
            Expression::ByteOrder { from, to } => self.write(*to, self.in_other_order(*from)),
            Expression::Compare { register, operator, value } => {
                self.require(
                    *register,
                    compared(*operator, value).as_slice(),
                    *operator == Operator::NotEqual,
                )?;
            }
            Expression::Range { register, first, last, is_negated } => {
                self.require(*register, &[(first.clone(), last.clone())], *is_negated)?;
            }
            Expression::Lookup { register, set, is_negated } => {
                let members = self.table.elements(set).filter(|members| members.len() <= MEMBERS_MAX)?;
                let ranges = Vec::from_iter(members.iter().map(|member| member.key.clone()));
                self.require(*register, &ranges, *is_negated)?;
            }
            Expression::Match(found) => self.branch.conditions.extend(found.conditions.iter().cloned()),
            Expression::SetMark { register } => self.change_mark(self.new_mark(*register)),
            Expression::Verdict(verdict) => self.branch.effect = Effect::Verdict(verdict.clone()),
            Expression::Reject => self.branch.effect = Effect::Verdict(Verdict::Drop),
            Expression::Masquerade => self.branch.effect = Effect::Source(SourceTarget::Masquerade),
            Expression::Redirect { ports } => {
                self.branch.effect = Effect::Destination(self.redirection(*ports))
            }
            Expression::Nat(nat) => self.translate(nat),
            Expression::Target(target) => self.apply(target),
            Expression::VerdictMap { .. } | Expression::Queue => self.branch.effect = Effect::Unknown,
            Expression::UpdateSet | Expression::Limit { .. } | Expression::ConnectionLimit => return None,
            Expression::Map { .. } | Expression::Unknown => {
                self.registers.clear();
                return None;
            }
        }
        Some(())
    }

    /// Stores the content of a register, and forgets all contents that it overlaps. An unknown content has an unknown length, so all
    /// later registers are forgotten too.
    fn write(&mut self, register: Register, content: Option<Content>) {
        let end = content.as_ref().map_or(Register::MAX, |content| register + content.registers());
        self.registers.retain(|start, old| *start >= end || start + old.registers() <= register);
        self.registers.extend(content.map(|content| (register, content)));
    }

    fn loaded(&self, value: Loaded) -> Option<Content> {
        if let Loaded::Choice { first, count } = value {
            let last = u128::from(first) + u128::from(count.checked_sub(1)?);
            return Some(Content::Choice {
                numbers: Ranges::new([(first.into(), last)]),
                is_in_network_order: false,
            });
        }

        // In a table of the family `inet`, a condition of the rule selects the IP version.
        let selects_ipv6 =
            self.branch.conditions.contains(&Condition::Packet(NatCondition::Family(Family::V6)));
        let family = if selects_ipv6 { Family::V6 } else { self.table.ip_families()[0] };
        Field::new(value, family).map(Content::Field)
    }

    fn masked(&self, register: Register, mask: &[u8], xor: &[u8]) -> Option<Content> {
        let Content::Field(field) = self.registers.get(&register)? else { return None };
        let mut field = field.clone();
        field.mask = mask.iter().zip(&field.mask).map(|(new, earlier)| new & earlier).collect();

        if xor.iter().all(|byte| *byte == 0) {
            Some(Content::Field(field))
        } else if field.loaded == Loaded::Mark {
            Some(Content::ChangedMark { keep: host_number(&field.mask)?, flip: host_number(xor)? })
        } else {
            None
        }
    }

    fn in_other_order(&self, register: Register) -> Option<Content> {
        match self.registers.get(&register)?.clone() {
            Content::Choice { numbers, is_in_network_order } => {
                Some(Content::Choice { numbers, is_in_network_order: !is_in_network_order })
            }
            _ => None,
        }
    }

    /// Adds the condition that a register has a value in one of the ranges, or in none of them.
    fn require(&mut self, register: Register, ranges: &[Range], is_negated: bool) -> Option<()> {
        if let Some((numbers, all)) = self.chosen(register, ranges) {
            let passing = if is_negated { all.without(&numbers) } else { numbers };
            if passing.is_empty() {
                return None;
            }
            self.branch.conditions.extend((!passing.covers(&all)).then_some(Condition::Chance));
            return Some(());
        }

        let Content::Field(field) = self.registers.get(&register)? else { return None };
        self.branch.conditions.push(field.within(ranges, is_negated, self.table.interface_names)?);
        Some(())
    }

    /// Adds a condition for each field of a key. Each field of a concatenation begins in a new register.
    fn require_key(&mut self, first_register: Register, (first, last): &Range) {
        let mut start = 0;
        while start < first.len() {
            let register = first_register + start / REGISTER_BYTES;
            let Some(Content::Field(field)) = self.registers.get(&register) else {
                return self.branch.conditions.push(UNKNOWN);
            };

            let bytes = start..start + field.mask.len().max(1);
            let part = first.get(bytes.clone()).zip(last.get(bytes.clone()));
            let condition = part.and_then(|(first, last)| {
                field.within(&[(first.to_vec(), last.to_vec())], false, self.table.interface_names)
            });
            self.branch.conditions.push(condition.unwrap_or(UNKNOWN));
            start = bytes.end.next_multiple_of(REGISTER_BYTES);
        }
    }

    /// For a register with a random choice: those of its numbers that are in these ranges, and all its numbers. `None` for any other
    /// register.
    fn chosen(&self, register: Register, ranges: &[Range]) -> Option<(Ranges, Ranges)> {
        let Content::Choice { numbers, is_in_network_order } = self.registers.get(&register)? else {
            return None;
        };
        let number = |bytes: &[u8]| {
            let number = host_number(bytes)?;
            Some(u128::from(if *is_in_network_order { u32::from_be(number) } else { number }))
        };

        let mut named = Vec::new();
        for (first, last) in ranges {
            // The kernel compares bytes, so only the order of the network sorts them as numbers.
            if first != last && !is_in_network_order {
                return None;
            }
            named.push((number(first)?, number(last)?));
        }
        Some((numbers.and(&Ranges::new(named)), numbers.clone()))
    }

    fn new_mark(&self, register: Register) -> MarkChange {
        let known = match self.registers.get(&register) {
            Some(Content::ChangedMark { keep, flip }) => Some((*keep, *flip)),
            Some(Content::Constant(value)) => host_number(value).map(|flip| (0, flip)),
            Some(Content::Field(field)) if field.loaded == Loaded::Mark => {
                host_number(&field.mask).map(|keep| (keep, 0))
            }
            _ => None,
        };
        known.map_or(MarkChange::Unknown(u32::MAX), |(keep, flip)| MarkChange::Known { keep, flip })
    }

    fn change_mark(&mut self, change: MarkChange) {
        self.branch.mark = Some(match self.branch.mark {
            Some(earlier) => MarkChange::Unknown(earlier.bits() | change.bits()),
            None => change,
        });
    }

    fn apply(&mut self, target: &Target) {
        self.branch.effect = match target {
            Target::Mark { keep, flip } => {
                return self.change_mark(MarkChange::Known { keep: *keep, flip: *flip });
            }
            Target::RestoreMark(bits) => return self.change_mark(MarkChange::Unknown(*bits)),
            Target::Passive => return,
            Target::Destination(target) => Effect::Destination(target.clone()),
            Target::Source(address) => {
                Effect::Source(address.map_or(SourceTarget::Unknown, SourceTarget::Address))
            }
            Target::Masquerade => Effect::Source(SourceTarget::Masquerade),
            Target::Drop => Effect::Verdict(Verdict::Drop),
            Target::Unknown => Effect::Unknown,
        };
    }

    fn translate(&mut self, nat: &Nat) {
        self.branch
            .conditions
            .extend(nat.family.map(|family| Condition::Packet(NatCondition::Family(family))));

        // `address` is `None` if the new address is not known, and `Some(None)` if the rule names none.
        let bytes = nat.family.unwrap_or(self.table.ip_families()[0]).select(4, 16);
        let address = self.single(nat.addresses, bytes).filter(|_| !nat.maps_network);
        let address = address.map(|value| value.and_then(ip_address));

        self.branch.effect = if nat.is_of_source {
            Effect::Source(address.flatten().map_or(SourceTarget::Unknown, SourceTarget::Address))
        } else {
            let target = self.redirection(nat.ports).zip(address);
            Effect::Destination(target.map(|(target, address)| NatTarget { address, ..target }))
        };
    }

    fn redirection(&self, ports: [Option<Register>; 2]) -> Option<NatTarget> {
        Some(NatTarget { port: self.single(ports, 2)?.and_then(port), ..NatTarget::default() })
    }

    /// The value of a range of addresses or ports whose first and last value are the same constant. `Some(None)` if the rule names no
    /// register, and `None` for any other range.
    fn single(&self, [first, last]: [Option<Register>; 2], bytes: usize) -> Option<Option<&[u8]>> {
        let Some(first) = first else { return Some(None) };
        let value = self.constant(first, bytes)?;

        (self.constant(last.unwrap_or(first), bytes)? == value).then_some(Some(value))
    }

    /// The constant in a register. It can begin in an earlier register, because the value of a map can have both an address and a port.
    fn constant(&self, register: Register, bytes: usize) -> Option<&[u8]> {
        let (start, Content::Constant(value)) = self.registers.range(..=register).next_back()? else {
            return None;
        };
        value.get((register - start) * REGISTER_BYTES..)?.get(..bytes)
    }
}

impl Content {
    /// The number of registers that it fills.
    fn registers(&self) -> usize {
        match self {
            Content::Field(Field { mask: bytes, .. }) | Content::Constant(bytes) => {
                bytes.len().div_ceil(REGISTER_BYTES)
            }
            Content::Choice { .. } | Content::ChangedMark { .. } => 1,
        }
    }
}
