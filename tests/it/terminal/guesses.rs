//! What people type first works, or gets the right command as its answer.

use std::fs;

use appliance_tests::testbed::Testbed;

use super::Terminal;
use crate::firewall::{assert_has, change};

#[test]
fn first_guesses_work_or_get_the_right_command() {
    let bed = Testbed::new();
    change(&bed.node, "protect --yes --ssh-port 22 --label role=web --allow https");
    let rules = bed.node.data_dir().with_file_name("firewall.rules");
    fs::write(&rules, bed.node.ctl(&["export"]).success()).expect("write the rules");

    let terminal = Terminal::new(&bed.h1, &bed.node).with("RULES", &rules.display().to_string());
    let token = format!("at1.{}.{}.{}", "0".repeat(10), "1".repeat(32), "2".repeat(64));
    for (line, code, expected) in [
        ("rules", 0, "allow 443/tcp --to h1"),
        ("hosts", 0, "OPEN TO ANYONE"),
        ("logs", 0, "denied connection in the last"),
        ("app list", 0, "postgresql"),
        ("--force enable", 1, "Did you mean this? protect"),
        ("--dry-run allow 80/tcp", 0, "Would allow 80/tcp"),
        ("help allow", 0, "--from WHO"),
        ("help trial confirm", 0, "--at-console"),
        ("help all", 0, "never-block"),
        ("help run", 0, "--data-dir"),
        ("--socket $APPLIANCE_SOCKET status", 0, "h1 is protected"),
        ("status h1 role=web", 0, "h1 is protected"),
        ("status role=db", 1, "no host has role=db"),
        ("report role=web", 0, "allow 443/tcp --to h1"),
        ("drops role=web", 0, "denied connection"),
        ("label h1 env=prod site=a", 0, "Set env=prod on h1 Set site=a on h1"),
        ("label h1 env=test --dry-run", 0, "Would set env=test on h1"),
        ("label h1 env site --remove", 0, "Removed the label env from h1 Removed the label site from h1"),
        ("label h1 h7 env=prod", 1, "nothing was changed, because there is no host h7"),
        ("label h7 env=prod", 1, "there is no host h7"),
        (&format!("join {token}"), 1, "appliance join ADDRESS TOKEN"),
        ("trace 172.17.0.9 h1:https", 0, "Allowed at h1 by allow 443/tcp --to h1"),
        ("trace 172.17.0.9 role=web 22", 0, "Allowed at h1: SSH stays open"),
        ("trace --from 172.17.0.9 h1:ping", 0, "Allowed at h1: default"),
        ("trace 172.17.0.9", 2, "one server with its port"),
        ("block 192.0.2.1 --comment scans", 0, "Blocked 192.0.2.1"),
        ("status 192.0.2.1", 0, "\"scans\""),
        ("unblock 192.0.2.1 --dry-run server", 0, "Would unblock 192.0.2.1"),
        ("unprotect --dry-run server", 0, "Would open all ports of h1"),
        ("sync $RULES --check", 1, "- block 192.0.2.1"),
        ("apply -f $RULES", 1, "`sync` applies it"),
        ("diff -f $RULES", 2, "`sync` applies it"),
        ("validate -f $RULES", 1, "`sync` applies it"),
        ("undo --wait", 1, "--now --wait"),
        ("protect --yes --observe", 0, "Observing h1"),
        ("suggest --enforce --detach --yes", 0, "It reverts in"),
    ] {
        assert_has(&terminal.run(&format!("appliance {line}")).words(code), &[expected]);
    }
}
