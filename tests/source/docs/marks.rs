//! Checks the marks of the variable fields in the examples, and the places of their set-up.

use std::path::Path;

use appliance_tests::manual::{markdown_files, pages, setup};

#[test]
fn each_mark_quotes_a_part_of_its_example() {
    for page in pages() {
        let setup = setup::of(&page);

        for (file, block) in setup::blocks_in_order(&page, setup.as_ref()).unwrap() {
            let example = block.text.join("\n");
            assert_eq!(block.marks().unused(&example), None, "{}:{}", file.path.display(), block.line);
        }
    }
}

#[test]
fn each_set_up_belongs_to_a_page() {
    let mut used = Vec::from_iter(pages().iter().filter_map(setup::of).map(|setup| setup.path));
    used.sort();

    assert_eq!(used, markdown_files(Path::new(setup::FOLDER)));
}

#[test]
fn pages_hide_no_commands() {
    for page in pages() {
        let is_long_comment = |line: &&str| line.contains("<!--") && !line.contains("-->");
        let found = page.text.lines().find(is_long_comment);

        assert_eq!(found, None, "move the set-up of {} to {}", page.path.display(), setup::FOLDER);
    }
}
