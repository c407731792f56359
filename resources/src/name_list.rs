//! Lists of names in messages, which must stay short in a large cluster.

/// How many items a message names, unless it has a limit of its own.
pub const NAMED_MAX: usize = 5;

/// Names the first items, and counts the others: `a, b and 3 more`. The text is empty if there are no items.
pub fn first_names(names: impl IntoIterator<Item = impl AsRef<str>>, limit: usize) -> String {
    let mut names = names.into_iter();
    let named: Vec<String> = names.by_ref().take(limit).map(|name| name.as_ref().to_owned()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[test]
fn items_beyond_the_limit_are_counted() {
    let names = ["a", "b", "c", "d"];
    assert_eq!(first_names(&names[..0], 2), "");
    assert_eq!(first_names(&names[..2], 2), "a, b");
    assert_eq!(first_names(names, 2), "a, b and 2 more");
}
