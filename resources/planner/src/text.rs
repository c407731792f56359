//! Parts of names and messages.

use appliance_resources::command::{NatSpec, RuleSpec};
use appliance_resources::expiry::Time;
pub(crate) use appliance_resources::name_list::{NAMED_MAX, first_names};

/// A command that a user can paste into a shell. Each argument stays one word, whatever it contains.
pub fn command_line(arguments: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    format!("appliance ctl {}", quoted_words(arguments))
}

/// The same without `appliance ctl`, as a rules file has it.
pub fn quoted_words(arguments: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let words: Vec<String> = arguments.into_iter().map(|word| quoted(word.as_ref())).collect();
    words.join(" ")
}

/// A text as one word for a shell.
pub fn quoted(text: &str) -> String {
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.,:/=".contains(letter));
    if is_plain && !text.is_empty() { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The arguments of `allow` or `deny` for a rule without a list and an end.
pub fn rule_arguments(verb: &str, rule: &RuleSpec) -> Vec<String> {
    let mut words = vec![verb.to_owned(), rule.ports.join(",")];
    let switches = |flags: &[(&str, bool)]| {
        Vec::from_iter(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (*flag).to_owned()))
    };
    words.extend(switches(&[("--out", rule.out), ("--forward", rule.forward)]));
    for (flag, values) in [
        ("--on", &rule.on),
        ("--out-on", &rule.out_on),
        ("--from", &rule.from),
        ("--to", &rule.to),
        ("--at", &rule.at),
    ] {
        // Labels in one value must all match, so each label gets a flag of its own.
        let (labels, plain): (Vec<String>, Vec<String>) =
            values.iter().flatten().cloned().partition(|value| value.contains('='));
        if !plain.is_empty() {
            words.extend([flag.to_owned(), plain.join(",")]);
        }
        for labels in labels {
            words.extend([flag.to_owned(), labels]);
        }
    }
    for (flag, value) in [("--limit", &rule.limit), ("--comment", &rule.comment)] {
        words.extend(value.iter().flat_map(|value| [flag.to_owned(), value.clone()]));
    }
    words.extend(switches(&[("--reject", rule.reject == Some(true)), ("--remove", rule.remove)]));
    words
}

/// The arguments of `port-forward` or `masquerade` for a rule without an end.
pub fn nat_arguments(verb: &str, rule: &NatSpec) -> Vec<String> {
    let mut words = vec![verb.to_owned()];
    words.extend((!rule.ports.is_empty()).then(|| rule.ports.join(",")));

    for (flag, values) in [
        ("--to", &rule.to),
        ("--on", &rule.on),
        ("--out-on", &rule.out_on),
        ("--from", &rule.from),
        ("--at", &rule.at),
    ] {
        words.extend(values.iter().flat_map(|values| [flag.to_owned(), values.join(",")]));
    }
    words.extend(rule.masquerade.then(|| "--masquerade".to_owned()));
    words.extend(rule.comment.iter().flat_map(|comment| ["--comment".to_owned(), comment.clone()]));
    words.extend(rule.remove.then(|| "--remove".to_owned()));
    words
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

/// ` until TIME`, or nothing.
pub(crate) fn until(end: Option<Time>) -> String {
    end.map(|end| format!(" until {end}")).unwrap_or_default()
}

/// A text as a part of a name. If that loses something, the name needs a hash too.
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
        command_line(["allow", "80/tcp", "role=web,fd00::/8", "a; b", "$(c)", "it's", ""]),
        r"appliance ctl allow 80/tcp role=web,fd00::/8 'a; b' '$(c)' 'it'\''s' ''"
    );
}
