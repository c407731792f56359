//! Finds the known word that is closest to a misspelled one, for the hint "did you mean" in error messages.

/// A candidate is similar if it needs at most one edit for each this many letters of the word. With more edits, it is another word.
const LETTERS_PER_MISTAKE: usize = 4;

/// The closest candidate, without regard to case. `None` if no candidate is similar.
pub fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let allowed = word.chars().count() / LETTERS_PER_MISTAKE;
    let rated = candidates
        .into_iter()
        .map(|candidate| (strsim::damerau_levenshtein(&word, &candidate.to_lowercase()), candidate));
    rated.filter(|(mistakes, _)| *mistakes <= allowed).min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_words_are_suggested() {
        let fields = ["interfaceName", "node", "expectedIPs", "profiles", "ports"];
        for (word, expected) in [
            ("interfaceNam", Some("interfaceName")),
            ("INTERFACENAME", Some("interfaceName")),
            ("expectedIP", Some("expectedIPs")),
            ("nodes", Some("node")),
            ("port", Some("ports")),
            ("unknown", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(closest(word, fields), expected, "{word}");
        }
    }
}
