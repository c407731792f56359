//! Reads request bodies within limits of size and time, and defines `ApiBody`, the body of every response.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use appliance_registry::error::ApiError;
use appliance_resources::{OBJECT_BYTES_MAX, Status};
use bytes::Bytes;
use futures_util::Stream;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Frame, SizeHint};

/// Limit for a request body: the largest object, with indentation.
pub(crate) const BODY_BYTES_MAX: usize = 2 * OBJECT_BYTES_MAX;

/// Time limit for a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// How much of an unwanted request body is read and discarded. Many clients read no response before they have sent the
/// whole body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DrainLimit {
    bytes: usize,
    timeout: Duration,
}

impl DrainLimit {
    /// For unauthenticated clients, which must not hold a connection for long.
    pub(crate) const UNAUTHENTICATED: DrainLimit =
        DrainLimit { bytes: 16 * 1024, timeout: Duration::from_secs(1) };
    /// Enough for the largest input of `ctl`, so that its user sees the error.
    pub(crate) const AUTHENTICATED: DrainLimit =
        DrainLimit { bytes: 64 * 1024 * 1024, timeout: Duration::from_secs(10) };
}

/// The body of a request.
pub trait RequestBody:
    Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send
{
}

impl<B> RequestBody for B
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
}

/// A whole response, or the events of a watch.
pub enum ApiBody {
    Whole(Bytes),
    Stream(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
}

impl Body for ApiBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            ApiBody::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            ApiBody::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            ApiBody::Stream(events) => {
                events.as_mut().poll_next(context).map(|event| event.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, ApiBody::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ApiBody::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            ApiBody::Stream(_) => SizeHint::default(),
        }
    }
}

/// Reads a whole body. If its announced length is too large, nothing is read.
pub(crate) async fn read<B: RequestBody>(body: B) -> Result<Bytes, ApiError> {
    read_up_to(body, BODY_BYTES_MAX).await
}

/// Like [`read`], with another limit.
pub(crate) async fn read_up_to<B: RequestBody>(body: B, limit: usize) -> Result<Bytes, ApiError> {
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large(Some(body.size_hint().lower()), limit));
    }
    let whole = Limited::new(body, limit).collect();
    match tokio::time::timeout(BODY_TIMEOUT, whole).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(None, limit)),
        Ok(Err(error)) => Err(Status::bad_request(format!("the body ended early: {error}")).into()),
        Err(_) => {
            let seconds = BODY_TIMEOUT.as_secs();
            Err(Status::bad_request(format!("the body did not arrive within {seconds} seconds")).into())
        }
    }
}

/// `size` is the announced length, if there is one.
fn too_large(size: Option<u64>, limit: usize) -> ApiError {
    let size = size.map_or_else(|| "more".to_owned(), |size| size.to_string());
    let advice = format!("send fewer or smaller objects, each of at most {OBJECT_BYTES_MAX} bytes");
    Status::too_large(format!("limit is {limit} bytes, the request has {size}; {advice}")).into()
}

/// Reads and discards the rest of a body.
pub(crate) async fn discard<B: RequestBody>(body: B, limit: DrainLimit) {
    if body.is_end_stream() {
        return;
    }
    let mut body = pin!(body);
    let drain = async {
        let mut left = limit.bytes;
        while let Some(Ok(frame)) = body.frame().await {
            match left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
                Some(rest) => left = rest,
                None => break,
            }
        }
    };
    // The result is ignored, because the client gets the same response either way.
    let _ = tokio::time::timeout(limit.timeout, drain).await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::StreamExt;
    use http_body_util::{Full, StreamBody};

    use super::*;

    #[tokio::test]
    async fn body_over_the_limit_is_refused() {
        let fits = vec![b'x'; BODY_BYTES_MAX];
        assert_eq!(read(Full::from(fits.clone())).await.map(|bytes| bytes.len()), Ok(BODY_BYTES_MAX));
        let mut over = fits;
        over.push(b'x');
        assert_eq!(
            read(Full::from(over)).await,
            Err(too_large(Some(BODY_BYTES_MAX as u64 + 1), BODY_BYTES_MAX))
        );
    }

    #[tokio::test]
    async fn body_of_unknown_length_has_the_same_limit() {
        let chunk = || Ok::<_, Infallible>(Frame::data(Bytes::from(vec![b'x'; 1024 * 1024])));
        let endless = StreamBody::new(futures_util::stream::repeat_with(chunk));
        assert_eq!(read(endless).await, Err(too_large(None, BODY_BYTES_MAX)));
    }

    /// The clock of the test jumps to the next timer.
    #[tokio::test(start_paused = true)]
    async fn body_that_arrives_too_slowly_is_refused() {
        let slow = futures_util::stream::unfold((), |()| async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some((Ok::<_, Infallible>(Frame::data(Bytes::from_static(b" "))), ()))
        });
        assert_eq!(
            read(StreamBody::new(slow)).await,
            Err(Status::bad_request("the body did not arrive within 30 seconds").into())
        );
    }

    #[tokio::test]
    async fn unwanted_body_is_read_up_to_a_limit() {
        let sent = AtomicUsize::new(0);
        let chunk = || {
            sent.fetch_add(1024, Ordering::Relaxed);
            Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[b'x'; 1024])))
        };
        let body = |chunks| StreamBody::new(futures_util::stream::repeat_with(chunk).take(chunks));
        discard(body(16), DrainLimit::UNAUTHENTICATED).await;
        assert_eq!(sent.swap(0, Ordering::Relaxed), 16 * 1024);
        discard(body(1_000), DrainLimit::UNAUTHENTICATED).await;
        assert_eq!(sent.swap(0, Ordering::Relaxed), 17 * 1024);
        discard(body(1_000), DrainLimit::AUTHENTICATED).await;
        assert_eq!(sent.load(Ordering::Relaxed), 1_000 * 1024);
    }
}
