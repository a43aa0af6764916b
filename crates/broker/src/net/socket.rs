//! The socket of a connection whose protocol is a state machine. It holds no buffer while it is idle.

use super::{Admission, Charge};
use bytes::{Buf, Bytes};
use quorate_types::{Parts, Reason, Refusal};
use quorate_wire::{Connection, ConnectionInfo};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

/// The most bytes of one read. The messages of one read become one operation.
const READ_BYTES_MAX: usize = 128 << 10;

/// The most bytes of one read before the client has logged in. It bounds what the protocol buffers while it waits.
const ANONYMOUS_READ_BYTES_MAX: usize = 4 << 10;

/// Messages are read for consumers until this many bytes wait for the socket.
const DELIVERY_BYTES_MAX: usize = 256 << 10;

/// When this many bytes wait for the socket, no input is read and no request is started. Deliveries alone never reach it, so
/// the acks and heartbeats of a slow consumer are still read.
const OUTPUT_BYTES_MAX: usize = 20 << 20;

/// How often a blocked connection checks whether the shortage of disk space or memory has ended.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a client may read nothing while the node has room for its output. Some libraries first process their whole
/// buffer. RabbitMQ's larger buffers let them do so until they have missed two heartbeats.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

/// The most slices of one vectored write.
const SLICES_MAX: usize = 64;

/// How long a closing socket may take to send its output and to see the client close too.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    /// Shared by all connections of a thread. On the stack, each of its pages would be touched by every poll.
    static READ_BUFFER: RefCell<Box<[MaybeUninit<u8>]>> = RefCell::new(Box::new_uninit_slice(READ_BYTES_MAX));
}

/// A client's socket, with the output that it has not accepted yet, and the timer of its connection.
pub struct Socket {
    io: Connection,
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// When the output was last empty, or last became shorter.
    output_moved_at: Instant,
    /// Bytes were written that a TLS layer may still buffer.
    needs_flush: bool,
    has_input_ended: bool,
    /// A write has failed, so output is discarded. The input can still hold complete publishes.
    is_broken: bool,

    admission: Arc<Admission>,
    /// These count the buffers against the port's memory limit, from the login on.
    input_memory: Charge,
    output_memory: Charge,
    timer: Pin<Box<Sleep>>,
}

impl Socket {
    /// Wraps a connection.
    pub fn new(io: Connection, admission: Arc<Admission>) -> Self {
        let now = Instant::now();

        Self {
            io,
            output: VecDeque::new(),
            output_bytes: 0,
            output_moved_at: now,
            needs_flush: false,
            has_input_ended: false,
            is_broken: false,
            input_memory: admission.charge(0),
            output_memory: admission.charge_output(0),
            admission,
            timer: Box::pin(sleep_until(now)),
        }
    }

    /// Calls [`Admission::establish`]. From then on, the buffers count against the port's memory limit.
    ///
    /// # Errors
    /// As [`Admission::establish`].
    pub fn establish(&mut self, user: Option<&str>) -> Result<(), Refusal> {
        self.admission.establish(user)?;

        self.input_memory = self.admission.charge(0);
        self.output_memory = self.admission.charge_output(0);
        Ok(())
    }

    /// Counts the output, and the `buffered_bytes` of the protocol, against the port's memory limit.
    pub fn count_memory(&mut self, buffered_bytes: usize) {
        self.input_memory.set(buffered_bytes);
        self.output_memory.set(self.output_bytes);
    }

    /// The client's address and certificate.
    pub fn info(&self) -> &ConnectionInfo {
        self.io.info()
    }

    /// Whether the connection must stop reading and starting requests, because its client does not read the answers.
    pub fn is_output_full(&self) -> bool {
        self.output_bytes >= OUTPUT_BYTES_MAX
    }

    /// Number of bytes that may be read for consumers now.
    pub fn delivery_room(&self) -> usize {
        if self.is_broken { 0 } else { DELIVERY_BYTES_MAX.saturating_sub(self.output_bytes) }
    }

    /// Restarts the time of [`Self::check_stalled`]. The buffers of the kernel can hide a slow reader for minutes.
    pub fn record_progress(&mut self) {
        self.output_moved_at = Instant::now();
    }

    /// Checks that the client reads its output.
    ///
    /// # Errors
    /// The client has read nothing for [`STALL_TIMEOUT`]. Drop the socket.
    pub fn check_stalled(&self) -> Result<(), Refusal> {
        if self.output_bytes > 0 && self.output_moved_at.elapsed() >= STALL_TIMEOUT {
            return Err(Refusal::new(Reason::Unavailable, "the client reads nothing from its connection"));
        }
        Ok(())
    }

    /// Ready at the protocol's `deadline`, when the client has stalled, and regularly while publishes are blocked.
    ///
    /// The timer is only moved to an earlier time. A heartbeat's deadline moves later with each frame, and resetting the timer each
    /// time would cost more than waking too early once.
    pub fn poll_timer(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
        deadline: Option<Instant>,
        is_blocked: bool,
    ) -> Poll<()> {
        let deadlines = [
            deadline,
            is_blocked.then(|| now + BLOCKED_CHECK_INTERVAL),
            (self.output_bytes > 0).then(|| self.output_moved_at + STALL_TIMEOUT),
        ];
        let Some(deadline) = deadlines.into_iter().flatten().min() else { return Poll::Pending };

        if self.timer.deadline() <= now || deadline < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().poll(context)
    }

    /// Whether a write has failed.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Reads once, and passes the bytes to `receive`. The end of the input, or an error, is passed once, as an
    /// empty slice.
    pub fn poll_read(&mut self, context: &mut Context<'_>, receive: impl FnOnce(&[u8])) -> Poll<()> {
        if self.has_input_ended {
            return Poll::Pending;
        }

        let bytes_max =
            if self.admission.is_established() { READ_BYTES_MAX } else { ANONYMOUS_READ_BYTES_MAX };

        READ_BUFFER.with_borrow_mut(|memory| {
            let mut buffer = ReadBuf::uninit(&mut memory[..bytes_max]);
            let result = ready!(Pin::new(&mut self.io).poll_read(context, &mut buffer));

            let input = if result.is_ok() { buffer.filled() } else { &[] };
            self.has_input_ended = input.is_empty();
            if self.has_input_ended {
                self.admission.details().end_input();
            }
            receive(input);
            Poll::Ready(())
        })
    }

    /// Appends bytes to the output.
    pub fn queue(&mut self, mut output: Parts) {
        if !self.is_broken && !output.is_empty() {
            if self.output.is_empty() {
                self.output_moved_at = Instant::now();
            }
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
                if !self.output.is_empty() {
                    self.output_moved_at = Instant::now();
                }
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
                poll_fn(|context| self.poll_read(context, |_| {})).await;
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
