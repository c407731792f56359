//! Follows the NAT chains at one hook through their jumps and maps, and lists each translation with all conditions that lead to it.
//!
//! A *way* is what a packet must meet to get to a rule, and a *branch* is what a rule does with some packets. For example, after the rule
//! `ip saddr 10.0.0.1 tcp dport 80 return`, the way to the next rule has the *exception* "from 10.0.0.1 to port 80".
//!
//! The walk leaves out what the conditions so far contradict or imply. So its work and its result grow only as fast as the table.
//!
//! The walk also follows the packet mark. For example, kube-proxy sets a bit of the mark before its DNAT, and masquerades the packets
//! with that bit later. Such a change is a *marking*. If the walk cannot say which packets get a bit, that bit becomes *unknown*, and
//! so does each later condition on it.
//!
//! A *chance* is a random condition. For a service with two pods, kube-proxy's first rule takes a connection with the probability 0.5, and
//! its second rule takes the rest. A condition is *uncertain* if it is a chance or unknown (not understood). Two equal uncertain conditions
//! can have different results for one packet, so one never implies the other.

use appliance_resources::host::nat::NatCondition;
use appliance_resources::network::{ForwardCondition, TrackedState};

use super::branches::{Branch, Effect, MarkChange};
use super::condition::{Condition, UNKNOWN};
use super::expression::Verdict;
use super::ruleset::{Hook, Ruleset, Table};

/// Upper limit for the comparisons of two conditions at one hook.
const WORK_MAX: usize = 20_000_000;

/// Upper limit for the conditions of all translations at one hook.
const CONDITIONS_MAX: usize = 500_000;

/// The kernel allows only so many levels of jumps, but the rules can change while they are read.
const DEPTH_MAX: usize = 16;

/// The result of a walk.
#[derive(Default)]
pub(super) struct Translations {
    /// In the order in which a packet meets them.
    pub(super) found: Vec<Translation>,
    /// The bits of the mark that can change in another way than the translations say.
    pub(super) unknown_bits: u32,
    /// The number of comparisons. It grows before each branch, so it is also the clock for `Marking::time`.
    pub(super) work: usize,
    conditions: usize,
}

/// A rule that translates, or that may do so.
pub(super) struct Translation {
    /// The table as nft names it.
    pub(super) table: String,
    pub(super) way: Way,
    /// The changes of the mark before the rule, each with the conditions that the way does not imply.
    pub(super) marks: Vec<Marking>,
    pub(super) effect: Effect,
}

/// What must be true for a packet to get to a rule.
#[derive(Clone, Default)]
pub(super) struct Way {
    pub(super) conditions: Vec<Condition>,
    /// The packet meets none of these lists completely.
    pub(super) unless: Vec<Vec<Condition>>,
}

/// The mark of some packets has become `(mark & keep) ^ flip`.
#[derive(Clone)]
pub(super) struct Marking {
    pub(super) conditions: Vec<Condition>,
    pub(super) keep: u32,
    pub(super) flip: u32,
    /// The value of `Translations::work` when the walk reached its rule. It only grows, so it tells which markings are newer than a
    /// branch.
    time: usize,
}

/// Where the packets of a branch continue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Some of them meet the next rule.
    Rule,
    /// Some of them return to the calling chain.
    Caller,
    /// None of them meets a further rule.
    Nothing,
}

/// The walk has reached one of its limits.
struct LimitReached;

/// The walk below one base chain.
struct Walk<'a> {
    table: &'a Table,
    hook: Hook,
    result: &'a mut Translations,
    /// The conditions under which the base chain has ended without a translation.
    ended: Vec<Vec<Condition>>,
    /// The markings of the packets that can meet a further rule.
    marks: Vec<Marking>,
}

impl Ruleset {
    /// Conditions on the `unknown_bits` of the mark count as unknown.
    pub(super) fn translations(&self, hook: Hook, unknown_bits: u32) -> Translations {
        let mut result = Translations { unknown_bits, ..Translations::default() };

        for base in self.base_chains(hook).iter().filter(|base| base.chain.is_nat) {
            let mut way = Way::default();
            if let [only] = base.table.ip_families() {
                way.conditions.push(Condition::Packet(NatCondition::Family(*only)));
            }

            let mut walk =
                Walk { table: base.table, hook, result: &mut result, ended: Vec::new(), marks: Vec::new() };
            let is_complete = walk.chain(base.name, way.clone(), 0).is_ok();
            walk.forget_marks(|_| true);

            if !is_complete {
                let table = base.table.label();
                result.found.push(Translation { table, way, marks: Vec::new(), effect: Effect::Unknown });
            }
        }
        result
    }
}

impl Walk<'_> {
    /// Walks the rules of a chain for the packets of `way`. Returns [`Next::Caller`] if some of them return, and otherwise
    /// [`Next::Nothing`].
    fn chain(&mut self, name: &str, mut way: Way, depth: usize) -> Result<Next, LimitReached> {
        let chain = self.table.chains.get(name).filter(|_| depth <= DEPTH_MAX).ok_or(LimitReached)?;
        // The result if a rule ends all remaining packets: `Caller` once an earlier rule has returned some.
        let mut at_early_exit = Next::Nothing;

        for rule in &chain.rules {
            let mut branches = self.table.branches(rule);

            // The conditions that all branches share are applied once. They remove most exceptions of the way, with which each
            // element of a map would otherwise be compared again.
            let common = take_common_conditions(&mut branches);
            let Some(at_rule) = self.narrowed(&way, common)? else { continue };

            let mut returned = Vec::new();
            let mut have_all_ended = true;
            for mut branch in branches {
                // If no packet of the earlier branches continues, the last possibility of a random choice gets all the others.
                if have_all_ended {
                    remove_chances(&mut branch.conditions, branch.completed_choices);
                }
                let Some(here) = self.narrowed(&at_rule, std::mem::take(&mut branch.conditions))? else {
                    continue;
                };
                // `narrowed` only appends, so the conditions after those of `way` come from this rule and branch.
                let own = here.conditions[way.conditions.len()..].to_vec();
                let takes_all_packets = own.is_empty();

                let next = self.branch(branch, here, &way, depth)?;
                have_all_ended &= next == Next::Nothing;
                match next {
                    Next::Nothing if takes_all_packets => return Ok(at_early_exit),
                    Next::Caller if takes_all_packets => return Ok(Next::Caller),
                    Next::Caller => returned.push(own),
                    Next::Rule | Next::Nothing => {}
                }
            }

            if !returned.is_empty() {
                at_early_exit = Next::Caller;
            }
            way.exclude(returned);
        }

        // The packets that pass the last rule return.
        Ok(Next::Caller)
    }

    /// Notes the marking of a branch, and follows its effect. `here` is the way of the packets that take the branch, and `outer` that
    /// of its rule.
    fn branch(&mut self, branch: Branch, here: Way, outer: &Way, depth: usize) -> Result<Next, LimitReached> {
        let time = self.result.work;
        match branch.mark {
            Some(MarkChange::Known { keep, flip }) if here.unless.is_empty() => {
                self.marks.push(Marking { conditions: here.conditions.clone(), keep, flip, time });
            }
            other => self.result.unknown_bits |= other.map_or(0, MarkChange::bits),
        }

        let next = self.follow(branch.effect, here, depth)?;
        if next == Next::Nothing {
            // No packet of this branch meets a further rule, so the markings that were made in it do not matter there.
            self.marks.retain(|marking| marking.time < time);
        } else {
            // A later rule cannot tell which packets have met an uncertain condition of this branch. So the bits of each new marking that
            // depends on one become unknown. The uncertain conditions of `outer` do no harm, as the next rule of this chain has them too.
            let shared = uncertain_count(&outer.conditions);
            self.forget_marks(|marking| {
                marking.time >= time && uncertain_count(&marking.conditions) > shared
            });
        }
        Ok(next)
    }

    fn follow(&mut self, effect: Effect, here: Way, depth: usize) -> Result<Next, LimitReached> {
        Ok(match effect {
            Effect::None | Effect::Verdict(Verdict::Continue) => Next::Rule,
            Effect::Verdict(Verdict::Return) => Next::Caller,
            Effect::Verdict(Verdict::Goto(chain)) => self.chain(&chain, here, depth + 1)?,
            Effect::Verdict(Verdict::Jump(chain)) => match self.chain(&chain, here, depth + 1)? {
                Next::Nothing => Next::Nothing,
                Next::Rule | Next::Caller => Next::Rule,
            },
            Effect::Verdict(Verdict::Accept | Verdict::Drop) => {
                self.end(here);
                Next::Nothing
            }
            Effect::Destination(_) | Effect::Source(_) => {
                self.add(here, effect)?;
                Next::Nothing
            }
            Effect::Unknown => {
                self.add(here, effect)?;
                Next::Rule
            }
        })
    }

    /// Notes that the packets of a way leave the base chain without a translation. They keep their marks, but no translation records
    /// that, so these bits become unknown.
    fn end(&mut self, here: Way) {
        self.result.unknown_bits |= self.marks.iter().fold(0, |bits, marking| bits | marking.bits());

        // `ended` has no room for the exceptions of a way, so an unknown condition stands for them.
        let doubt = (!here.unless.is_empty()).then_some(UNKNOWN);
        self.ended.push(here.conditions.into_iter().chain(doubt).collect());
    }

    /// Records a translation, with the markings that its packets can have.
    fn add(&mut self, mut way: Way, effect: Effect) -> Result<(), LimitReached> {
        way.unless.extend(self.ended.iter().cloned());
        let Some(way) = self.narrowed(&way, Vec::new())? else { return Ok(()) };
        self.spend(self.marks.len() * way.conditions.len())?;

        let on_this_way = |marking: &Marking| {
            let certain = marking.conditions.iter().filter(|condition| !condition.is_uncertain());
            Some(Marking { conditions: remaining(certain, &way.conditions)?, ..*marking })
        };
        let marks = Vec::from_iter(self.marks.iter().filter_map(on_this_way));

        // If this rule translates all packets of a marking, no further rule gets them.
        if way.unless.is_empty() && effect != Effect::Unknown {
            self.marks.retain(|marking| !way.contains_all_of(&marking.conditions));
        }

        self.result.conditions += 1 + way.size() + marks.len();
        self.result.found.push(Translation { table: self.table.label(), way, marks, effect });
        if self.result.conditions > CONDITIONS_MAX { Err(LimitReached) } else { Ok(()) }
    }

    /// The part of a way that also meets these conditions. `None` if no packet can. The conditions of `way` stay at the front.
    fn narrowed(&mut self, way: &Way, further: Vec<Condition>) -> Result<Option<Way>, LimitReached> {
        // Each further condition, and each one in an exception, is compared with all conditions of the result. One more pass copies these.
        // The markings are read too, and each call costs at least 1, so that the clock advances.
        let compared = way.size() + further.len() - way.conditions.len();
        let result_max = way.conditions.len() + further.len();
        self.spend(1 + self.marks.len() + (compared + 1) * result_max)?;

        let mut conditions = way.conditions.clone();
        for condition in further {
            let condition = self.readable(condition);
            match self.result_at_hook(&condition).or_else(|| condition.result_after(&conditions)) {
                Some(true) => {}
                Some(false) => return Ok(None),
                None => conditions.push(condition),
            }
        }

        let unless =
            Vec::from_iter(way.unless.iter().filter_map(|exception| remaining(exception, &conditions)));
        // An exception without a remaining condition applies to every packet of the way.
        let excludes_all = unless.iter().any(Vec::is_empty);
        Ok(if excludes_all { None } else { Some(Way { conditions, unless }) })
    }

    /// Replaces a condition on the mark by an unknown one, unless its bits are known. They can be known only at `postrouting`, and only
    /// before a rule there changes them.
    fn readable(&self, condition: Condition) -> Condition {
        let Condition::Mark { mask, .. } = condition else { return condition };
        let unknown_bits =
            self.marks.iter().fold(self.result.unknown_bits, |bits, marking| bits | marking.bits());

        if self.hook == Hook::Postrouting && mask & unknown_bits == 0 { condition } else { UNKNOWN }
    }

    /// The result of a condition that is the same for all packets at this hook.
    fn result_at_hook(&self, condition: &Condition) -> Option<bool> {
        match (condition, self.hook) {
            // The kernel drops an arriving packet whose source is an address of the host.
            (Condition::FromHost(is_own), Hook::Prerouting) => Some(!is_own),
            (Condition::FromHost(is_own), Hook::Output) => Some(*is_own),
            // A NAT chain sees only the first packet of a connection.
            (Condition::Tracked(ForwardCondition::States(states)), _) => {
                states.contains(&TrackedState::New).then_some(true)
            }
            _ => None,
        }
    }

    /// Removes some markings, whose bits are then unknown.
    fn forget_marks(&mut self, is_meant: impl Fn(&Marking) -> bool) {
        for marking in self.marks.extract_if(.., |marking| is_meant(marking)) {
            self.result.unknown_bits |= marking.bits();
        }
    }

    fn spend(&mut self, work: usize) -> Result<(), LimitReached> {
        self.result.work = self.result.work.saturating_add(work);
        if self.result.work > WORK_MAX { Err(LimitReached) } else { Ok(()) }
    }
}

impl Way {
    /// Leaves out the packets that have returned at one rule.
    fn exclude(&mut self, returned: Vec<Vec<Condition>>) {
        match &returned[..] {
            [only] if only.len() == 1 => self.conditions.push(only[0].clone().negated_if(true)),
            _ => self.unless.extend(returned),
        }
    }

    /// Whether each packet with these conditions meets those of the way.
    fn contains_all_of(&self, conditions: &[Condition]) -> bool {
        self.conditions.iter().all(|own| own.result_after(conditions) == Some(true))
    }

    fn size(&self) -> usize {
        self.conditions.len() + self.unless.iter().map(Vec::len).sum::<usize>()
    }
}

impl Marking {
    fn bits(&self) -> u32 {
        MarkChange::Known { keep: self.keep, flip: self.flip }.bits()
    }
}

/// Removes the first conditions that all branches of a rule share, and returns them. Each branch has a chance of its own.
fn take_common_conditions(branches: &mut [Branch]) -> Vec<Condition> {
    let [first, others @ ..] = &*branches else { return Vec::new() };
    let is_common = |(position, condition): &(usize, &Condition)| {
        !condition.is_uncertain()
            && others.iter().all(|other| other.conditions.get(*position) == Some(condition))
    };
    let common =
        Vec::from_iter(first.conditions.iter().enumerate().take_while(is_common).map(|(_, one)| one.clone()));

    for branch in branches {
        branch.conditions.drain(..common.len());
    }
    common
}

fn remove_chances(conditions: &mut Vec<Condition>, count: usize) {
    conditions.extract_if(.., |condition| *condition == Condition::Chance).take(count).for_each(drop);
}

/// The conditions that the `known` ones do not imply. `None` if they contradict one.
fn remaining<'a>(
    conditions: impl IntoIterator<Item = &'a Condition>,
    known: &[Condition],
) -> Option<Vec<Condition>> {
    let mut remaining = Vec::new();
    for condition in conditions {
        match condition.result_after(known) {
            Some(true) => {}
            Some(false) => return None,
            None => remaining.push(condition.clone()),
        }
    }
    Some(remaining)
}

fn uncertain_count(conditions: &[Condition]) -> usize {
    conditions.iter().filter(|condition| condition.is_uncertain()).count()
}
