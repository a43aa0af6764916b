//! A socket that records the time of its last read, and limits the bytes read while the connection is anonymous (its
//! client is not identified yet).

use super::Admission;
use quorate_wire::Connection;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// Bytes that a client may send before it is identified. This bounds every buffer of TLS and of the protocol above it. It is enough
/// for a handshake with a certificate chain and one TLS record of the largest size, 16 KiB.
const ANONYMOUS_BYTES_MAX: usize = 32 << 10;

/// A socket that fails if the client sends more than [`ANONYMOUS_BYTES_MAX`] before it is identified.
pub(super) struct MeteredSocket {
    /// Buffers only the first byte. Later reads bypass the buffer.
    socket: BufReader<Connection>,
    admission: Arc<Admission>,
}

impl MeteredSocket {
    /// Waits for the client's first byte, so that a silent connection costs no buffers.
    pub(super) async fn new(socket: Connection, admission: Arc<Admission>) -> io::Result<Self> {
        let mut socket = BufReader::with_capacity(1, socket);
        if socket.fill_buf().await?.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self { socket, admission })
    }
}

impl AsyncRead for MeteredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_anonymous = !self.admission.is_established();
        if is_anonymous && self.admission.anonymous_bytes() >= ANONYMOUS_BYTES_MAX {
            return Poll::Ready(Err(io::Error::other("the client sent too much before it authenticated")));
        }
        let filled_bytes = buf.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buf))?;
        if is_anonymous {
            self.admission.add_anonymous_bytes(buf.filled().len() - filled_bytes);
        }
        self.admission.note_read();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }
}
