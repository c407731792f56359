//! Parts of names and messages.

use appliance_resources::expiry::Time;

/// Hosts, rules or blocks that a message names.
pub(crate) const NAMED_MAX: usize = 5;

/// `a, b and 3 more`.
pub fn first_names(names: impl IntoIterator<Item = impl AsRef<str>>, limit: usize) -> String {
    let mut names = names.into_iter();
    let named: Vec<String> = names.by_ref().take(limit).map(|name| name.as_ref().to_owned()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// A command that a user can paste into a shell. Each argument stays one word, whatever it contains.
pub fn command_line(arguments: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut line = "appliance ctl".to_owned();
    for argument in arguments {
        let argument = argument.as_ref();
        let is_plain =
            argument.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.,:/=".contains(letter));
        if is_plain && !argument.is_empty() {
            line += &format!(" {argument}");
        } else {
            line += &format!(" '{}'", argument.replace('\'', r"'\''"));
        }
    }
    line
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
