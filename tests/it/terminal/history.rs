//! What a person finds in the history: each command of a large change, and the blocks of people beside those of programs.
//! After a restore, a change is found by the digits that the history shows.

use std::fs;

use appliance_tests::testbed::Testbed;

use super::Terminal;
use crate::firewall::{assert_has, change, ctl};

#[test]
fn large_change_is_searched_counted_and_listed_completely() {
    let bed = Testbed::new();
    let terminal = Terminal::new(&bed.h1, &bed.node);

    let file = bed.node.data_dir().with_file_name("rules");
    let rules = String::from_iter((5001..=5150).map(|port| format!("allow {port}/tcp --to h1\n")));
    fs::write(&file, rules + "allow 5432/tcp --to h1 --comment invoices\n").expect("write the rules");
    change(&bed.node, &format!("sync {} --yes --now", file.display()));

    let found = terminal.run("appliance history --search INVOICES").words(0);
    assert_has(&found, &["allow 5432/tcp --to h1 --comment invoices", "and 146 more; -o wide lists all"]);

    let number = found.split(' ').find(|word| word.parse::<u64>().is_ok()).expect("the number of the change");
    for line in ["appliance history -o wide".to_owned(), format!("appliance history {number}")] {
        assert_eq!(terminal.run(&line).words(0).matches("/tcp --to h1").count(), 151, "{line}");
    }

    // A script finds the change too, and gets all its commands.
    let piped = ctl(&bed.node, "history --commands --search invoices").success();
    assert_eq!(piped.matches("/tcp --to h1").count(), 151, "{piped}");
}

#[test]
fn blocks_of_people_and_of_programs_are_listed_together() {
    let bed = Testbed::new();
    let terminal = Terminal::new(&bed.h1, &bed.node);

    let blocks = [
        "203.0.113.7",
        "203.0.113.0/24 --for 1h",
        "203.0.113.70 --by jail",
        "2001:db8::/32",
        "2001:db8::7 --by jail",
    ];
    for block in blocks {
        change(&bed.node, &format!("block {block}"));
    }
    change(&bed.node, "allow 8080/tcp");

    for (word, expected) in [
        ("blocks", [true; 5]),
        ("bans", [true; 5]),
        ("203.0.113.7", [true, true, false, false, false]),
        ("203.0.113.70", [false, true, true, false, false]),
        ("2001:db8::7", [false, false, false, true, true]),
    ] {
        let shown = terminal.run(&format!("appliance history {word}")).words(0) + " ";
        let is_listed = blocks.map(|block| shown.contains(&format!("block {block} ")));

        assert_eq!(is_listed, expected, "{word}: {shown}");
        assert!(!shown.contains("8080"), "{word}: {shown}");
    }

    assert_has(
        &terminal.run("appliance history --search jail").words(0),
        &["appliance history blocks --search jail"],
    );
    assert_has(&terminal.run("appliance history blocks --search jail").words(0), &["2001:db8::7"]);

    let changes_in_pipe =
        |word: &str| ctl(&bed.node, &format!("history {word} -o name")).success().lines().count();
    assert_eq!(["bans", "blocks"].map(changes_in_pipe), [5, 5]);
}

#[test]
fn short_number_of_a_change_works_without_its_dots() {
    let mut bed = Testbed::new();
    let backup = bed.node.data_dir().with_file_name("backup").display().to_string();
    let data_dir = bed.node.data_dir().display().to_string();
    let _ = ctl(&bed.node, &format!("snapshot save {backup}")).success();

    bed.node.stop();
    let restore = format!("appliance snapshot restore {backup} --data-dir {data_dir} --yes");
    Terminal::new(&bed.h1, &bed.node).run(&restore).words(0);
    bed.node.run();
    change(&bed.node, "block 203.0.113.7");

    let terminal = Terminal::new(&bed.h1, &bed.node);
    let listed = terminal.run("appliance history blocks").words(0);
    let digits = listed.split(' ').find_map(|word| word.strip_prefix("..")).expect(&listed);

    assert_ne!(ctl(&bed.node, &format!("undo {digits} --now")).code, 0, "a script means the whole number");

    for line in
        [format!("history {digits}"), format!("history --since {digits}"), format!("undo {digits} --now")]
    {
        assert_has(&terminal.run(&format!("appliance {line}")).words(0), &["203.0.113.7"]);
    }
    assert_has(&terminal.run("appliance status 203.0.113.7").words(0), &["is not blocked"]);
}
