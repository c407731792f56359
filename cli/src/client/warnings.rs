//! Reads the `Warning` headers of a response (RFC 7234, section 5.5), which a node uses as Kubernetes does.

use appliance_protocol::header::{STATE_WARNINGS_HEADER, VERSION_HEADER, WARNING_PARTS_HEADER};
use appliance_resources::Message;
use http::HeaderMap;
use http::header::WARNING;

/// The warnings of a response. A second header has each warning as a structured `Message`.
pub(super) fn of(headers: &HeaderMap) -> impl Iterator<Item = Message> {
    let sent =
        headers.get(WARNING_PARTS_HEADER).and_then(|value| serde_json::from_slice(value.as_bytes()).ok());
    let parts: Vec<Message> = sent.unwrap_or_default();

    let parts = parts.into_iter().chain(std::iter::repeat(Message::default()));
    texts(headers).zip(parts).map(|(text, parts)| Message::received(&parts, &text))
}

/// The texts of the `Warning` headers. The text of `299 - "unknown field \"spec.x\""` is `unknown field "spec.x"`.
fn texts(headers: &HeaderMap) -> impl Iterator<Item = String> + '_ {
    let texts = headers.get_all(WARNING).iter();
    texts.filter_map(|value| text(&String::from_utf8_lossy(value.as_bytes())))
}

/// The warnings about the stored state, whose cause a later write can remove. A header lists their positions.
pub(super) fn of_state(headers: &HeaderMap) -> impl Iterator<Item = String> + '_ {
    let positions =
        headers.get(STATE_WARNINGS_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    positions.split(',').filter_map(|position| Some(of(headers).nth(position.parse().ok()?)?.to_string()))
}

/// The warning about a node of another version, in the words of calicoctl. As there, only the part before the first `-` counts.
pub(super) fn version_mismatch(headers: &HeaderMap) -> Option<String> {
    let release = |version: &str| version.split('-').next().unwrap_or_default().to_string();
    let (client, cluster) = (env!("CARGO_PKG_VERSION"), headers.get(VERSION_HEADER)?.to_str().ok()?);
    (release(client) != release(cluster)).then(|| {
        format!(
            "version mismatch. Client Version: v{client}, Cluster Version: v{cluster}. Use --allow-version-mismatch to hide this warning"
        )
    })
}

/// Extracts and unescapes the quoted text of one header.
fn text(value: &str) -> Option<String> {
    let quoted = value.splitn(3, ' ').nth(2)?.trim().strip_prefix('"')?;
    let (mut text, mut characters) = (String::new(), quoted.chars());
    while let Some(character) = characters.next() {
        match character {
            '"' => return Some(text),
            '\\' => text.extend(characters.next()),
            other => text.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_release_is_a_mismatch() {
        let check = |version: &str| {
            let headers = [(VERSION_HEADER, version.parse().unwrap())];
            version_mismatch(&HeaderMap::from_iter(headers))
        };
        assert_eq!(check(concat!(env!("CARGO_PKG_VERSION"), "-dev")), None);
        assert!(check("999.0.0").unwrap().contains("Cluster Version: v999.0.0"));
        assert_eq!(version_mismatch(&HeaderMap::new()), None, "a node does not tell it to a stranger");
    }

    #[test]
    fn warning_is_the_quoted_text() {
        assert_eq!(
            text(r#"299 - "unknown field \"spec.\\x\"""#),
            Some(r#"unknown field "spec.\x""#.to_string())
        );
        assert_eq!(text(r#"299 - "a" "Wed, 21 Oct 2015 07:28:00 GMT""#), Some("a".to_string()));
        for wrong in ["", "299", "299 - x", r#"299 - "open"#, r#"299 - "open\"#] {
            assert_eq!(text(wrong), None, "{wrong}");
        }
    }
}
