//! Compares the fields of all JSON that nodes and `ctl` send or print with the list in `fields.txt`.
//!
//! Scripts and other versions read this JSON, and much of it comes from the working types of the evaluator. The list is made from the
//! source of the types, because a sample can lack a field, and a tracing deserializer cannot see through `flatten` and `tag`.
//! [`declarations`] reads the types, and [`listing`] follows their fields as serde does.

mod declarations;
mod listing;

use std::collections::BTreeSet;
use std::fs;

use appliance_tests::tree::{self, root};
use expect_test::expect_file;
use regex_lite::Regex;

use self::declarations::Declarations;
use self::listing::Listing;

const HEADER: &str = "\
# The fields of the JSON that nodes and `ctl` send or print. Each line is a path, and a value that can be there.
# `[]` is an item of a list, `{}` a value of a map, and `?` a field that can be omitted.
#
# A released field must not change or disappear. A new field reaches scripts, unless only a flag of the request adds it.
# After an intended change, run `UPDATE_EXPECT=1 make quick`.
";

/// The types outside `resources/protocol` that are a whole request, response or output, each with its folder.
const OTHER_ROOTS: [(&str, &str); 8] = [
    ("CommandSpec", "resources/src"),
    ("CommandStatus", "resources/src"),
    ("Status", "resources/src"),
    ("Suggestion", "resources/analysis"),
    // `--json`
    ("Record", "cli"),
    // `report -o json`
    ("Row", "cli"),
    // `status PORT -o json`
    ("PortState", "cli"),
    // `trial status -o json`
    ("Nodes", "cli"),
];

/// The parts of `cli/src` whose `json!` is no output for scripts: tests, requests, the web page, templates and stored objects.
const WITHOUT_OUTPUT: [&str; 7] =
    ["tests", "client", "dashboard", "go_template.rs", "convert", "datastore", "write"];

#[test]
fn json_has_its_released_fields() {
    let declarations = Declarations::read(&["resources", "cli/src"]);

    let mut roots = declarations.serialized_in("resources/protocol");
    for (name, folder) in OTHER_ROOTS {
        let found = declarations.serialized_in(folder).into_iter().find(|found| found.name == name);
        roots.push(found.unwrap_or_else(|| panic!("{folder} has no type {name}; correct OTHER_ROOTS")));
    }
    roots.sort_by_key(|root| &root.name);

    let types = Listing::of(&declarations, &roots);
    let literals = String::from_iter(printed_literals());
    expect_file!["fields.txt"]
        .assert_eq(&format!("{HEADER}{types}\n# The objects that `ctl` prints without a type.\n{literals}"));
}

/// One line with the keys of each `json!` object in `ctl`, and one for each key that it adds to an object.
fn printed_literals() -> BTreeSet<String> {
    let key = Regex::new(r#""(\w+)":"#).unwrap();
    let added_key = Regex::new(r#"\["(\w+)"\] =\s"#).unwrap();

    let mut lines = BTreeSet::new();
    for path in tree::files() {
        let Ok(relative) = path.strip_prefix(root().join("cli/src")) else { continue };
        if relative.iter().any(|part| WITHOUT_OUTPUT.iter().any(|name| part == *name))
            || relative.ends_with("tests.rs")
        {
            continue;
        }
        let text = fs::read_to_string(&path).expect("read a source file");
        let product =
            text.split("\n#[test]").next().unwrap().split("\n#[cfg(test)]\nmod tests {").next().unwrap();

        for rest in product.split("json!(").skip(1) {
            let keys = Vec::from_iter(key.captures_iter(arguments(rest)).map(|found| found[1].to_owned()));
            if !keys.is_empty() {
                lines.insert(format!("{{{}}}\n", keys.join(", ")));
            }
        }
        lines.extend(added_key.captures_iter(product).map(|found| format!("{{.., {}}}\n", &found[1])));
    }
    lines
}

/// The text up to the parenthesis that closes a call.
fn arguments(rest: &str) -> &str {
    let mut depth = 1;
    let end = rest.find(|letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        depth == 0
    });
    &rest[..end.unwrap_or(rest.len())]
}
