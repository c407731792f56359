//! The pager, and the views that continue until the user ends them.

use appliance_tests::testbed::Testbed;

use super::Terminal;
use crate::firewall::{assert_has, change};

const CTRL_C: &str = "\x03";

#[test]
fn only_a_view_that_is_too_long_goes_to_the_pager() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");

    let is_paged = |pager: &str, line: &str| {
        let shown = Terminal::new(&bed.h1, &bed.node).with("PAGER", pager).run(line);
        assert_has(&shown.words(0), &["protected"]);
        shown.text().contains("paged:")
    };
    let pager = "sed s/^/paged:$LESSSECURE/";

    assert!(is_paged(pager, "stty rows 5; appliance status"));
    assert!(!is_paged(pager, "appliance status"));
    assert!(!is_paged(pager, "stty rows 5; appliance status --no-pager"));
    assert!(!is_paged(pager, "stty rows 5; appliance status -o pretty | cat"));
    assert!(!is_paged(pager, "stty rows 5; appliance status </dev/null"));
    assert!(!is_paged(pager, "stty rows 5; APPLIANCE_PAGER= appliance status"));
    assert!(!is_paged("no-such-pager", "stty rows 5; appliance status"));
}

#[test]
fn watch_shows_a_new_rule_and_follow_a_new_drop() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22");
    let terminal = Terminal::new(&bed.h1, &bed.node);

    // The shell makes the change when the first picture has appeared, and the user has pressed Enter.
    let line = "(read line </dev/tty; appliance allow 8055/tcp >/dev/null) & appliance status --watch";
    let shown = terminal.answer(line, &[("ends the watch.", "\n"), ("allow 8055/tcp --to h1", CTRL_C)]);
    assert!(shown.raw.matches("h1 is protected").count() >= 2, "{shown:?}");

    assert!(!bed.reaches(8056));
    terminal.answer("appliance drops -f --all", &[("8056/tcp", CTRL_C)]);

    assert_has(&terminal.run("appliance status h7 --watch").words(1), &["no member has the name h7"]);
}
