//! [`Tether`]: ends the connections with a process once another has taken its place.

use quorate_wire::Socket;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Shared by all connections with one process. A frozen process keeps them open, and would use them again when it continues.
#[derive(Clone, Debug, Default)]
pub(super) struct Tether {
    is_cut: Arc<AtomicBool>,
}

impl Tether {
    /// Makes the next read or write of each attached connection fail.
    pub(super) fn cut(&self) {
        self.is_cut.store(true, Ordering::Relaxed);
    }

    pub(super) fn attach(self, socket: Socket) -> Socket {
        Box::pin(TetheredSocket { socket, tether: self })
    }
}

struct TetheredSocket {
    socket: Socket,
    tether: Tether,
}

impl TetheredSocket {
    fn usable(&mut self) -> io::Result<Pin<&mut Socket>> {
        if self.tether.is_cut.load(Ordering::Relaxed) {
            let text = "another process has taken the place of this node";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, text));
        }
        Ok(Pin::new(&mut self.socket))
    }
}

impl AsyncRead for TetheredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.usable()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for TetheredSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.usable()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.usable()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.as_mut().poll_shutdown(cx)
    }
}
