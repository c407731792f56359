//! One TLS connection between two members, as a stream of frames.
//!
//! No wait is endless: a peer that sends nothing, or reads nothing, loses the connection. The futures of both halves
//! can be dropped at any point and called again; no data is lost.

use std::{io, time::Duration};

use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    net::TcpStream,
    time::{Instant, interval, sleep_until, timeout},
};
use tokio_rustls::TlsStream;

use super::{
    compression::{compress, decompress_frames},
    wire::{
        frame::{self, Frame, FrameError, Kind, Split},
        payload::PayloadError,
        rejection::Rejection,
    },
};

/// Each side sends at least one frame in this time, if necessary an empty one. Connections of replicas have a longer
/// interval, see [`Connection::use_for_replica`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A connection is closed if nothing arrives for two and a half keepalive intervals and this time, which a slow link may need
/// for other data.
const READ_DELAY_MAX: Duration = Duration::from_millis(1_500);

/// Time limit for ending the TLS stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that accepts no byte for this long is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a rejected peer may take to read the reason.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes requested from the network at once.
const READ_BYTES: usize = 64 * 1_024;

/// A larger buffer is freed when it is empty, so that idle connections need little memory.
const BUFFER_KEPT_MAX: usize = 512 * 1_024;

/// The same limit for the connections of replicas. It is lower, because a member can have thousands of them.
const REPLICA_BUFFER_KEPT_MAX: usize = 4 * 1_024;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("the peer closed the connection")]
    Closed,
    #[error("{0}")]
    Io(io::Error),
    #[error("the peer sent an invalid frame: {0}")]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error("the peer sent nothing for {0:?}")]
    ReadTimeout(Duration),
    #[error("the peer read nothing for {WRITE_TIMEOUT:?}")]
    WriteTimeout,
    #[error("rejected by the other side: {0}")]
    Rejected(Rejection),
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match error.kind() {
            // TLS reports an unexpected end when the process of the peer was killed.
            UnexpectedEof | ConnectionReset | BrokenPipe => ConnectionError::Closed,
            _ => ConnectionError::Io(error),
        }
    }
}

/// Both halves of one connection.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
}

impl Connection {
    pub(crate) fn new(stream: TlsStream<TcpStream>) -> Connection {
        let (read, write) = tokio::io::split(stream);
        Connection {
            reader: FrameReader {
                half: read,
                buffer: BytesMut::new(),
                decompressed: BytesMut::new(),
                last_read: Instant::now(),
                timeout: read_timeout(KEEPALIVE_INTERVAL),
                decompresses: false,
                kept_max: BUFFER_KEPT_MAX,
            },
            writer: FrameWriter {
                half: write,
                out: Vec::new(),
                ready: 0,
                written: 0,
                compresses: false,
                keepalive: KEEPALIVE_INTERVAL,
                kept_max: BUFFER_KEPT_MAX,
            },
        }
    }

    /// Both sides of a replica's connection use this keepalive interval, compress their frames, and keep small buffers.
    pub(crate) fn use_for_replica(&mut self, keepalive: Duration) {
        self.writer.compresses = true;
        self.writer.keepalive = keepalive.max(KEEPALIVE_INTERVAL);
        self.writer.kept_max = REPLICA_BUFFER_KEPT_MAX;
        self.reader.decompresses = true;
        self.reader.timeout = read_timeout(self.writer.keepalive);
        self.reader.kept_max = REPLICA_BUFFER_KEPT_MAX;
    }

    /// Sends the reason for which this side ends the connection, and closes it.
    pub(crate) async fn reject(&mut self, rejection: &Rejection) {
        rejection.write(self.writer.out());
        self.finish().await;
    }

    /// Sends the last frames and closes the connection when the peer has read them.
    pub(crate) async fn finish(&mut self) {
        if self.writer.flush().await.is_ok() {
            self.reader.drain().await;
        }
        self.writer.close().await;
    }
}

/// The receiving half.
pub(crate) struct FrameReader {
    half: ReadHalf<TlsStream<TcpStream>>,
    buffer: BytesMut,
    /// The rest of the frames that arrived in a compressed one.
    decompressed: BytesMut,
    last_read: Instant,
    /// The connection ends if nothing arrives for this long.
    timeout: Duration,
    decompresses: bool,
    kept_max: usize,
}

fn read_timeout(keepalive: Duration) -> Duration {
    keepalive * 5 / 2 + READ_DELAY_MAX
}

impl FrameReader {
    /// The next frame that is not a keepalive, with a body of at most `limit` bytes.
    pub(crate) async fn frame(&mut self, limit: usize) -> Result<Frame, ConnectionError> {
        loop {
            // The frames from a compressed one come first. They must be complete, and not compressed again.
            if !self.decompressed.is_empty() {
                match frame::split(&mut self.decompressed, limit)? {
                    Split::Frame(frame) if frame.kind == Kind::KeepAlive => continue,
                    Split::Frame(frame) if frame.kind != Kind::Compressed => return Ok(frame),
                    Split::Frame(_) | Split::Missing(_) => return Err(FrameError::Compression.into()),
                }
            }

            let missing = match frame::split(&mut self.buffer, limit)? {
                Split::Frame(frame) if frame.kind == Kind::KeepAlive => continue,
                Split::Frame(frame) if frame.kind == Kind::Compressed && self.decompresses => {
                    self.decompressed = decompress_frames(&frame.body)?;
                    continue;
                }
                Split::Frame(frame) => return Ok(frame),
                Split::Missing(missing) => missing,
            };

            // The buffer has no complete frame, so read more bytes.
            if self.buffer.is_empty() && self.buffer.capacity() > self.kept_max {
                self.buffer = BytesMut::new();
            }
            // The buffer grows with the bytes that arrive, not with the length that a header announces.
            self.buffer.reserve(missing.clamp(READ_BYTES / 16, READ_BYTES));
            tokio::select! {
                // Bytes that have arrived count, even if this task runs too late to read them in time.
                biased;
                read = self.half.read_buf(&mut self.buffer) => {
                    if read? == 0 {
                        return Err(ConnectionError::Closed);
                    }
                    self.last_read = Instant::now();
                }
                () = sleep_until(self.last_read + self.timeout) => {
                    return Err(ConnectionError::ReadTimeout(self.timeout));
                }
            }
        }
    }

    /// Discards what arrives until the peer closes. Closing with unread bytes would reset the connection, and the peer
    /// would lose the last frames.
    async fn drain(&mut self) {
        let _ = timeout(DRAIN_TIMEOUT, async {
            let mut discarded = [0; 4_096];
            while self.half.read(&mut discarded).await.is_ok_and(|read| read > 0) {}
        })
        .await;
    }
}

/// The sending half.
pub(crate) struct FrameWriter {
    half: WriteHalf<TlsStream<TcpStream>>,
    out: Vec<u8>,
    /// Bytes of `out` that are ready to be sent: compressed, if this connection compresses.
    ready: usize,
    /// Bytes of `out` that TLS has accepted.
    written: usize,
    compresses: bool,
    kept_max: usize,
    /// Send at least one frame in this time.
    pub(crate) keepalive: Duration,
}

impl FrameWriter {
    /// The buffer for frames that [`FrameWriter::flush`] then sends.
    pub(crate) fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Adds frames that were compressed before.
    pub(crate) fn add_compressed(&mut self, frames: &[u8]) {
        compress(&mut self.out, self.ready);
        self.out.extend_from_slice(frames);
        self.ready = self.out.len();
    }

    /// Sends the buffer and returns its size.
    pub(crate) async fn flush(&mut self) -> Result<usize, ConnectionError> {
        if self.compresses && self.ready < self.out.len() {
            compress(&mut self.out, self.ready);
        }
        self.ready = self.out.len();

        while self.written < self.out.len() {
            let writing = self.half.write(&self.out[self.written..]);
            let written =
                timeout(WRITE_TIMEOUT, writing).await.map_err(|_| ConnectionError::WriteTimeout)??;
            if written == 0 {
                return Err(ConnectionError::Closed);
            }
            self.written += written;
        }
        timeout(WRITE_TIMEOUT, self.half.flush()).await.map_err(|_| ConnectionError::WriteTimeout)??;

        let written = std::mem::take(&mut self.written);
        self.out.clear();
        self.ready = 0;
        if self.out.capacity() > self.kept_max {
            self.out = Vec::new();
        }
        Ok(written)
    }

    pub(crate) async fn send_keepalive(&mut self) -> Result<(), ConnectionError> {
        frame::write_body(&mut self.out, Kind::KeepAlive, &[]);
        self.flush().await.map(|_| ())
    }

    /// Sends keepalives until that fails.
    pub(crate) async fn send_keepalives(&mut self) -> ConnectionError {
        let mut keepalive = interval(self.keepalive);
        loop {
            keepalive.tick().await;
            if let Err(error) = self.send_keepalive().await {
                return error;
            }
        }
    }

    /// Ends the TLS stream, which shows the peer that no data is missing.
    pub(crate) async fn close(&mut self) {
        let _ = timeout(CLOSE_TIMEOUT, self.half.shutdown()).await;
    }
}
