//! Turns a syntax error of the YAML parser into advice that a user can follow. The parser only names the rule of the grammar that failed,
//! so this file looks for the real cause in the line. For example, `interfaceName: *` gets the advice to put the value in quotes.

use serde_saphyr::granit_parser::{ErrorKind, ScanError};

use crate::text::lookalike;

/// Maximum number of characters of a key or a value in a message.
const SHOWN_MAX: usize = 80;

/// The line, the cause and the remedy of a syntax error. `lines` are the line of the error and its neighbours: a value without
/// quotes can continue in the next line, so the parser can be one line off.
pub(super) fn explain(error: &ScanError, lines: [&str; 3]) -> (usize, String) {
    let (number, [previous, own, next]) = (error.marker().line(), lines);
    let neighbour = match error.kind() {
        ErrorKind::TabInPlainScalar => Some((number + 1, next)),
        ErrorKind::MappingValueNotAllowed | ErrorKind::InvalidColonPlacement => {
            Some((number.saturating_sub(1), previous))
        }
        _ => None,
    };

    for (suspect_number, suspect) in [(number, own)].into_iter().chain(neighbour) {
        if let Some(advice) = foreign_text(suspect) {
            return (suspect_number, advice);
        }
    }
    (number, explain_value(error, own))
}

/// Names what an editor or another format has left in a line.
fn foreign_text(line: &str) -> Option<String> {
    let content = line.trim_start_matches([' ', '\t']);
    let indentation = &line[..line.len() - content.len()];
    let advice = if content.starts_with("```") {
        "this line is from Markdown; remove it"
    } else if content.starts_with("//") || content.starts_with("/*") {
        "a comment begins with #"
    } else if indentation.contains('\t') && !content.starts_with(['"', '}', ']']) {
        "the indentation has a tab: YAML allows only spaces"
    } else {
        return lookalike(content.split('#').next().unwrap_or(content));
    };
    Some(advice.to_owned())
}

/// Explains an error by the value in its line, and falls back to the parser's own text.
fn explain_value(error: &ScanError, line: &str) -> String {
    let (key, value) = split(line);
    let advice = match (value.chars().next(), error.kind()) {
        _ if value.starts_with("{{") => Some(TEMPLATE.to_owned()),
        (Some(first @ ('!' | '&' | '*' | '%' | '@' | '`' | ',')), _)
        | (Some(first @ ('|' | '>')), ErrorKind::InvalidBlockScalarHeader)
        | (Some(first @ '-'), ErrorKind::BlockSequenceEntryNotAllowed)
        | (Some(first @ '?'), ErrorKind::MappingKeyNotAllowed) => {
            Some(format!("{first} has a special meaning at the start of a YAML value; {}", use_quotes(value)))
        }
        // An IPv6 address with a port.
        (Some('['), _) if value.contains("]:") => Some(format!("[ begins a YAML list; {}", use_quotes(value))),
        (_, ErrorKind::InvalidTrailingSingleQuotedScalar | ErrorKind::InvalidTrailingDoubleQuotedScalar) => Some(
            "the value continues after its closing quote; put all of it in quotes of the kind that it does not contain"
                .to_owned(),
        ),
        (_, ErrorKind::MappingValueNotAllowed | ErrorKind::InvalidColonPlacement) => {
            Some(match value.contains(": ") || value.ends_with(':') {
                true => format!("a colon before a space or a line end begins a YAML mapping; {}", use_quotes(value)),
                false => "a key is not allowed here; check the indentation, and that the line before has a colon and a space \
                          after its key"
                    .to_owned(),
            })
        }
        (_, ErrorKind::UnknownQuotedScalarEscape | ErrorKind::InvalidQuotedScalarHexEscape) => {
            Some("a backslash in double quotes begins an escape sequence; use single quotes".to_owned())
        }
        (_, ErrorKind::SimpleKeyExpected) => {
            Some("expected a colon and a space after a key, or a space after the - of a list entry".to_owned())
        }
        (_, ErrorKind::InvalidQuotedScalarIndent) => return "a quote in an earlier line is not closed".to_owned(),
        (_, ErrorKind::ExpectedBlockMappingKey | ErrorKind::ExpectedBlockSequenceEntry) => {
            Some(format!("{}; check the indentation", error.info()))
        }
        _ => None,
    };
    with_key(key, advice.unwrap_or_else(|| error.info()))
}

/// The error for a mapping or a list in the place of a key. The usual cause is a template whose `{{ … }}` was not filled in.
pub(super) const TEMPLATE: &str = "a key must be a text, not a mapping or a list; fill in the template if this is {{ … }}, or put the value in quotes";

/// The message about a value that begins with a tag or an anchor. `rest` is the line from there on.
pub(super) fn misread(what: &str, rest: &str) -> String {
    let word = rest.split([' ', '\t']).next().unwrap_or(rest).trim_end_matches([',', ']', '}']);
    format!("YAML reads {} as {what}, and not as a part of the value; {}", shown(word), use_quotes(rest))
}

/// Puts the name of the field before a message.
pub(super) fn with_key(key: &str, message: String) -> String {
    if key.is_empty() { message } else { format!("{}: {message}", shown(key)) }
}

/// The key and the value of a line in block style. The key is empty if there is none.
pub(super) fn split(line: &str) -> (&str, &str) {
    let mut content = line.trim();
    while let Some(item) = content.strip_prefix("- ") {
        content = item.trim_start();
    }
    let is_key = |key: &str| key.chars().all(|letter| letter.is_alphanumeric() || "-_./\"".contains(letter));
    let pair = content.split_once(": ").filter(|(key, _)| is_key(key));
    let (key, value) = pair.unwrap_or(("", content));
    // In a flow collection, an unquoted `*` or `*.example.org` is the usual mistake.
    let mut starred = None;
    if value.starts_with(['{', '[']) {
        let has_star = ["*}", "*]", "*,", "* "].iter().any(|end| value.contains(end));
        let pattern = value.split(['{', '}', '[', ']', ',', ' ']).find(|word| word.starts_with("*."));
        starred = pattern.or(has_star.then_some("*"));
    }
    (key.trim_matches('"'), starred.unwrap_or(value.trim_start()))
}

/// The advice to quote a value. It shows the quoted value if that is short and complete.
fn use_quotes(value: &str) -> String {
    let value = value.split(" #").next().unwrap_or(value).trim_end();
    // The end of a value in a flow collection is not known.
    let is_whole = value.matches(['}', ']']).count() == value.matches(['{', '[']).count();
    match is_whole && value.chars().count() <= SHOWN_MAX {
        true => format!("put the value in quotes: {}", super::scalar::double_quoted(value)),
        false => "put the value in quotes".to_owned(),
    }
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}
