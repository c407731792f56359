//! The reference page of the limits.

use std::fmt::Write;

use appliance_tests::manual::limits::constants;
use appliance_tests::manual::limits::table::{Limit, SECTIONS, Unit};

const ABOUT: &str = "\
# Limits

A request beyond a limit is refused before it changes anything, and so is its dry run. The message names the limit, the actual size and what to do.
Objects that an older version has stored beyond a limit can still be read, replaced and deleted.

The size of an object is that of its compact JSON, with defaults and metadata; 4 MiB are about 220,000 IPv4 networks. Server-side apply
stores each network once more for each manager.

One rule with all of its limits at once needs less than 400 MB for the node and nft. Each port of a command is a rule of its own, so a command
with thousands of ports, or with many ports for thousands of clients, can need more. Ranges and lists avoid that.

At the largest limits, the node needs up to 900 MB. `ctl` can need more for a large file: up to 100 times the size of manifests with policies, and
40 times that of a file for `import`. An import that expands to 100,000 different rules also needs about 1 GB.
";

/// The reference page.
pub(super) fn page() -> String {
    let mut page = ABOUT.to_owned();
    for (title, limits) in SECTIONS {
        write!(page, "\n## {title}\n\n| what | limit | beyond it |\n|---|---|---|\n")
            .expect("write to memory");
        for Limit { what, constant, unit, beyond, .. } in *limits {
            writeln!(page, "| {what} | {} | {beyond} |", shown(constants::value(constant), *unit))
                .expect("write to memory");
        }
    }
    page
}

fn shown(value: usize, unit: Unit) -> String {
    let units: &[(usize, &str)] = match unit {
        Unit::Count => &[(1, "")],
        Unit::Bytes => &[(1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")],
        Unit::Mebibytes => &[(1, " MiB")],
        Unit::Seconds => &[(86_400, " days"), (60, " min"), (1, " s")],
    };
    let (size, name) =
        units.iter().find(|(size, _)| value.is_multiple_of(*size)).expect("the last unit fits");
    let digits = (value / size).to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    if (value / size, *name) == (1, " days") { "1 day".to_owned() } else { groups.join(",") + name }
}
