//! Helpers for the texts of the planner: commands that are quoted for the shell, durations, and the readable part of an object's name.

use std::collections::BTreeSet;

use appliance_resources::Message;
pub(crate) use appliance_resources::name_list::{NAMED_MAX, first_names};

/// The arguments of a command for a shell or a rules file. Each argument stays one word, whatever it contains.
pub fn quoted_words(arguments: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let words: Vec<String> = arguments.into_iter().map(|word| quoted(word.as_ref())).collect();
    words.join(" ")
}

/// A command for pasting, as a part of a message.
pub fn command(arguments: impl IntoIterator<Item = impl AsRef<str>>) -> Message {
    Message::default().ctl(quoted_words(arguments))
}

/// A text as one word for a shell.
pub fn quoted(text: &str) -> String {
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.,:/=".contains(letter));
    if is_plain && !text.is_empty() { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The end of the error for a text that has blanks between its values.
pub(crate) fn missing_commas(text: &str) -> String {
    let values = Vec::from_iter(text.split_whitespace());

    if repeats_label(&values) {
        "has several values; repeat the flag for each".to_owned()
    } else {
        format!("has several values, which need commas; write {}", values.join(","))
    }
}

/// Whether two of the values are labels with the same key. No host has both, so a comma cannot join them.
pub fn repeats_label(values: &[&str]) -> bool {
    let mut keys = BTreeSet::new();

    values.iter().filter_map(|value| value.split_once('=')).any(|(key, _)| !keys.insert(key))
}

/// A duration in the largest unit that divides it, as `--for` and `--every` take it.
pub fn duration(seconds: u64) -> String {
    for (unit, name) in [(3_600, 'h'), (60, 'm')] {
        if seconds.is_multiple_of(unit) {
            return format!("{}{name}", seconds / unit);
        }
    }
    format!("{seconds}s")
}

/// Turns a text into a part of an object's name: `allow 443/tcp` becomes `allow-443-tcp`. Different texts can give the same result, so a
/// unique name needs a hash too.
pub fn slug(text: &str) -> String {
    /// The whole name should fit into a table.
    const CHARACTERS_MAX: usize = 44;
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let slug: String =
        words.collect::<Vec<_>>().join("-").to_lowercase().chars().take(CHARACTERS_MAX).collect();
    slug.trim_end_matches('-').to_owned()
}

#[test]
fn arguments_are_quoted_for_the_shell() {
    assert_eq!(
        quoted_words(["allow", "80/tcp", "role=web,fd00::/8", "a; b", "$(c)", "it's", ""]),
        r"allow 80/tcp role=web,fd00::/8 'a; b' '$(c)' 'it'\''s' ''"
    );
}
