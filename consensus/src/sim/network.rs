//! The network of the simulation. It delays, loses, repeats and reorders messages, and cuts links in one or both
//! directions.

use std::collections::BTreeSet;

use super::rng::Rng;

/// The quality of all links.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkConditions {
    /// Percent of messages that are lost.
    pub(crate) loss: u8,
    /// Percent of messages that arrive twice.
    pub(crate) repeated: u8,
    /// The shortest and the longest delay in milliseconds. Messages can overtake each other.
    pub(crate) delay: (u64, u64),
}

impl LinkConditions {
    pub(crate) const GOOD: LinkConditions = LinkConditions { loss: 0, repeated: 0, delay: (1, 3) };

    pub(crate) fn random(rng: &mut Rng) -> LinkConditions {
        let slow = rng.pick(&[5, 20, 20, 80, 400]).unwrap_or_default();
        LinkConditions {
            loss: rng.pick(&[0, 0, 2, 10, 30, 50]).unwrap_or_default(),
            repeated: rng.pick(&[0, 0, 5, 30]).unwrap_or_default(),
            delay: (1, slow),
        }
    }
}

/// The links between the members.
pub(crate) struct Network {
    pub(crate) conditions: LinkConditions,
    /// The links that deliver nothing, as pairs of sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    rng: Rng,
}

impl Network {
    pub(crate) fn new(rng: Rng) -> Network {
        Network { conditions: LinkConditions::GOOD, cut: BTreeSet::new(), rng }
    }

    /// The delays after which a message arrives: none if it is lost, two if it arrives twice.
    pub(crate) fn arrivals(&mut self, from: u64, to: u64) -> Vec<u64> {
        let LinkConditions { loss, repeated, delay: (least, most) } = self.conditions;
        if self.is_cut(from, to) || self.rng.percent(loss) {
            return Vec::new();
        }
        let times = if self.rng.percent(repeated) { 2 } else { 1 };
        (0..times).map(|_| self.rng.between(least, most)).collect()
    }

    pub(crate) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    /// Cuts links in a random pattern, and returns its description.
    pub(crate) fn partition(&mut self, members: &[u64], leader: Option<u64>) -> String {
        let rng = &mut self.rng;
        let Some(one) = leader.filter(|_| rng.percent(50)).or_else(|| rng.pick(members)) else {
            return "no link to cut".to_owned();
        };

        let others = members.iter().copied().filter(|id| *id != one);
        match rng.below(6) {
            0 => {
                self.cut.extend(others.flat_map(|other| [(one, other), (other, one)]));
                format!("{one} is alone")
            }
            1 => {
                self.cut.extend(others.map(|other| (other, one)));
                format!("{one} sends but receives nothing")
            }
            2 => {
                self.cut.extend(others.map(|other| (one, other)));
                format!("{one} receives but sends nothing")
            }
            3 => {
                let Some(other) = rng.pick(&others.collect::<Vec<u64>>()) else { return String::new() };
                self.cut.extend([(one, other), (other, one)]);
                format!("the link between {one} and {other} is cut")
            }
            4 => {
                let side: BTreeSet<u64> = others.filter(|_| rng.percent(50)).chain([one]).collect();
                self.split(members, &side, None);
                format!("{side:?} are separated")
            }
            _ => {
                let side: BTreeSet<u64> = others.filter(|_| rng.percent(50)).collect();
                self.split(members, &side, Some(one));
                format!("{side:?} are separated, but all reach {one}")
            }
        }
    }

    /// Cuts all links between `side` and the other members, except those of the member `bridge`.
    fn split(&mut self, members: &[u64], side: &BTreeSet<u64>, bridge: Option<u64>) {
        for from in members {
            for to in members {
                let touches = Some(*from) == bridge || Some(*to) == bridge;
                if side.contains(from) != side.contains(to) && !touches {
                    self.cut.insert((*from, *to));
                }
            }
        }
    }
}
