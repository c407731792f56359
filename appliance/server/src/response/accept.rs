//! Content negotiation: the `Accept` header becomes the shape and format of the response.
//!
//! The first alternative that is supported wins, higher `q` first. If none is supported, the request is refused.
//! Protobuf and CBOR are not supported.

use appliance_registry::error::ApiError;
use appliance_resources::Status;
use appliance_resources::compact::CompactSort;

/// Which part of an object the response contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Shape {
    /// The object itself.
    Whole,
    /// Rows of cells, as `kubectl get` prints them.
    Table { version: MetaVersion, include: IncludeObject },
    /// The metadata alone.
    Metadata { version: MetaVersion },
}

/// The version of the `meta.k8s.io` group. The versions differ only in their name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MetaVersion {
    V1,
    V1Beta1,
}

impl MetaVersion {
    pub(crate) fn api_version(self) -> &'static str {
        match self {
            MetaVersion::V1 => "meta.k8s.io/v1",
            MetaVersion::V1Beta1 => "meta.k8s.io/v1beta1",
        }
    }
}

/// Which part of the object each row of a table contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

/// The syntax of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    Json,
    Yaml,
}

impl Format {
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Format::Json => "application/json",
            Format::Yaml => "application/yaml",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Representation {
    pub(crate) shape: Shape,
    pub(crate) format: Format,
}

impl Representation {
    /// The response without an `Accept` header.
    pub(crate) const PLAIN: Representation = Representation { shape: Shape::Whole, format: Format::Json };
}

/// No media type that the client accepts is supported.
pub(crate) fn not_acceptable() -> ApiError {
    Status::not_acceptable("application/json, application/yaml").into()
}

/// The version of the aggregated discovery document that a client prefers to the plain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aggregated {
    V2,
    V2Beta1,
}

/// One alternative of an `Accept` header.
struct Alternative<'h> {
    media_type: &'h str,
    parameters: Vec<(&'h str, &'h str)>,
    /// The value of `q` in thousandths, because the grammar allows three decimal digits.
    quality: u16,
}

impl<'h> Alternative<'h> {
    fn read(text: &'h str) -> Alternative<'h> {
        let mut parts = text.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or("");
        let parameters: Vec<_> = parts.filter_map(|part| part.split_once('=')).collect();
        let quality = parameters.iter().find(|(name, _)| *name == "q");
        let quality = quality.and_then(|(_, value)| value.parse::<f32>().ok()).unwrap_or(1.0);
        Alternative { media_type, parameters, quality: (quality.clamp(0.0, 1.0) * 1000.0) as u16 }
    }

    fn get(&self, name: &str) -> Option<&'h str> {
        self.parameters.iter().find(|(found, _)| *found == name).map(|(_, value)| *value)
    }

    fn format(&self) -> Option<Format> {
        match self.media_type {
            "*/*" | "application/*" | "application/json" => Some(Format::Json),
            "application/yaml" => Some(Format::Yaml),
            _ => None,
        }
    }

    fn shape(&self, include: IncludeObject) -> Option<Shape> {
        let Some(transform) = self.get("as") else { return Some(Shape::Whole) };
        let version = match (self.get("g"), self.get("v")) {
            (Some("meta.k8s.io"), Some("v1")) => MetaVersion::V1,
            (Some("meta.k8s.io"), Some("v1beta1")) => MetaVersion::V1Beta1,
            _ => return None,
        };
        match transform {
            "Table" => Some(Shape::Table { version, include }),
            "PartialObjectMetadata" | "PartialObjectMetadataList" => Some(Shape::Metadata { version }),
            _ => None,
        }
    }
}

fn alternatives(header: &str) -> Vec<Alternative<'_>> {
    let mut all: Vec<_> = header.split(',').map(Alternative::read).filter(|a| a.quality > 0).collect();
    all.compact_sort_by_key(|alternative| std::cmp::Reverse(alternative.quality));
    all
}

/// The representation of an object or a list. Without a header it is plain JSON.
pub(crate) fn representation(accept: Option<&str>, query: &str) -> Result<Representation, ApiError> {
    let header = accept.map(str::trim).filter(|header| !header.is_empty());
    let Some(header) = header else { return Ok(Representation::PLAIN) };
    let include = include_object(query);
    alternatives(header)
        .iter()
        .find_map(|a| Some(Representation { shape: a.shape(include)?, format: a.format()? }))
        .ok_or_else(not_acceptable)
}

fn include_object(query: &str) -> IncludeObject {
    let asked = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "includeObject");
    match asked.as_ref().map(|(_, value)| value.as_ref()) {
        Some("None") => IncludeObject::None,
        Some("Object") => IncludeObject::Object,
        _ => IncludeObject::Metadata,
    }
}

/// Whether a client prefers the text format of Prometheus to OpenMetrics, which is the default.
pub(crate) fn prefers_prometheus_text(accept: Option<&str>) -> bool {
    let is_text = |a: &Alternative<'_>| match a.media_type.to_ascii_lowercase().as_str() {
        "text/plain" | "text/*" => Some(true),
        "application/openmetrics-text" => Some(false),
        _ => None,
    };
    alternatives(accept.unwrap_or("")).iter().find_map(is_text).unwrap_or(false)
}

/// The discovery document that a client prefers: aggregated, or plain for `None`.
pub(crate) fn discovery(accept: Option<&str>) -> Option<Aggregated> {
    // `None` for an alternative that is not supported, `Some(None)` for the plain document.
    let wanted = |a: &Alternative<'_>| match (a.media_type, a.get("as"), a.get("g"), a.get("v")) {
        ("application/json", Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2")) => {
            Some(Some(Aggregated::V2))
        }
        ("application/json", Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2beta1")) => {
            Some(Some(Aggregated::V2Beta1))
        }
        (_, None, ..) if a.format().is_some() => Some(None),
        _ => None,
    };
    alternatives(accept.unwrap_or("")).iter().find_map(wanted).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(accept: &str) -> Option<Representation> {
        representation(Some(accept), "").ok()
    }

    fn table(version: MetaVersion) -> Option<Representation> {
        let shape = Shape::Table { version, include: IncludeObject::Metadata };
        Some(Representation { shape, format: Format::Json })
    }

    #[test]
    fn default_is_plain_json() {
        assert_eq!(representation(None, ""), Ok(Representation::PLAIN));
        for accept in ["", "*/*", "application/*", "application/json", "application/json;stream=watch"] {
            assert_eq!(check(accept), Some(Representation::PLAIN), "{accept}");
        }
        assert_eq!(
            check("application/vnd.kubernetes.protobuf, application/json"),
            Some(Representation::PLAIN)
        );
    }

    #[test]
    fn order_of_table_parameters_does_not_matter() {
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(check(kubectl), table(MetaVersion::V1));
        assert_eq!(check("application/json;g=meta.k8s.io;v=v1beta1;as=Table"), table(MetaVersion::V1Beta1));
        assert_eq!(check("application/json;as=Table;v=v9;g=meta.k8s.io,application/json"), check("*/*"));
    }

    #[test]
    fn include_object_selects_the_content_of_table_rows() {
        let accept = Some("application/json;as=Table;v=v1;g=meta.k8s.io");
        for (query, expected) in [
            ("", IncludeObject::Metadata),
            ("includeObject=Object", IncludeObject::Object),
            ("includeObject=None", IncludeObject::None),
        ] {
            let shape = representation(accept, query).unwrap().shape;
            assert_eq!(shape, Shape::Table { version: MetaVersion::V1, include: expected });
        }
    }

    #[test]
    fn partial_object_metadata_is_supported() {
        let expected = Shape::Metadata { version: MetaVersion::V1 };
        for name in ["PartialObjectMetadata", "PartialObjectMetadataList"] {
            let accept = format!("application/json;as={name};g=meta.k8s.io;v=v1");
            assert_eq!(check(&accept).unwrap().shape, expected);
        }
    }

    #[test]
    fn unsupported_media_types_are_refused() {
        for accept in ["text/html", "application/vnd.kubernetes.protobuf", "application/json;q=0"] {
            assert_eq!(representation(Some(accept), ""), Err(not_acceptable()), "{accept}");
        }
    }

    #[test]
    fn higher_quality_wins_over_order() {
        let accept = "application/json;q=0.5, application/yaml";
        assert_eq!(check(accept).unwrap().format, Format::Yaml);
    }

    #[test]
    fn aggregated_discovery_is_chosen_if_preferred() {
        let kubectl_133 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        let kubectl_127 =
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        let july_2026 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer,application/json";
        assert_eq!(discovery(Some(kubectl_133)), Some(Aggregated::V2));
        assert_eq!(discovery(Some(kubectl_127)), Some(Aggregated::V2Beta1));
        assert_eq!(discovery(Some(july_2026)), Some(Aggregated::V2));
        assert_eq!(discovery(Some("application/json, */*")), None);
        assert_eq!(discovery(None), None);
    }
}
