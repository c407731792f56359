//! What the parsers of paths share: the decoding of one segment, and the error for a request that fits no route.

use appliance_registry::error::ApiError;
use appliance_resources::Status;
use percent_encoding::percent_decode_str;

/// Why no handler fits a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteError {
    NotFound,
    /// The path exists, but not with this method.
    MethodNotAllowed,
}

/// The longest name of an object or a namespace.
const SEGMENT_BYTES_MAX: usize = 253;

/// Percent-decodes a path segment. A name with a slash is refused, because it could reach the keys of another kind.
pub(crate) fn segment(raw: &str) -> Result<String, RouteError> {
    let decoded = percent_decode_str(raw).decode_utf8().map_err(|_| RouteError::NotFound)?;
    if decoded.is_empty() || decoded.len() > SEGMENT_BYTES_MAX || decoded.contains('/') {
        return Err(RouteError::NotFound);
    }
    Ok(decoded.into_owned())
}

impl From<RouteError> for ApiError {
    fn from(error: RouteError) -> ApiError {
        match error {
            RouteError::NotFound => Status::no_such_path().into(),
            RouteError::MethodNotAllowed => Status::method_not_allowed().into(),
        }
    }
}
