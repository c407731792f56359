//! Builds the API paths of objects and collections, such as `/apis/projectcalico.org/v3/hostendpoints/eth0`.

use appliance_protocol::path::encode_segment;
pub(crate) use appliance_protocol::path::with_query;
use appliance_resources::{Kind, ResourceKey};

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
