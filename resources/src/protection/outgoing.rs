//! The setting `protect --outgoing`: what a protected host does with the outgoing connections that no rule allows. A label of the host's
//! endpoint stores it.
//!
//! The shared policy `protected-outgoing` allows these connections unless the label is `closed`. So with `observe`, the verdicts are those
//! of `open`, also on versions that do not know that value, and it needs no feature level.

use crate::Labels;

/// The label with the [`Outgoing`] setting of a protected host. An open host does not have it.
pub const OUTGOING: &str = "appliance/outgoing";

/// The values of `protect --outgoing`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outgoing {
    /// The connections pass.
    #[default]
    Open,
    /// The connections pass, and the host records those that `Closed` would deny.
    Observed,
    /// The connections are denied.
    Closed,
}

impl Outgoing {
    /// The setting of an endpoint with these labels.
    pub fn of(labels: &Labels) -> Outgoing {
        labels.get(OUTGOING).map_or(Outgoing::Open, |value| Outgoing::from_value(value))
    }

    /// Reads the value of the flag or of the label. An unknown one is open, as it is for the shared policy.
    pub fn from_value(value: &str) -> Outgoing {
        match value {
            "observe" => Outgoing::Observed,
            "closed" => Outgoing::Closed,
            _ => Outgoing::Open,
        }
    }

    /// The value of the flag.
    pub fn value(self) -> &'static str {
        match self {
            Outgoing::Open => "open",
            Outgoing::Observed => "observe",
            Outgoing::Closed => "closed",
        }
    }

    /// Gives the labels of an endpoint this setting.
    pub fn write(self, labels: &mut Labels) {
        if self == Outgoing::Open {
            labels.remove(OUTGOING);
        } else {
            labels.insert(OUTGOING.to_owned(), self.value().to_owned());
        }
    }
}

/// Whether the outgoing connections of an endpoint with these labels need a rule.
pub fn closes_outgoing(labels: &Labels) -> bool {
    Outgoing::of(labels) == Outgoing::Closed
}

/// Whether an endpoint with these labels lets outgoing connections pass, and records those that have no rule.
pub fn observes_outgoing(labels: &Labels) -> bool {
    Outgoing::of(labels) == Outgoing::Observed
}
