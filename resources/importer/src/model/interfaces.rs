//! Represents the names of interfaces as numbers, so that sets of them can be intersected and subtracted like ports.
//!
//! A name has at most 15 bytes, which are the high bytes of a `u128`. All names with one prefix, such as `eth*`, are then one range.

use appliance_resources::address::Ranges;
use appliance_resources::packet::LOOPBACK;

const NAME_BYTES_MAX: usize = 15;

/// The range of a name, or of a prefix that ends with `wildcard`. Returns `None` if it is no valid name.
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

    // `lo!` is the next name after `lo`, and stands for the interfaces that no rule names.
    if names.overlaps(&matching("lo!")) {
        Ranges::union([names, &loopback])
    } else {
        names.without(&loopback)
    }
}

/// The narrowest patterns, such as `eth0` or `br-*`, that match all of these names. They match more if the set has exceptions.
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

/// All names that the [`patterns`] of these names match. It equals `names` if our rules can express the set exactly.
pub(crate) fn widened(names: &Ranges) -> Ranges {
    Ranges::new(patterns(names).iter().filter_map(|pattern| parse(pattern, '*')))
}
