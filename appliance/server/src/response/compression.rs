//! Compresses large responses with gzip, if the client accepts it.

use std::io::Write as _;

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY};
use http::{HeaderMap, Response, StatusCode};

use super::body::ApiBody;

/// Smaller responses are not compressed. Kubernetes has the same limit.
const BYTES_MIN: usize = 128 * 1024;

/// Compresses the response if that is useful. The events of a watch are never compressed, because they would wait in the buffer
/// of the compression.
pub(crate) async fn compress(request: &HeaderMap, response: Response<ApiBody>) -> Response<ApiBody> {
    let (mut head, body) = response.into_parts();
    let body = match body {
        ApiBody::Whole(bytes) if bytes.len() >= BYTES_MIN && head.status == StatusCode::OK => bytes,
        body => return Response::from_parts(head, body),
    };
    head.headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    if !accepts_gzip(request) {
        return Response::from_parts(head, ApiBody::Whole(body));
    }
    let plain = body.clone();
    // A large list takes some 100 ms, and other requests must not wait for it.
    let body = match tokio::task::spawn_blocking(move || gzip(&plain)).await {
        Ok(Ok(compressed)) => {
            head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            Bytes::from(compressed)
        }
        // The runtime stops, or there is no memory.
        _ => body,
    };
    Response::from_parts(head, ApiBody::Whole(body))
}

fn gzip(plain: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(plain.len() / 8), Compression::fast());
    encoder.write_all(plain)?;
    encoder.finish()
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT_ENCODING).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_refused = |part: &str| part.strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0));
        parts.next() == Some("gzip") && !parts.any(is_refused)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;
    use serde_json::json;

    use super::*;
    use crate::harness::{Harness, endpoint};

    #[test]
    fn only_clients_that_accept_gzip_get_it() {
        for (header, expected) in [
            ("gzip", true),
            ("deflate, gzip;q=0.5", true),
            ("gzip;q=0", false),
            ("br", false),
            ("gzipped", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(header))]);
            assert_eq!(accepts_gzip(&headers), expected, "{header}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[tokio::test]
    async fn large_lists_are_compressed_and_watches_are_not() {
        let api = Harness::start().await;
        let gzip = [("accept-encoding", "gzip")];
        api.post("hostendpoints", endpoint("a")).await;
        let small = api.send("GET", "hostendpoints", &gzip, "").await;
        assert_eq!(small.headers.get("content-encoding"), None);
        let mut large = endpoint("b");
        large["metadata"]["annotations"] = json!({"note": "x".repeat(BYTES_MIN)});
        assert_eq!(api.post("hostendpoints", large).await.code, 201);

        let plain = api.get("hostendpoints").await;
        let compressed = api.send("GET", "hostendpoints", &gzip, "").await;
        assert_eq!(compressed.headers["content-encoding"], "gzip");
        assert!(compressed.body.len() < plain.body.len() / 10);
        let mut decompressed = Vec::new();
        GzDecoder::new(&compressed.body[..]).read_to_end(&mut decompressed).expect("gzip");
        assert_eq!(decompressed, plain.body);

        let watch = api.send("GET", "hostendpoints?watch=1&timeoutSeconds=1", &gzip, "").await;
        assert_eq!(watch.headers.get("content-encoding"), None);
        assert!(watch.body.len() > BYTES_MIN);
    }
}
