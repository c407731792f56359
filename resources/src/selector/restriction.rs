//! Derives from a selector what it requires of single labels. For example, `role == 'db' && has(zone)` requires that `role` is `db`, and
//! that `zone` is present.
//!
//! An index of labels uses these *restrictions* to find the few objects that can match. They may allow more objects than the selector, but
//! never fewer.

use std::collections::{BTreeMap, BTreeSet};

use super::expr::{Condition, Expr};

/// What a matching object must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// The label, with any value.
    Present,
    /// No such label.
    Absent,
    /// The label with one of these values. If the set is empty, no object can match.
    OneOf(BTreeSet<String>),
}

/// The restrictions by label.
pub(super) type Restrictions = BTreeMap<String, Restriction>;

pub(super) fn restrictions(expr: &Expr) -> Restrictions {
    match expr {
        Expr::Label(label, condition) => {
            of_condition(condition).map(|only| (label.clone(), only)).into_iter().collect()
        }
        Expr::Not(operand) => match operand.as_ref() {
            Expr::Label(label, Condition::Exists) => {
                Restrictions::from([(label.clone(), Restriction::Absent)])
            }
            _ => Restrictions::new(),
        },
        Expr::And(operands) => operands.iter().map(restrictions).fold(Restrictions::new(), all_of),
        Expr::Or(operands) => operands.iter().map(restrictions).reduce(any_of).unwrap_or_default(),
        Expr::All | Expr::Global => Restrictions::new(),
    }
}

fn of_condition(condition: &Condition) -> Option<Restriction> {
    match condition {
        Condition::Equal(value) => Some(Restriction::OneOf(BTreeSet::from([value.clone()]))),
        Condition::In(values) => Some(Restriction::OneOf(values.iter().cloned().collect())),
        Condition::Exists | Condition::Contains(_) | Condition::StartsWith(_) | Condition::EndsWith(_) => {
            Some(Restriction::Present)
        }
        Condition::NotEqual(_) | Condition::NotIn(_) => None,
    }
}

/// Combines restrictions that must both be met.
fn all_of(mut left: Restrictions, right: Restrictions) -> Restrictions {
    for (label, restriction) in right {
        let both = match left.remove(&label) {
            None => restriction,
            Some(other) => both(other, restriction),
        };
        left.insert(label, both);
    }
    left
}

fn both(left: Restriction, right: Restriction) -> Restriction {
    use Restriction::{Absent, OneOf, Present};
    match (left, right) {
        (OneOf(left), OneOf(right)) => OneOf(left.intersection(&right).cloned().collect()),
        (Present, Present) => Present,
        (Absent, Absent) => Absent,
        (OneOf(values), Present) | (Present, OneOf(values)) => OneOf(values),
        (Absent, Present | OneOf(_)) | (Present | OneOf(_), Absent) => OneOf(BTreeSet::new()),
    }
}

/// Combines restrictions of which one must be met. Only labels in both remain restricted.
fn any_of(left: Restrictions, mut right: Restrictions) -> Restrictions {
    let shared = left.into_iter().filter_map(|(label, restriction)| {
        let other = right.remove(&label)?;
        either(restriction, other).map(|restriction| (label, restriction))
    });
    shared.collect()
}

fn either(left: Restriction, right: Restriction) -> Option<Restriction> {
    use Restriction::{Absent, OneOf, Present};
    match (left, right) {
        (OneOf(left), OneOf(right)) => Some(OneOf(left.union(&right).cloned().collect())),
        (Absent, Absent) => Some(Absent),
        (Present | OneOf(_), Present | OneOf(_)) => Some(Present),
        (Absent, Present | OneOf(_)) | (Present | OneOf(_), Absent) => None,
    }
}
