//! The socket of the AMQP and MQTT clients.

use bytes::{Buf, Bytes, BytesMut};
use quorate_types::Parts;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

/// The size of a new read buffer. One read can then return hundreds of small messages.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// The read buffer is replaced when it has less room than this, so that short reads do not each allocate.
const READ_ROOM_MIN: usize = 4 << 10;

/// The most buffers in one vectored write. Only large bodies are buffers of their own.
const WRITE_PARTS_MAX: usize = 64;

/// A socket with buffers in both directions. All `async` methods are cancel safe.
#[derive(Debug)]
pub struct BufferedSocket<S> {
    socket: S,
    /// Bytes that were read and are not decoded yet.
    pub input: BytesMut,
    /// Bytes to be written.
    pub output: Parts,
    /// The bytes that are written before `output`.
    writing: VecDeque<Bytes>,
    /// Number of bytes that were read.
    pub received_bytes: u64,
}

impl<S: AsyncRead + AsyncWrite + Unpin> BufferedSocket<S> {
    /// Wraps a socket.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            input: BytesMut::new(),
            output: Parts::default(),
            writing: VecDeque::new(),
            received_bytes: 0,
        }
    }

    /// Waits until `input` has grown, and writes while it waits.
    ///
    /// # Errors
    /// The socket has failed or ended.
    pub async fn read(&mut self) -> io::Result<()> {
        let read = poll_fn(|context| {
            let written = self.poll_write(context);

            // Input comes before a failed write, because it may say why the server closed the connection.
            match (self.poll_read(context), written) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
                (read, _) => read,
            }
        });

        read.await
    }

    /// Waits until all output is written, and reads while it waits.
    ///
    /// # Errors
    /// The socket has failed or ended.
    pub async fn flush(&mut self) -> io::Result<()> {
        let flushed = poll_fn(|context| {
            loop {
                if let Poll::Ready(written) = self.poll_write(context) {
                    return Poll::Ready(written);
                }
                ready!(self.poll_read(context))?;
            }
        });

        flushed.await
    }

    /// Waits until all output is written.
    ///
    /// # Errors
    /// The socket has failed.
    pub async fn write(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_write(context)).await
    }

    /// Number of bytes that the socket has not accepted.
    pub fn unwritten_bytes(&mut self) -> usize {
        self.output.drain_into(&mut self.writing);
        self.writing.iter().map(Bytes::len).sum()
    }

    /// Writes as much as the socket accepts now, and ignores errors.
    pub async fn write_without_waiting(&mut self) {
        let _ = poll_fn(|context| Poll::Ready(self.poll_write(context))).await;
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.input.capacity() - self.input.len() < READ_ROOM_MIN {
            self.input.reserve(READ_BUFFER_BYTES);
        }

        let length = ready!(pin!(self.socket.read_buf(&mut self.input)).poll(context))?;
        self.received_bytes += length as u64;
        Poll::Ready(if length == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output.drain_into(&mut self.writing);

        while !self.writing.is_empty() {
            let mut slices = [IoSlice::new(&[]); WRITE_PARTS_MAX];
            for (slice, part) in slices.iter_mut().zip(&self.writing) {
                *slice = IoSlice::new(part);
            }

            let slices = &slices[..self.writing.len().min(WRITE_PARTS_MAX)];
            let length = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices))?;
            if length == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }

            self.discard_written(length);
        }

        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn discard_written(&mut self, mut length: usize) {
        while let Some(part) = self.writing.front_mut() {
            if length < part.len() {
                part.advance(length);
                return;
            }

            length -= part.len();
            self.writing.pop_front();
        }
    }
}
