//! IPReservation: addresses that Calico does not assign.
//!
//! The kind exists so that Calico's data can be applied. Its objects are stored but have no effect, because no node assigns addresses.

use super::{
    Definition,
    definition::{Cell, KindInfo, NAME, wide},
    ip_pool::NO_ADDRESS_MANAGEMENT,
    kind,
};
use crate::{
    schema::object,
    validate::{Checker, is_net},
};

kind! {
    /// Addresses that Calico does not assign to workloads.
    IPReservation {
        /// The addresses.
        spec: IPReservationSpec,
    }
}

object! {
    /// Addresses that are not assigned.
    pub struct IPReservationSpec {
        /// The ranges, for example 10.65.3.0/28.
        "reservedCIDRs" => reserved_cidrs: Vec<String>,
    }
}

impl Definition for IPReservation {
    const INFO: KindInfo = KindInfo {
        name: "IPReservation",
        plural: "ipreservations",
        ctl_names: &["reservation", "reservations"],
        no_effect: Some(NO_ADDRESS_MANAGEMENT),
        ctl_columns: &[NAME, wide("CIDRS", Cell::Truncated("/spec/reservedCIDRs"))],
        ..KindInfo::DEFAULT
    };

    fn check(&self, checker: &mut Checker) {
        checker.unique_texts("spec.reservedCIDRs", &self.spec.reserved_cidrs, is_net);
    }
}
