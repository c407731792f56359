//! The API paths of objects and collections.

use std::fmt;

use appliance_resources::{Kind, ResourceKey};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Encodes everything in a path segment except letters, digits and `-._~`.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The path of an object.
pub(crate) fn object_path(key: &ResourceKey) -> String {
    format!("{}/{}", collection_of(key), encode_segment(&key.name))
}

/// The path of the collection that contains an object.
pub(crate) fn collection_of(key: &ResourceKey) -> String {
    collection_path(key.kind, key.namespace.as_deref())
}

/// The path of a collection. Without a namespace it contains the objects of all namespaces.
pub(crate) fn collection_path(kind: Kind, namespace: Option<&str>) -> String {
    let group = format!("/apis/{}/{}", kind.group(), kind.version());
    match namespace {
        Some(namespace) => format!("{group}/namespaces/{}/{}", encode_segment(namespace), kind.plural()),
        None => format!("{group}/{}", kind.plural()),
    }
}

/// Appends the query parameters that have a value.
pub(crate) fn with_query(path: &str, parameters: &[(&str, Option<&str>)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(parameters.iter().filter_map(|(name, value)| value.map(|value| (name, value))));
    match query.finish() {
        query if query.is_empty() => path.to_string(),
        query => format!("{path}?{query}"),
    }
}

/// Encodes one segment of a path.
pub(crate) fn encode_segment(text: &str) -> impl fmt::Display + '_ {
    utf8_percent_encode(text, SEGMENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded() {
        let endpoint = ResourceKey::global(Kind::HostEndpoint, "some.name");
        assert_eq!(object_path(&endpoint), "/apis/projectcalico.org/v3/hostendpoints/some.name");
        let endpoint = ResourceKey::namespaced(Kind::WorkloadEndpoint, "default", "a/b ?");
        let expected = "/apis/projectcalico.org/v3/namespaces/default/workloadendpoints/a%2Fb%20%3F";
        assert_eq!(object_path(&endpoint), expected);
        assert_eq!(collection_path(Kind::NodeReport, None), "/apis/appliance/v1/nodereports");
        assert_eq!(with_query("/x", &[("a", None), ("b", Some("c=d"))]), "/x?b=c%3Dd");
        assert_eq!(with_query("/x", &[("a", None)]), "/x");
    }
}
