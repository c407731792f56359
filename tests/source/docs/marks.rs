//! Checks the marks of the variable fields in the examples.

use appliance_tests::manual::console::blocks;
use appliance_tests::manual::pages;

#[test]
fn each_mark_quotes_a_part_of_its_example() {
    for page in pages() {
        for block in blocks(&page.text) {
            let example = block.text.join("\n");
            assert_eq!(block.marks().unused(&example), None, "{}:{}", page.path.display(), block.line);
        }
    }
}
