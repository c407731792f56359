//! Finds the URL to which a server redirects the download of an address list. The header `Location` is resolved as RFC 3986 says.
//! As in curl, it may also contain blanks and other characters that the server should have encoded.

use http::Uri;
use iri_string::types::{UriAbsoluteStr, UriReferenceStr};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// The ASCII characters that a URL cannot have, and that are therefore percent-encoded. Bytes outside ASCII are always encoded.
const FORBIDDEN: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'`')
    .add(b'{')
    .add(b'}')
    .add(b'|')
    .add(b'^')
    .add(b'\\');

/// The absolute URL that `location` stands for, without its fragment. `base` is the URL of the redirected request.
pub(crate) fn resolve(base: &Uri, location: &[u8]) -> Option<String> {
    let [base, location] = [base.to_string().as_bytes(), location.trim_ascii()].map(encoded);
    let location = UriReferenceStr::new(location.split('#').next()?).ok()?;
    Some(location.resolve_against(UriAbsoluteStr::new(&base).ok()?).to_string())
}

fn encoded(url: &[u8]) -> String {
    let url = percent_encode(url, FORBIDDEN).to_string();
    // Brackets are valid only around an IPv6 address.
    if url.contains("//[") { url } else { url.replace('[', "%5B").replace(']', "%5D") }
}

#[test]
fn location_is_resolved_as_by_curl() {
    let base = Uri::from_static("https://a.example:8443/b/c/feed?key=1");
    for (location, expected) in [
        ("new", "https://a.example:8443/b/c/new"),
        ("../new?x=../y#top", "https://a.example:8443/b/new?x=../y"),
        ("/../../new/.", "https://a.example:8443/new/"),
        ("/a%2fb%7E", "https://a.example:8443/a%2fb%7E"),
        ("?key=2", "https://a.example:8443/b/c/feed?key=2"),
        ("//cdn.example", "https://cdn.example"),
        ("/a?ids[]=1&q={x}", "https://a.example:8443/a?ids%5B%5D=1&q=%7Bx%7D"),
        ("https://[2001:db8::1]/a", "https://[2001:db8::1]/a"),
        (" HTTPS://cdn.example/B\u{fc}ro 1.txt ", "HTTPS://cdn.example/B%C3%BCro%201.txt"),
        ("http://cdn.example/x", "http://cdn.example/x"),
        ("/go/https://other.example", "https://a.example:8443/go/https://other.example"),
    ] {
        assert_eq!(resolve(&base, location.as_bytes()).as_deref(), Some(expected));
    }
}
