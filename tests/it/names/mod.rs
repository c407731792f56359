//! Rules by DNS name: what opens (`outgoing`), behind local `caches`, during `failures`, for `clients` with dynamic DNS, and how
//! users find the names (`suggestions`).

mod caches;
mod clients;
mod failures;
mod outgoing;
mod refusals;
mod suggestions;

use appliance_tests::dns::Internet;
use appliance_tests::eventually::eventually;

/// A host whose outgoing connections are closed, except for port 443 of one name and of one domain.
fn with_names() -> Internet {
    let internet = Internet::closed();
    internet.change(ALLOW);
    internet
}

const ALLOW: &str = "allow 443 --out --to deb.example.org,*.pay.example.com";

/// Waits until `cluster check` has this finding, or with `None` has none about names.
#[track_caller]
fn wait_finding(internet: &Internet, finding: Option<&str>) {
    let is_expected =
        |out: &String| finding.map_or(!out.contains("partly protected"), |text| out.contains(text));
    eventually(&format!("the finding {finding:?}"), || internet.ctl("cluster check").out, is_expected);
}

/// Checks that the node has never taken its own changes of the sets for those of another process.
#[track_caller]
fn assert_no_repair(internet: &Internet) {
    let log = internet.node.log();
    assert!(!log.contains("undid a change"), "{log}");
}
