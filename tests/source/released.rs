//! Modules named `released` serve only the formats of earlier releases. This test keeps new code from depending on them.

use std::fs;

use appliance_tests::tree::{self, root};
use regex_lite::Regex;

/// The files at which a released format enters or leaves the product. Add one only to move more code of this kind out of it.
const USERS: &[&str] = &[
    "appliance/cluster/src/data_dir/node_identity.rs",
    "appliance/cluster/src/members/leader_cleanup.rs",
    "appliance/cluster/src/pki/keyring.rs",
    "appliance/registry/src/history/archive/encoding.rs",
    "appliance/server/src/queries/exposure.rs",
    "appliance/server/src/queries/impact.rs",
    "appliance/server/src/queries/traffic.rs",
    "appliance/src/config/mod.rs",
    "appliance/src/node/default_objects.rs",
    "appliance/src/node/start_mode.rs",
    "cli/src/commands/cluster/token.rs",
    "cli/src/commands/firewall/post.rs",
    "cli/src/dashboard/requests.rs",
    "cli/src/error/mod.rs",
    "cli/src/facts/impact.rs",
    "dataplane/src/rule_renderer/nat.rs",
    "dataplane/src/rule_renderer/trial_rules.rs",
    "resources/protocol/src/queries/impact.rs",
    "storage/src/snapshot_file/format.rs",
    "storage/src/startup/load.rs",
    "storage/src/store.rs",
];

#[test]
fn only_the_listed_files_use_a_released_module() {
    let mention = Regex::new(r"\breleased(::| as )").unwrap();
    let is_use = |line: &str| !line.trim_start().starts_with("//") && mention.is_match(line);

    let mut users = Vec::new();
    for path in tree::files() {
        let name = path.strip_prefix(root()).unwrap();
        let is_rust = name.extension().is_some_and(|extension| extension == "rs");
        let is_exempt = name.with_extension("").iter().any(|part| part == "released" || part == "tests");

        if is_rust && !is_exempt && fs::read_to_string(&path).expect("read a source file").lines().any(is_use)
        {
            users.push(name.display().to_string());
        }
    }
    users.sort();

    assert_eq!(users, USERS, "new code must not use a module named `released`");
}
