//! Finds the URL to which a server redirects the download of an address list. The header `Location` is resolved as RFC 3986 says.
//! As in curl, it may also contain blanks and other characters that the server should have encoded.

use http::Uri;
use http::uri::Authority;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// The ASCII characters that a URL cannot have, and that are therefore percent-encoded. Bytes outside ASCII are always encoded.
const FORBIDDEN: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// The absolute URL that `location` stands for, without its fragment. `base` is the URL of the redirected request.
pub(crate) fn resolve(base: &Uri, location: &[u8]) -> String {
    let location = percent_encode(location.trim_ascii(), FORBIDDEN).to_string();
    let location = location.split('#').next().unwrap_or_default();
    let (target, query) = location.split_at(location.find('?').unwrap_or(location.len()));

    // `rest` is the text after `//`. It is `None` if the location names no host.
    let (scheme, rest) = match target.split_once("://") {
        Some((scheme, rest)) if !scheme.contains('/') => (scheme.to_ascii_lowercase(), Some(rest)),
        _ => ("https".to_owned(), target.strip_prefix("//")),
    };
    let own_authority = base.authority().map_or("", Authority::as_str);
    let (authority, path) = match rest {
        Some(rest) => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            (authority, path.to_owned())
        }
        None if target.starts_with('/') => (own_authority, target.to_owned()),
        None if target.is_empty() => (own_authority, base.path().to_owned()),
        None => {
            let (directory, _) = base.path().rsplit_once('/').unwrap_or_default();
            (own_authority, format!("{directory}/{target}"))
        }
    };
    format!("{scheme}://{authority}{}{query}", without_dot_segments(&path))
}

fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }

    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[test]
fn location_is_resolved_as_by_curl() {
    let base = Uri::from_static("https://a.example:8443/b/c/feed?key=1");
    for (location, expected) in [
        ("new", "https://a.example:8443/b/c/new"),
        ("../new?x=../y#top", "https://a.example:8443/b/new?x=../y"),
        ("/../../new/.", "https://a.example:8443/new/"),
        ("?key=2", "https://a.example:8443/b/c/feed?key=2"),
        ("//cdn.example", "https://cdn.example/"),
        (" HTTPS://cdn.example/B\u{fc}ro 1.txt ", "https://cdn.example/B%C3%BCro%201.txt"),
        ("http://cdn.example/x", "http://cdn.example/x"),
        ("/go/https://other.example", "https://a.example:8443/go/https://other.example"),
    ] {
        assert_eq!(resolve(&base, location.as_bytes()), expected);
    }
}
