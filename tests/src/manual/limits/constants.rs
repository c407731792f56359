//! Reads the value of a constant from the source, because most are private to their crate.

use std::fs;

use crate::tree::root;

/// The value of `FILE NAME`. A duration is in seconds. The definition must be a product of numbers and of other constants.
pub fn value(constant: &str) -> usize {
    let (file, name) = constant.split_once(' ').expect("a file and a name");
    let text = fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    let (_, definition) =
        text.split_once(&format!("const {name}:")).unwrap_or_else(|| panic!("no {constant}"));
    let expression = definition.split(['=', ';']).nth(1).expect("a value").trim();
    let units = [("Duration::from_secs(", 1), ("Duration::days(", 24 * 60 * 60), ("", 1)];
    let (product, unit) =
        units.iter().find_map(|(call, unit)| Some((expression.strip_prefix(call)?, unit))).expect("a unit");
    let factor = |factor: &str| match factor.trim() {
        "OBJECT_BYTES_MAX" => appliance_resources::OBJECT_BYTES_MAX,
        "BULK_OPS_MAX" => value("storage/src/apply/limits.rs BULK_OPS_MAX"),
        number => {
            number.replace('_', "").parse().unwrap_or_else(|_| panic!("cannot read {constant}: {expression}"))
        }
    };
    unit * product.trim_end_matches(')').split('*').map(factor).product::<usize>()
}
