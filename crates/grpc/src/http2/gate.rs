//! Limits the HTTP/2 frames of an anonymous connection. The `connection` module puts a [`Gate`] between each client's
//! socket and `h2`.
//!
//! `h2` reads all frames that have arrived before it returns the first request, and allocates memory for each. Until
//! the connection is established (its client has authenticated), the gate lets through one request at a time, within a
//! small allowance of bytes. A client with valid credentials is not affected: they are in its first request, and the
//! rest of its data waits in the socket until they are checked.

use quorate_broker::{Admission, Charge};
use quorate_wire::Connection;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

/// The total cost of the frames that an anonymous connection may send. Enough for its settings and some health checks.
const ALLOWANCE_BYTES: usize = 12 << 10;
/// A further allowance that only headers can use, so that a request with the longest token fits.
const HEADER_ALLOWANCE_BYTES: usize = 8 << 10;
/// Roughly what `h2` allocates for a stream or a queued frame, whatever its size.
const QUEUED_FRAME_BYTES: usize = 256;

/// The length of the connection preface (RFC 9113 §3.4).
const PREFACE_BYTES: usize = 24;
/// The length of a frame's *head*: its length, type, flags and stream (RFC 9113 §4.1).
const HEAD_BYTES: usize = 9;
// Three frame types and one flag (RFC 9113 §6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const END_HEADERS: u8 = 4;

/// Wraps the connection that `h2` reads, and withholds frames while the client is anonymous.
pub(super) struct Gate {
    connection: Connection,
    admission: Arc<Admission>,
    /// Cancelled when a frame may not pass. The gate then reads nothing more, unless an earlier request still
    /// establishes the connection.
    exhausted: CancellationToken,
    allowance_bytes: usize,
    header_allowance_bytes: usize,
    head: [u8; HEAD_BYTES],
    state: State,
    /// Accounts for the largest buffer that `h2` has read into since the connection was established. `h2` keeps this
    /// buffer, which can hold a frame.
    read_buffer: Option<Charge>,
}

#[derive(Clone, Copy)]
enum State {
    /// This many bytes of a frame's head have been received.
    ReadingHead(usize),
    /// This many bytes of the head have been passed to `h2`.
    PassingHead(usize),
    /// This many bytes of the frame remain.
    PassingPayload(usize),
    Exhausted,
    /// The connection is established.
    Open,
}

impl Gate {
    pub(super) fn new(
        connection: Connection,
        admission: Arc<Admission>,
        exhausted: CancellationToken,
    ) -> Self {
        let state = State::PassingPayload(PREFACE_BYTES);
        Self {
            connection,
            admission,
            exhausted,
            allowance_bytes: ALLOWANCE_BYTES,
            header_allowance_bytes: HEADER_ALLOWANCE_BYTES,
            head: [0; HEAD_BYTES],
            state,
            read_buffer: None,
        }
    }

    fn payload_bytes(&self) -> usize {
        let [high, middle, low, ..] = self.head;
        u32::from_be_bytes([0, high, middle, low]) as usize
    }

    /// Takes the cost of the current frame from the allowance. Returns whether the frame may pass.
    fn pay_for_frame(&mut self) -> bool {
        let [_, _, _, kind, flags, ..] = self.head;
        // Refuse headers that continue in another frame. A few bytes of compressed headers can expand to much more,
        // which `h2` would keep until their last frame.
        if [HEADERS, PUSH_PROMISE].contains(&kind) && flags & END_HEADERS == 0 {
            return false;
        }
        let overhead = if [DATA, HEADERS].contains(&kind) { QUEUED_FRAME_BYTES } else { HEAD_BYTES };
        let header_bytes =
            if kind == HEADERS { self.payload_bytes().min(self.header_allowance_bytes) } else { 0 };
        self.header_allowance_bytes -= header_bytes;

        let cost = overhead + self.payload_bytes() - header_bytes;
        let Some(remaining_bytes) = self.allowance_bytes.checked_sub(cost) else {
            return false;
        };
        self.allowance_bytes = remaining_bytes;
        true
    }
}

impl AsyncRead for Gate {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let gate = self.get_mut();
        loop {
            let is_established = gate.admission.is_established();
            gate.state = match gate.state {
                State::Open => {
                    gate.read_buffer
                        .get_or_insert_with(|| gate.admission.charge(0))
                        .raise_to(buf.remaining());
                    return Pin::new(&mut gate.connection).poll_read(cx, buf);
                }
                State::ReadingHead(0) | State::PassingPayload(_) if is_established => State::Open,
                State::Exhausted if is_established => State::PassingHead(0),
                State::Exhausted => {
                    gate.exhausted.cancel();
                    return Poll::Pending;
                }
                State::ReadingHead(HEAD_BYTES) => {
                    if gate.pay_for_frame() {
                        State::PassingHead(0)
                    } else {
                        State::Exhausted
                    }
                }
                State::ReadingHead(received) => {
                    let mut head = ReadBuf::new(&mut gate.head[received..]);
                    ready!(Pin::new(&mut gate.connection).poll_read(cx, &mut head))?;
                    match head.filled().len() {
                        0 => return Poll::Ready(Ok(())),
                        count => State::ReadingHead(received + count),
                    }
                }
                State::PassingHead(HEAD_BYTES) => State::PassingPayload(gate.payload_bytes()),
                State::PassingHead(passed) => {
                    let count = buf.remaining().min(HEAD_BYTES - passed);
                    buf.put_slice(&gate.head[passed..passed + count]);
                    gate.state = State::PassingHead(passed + count);
                    return Poll::Ready(Ok(()));
                }
                State::PassingPayload(0) if gate.head[3] == HEADERS => {
                    // Pause after each request. `h2` keeps reading until a read is pending, and only then returns the
                    // request.
                    gate.state = State::ReadingHead(0);
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                State::PassingPayload(0) => State::ReadingHead(0),
                State::PassingPayload(remaining_bytes) => {
                    let mut part =
                        ReadBuf::new(buf.initialize_unfilled_to(remaining_bytes.min(buf.remaining())));
                    ready!(Pin::new(&mut gate.connection).poll_read(cx, &mut part))?;
                    let count = part.filled().len();
                    buf.advance(count);
                    gate.state = State::PassingPayload(remaining_bytes - count);
                    return Poll::Ready(Ok(()));
                }
            };
        }
    }
}

impl AsyncWrite for Gate {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}
