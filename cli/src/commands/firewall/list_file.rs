//! Reads addresses as lists publish them: one in each line, as JSON lines, or in the JSON files of cloud providers.

use appliance_planner::nets::{NETS_MAX, entry};
use appliance_resources::parse_net;
use ipnet::IpNet;
use serde_json::{Deserializer, Value};

/// Characters of a bad entry that an error repeats.
const SHOWN_MAX: usize = 60;

/// The networks that hosts use for themselves, and those that nobody can route.
const PRIVATE: [&str; 12] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "224.0.0.0/3",
    "::/127",
    "fc00::/7",
    "fe80::/10",
    "ff00::/8",
];

/// The networks of a file, sorted and without repetitions. The error has the number of the line.
pub(crate) fn parse(text: &str) -> Result<Vec<IpNet>, (usize, String)> {
    let mut nets = Vec::new();
    if text.trim_start().starts_with(['{', '[']) {
        json(text, &mut nets)?;
    } else {
        let mut has_header = false;
        // Some programs end lines with a carriage return alone.
        for (index, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            match columns(line) {
                Err(_) if nets.is_empty() && !has_header && is_header(line) => has_header = true,
                entry => add(&mut nets, entry).map_err(|why| (index + 1, why))?,
            }
        }
    }
    nets.sort_unstable();
    nets.dedup();
    Ok(nets)
}

/// The private and reserved networks.
pub(super) fn private() -> Vec<IpNet> {
    PRIVATE.iter().filter_map(|net| parse_net(net)).collect()
}

fn add(nets: &mut Vec<IpNet>, entry: Result<Vec<IpNet>, String>) -> Result<(), String> {
    nets.extend(entry?);
    if nets.len() > NETS_MAX { Err(format!("the file has more than {NETS_MAX} networks")) } else { Ok(()) }
}

/// A line without its comment. Columns after the entry, such as a country or a count, are ignored.
fn columns(line: &str) -> Result<Vec<IpNet>, String> {
    let words = line.split(|letter: char| letter.is_whitespace() || ",\"\u{feff}".contains(letter));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let nets = match words[..] {
        [] => return Ok(Vec::new()),
        [first, "-", last, ..] => entry(&format!("{first}-{last}")),
        [first, mask, ..] if mask.starts_with("255.") => entry(&format!("{first}/{mask}")),
        // The first address, the last one and the length, as DShield has them.
        [first, last, length, ..]
            if entry(&format!("{first}/{length}"))
                .is_some_and(|net| Some(net) == entry(&format!("{first}-{last}"))) =>
        {
            entry(&format!("{first}/{length}"))
        }
        [first, second, ..] if entry(first).is_none() && entry(second).is_some() => {
            return Err("has its address in the second column; move it to the first".to_owned());
        }
        [_, second, ..] if entry(second).is_some() => {
            return Err("has two addresses; put each into a line of its own, or write a range as FIRST-LAST"
                .to_owned());
        }
        [_, second, ..] if second.starts_with(['/', '-']) => None,
        [first, ..] => entry(first),
    };
    nets.ok_or_else(|| bad(line.trim()))
}

/// Whether a line has the names of several columns.
fn is_header(line: &str) -> bool {
    line.trim().contains([',', '\t'])
        && line.chars().all(|letter| letter.is_alphanumeric() || " ,\t\"_-".contains(letter))
}

fn bad(text: &str) -> String {
    format!("{:?} is no address, network or range", text.chars().take(SHOWN_MAX).collect::<String>())
}

/// One document, or one in each line.
fn json(text: &str, nets: &mut Vec<IpNet>) -> Result<(), (usize, String)> {
    let line_at =
        |offset: usize| text.as_bytes().iter().take(offset).filter(|byte| **byte == b'\n').count() + 1;
    let mut documents = Deserializer::from_str(text).into_iter::<Value>();
    loop {
        let (start, before) = (documents.byte_offset(), nets.len());
        let Some(document) = documents.next() else { return Ok(()) };
        let document = document.map_err(|error| (error.line(), format!("is no complete JSON: {error}")))?;
        let end = documents.byte_offset();
        strings("", &document, nets).map_err(|(entry, why)| {
            (line_at(text[start..end].find(entry).map_or(end, |at| start + at)), why)
        })?;
        // Spamhaus ends its files with such a line.
        if nets.len() == before && document["type"] != "metadata" {
            return Err((line_at(end), "has no address".to_owned()));
        }
    }
}

/// Collects the addresses in a value. Each provider has its own names for the fields, so every text counts that is one.
fn strings<'a>(field: &str, value: &'a Value, nets: &mut Vec<IpNet>) -> Result<(), (&'a str, String)> {
    match value {
        Value::Array(items) => items.iter().try_for_each(|item| strings(field, item, nets)),
        Value::Object(fields) => {
            fields.iter().try_for_each(|(field, value)| strings(&field.to_lowercase(), value, nets))
        }
        Value::String(text) => {
            let is_meant = ["", "ip", "address", "addresses", "network"].contains(&field)
                || ["cidr", "cidrs", "prefix", "prefixes"].iter().any(|end| field.ends_with(end))
                || (text.matches('.').count() == 3
                    && text.bytes().all(|byte| byte.is_ascii_digit() || b"./".contains(&byte)));
            let found = entry(text.trim()).or((!is_meant).then(Vec::new));
            add(nets, found.ok_or_else(|| bad(text))).map_err(|why| (text.as_str(), why))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &str) -> String {
        parse(file).map_or_else(
            |(line, why)| format!("{line}: {why}"),
            |nets| nets.iter().map(appliance_resources::rule::cidr::net_text).collect::<Vec<_>>().join(" "),
        )
    }

    #[test]
    fn published_formats_are_read() {
        for (file, expected) in [
            (
                "; list\r\n192.0.2.0/24 ; SBL1\r\n\r\n  198.51.100.7\t# x\r\n192.0.2.9/24",
                "192.0.2.0/24 198.51.100.7",
            ),
            ("# x\nip,score\n192.0.2.7,9\n", "192.0.2.7"),
            ("2001:DB8::1\r::ffff:192.0.2.1\r192.0.2.1/32\n", "192.0.2.1 2001:db8::1"),
            ("192.0.2.0-192.0.2.4\n2001:db8:: - 2001:db8::1", "192.0.2.0/30 192.0.2.4 2001:db8::/127"),
            ("192.0.2.7\t11\n\"198.51.100.0/24\",US,US-NY,,\n", "192.0.2.7 198.51.100.0/24"),
            (
                "192.0.2.0\t192.0.2.255\t24\t812\n198.51.100.0 255.255.255.128\n203.0.113.0/255.255.255.0",
                "192.0.2.0/24 198.51.100.0/25 203.0.113.0/24",
            ),
            (
                "{\"cidr\":\"192.0.2.0/24\",\"rir\":\"apnic\"}\n{\"type\":\"metadata\",\"records\":1}\n",
                "192.0.2.0/24",
            ),
            (
                r#"{"createDate": "2026-12-01-10-00-00", "prefixes": [{"ip_prefix": "192.0.2.0/24", "network_border_group": "eu-1"}],
                "ipv6_prefixes": [{"ipv6_prefix": "2001:db8::/32"}]}"#,
                "192.0.2.0/24 2001:db8::/32",
            ),
            (
                r#"{"values": [{"name": "A.B", "properties": {"addressPrefixes": ["192.0.2.0/25"]}}], "hooks": ["192.0.2.128/25"]}"#,
                "192.0.2.0/25 192.0.2.128/25",
            ),
        ] {
            assert_eq!(read(file), expected);
        }
    }

    #[test]
    fn error_names_the_line() {
        for (file, expected) in [
            ("192.0.2.1\n\n192.0.2.300\n", "3: \"192.0.2.300\" is no address"),
            ("192.0.2.9-192.0.2.1", "1: \"192.0.2.9-192.0.2.1\" is no address"),
            ("192.0.2.0 /24", "1: \"192.0.2.0 /24\" is no address"),
            ("192.0.2.1, 192.0.2.9", "1: has two addresses"),
            ("note,ip\na,192.0.2.0/24", "2: has its address in the second column"),
            ("<!DOCTYPE html>", "1: \"<!DOCTYPE html>\" is no address"),
            (
                "{\"cidr\":\"192.0.2.0/24\"}\n{\"cidr\":\"192.0.2.0/33\"}\n",
                "2: \"192.0.2.0/33\" is no address",
            ),
            ("{\"cidr\":\"192.0.2.0/24\"}\n{\"cidr\":\"198", "2: is no complete JSON"),
            ("{\"message\": \"rate limit exceeded\"}\n", "1: has no address"),
        ] {
            assert!(read(file).starts_with(expected), "{file}: {}", read(file));
        }
    }
}
