//! Writes JSON as YAML in the style of Calico's tools: sorted keys, block style, lists not indented under their key.
//!
//! Reading the output returns the same JSON.

use serde_json::Value;

use super::scalar::{Style, double_quoted, style};
use crate::{number, text::lookalike};

/// Writes a document that ends with a newline.
pub fn write(value: &Value) -> String {
    let mut out = String::new();
    write_node(&mut out, value, 0);
    out
}

/// Writes a value. The first line is already indented.
fn write_node(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            let mut members: Vec<(&String, &Value)> = members.iter().collect();
            members.sort_by_key(|(key, _)| *key);
            for (index, (key, member)) in members.into_iter().enumerate() {
                indent_next(out, index, indent);
                // The reader refuses such characters in a key without quotes.
                out.push_str(&if lookalike(key).is_some() { double_quoted(key) } else { inline_text(key) });
                out.push(':');
                match member {
                    Value::Object(members) if !members.is_empty() => new_line(out, indent + 2),
                    Value::Array(items) if !items.is_empty() => new_line(out, indent),
                    _ => out.push(' '),
                }
                write_node(out, member, if member.is_array() { indent } else { indent + 2 });
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                indent_next(out, index, indent);
                out.push_str("- ");
                write_node(out, item, indent + 2);
            }
        }
        scalar => {
            out.push_str(&inline(scalar, indent));
            out.push('\n');
        }
    }
}

/// Indents the line of a member or an item. The line of the first one (`index` 0) is already indented.
fn indent_next(out: &mut String, index: usize, indent: usize) {
    if index > 0 {
        out.extend(std::iter::repeat_n(' ', indent));
    }
}

fn new_line(out: &mut String, indent: usize) {
    out.push('\n');
    out.extend(std::iter::repeat_n(' ', indent));
}

/// A scalar or an empty collection. Only a text block has several lines.
fn inline(value: &Value, indent: usize) -> String {
    match value {
        Value::String(text) if style(text) == Style::Block => block(text, indent),
        Value::String(text) => inline_text(text),
        Value::Number(float) if float.is_f64() => {
            float.as_f64().map_or_else(|| float.to_string(), |float| number::to_value(float).to_string())
        }
        other => other.to_string(),
    }
}

/// A string on one line.
fn inline_text(text: &str) -> String {
    match style(text) {
        Style::Plain => text.to_owned(),
        Style::Single => format!("'{}'", text.replace('\'', "''")),
        Style::Double | Style::Block => double_quoted(text),
    }
}

/// Text of several lines, which follow a `|`.
fn block(text: &str, indent: usize) -> String {
    let (indicator, body) = match text.strip_suffix('\n') {
        Some(body) => ("|", body),
        None => ("|-", text),
    };
    let margin = " ".repeat(indent);
    let lines =
        body.split('\n').map(|line| if line.is_empty() { "\n".into() } else { format!("\n{margin}{line}") });
    format!("{indicator}{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::yaml::documents;

    #[test]
    fn empty_list_is_written_in_brackets() {
        let list = json!({"kind": "HostEndpointList", "apiVersion": "projectcalico.org/v3",
            "metadata": {"resourceVersion": "42"}, "items": []});
        assert_eq!(
            write(&list),
            "apiVersion: projectcalico.org/v3\nitems: []\nkind: HostEndpointList\nmetadata:\n  resourceVersion: \"42\"\n"
        );
    }

    #[test]
    fn keys_are_sorted_and_lists_are_not_indented() {
        let value = json!({"spec": {"nets": ["10.0.0.0/8", "*"], "ports": [{"port": 1, "name": "a", "x": [[1, 2], []]}],
            "order": 10.5, "note": "a\n\nb\n", "none": null, "empty": {}, "selector": "role == 'web'"}});
        let expected = "\
spec:
  empty: {}
  nets:
  - 10.0.0.0/8
  - '*'
  none: null
  note: |
    a

    b
  order: 10.5
  ports:
  - name: a
    port: 1
    x:
    - - 1
      - 2
    - []
  selector: role == 'web'
";
        assert_eq!(write(&value), expected);
        assert_eq!(documents(expected).remove(0).unwrap().to_value(), value);
    }

    #[test]
    fn whole_numbers_have_no_decimal_point() {
        assert_eq!(write(&json!([100.0, -3.0, 0.5, 1e300])), "- 100\n- -3\n- 0.5\n- 1e+300\n");
    }

    fn value() -> impl Strategy<Value = Value> {
        let text = prop_oneof![
            "[ -~]{0,6}",
            "[-0-9a-fxo_:.+ T#]{0,8}",
            "[a-z \\n]{0,8}",
            ".{0,4}",
            prop::sample::select(vec![
                "yes",
                "null",
                "~",
                "1:20",
                "---",
                "... a",
                "<<",
                "é\u{85}",
                "a\u{feff}",
                "a\u{a0}b",
                "\u{2028}"
            ])
            .prop_map(str::to_owned),
        ];
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            // A whole float reads back as an integer.
            (-1.0e9..1.0e9_f64).prop_map(|float| Value::from(float.trunc() + 0.5)),
            text.clone().prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 24, 4, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((text.clone(), inner), 0..4)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn written_value_reads_back(value in value()) {
            // A null document would read as an empty stream.
            let value = json!({"value": value});
            let text = write(&value);
            let again = documents(&text).remove(0);
            prop_assert_eq!(again.map(|node| node.to_value()), Ok(value), "{}", text);
        }

        #[test]
        fn reader_does_not_panic(text in "[-a-c:{}\\[\\],&*!|>'\"%@#\\n 0-9.~<]{0,60}") {
            let _ = documents(&text);
        }
    }
}
