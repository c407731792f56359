//! Tests of the YAML reader: values, lines, limits and messages.

use serde_json::json;

use super::{
    reader::{DEPTH_MAX, NODES_MAX},
    *,
};

fn one(text: &str) -> Node {
    documents(text).remove(0).unwrap()
}

#[test]
fn every_value_has_its_line() {
    let node = one("# first\na: 1\nb:\n  - x\n  - y: 2\n    z: null\n\"c.d/e\": {f: 3}\n");
    assert_eq!(node.to_value(), json!({"a": 1, "b": ["x", {"y": 2, "z": null}], "c.d/e": {"f": 3}}));
    assert_eq!(node.line, 2);
    assert_eq!(node.line_of("b[1].Z"), 6);
    assert_eq!(node.line_of("b[7].z"), node.line_of("b"));
    assert_eq!(node.line_of("[c.d/e].f"), 7);
    assert_eq!(node.line_of("nothing"), 2);
}

#[test]
fn only_true_and_false_are_booleans() {
    let node = one("a: yes\nb: on\nc: true\nd: 1.5\ne: 0x10\nf: '1'\ng: ~\nh: 12345678901234567890\n");
    assert_eq!(
        node.to_value(),
        json!({"a": "yes", "b": "on", "c": true, "d": 1.5, "e": 16, "f": "1", "g": null, "h": 12345678901234567890_u64})
    );
}

#[test]
fn json_can_be_read() {
    let long = "x".repeat(5_000);
    let text = format!("{{\n\t\"a\": [1, {{\"b\": \"{long}\"}}],\n\t\"c\": \"\\u00e9\\n\"\n}}\n");
    assert_eq!(one(&text).to_value(), json!({"a": [1, {"b": long}], "c": "é\n"}));
}

#[test]
fn empty_documents_are_skipped() {
    assert_eq!(documents("---\n# nothing\n---\n\n---\na: 1\n---\n").len(), 1);
    assert_eq!(documents("").len(), 0);
}

#[test]
fn document_after_an_invalid_one_is_read() {
    let all = documents("a: 1\na: 2\n---\nb: 1\n");
    assert_eq!(all.len(), 2);
    assert_eq!(all[0].as_ref().unwrap_err().line, 2);
    assert_eq!(all[1].as_ref().unwrap().to_value(), json!({"b": 1}));
}

#[test]
fn invalid_documents_are_refused() {
    for text in ["a: [", "a: b: c", "a: &x [*x]", "a: *nowhere", "a: 'x"] {
        let first = documents(text).remove(0);
        assert!(first.is_err(), "{text}: {first:?}");
    }
}

#[test]
fn common_errors_have_clear_messages() {
    let values = format!("a: [{}1]", "1,".repeat(NODES_MAX));
    for (text, line, message) in [
        ("a: 1\nb: 2\na: 3\n", 3, "duplicate key a".to_owned()),
        (&"[".repeat(DEPTH_MAX + 1), 1, "nested deeper than 64 levels".to_owned()),
        (&format!("a:\n{}", "- ".repeat(DEPTH_MAX + 1)), 2, "nested deeper than 64 levels".to_owned()),
        (&values, 1, "more than 1000000 values in one document; split it".to_owned()),
    ] {
        assert_eq!(
            documents(text).remove(0).map_err(|error| (error.line, error.message)),
            Err((line, message))
        );
    }
}

#[test]
fn alias_bombs_and_deep_nesting_are_refused() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let previous = level - 1;
        let aliases = vec![format!("*a{previous}"); 10].join(", ");
        bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
    }
    assert!(documents(&bomb)[0].is_err());
    assert!(documents(&"[".repeat(100_000))[0].is_err());
    assert!(documents(&"- ".repeat(10_000))[0].is_err());
    let merges = "a: &a {x: 1}\nb: &b {<<: *a}\n";
    assert!(documents(merges)[0].is_ok());
}

#[test]
fn unquoted_values_keep_their_text() {
    let node = one("a: 007\nb: 1.10\nc: 1e3\nd: 0x1F\ne: .inf\nf: 1_000\ng: null\nh:\n007: x\n");
    let typed = json!({"a": 7, "b": 1.1, "c": 1000.0, "d": 31, "e": ".inf", "f": 1000, "g": null, "h": null, "007": "x"});
    assert_eq!(node.to_value(), typed);
    let texts = ["a", "b", "c", "d", "g"].map(|name| node.member(name).unwrap().text().unwrap());
    assert_eq!(texts, ["007", "1.10", "1e3", "0x1F", "null"]);
    assert_eq!(node.member("h").unwrap().tree, Tree::Empty);
}

#[test]
fn value_that_begins_with_an_indicator_is_refused_with_the_advice_to_use_quotes() {
    for value in [
        "!has(a)",
        "! has(a)",
        "!",
        "!!has(a)",
        "!has(a) && b == 'c'",
        "!has(a) || !has(b)",
        "!(a == 'b')",
        "!a in {'b', 'c'}",
        "!has(a/b!c)",
        "!<x> a",
        "!!set {a}",
        "!custom [a]",
        "*",
        "*.example.org",
        "&a",
        "&& has(a)",
        "|| has(a)",
        "> 5",
        "%a",
        "@a",
        "`a`",
        "- a",
        "? a",
        "a == 'b: c'",
        "fd00::",
        "'a' == b",
        "{{ selector }}",
    ] {
        for text in [format!("x: 1\nselector: {value}\ny: 2\n"), format!("- x: 1\n  selector: {value}")] {
            let error = document(&text).expect_err(&text);
            assert!(error.line == 2 && error.message.starts_with("selector: "), "{text}: {error}");
            assert!(error.message.contains("in quotes"), "{text}: {error}");
        }
    }
    for text in ["a: {selector: !has(a)}", "a: [!b]", "!a b: c", "a: {b: *}", "a:\n- *\n", "--- !a\nb: c"] {
        assert!(document(text).expect_err(text).message.contains("in quotes"), "{text}");
    }
}

#[test]
fn syntax_errors_name_their_cause() {
    for (text, expected) in [
        (
            "s: !has(a)",
            "line 1: s: YAML reads !has(a) as a tag, and not as a part of the value; put the value in quotes: \"!has(a)\"",
        ),
        (
            "s: *",
            "line 1: s: * has a special meaning at the start of a YAML value; put the value in quotes: \"*\"",
        ),
        (
            "s: [a.example, *.b.example]",
            "line 1: s: * has a special meaning at the start of a YAML value; put the value in quotes: \"*.b.example\"",
        ),
        ("a:\n\tb: 1\n", "line 2: the indentation has a tab: YAML allows only spaces"),
        (
            "a:\n\u{a0}\u{a0}b: 1\n",
            "line 2: the text has a no-break space (U+00A0): replace it by a normal space",
        ),
        ("a: b\n\tc: 1\n", "line 2: the indentation has a tab: YAML allows only spaces"),
        ("a:\u{a0}b\nc: d\n", "line 1: the text has a no-break space (U+00A0): replace it by a normal space"),
        ("```yaml\na: b\n```\n", "line 1: this line is from Markdown; remove it"),
        (
            "apiVersion: a\napiVersion: a",
            "line 2: duplicate key apiVersion; separate two objects by a line ---",
        ),
        ("a:\n  b: 'c\nd: e\n", "line 3: a quote in an earlier line is not closed"),
        ("a: !!int x", "line 1: a: the value does not have the type of its tag !!int"),
        ("a: {<<: 1}", "line 1: the value of << must be a mapping, or a list of mappings"),
    ] {
        assert_eq!(document(text).unwrap_err().to_string(), expected);
    }
}

#[test]
fn standard_tags_and_merge_keys_are_read() {
    let text = "a: &a {x: !!str 1, y: !!int '2'}\nb: {y: 3, <<: [*a, {x: 4, z: !!binary aGk=}]}\nc: !!map {!!merge <<: *a}";
    let expected =
        json!({"a": {"x": "1", "y": 2}, "b": {"y": 3, "x": "1", "z": "hi"}, "c": {"x": "1", "y": 2}});
    assert_eq!(to_value(text), Ok(expected));
}

#[test]
fn aliases_cannot_build_a_deeper_document() {
    let chain: String = (1..100).map(|level| format!("a{level}: &a{level} [*a{}]\n", level - 1)).collect();
    let error = document(&format!("a0: &a0 [x]\n{chain}")).unwrap_err();
    assert_eq!(error.message, "nested deeper than 64 levels");
}
