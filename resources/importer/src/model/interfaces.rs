//! The names of interfaces as numbers. A name has at most 15 bytes, so it fits into one, and all names with a prefix are a range.

use appliance_resources::address::Ranges;
use appliance_resources::packet::LOOPBACK;

const NAME_BYTES_MAX: usize = 15;

/// Reads a name, or a prefix that ends with `wildcard`.
pub(crate) fn parse(pattern: &str, wildcard: char) -> Option<(u128, u128)> {
    let name = pattern.strip_suffix(wildcard).unwrap_or(pattern);
    if name.len() > NAME_BYTES_MAX
        || !name.bytes().all(|byte| byte.is_ascii_graphic() && !b"*,".contains(&byte))
    {
        return None;
    }
    let mut bytes = [0; 16];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    let first = u128::from_be_bytes(bytes);
    Some((first, if name == pattern { first } else { first | (u128::MAX >> (8 * name.len())) }))
}

/// The interfaces that one of our patterns matches.
pub(crate) fn matching(pattern: &str) -> Ranges {
    Ranges::new(parse(pattern, '*'))
}

/// Treats `lo` like an interface that the rule does not name, because a protected host does not filter it.
pub(crate) fn ignore_loopback(names: &Ranges) -> Ranges {
    let loopback = matching(LOOPBACK);
    if names.overlaps(&matching("lo!")) {
        Ranges::union([names, &loopback])
    } else {
        names.without(&loopback)
    }
}

/// The narrowest patterns that match all of these. They match more if the set has exceptions.
pub(crate) fn patterns(names: &Ranges) -> Vec<String> {
    let (mut left, mut patterns) = (names.clone(), Vec::new());
    loop {
        let Some((first, last)) = left.iter().next() else { return patterns };
        let letters = first.to_be_bytes().into_iter().take(NAME_BYTES_MAX).take_while(u8::is_ascii_graphic);
        let mut pattern: String = letters.take_while(|byte| !b"*,".contains(byte)).map(char::from).collect();
        if parse(&pattern, '*') != Some((first, last)) {
            pattern.push('*');
        }
        left = left.without(&matching(&pattern));
        patterns.push(pattern);
    }
}

/// All that the [`patterns`] match.
pub(crate) fn widened(names: &Ranges) -> Ranges {
    Ranges::new(patterns(names).iter().filter_map(|pattern| parse(pattern, '*')))
}
