//! Tests with the real kernel. Each test has its own network namespace and changes nothing outside it.
//!
//! They need root and nft. Without them they are skipped, or fail if `CI=true`.

mod broken_nft;
mod cases;
mod disarm;
mod drift;
mod elements;
#[path = "../../src/nft/fake.rs"]
#[expect(dead_code, reason = "the tests of the reconciler use the other parts")]
mod fake;
mod foreign_drops;
#[path = "../../src/rule_renderer/golden_case.rs"]
mod golden_case;
mod goldens;
mod interfaces;
mod leak;
mod listing;
mod nat_rules;
mod netns;
mod network;
mod packets;
mod reconciler;
#[path = "../../../resources/analysis/examples/verdicts/recorded.rs"]
mod recorded;
#[path = "../../../tests/src/rng.rs"]
#[expect(unreachable_pub, clippy::disallowed_methods, reason = "another crate has this file")]
mod rng;
mod rulesets;
mod saved;
#[path = "../../src/nft/shell_script.rs"]
mod shell_script;
mod trials;
