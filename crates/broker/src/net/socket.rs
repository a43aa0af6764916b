//! The socket of a connection whose protocol is a state machine. It holds no buffer while it is idle.

use bytes::{Buf, Bytes};
use quorate_types::Parts;
use quorate_wire::{Connection, ConnectionInfo};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

/// The most bytes of one read. The messages of one read become one operation.
pub const READ_BYTES_MAX: usize = 128 << 10;

/// The most slices of one vectored write.
const SLICES_MAX: usize = 64;

/// How long a closing socket may take to send its output and to see the client close too.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    /// Shared by all connections of a thread. On the stack, each of its pages would be touched by every poll.
    static READ_BUFFER: RefCell<Box<[MaybeUninit<u8>]>> = RefCell::new(Box::new_uninit_slice(READ_BYTES_MAX));
}

/// A client's socket, with the output that it has not accepted yet.
pub struct Socket {
    io: Connection,
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// Bytes were written that a TLS layer may still buffer.
    needs_flush: bool,
    has_input_ended: bool,
    /// A write has failed, so output is discarded. The input can still hold complete publishes.
    is_broken: bool,
}

impl Socket {
    /// Wraps a connection.
    pub fn new(io: Connection) -> Self {
        Self {
            io,
            output: VecDeque::new(),
            output_bytes: 0,
            needs_flush: false,
            has_input_ended: false,
            is_broken: false,
        }
    }

    /// The client's address and certificate.
    pub fn info(&self) -> &ConnectionInfo {
        self.io.info()
    }

    /// Number of bytes that wait to be written.
    pub fn output_bytes(&self) -> usize {
        self.output_bytes
    }

    /// Whether a write has failed.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Reads up to `bytes_max` bytes and passes them to `receive`. The end of the input, or an error, is passed once, as an
    /// empty slice.
    pub fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
        receive: impl FnOnce(&[u8]),
    ) -> Poll<()> {
        if self.has_input_ended {
            return Poll::Pending;
        }

        READ_BUFFER.with_borrow_mut(|memory| {
            let mut buffer = ReadBuf::uninit(&mut memory[..bytes_max]);
            let result = ready!(Pin::new(&mut self.io).poll_read(context, &mut buffer));

            let input = if result.is_ok() { buffer.filled() } else { &[] };
            self.has_input_ended = input.is_empty();
            receive(input);
            Poll::Ready(())
        })
    }

    /// Appends bytes to the output.
    pub fn queue(&mut self, mut output: Parts) {
        if !self.is_broken && !output.is_empty() {
            self.output_bytes += output.len();
            output.drain_into(&mut self.output);
        }
    }

    /// Writes once. Ready if the output has become shorter.
    pub fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.output.is_empty() {
            if self.needs_flush {
                self.is_broken |= ready!(Pin::new(&mut self.io).poll_flush(context)).is_err();
                self.needs_flush = false;
            }
            return Poll::Pending;
        }

        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        for (slice, bytes) in slices.iter_mut().zip(&self.output) {
            *slice = IoSlice::new(bytes);
        }
        let slices = &slices[..self.output.len().min(SLICES_MAX)];

        match ready!(Pin::new(&mut self.io).poll_write_vectored(context, slices)) {
            Ok(0) | Err(_) => {
                self.is_broken = true;
                self.remove_output(self.output_bytes);
            }
            Ok(written) => {
                self.needs_flush = true;
                self.remove_output(written);
            }
        }
        Poll::Ready(())
    }

    /// Writes the remaining output, and then discards input until the client closes its side. Closing a socket with unread
    /// input would reset it, and the client might not receive the output.
    pub async fn close(mut self) {
        let linger = async {
            while !self.output.is_empty() {
                poll_fn(|context| self.poll_write(context)).await;
            }

            self.has_input_ended |= self.io.shutdown().await.is_err();
            while !self.has_input_ended {
                poll_fn(|context| self.poll_read(context, READ_BYTES_MAX, |_| {})).await;
            }
        };

        // A client that does not close in time gets the reset.
        timeout(LINGER_TIMEOUT, linger).await.ok();
    }

    /// Writes the remaining output, and returns the connection.
    pub async fn into_connection(mut self) -> Connection {
        while !self.output.is_empty() {
            poll_fn(|context| self.poll_write(context)).await;
        }
        self.io
    }

    fn remove_output(&mut self, mut bytes: usize) {
        self.output_bytes -= bytes;

        while let Some(first) = self.output.front_mut() {
            if bytes < first.len() {
                return first.advance(bytes);
            }
            bytes -= first.len();
            self.output.pop_front();
        }
        self.output.shrink_to(1);
    }
}
