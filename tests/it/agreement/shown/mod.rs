//! What a person reads on a terminal must be what the packets do.
//!
//! The [`viewer`] reads the [`plan`] of a command, the rows of [`status`] and the [`headline`] of a trace, and follows their
//! [`advice`]. It does so after each random command, and on the fixed [`tours`]. It knows only the printed words, and a word that
//! it cannot read in a cell or a rule is a finding.

mod advice;
mod cells;
mod coverage;
mod headline;
mod plan;
mod reason;
mod status;
mod table;
mod tours;
mod viewer;
mod words;

pub(super) use self::plan::Plan;
pub(super) use self::viewer::Viewer;
