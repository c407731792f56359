//! Compares the output of a live command with an example. Only what the example marks may differ.
//!
//! A mark quotes a part of the example, with one of the [`FIELDS`] in place of each value that differs between two runs:
//! `Kept as change {number}`. The values decide about the widths of columns and about line breaks, so an output with a mark is compared
//! word by word. `cli/testdata/views` has the exact layouts. In the example itself, `…` stands for omitted text or lines.

use regex_lite::{Captures, Regex};

/// The name of each field, and the regular expression for its values.
const FIELDS: [(&str, &str); 9] = [
    ("number", r"\d+(,\d{3})*"),
    ("packets", r"1 packet|\d+ packets"),
    ("duration", r"\d+ ?(ms|s|min|m|h|d)"),
    ("age", r"now|\d+ ?(ms|s|min|m) ago"),
    // The column LAST of `drops` and `flows` leaves out "ago".
    ("last", r"now|\d+ (s|min)"),
    ("countdown", r"\d+:\d\d"),
    ("time", r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"),
    ("trial", r"t-[a-z0-9]{5}"),
    ("id", r"[0-9a-f]{10,}"),
];

const OMITTED: &str = "…";

/// The marks of one example.
pub struct Marks(Vec<Mark>);

struct Mark {
    text: String,
    /// Its first group is the character before the marked part.
    pattern: Regex,
}

impl Marks {
    /// Reads marks that are separated by semicolons.
    pub fn parse(list: &str) -> Marks {
        Marks(list.split(';').map(str::trim).filter(|text| !text.is_empty()).map(Mark::parse).collect())
    }

    /// The first mark that quotes nothing of the example. The value that it was meant for would make the test fail only now and then.
    pub fn unused(&self, example: &str) -> Option<&str> {
        let masked = self.mask(example);
        self.0.iter().map(|mark| mark.text.as_str()).find(|text| !masked.contains(text))
    }

    /// Whether a command has printed what the example shows.
    pub fn accept(&self, example: &str, printed: &str) -> bool {
        let masked = self.mask(example);
        if masked == words(example) {
            return same_lines(&lines(example), &lines(printed));
        }

        // If the omitted text is empty, the blanks around it are missing too.
        let masked = masked.replace(" …", OMITTED).replace("… ", OMITTED);
        same_line(&masked, &self.mask(printed))
    }

    /// The words of a text, in which each marked part is replaced by its mark.
    fn mask(&self, text: &str) -> String {
        self.0.iter().fold(words(text), |text, mark| {
            let replacement = |found: &Captures<'_>| format!("{}{}", &found[1], mark.text);
            mark.pattern.replace_all(&text, replacement).into_owned()
        })
    }
}

impl Mark {
    fn parse(text: &str) -> Mark {
        // A mark never begins inside a word, a flag or an address.
        let mut pattern = r"(^|[^\w.-])".to_owned();

        let mut rest = text;
        while let Some((before, field)) = rest.split_once('{')
            && let Some((name, after)) = field.split_once('}')
        {
            let known = FIELDS.iter().find(|(known, _)| *known == name);
            let (_, values) = known.unwrap_or_else(|| panic!("the mark {text:?} has an unknown field"));

            pattern += &format!(r"{}({values})\b", regex_lite::escape(before));
            rest = after;
        }
        pattern += &regex_lite::escape(rest);

        Mark { text: text.to_owned(), pattern: Regex::new(&pattern).expect("a regular expression") }
    }
}

fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// The lines without blanks at their ends, and without empty ones at the beginning and at the end.
fn lines(text: &str) -> Vec<&str> {
    text.trim_end().lines().map(str::trim_end).skip_while(|line| line.is_empty()).collect()
}

fn same_lines(example: &[&str], printed: &[&str]) -> bool {
    match example.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line.trim() == OMITTED => {
            (0..=printed.len()).any(|omitted| same_lines(rest, &printed[omitted..]))
        }
        Some((line, rest)) => printed
            .split_first()
            .is_some_and(|(first, others)| same_line(line, first) && same_lines(rest, others)),
    }
}

fn same_line(example: &str, printed: &str) -> bool {
    let Some((start, rest)) = example.split_once(OMITTED) else { return example == printed };
    let Some(printed) = printed.strip_prefix(start) else { return false };

    // In a table, the blanks after an omitted cell depend on its width, so only the last one must be there.
    let blanks = rest.len() - rest.trim_start_matches(' ').len();
    let rest = &rest[blanks.saturating_sub(1)..];

    let mut ends = (0..=printed.len()).filter(|end| printed.is_char_boundary(*end));
    ends.any(|end| same_line(rest, &printed[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(marks: &str, example: &str, printed: &str) -> bool {
        Marks::parse(marks).accept(example, printed)
    }

    #[test]
    fn output_without_a_mark_must_be_equal() {
        for marks in ["", "change {number}"] {
            assert!(accepts(marks, "allow 22\n\n", "\nallow 22 \n"));
            assert!(!accepts(marks, "allow 22", "allow 80"));
            assert!(!accepts(marks, "undo --now", "undo"));
            assert!(!accepts(marks, "5 s ago", "6 s ago"));
            assert!(!accepts(marks, "PORT  RULE", "PORT RULE"));
        }
    }

    #[test]
    fn only_marked_values_may_differ() {
        let example = "22  now  root  allow 22 --for 2h --now.";
        let accepts = |printed| accepts("{number} {age} root", example, printed);

        assert!(accepts("104  2 min ago  root\n    allow 22 --for 2h --now."));
        assert!(!accepts("22  now  root  allow 80 --for 2h --now."));
        assert!(!accepts("22  now  root  allow 22 --for 3h --now."));
        assert!(!accepts("22  now  root  allow 22 --for 2h."));
        assert!(!accepts("22  now  root  allow 22 --for 2h --now"));
        assert!(!accepts("22  now  vera  allow 22 --for 2h --now."));
        assert!(!accepts("22  root  allow 22 --for 2h --now."));
    }

    #[test]
    fn field_accepts_only_values_of_its_kind() {
        for (field, example, other, wrong) in [
            ("{number}", "2", "1,669", "2nd"),
            ("{packets}", "1 packet", "12 packets", "2 packet"),
            ("{duration}", "1 h", "59 min", "now"),
            ("{age}", "now", "300ms ago", "5 s"),
            ("{last}", "now", "1 min", "5 s ago"),
            ("{countdown}", "10:00", "9:58", "9"),
            ("{time}", "2026-12-24T18:00:07Z", "2027-01-01T00:00:00Z", "2027-01-01"),
            ("{trial}", "t-hlmlz", "t-42g7p", "t-"),
            ("{id}", "29c42219bb", "abcdefabcd", "none"),
        ] {
            assert!(accepts(field, example, other), "{field} refuses {other}");
            assert!(!accepts(field, example, wrong), "{field} accepts {wrong}");
            assert!(!accepts(field, example, ""), "{field} may be missing");
        }
    }

    #[test]
    fn mark_does_not_begin_inside_a_word() {
        assert!(!accepts("{age}", "now: undo --now", "now: undo --5 s ago"));
        assert!(!accepts("{number} open", "1 open, web1 open", "1 open, web2 open"));
        assert!(!accepts("{number} open", "1 open, 10.0.0.1 open", "1 open, 10.0.0.2 open"));
    }

    #[test]
    fn mark_that_quotes_nothing_is_reported() {
        let marks = Marks::parse("{trial}; change {number}");

        assert_eq!(marks.unused("t-hlmlz is change\n  26"), None);
        assert_eq!(marks.unused("t-hlmlz is revision 26"), Some("change {number}"));
    }

    #[test]
    fn dots_stand_for_omitted_text() {
        assert!(accepts("", "a\n…\nd", "a\nb\nc\nd"));
        assert!(accepts("", "a\n…", "a"));
        assert!(!accepts("", "a\n…\nd", "a\nb"));
        assert!(accepts("", "took … ms", "took 17 ms"));
        assert!(!accepts("", "took … ms", "took 17 s"));
        assert!(accepts("", "22  …     open", "22  sshd  open"));
        assert!(accepts("change {number}", "…\nchange 1\n…", "a\nchange 2"));
    }
}
