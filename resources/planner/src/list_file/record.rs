//! Turns the records of a list file into networks, and collects them.
//!
//! A *record* is the values of one row or JSON object that describe one entry: `10.0.0.0/8`, or `10.0.0.0` with the length `8`, or the two
//! ends `10.0.0.0` and `10.255.255.255`.
//!
//! Two addresses in columns without names may also be two unrelated hosts. They count as a range if they are *aligned*, which means that
//! they enclose a single network, or only networks of at least 256 addresses. An unaligned pair is accepted only in a file in which at
//! least half of the entries are aligned pairs.

use std::net::IpAddr;

use ipnet::IpNet;

use super::role::Role;
use crate::nets::{NETS_MAX, entry, is_very_wide, with_host_bits};

/// Characters of a bad entry that an error repeats.
const SHOWN_MAX: usize = 60;

const UNCLEAR: &str = "has two addresses or more, and their meaning is not clear; put each into a line of its own, write a \
                       range as FIRST-LAST, or name the columns first_ip and last_ip";

/// Why a file is refused.
#[derive(Debug)]
pub struct FileError {
    pub(super) line: Option<usize>,
    pub(super) why: String,
}

impl FileError {
    pub(super) fn at(line: usize, why: String) -> FileError {
        FileError { line: Some(line), why }
    }

    pub(super) fn of_file(why: String) -> FileError {
        FileError { line: None, why }
    }

    /// The message for a file with this name.
    pub fn describe(&self, name: &str) -> String {
        match self.line {
            Some(line) => format!("{name}:{line}: {}", self.why),
            None => format!("{name} {}", self.why),
        }
    }
}

/// An address, a network or a range, with the role of its column.
#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) role: Role,
    pub(super) text: &'a str,
}

impl Field<'_> {
    /// `None` for a network or a range.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.text.parse().ok()
    }
}

/// The networks of a file, while it is read.
#[derive(Default)]
pub(super) struct Collector {
    /// The number of the current line.
    pub(super) line: usize,
    nets: Vec<IpNet>,
    /// The number of entries as they are written. A range is one entry, but can be many networks.
    entries: usize,
    with_host_bits: usize,
    first_with_host_bits: Option<IpNet>,
    /// The number of aligned pairs.
    aligned_pairs: usize,
    /// The line of each unaligned pair.
    unaligned_pairs: Vec<usize>,
}

impl Collector {
    /// Adds the one entry that the fields of a record describe together. `length` is the value of a column with that meaning.
    pub(super) fn add_record(&mut self, fields: &[Field<'_>], length: Option<&str>) -> Result<(), String> {
        let (addresses, networks): (Vec<Field<'_>>, Vec<Field<'_>>) =
            fields.iter().partition(|field| field.address().is_some());

        // A record can describe its entry in several ways, which must agree.
        let mut forms: Vec<String> = networks.iter().map(|field| field.text.to_owned()).collect();
        match (&addresses[..], length) {
            ([], _) | ([_], Some(_)) => {}
            ([one], None) if matches!(one.role, Role::First | Role::Last) => {
                return Err(format!("has only one end of a range, {}", one.text));
            }
            ([one], None) => forms.push(one.text.to_owned()),
            ([one, other], _) => forms.push(self.pair(*one, *other)?),
            _ => return Err(UNCLEAR.to_owned()),
        }

        if let (Some(length), Some(first)) = (length, fields.iter().find(|field| field.role != Role::Last)) {
            let address = first.text.split(['/', '-']).next().unwrap_or_default();
            // Some programs write each number with a decimal point, such as `24.0`.
            let length = length.strip_suffix(".0").filter(|whole| !whole.contains('.')).unwrap_or(length);
            forms.push(format!("{address}/{}", length.trim_start_matches('/')));
        }

        let Some((first, others)) = forms.split_first() else { return Err(UNCLEAR.to_owned()) };
        if others.iter().any(|other| entry(other) != entry(first)) {
            return Err(UNCLEAR.to_owned());
        }
        self.add(first)
    }

    /// The range or the network that two addresses stand for.
    fn pair(&mut self, one: Field<'_>, other: Field<'_>) -> Result<String, String> {
        let range = format!("{}-{}", one.text, other.text);
        match (one.role, other.role) {
            (Role::First | Role::Address, Role::Last) => return Ok(range),
            (Role::Last, Role::First) => return Ok(format!("{}-{}", other.text, one.text)),
            _ if one.text == other.text => return Ok(range),
            (_, Role::Unknown) => {}
            _ => return Err(UNCLEAR.to_owned()),
        }

        // The last range of a table of all addresses ends with what looks like a mask.
        let ends_table = other.text == "255.255.255.255" && self.has_pairs();
        if other.text.starts_with("255.") && !ends_table {
            return Ok(format!("{}/{}", one.text, other.text));
        }

        let nets = entry(&range).ok_or(UNCLEAR)?;
        let is_aligned =
            nets.len() == 1 || nets.iter().all(|net| net.max_prefix_len() - net.prefix_len() >= 8);
        if is_aligned {
            self.aligned_pairs += 1;
        } else if nets.iter().any(is_very_wide) {
            return Err(UNCLEAR.to_owned());
        } else {
            self.unaligned_pairs.push(self.line);
        }
        Ok(range)
    }

    /// Adds an address, a network or a range.
    pub(super) fn add(&mut self, text: &str) -> Result<(), String> {
        let nets = entry(text).ok_or_else(|| no_entry(text))?;
        if let Some(written) = with_host_bits(text) {
            if is_very_wide(&written) {
                return Err(format!(
                    "{text:?} has host bits, and would stand for all of {}; the file may be cut off",
                    written.trunc()
                ));
            }
            self.with_host_bits += 1;
            self.first_with_host_bits.get_or_insert(written);
        }

        self.entries += 1;
        self.nets.extend(nets);
        if self.nets.len() > NETS_MAX {
            return Err(format!("the file has more than {NETS_MAX} networks"));
        }
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.nets.len()
    }

    /// Whether earlier records were ranges in two columns without names.
    pub(super) fn has_pairs(&self) -> bool {
        self.aligned_pairs > 0
    }

    pub(super) fn warning(&self) -> Option<String> {
        let first = self.first_with_host_bits?;
        Some(format!(
            "has host bits in {} of its entries; for example, {first} counts as {}",
            self.with_host_bits,
            first.trunc()
        ))
    }

    /// Returns the networks, sorted and without repetitions, or an error that only the whole file shows.
    pub(super) fn finish(mut self) -> Result<Vec<IpNet>, FileError> {
        if let Some(line) = self.unaligned_pairs.first()
            && self.aligned_pairs * 2 < self.entries
        {
            return Err(FileError::at(*line, UNCLEAR.to_owned()));
        }
        // A download that has failed must not empty the list.
        if self.nets.is_empty() {
            return Err(FileError::of_file("has no address".to_owned()));
        }
        self.nets.sort_unstable();
        self.nets.dedup();
        Ok(self.nets)
    }
}

/// Whether the value of a column with this role is a prefix length or a mask.
pub(super) fn is_length(role: Role, text: &str) -> bool {
    let is_number = text.trim_start_matches('/').parse::<f64>().is_ok();
    match role {
        Role::Length => !text.contains('/') || entry(text).is_none(),
        Role::Prefix => is_number || (text.starts_with("255.") && !text.contains('/')),
        _ => false,
    }
}

/// Whether a text has the form of an IPv4 address or network, even if it is not valid.
pub(super) fn is_dotted(text: &str) -> bool {
    text.matches('.').count() >= 3 && text.bytes().all(|byte| byte.is_ascii_digit() || b"./".contains(&byte))
}

pub(super) fn no_entry(text: &str) -> String {
    format!("{:?} is no address, network or range", text.trim().chars().take(SHOWN_MAX).collect::<String>())
}
