//! Serves the documents that clients cache, for discovery and OpenAPI. Each has an `ETag`, so an unchanged one is not sent again.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use http::{Response, StatusCode};
use sha2::{Digest, Sha256};

use crate::call::Call;
use crate::response::body::ApiBody;

/// A hash of the document.
pub(crate) fn tag(document: &[u8]) -> String {
    Sha256::digest(document).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the document, or 304 if the client has the same one.
pub(crate) fn respond(
    call: &Call<'_>,
    content_type: &'static str,
    cache_control: &'static str,
    document: Vec<u8>,
) -> Response<ApiBody> {
    let tag = format!("\"{}\"", tag(&document));
    let known =
        call.header(&IF_NONE_MATCH).is_some_and(|tags| tags.split(',').any(|known| known.trim() == tag));
    let body = if known { Bytes::new() } else { document.into() };
    let mut response = Response::new(ApiBody::Whole(body));
    *response.status_mut() = if known { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
    let headers = response.headers_mut();
    for (name, value) in [(VARY, "Accept"), (CACHE_CONTROL, cache_control), (CONTENT_TYPE, content_type)] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if let Ok(tag) = HeaderValue::try_from(tag) {
        headers.insert(ETAG, tag);
    }
    response
}
