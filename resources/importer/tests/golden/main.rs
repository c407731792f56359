//! Imports the firewalls in `testdata`, and compares the results and the steps of the switch with those in the files.
//!
//! `UPDATE_EXPECT=1 cargo test -p appliance-importer --test golden` writes the files. Read the difference before you commit.

mod print;
mod recording;
#[path = "../../../planner/tests/golden/script.rs"]
mod script;
mod session;
mod system;

use expect_test::expect_file;

use crate::recording::Recording;
use crate::session::ImporterSession;

#[test]
fn imports_match_the_golden_files() {
    for path in script::files() {
        let recording = Recording::of_cases(&path);
        let printed = script::run(&path, &mut ImporterSession::new(&recording));

        recording.assert_all_used();
        expect_file![path].assert_eq(&printed);
    }
}
