//! The evaluator agrees with all verdicts that Calico gave to real packets.

use std::io::{BufRead as _, BufReader};

use flate2::read::GzDecoder;

#[path = "../examples/verdicts/compare.rs"]
mod compare;
#[path = "../examples/verdicts/recorded.rs"]
mod recorded;

/// The number of packets in the file.
const PROBES: usize = 35_284;

#[test]
fn evaluator_agrees_with_calico() {
    let file = GzDecoder::new(&include_bytes!("../../testdata/verdicts/calico-3.32.jsonl.gz")[..]);
    let (mut probes, mut wrong) = (0, Vec::new());
    for line in BufReader::new(file).lines() {
        let scenario = recorded::read(&line.expect("a text file")).expect("a scenario");
        probes += scenario.probes.len();
        wrong.extend(compare::differences(&scenario));
    }
    assert_eq!(probes, PROBES);
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}
