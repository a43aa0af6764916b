//! The body of a request, with a memory limit and a deadline.
//!
//! The call's task takes data out of `h2` as soon as it arrives, so that all of it is counted. The flow-control window reopens only
//! when the service reads the data, so a slow service still slows its client down.

use bytes::Bytes;
use h2::{FlowControl, RecvStream};
use http_body::Frame;
use quorate_broker::{Admission, Charge};
use quorate_types::{Reason, Refusal};
use quorate_wire::{CLIENT_BYTES_MAX, status_of};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};
use tonic::Status;

/// Maximum number of received but undecoded bytes per connection. Enough for three concurrent publishes of the maximum
/// size.
pub(super) const UNREAD_BYTES_MAX: usize = 64 << 20;

/// How long the node waits for the rest of a request. The largest publish, 18 MiB, takes this long at 315 kB/s.
pub(super) const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Methods whose client may pause between messages for any length of time.
const STREAMING_METHODS: [&str; 3] = [
    "/quorate.v1.Publisher/PublishStream",
    "/quorate.v1.Consumer/Consume",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

/// Chunks below this size are copied, because a chunk that is not copied keeps the whole read buffer of `h2` allocated.
const SHARED_CHUNK_BYTES_MIN: usize = 256 << 10;
/// The memory that a chunk takes in the queue, apart from its data.
const QUEUED_CHUNK_BYTES: usize = 96;

/// tonic reserves the announced size as soon as it sees the prefix of a message. It gets the prefix only when that is at
/// most this many bytes, or this multiple of the bytes that have arrived.
const RESERVED_BYTES_FREE: usize = 64 << 10;
const RESERVED_BYTES_PER_RECEIVED_BYTE: usize = 16;

enum Event {
    Data(Bytes, Charge),
    End,
    /// Boxed to keep the queue's entries small.
    Failed(Box<Status>),
}

/// Returns the body for the service, and the future that must run to fill it.
pub(super) fn split(
    mut stream: RecvStream,
    method: &str,
    admission: &Arc<Admission>,
) -> (RequestBody, impl Future<Output = ()> + use<>) {
    let (sender, events) = mpsc::unbounded_channel();
    let body = RequestBody {
        events,
        flow_control: stream.flow_control().clone(),
        is_streaming: STREAMING_METHODS.contains(&method),
        has_ended: false,
        deadline: None,
        message: MessageProgress::default(),
        partial_message: admission.charge_unread(0),
        buffer_bytes: 0,
        spare_buffer: admission.charge(0),
    };
    (body, receive(stream, sender, Arc::clone(admission)))
}

async fn receive(mut stream: RecvStream, events: mpsc::UnboundedSender<Event>, admission: Arc<Admission>) {
    let last = loop {
        let bytes = match stream.data().await {
            Some(Ok(bytes)) => bytes,
            Some(Err(error)) if error.reason() != Some(h2::Reason::NO_ERROR) => {
                break Event::Failed(Box::new(error.into()));
            }
            Some(Err(_)) | None => break Event::End,
        };
        if admission.unread_bytes() + bytes.len() > UNREAD_BYTES_MAX {
            let text = "too many requests are being sent on this connection at once: send fewer at a time";
            break Event::Failed(Box::new(status_of(&Refusal::new(Reason::Overloaded, text))));
        }
        let charge = admission.charge_unread(bytes.len() + QUEUED_CHUNK_BYTES);
        let bytes = if bytes.len() < SHARED_CHUNK_BYTES_MIN { Bytes::copy_from_slice(&bytes) } else { bytes };
        if events.send(Event::Data(bytes, charge)).is_err() {
            return;
        }
    };
    // The service may have stopped reading.
    drop(events.send(last));
}

pub(super) struct RequestBody {
    events: mpsc::UnboundedReceiver<Event>,
    flow_control: FlowControl,
    is_streaming: bool,
    has_ended: bool,
    /// Starts when the service first has to wait for data. It covers the whole body, or one message of a streaming
    /// method.
    deadline: Option<Pin<Box<Sleep>>>,
    message: MessageProgress,
    /// The part of tonic's buffer that holds an incomplete message.
    partial_message: Charge,
    /// The size of tonic's buffer, which grows to the largest message and never shrinks.
    buffer_bytes: usize,
    /// The part of tonic's buffer that is currently unused.
    spare_buffer: Charge,
}

impl RequestBody {
    /// Accounts for a chunk that is passed to the service.
    fn account_for_chunk(&mut self, chunk: &[u8]) {
        // This fails only if the stream is closed, and then `h2` has reopened the window itself.
        drop(self.flow_control.release_capacity(chunk.len()));
        let buffered = self.message.received_bytes + chunk.len();
        self.message.advance(chunk);
        if self.is_streaming && self.message.received_bytes < buffered {
            self.deadline = None;
        }
        self.buffer_bytes = self.buffer_bytes.max(buffered);
        self.spare_buffer.set(self.buffer_bytes - self.message.received_bytes);
        self.partial_message.set(self.message.received_bytes);
    }

    /// Ready when the service has waited too long for the rest of a request.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if self.is_streaming && self.message.received_bytes == 0 {
            return Poll::Pending;
        }
        ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(RECEIVE_TIMEOUT))).as_mut().poll(cx));
        let text = format!("the request was not complete after {RECEIVE_TIMEOUT:?}: send it again");
        Poll::Ready(status_of(&Refusal::new(Reason::Unavailable, text)))
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let error = match self.events.poll_recv(cx) {
            Poll::Ready(Some(Event::Data(bytes, charge))) => {
                drop(charge);
                self.account_for_chunk(&bytes);
                return Poll::Ready(Some(Ok(Frame::data(self.message.withhold_start(bytes)))));
            }
            Poll::Ready(Some(Event::End)) if !self.message.withheld.is_empty() => {
                Some(status_of(&Refusal::invalid("the request ends in the middle of a message")))
            }
            Poll::Ready(Some(Event::End)) => None,
            Poll::Ready(Some(Event::Failed(status))) => Some(*status),
            Poll::Ready(None) => Some(Status::cancelled("the call has ended")),
            Poll::Pending => Some(ready!(self.poll_deadline(cx))),
        };
        self.has_ended = true;
        Poll::Ready(error.map(Err))
    }
}

/// A gRPC message starts with a compression flag and its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// Finds the boundaries of the gRPC messages in a body.
#[derive(Default)]
struct MessageProgress {
    prefix: [u8; PREFIX_BYTES],
    /// Bytes of the current message so far, including its prefix. 0 between messages.
    received_bytes: usize,
    /// The start of the current message, while too little of it has arrived.
    withheld: Vec<u8>,
}

impl MessageProgress {
    /// Returns the bytes that tonic may see, after [`Self::advance`] has read `chunk`.
    fn withhold_start(&mut self, mut chunk: Bytes) -> Bytes {
        let reservable = RESERVED_BYTES_FREE.max(self.received_bytes * RESERVED_BYTES_PER_RECEIVED_BYTE);
        // tonic refuses a message above the limit without reserving anything.
        let too_large_yet = reservable + 1..=PREFIX_BYTES + CLIENT_BYTES_MAX;
        let must_wait = self.received_bytes >= PREFIX_BYTES && too_large_yet.contains(&self.total_bytes());

        let kept_bytes = if must_wait { self.received_bytes.min(chunk.len()) } else { 0 };
        let kept = chunk.split_off(chunk.len() - kept_bytes);

        if !chunk.is_empty() && !self.withheld.is_empty() {
            self.withheld.extend_from_slice(&chunk);
            chunk = std::mem::take(&mut self.withheld).into();
        }
        self.withheld.extend_from_slice(&kept);

        chunk
    }

    fn advance(&mut self, mut chunk: &[u8]) {
        while let Some(first) = chunk.first() {
            let count = match self.prefix.get_mut(self.received_bytes) {
                Some(byte) => {
                    *byte = *first;
                    1
                }
                None => chunk.len().min(self.total_bytes() - self.received_bytes),
            };
            self.received_bytes += count;
            chunk = &chunk[count..];
            if self.received_bytes >= PREFIX_BYTES && self.received_bytes == self.total_bytes() {
                self.received_bytes = 0;
            }
        }
    }

    /// The size of the current message with its prefix, once the prefix is complete.
    fn total_bytes(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        PREFIX_BYTES.saturating_add(u32::from_be_bytes(length) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_of_a_large_message_is_withheld_until_a_sixteenth_has_arrived() {
        let mut progress = MessageProgress::default();
        let mut pass = |chunk: &[u8]| {
            progress.advance(chunk);
            progress.withhold_start(Bytes::copy_from_slice(chunk))
        };
        let small_message = [0, 0, 0, 0, 1, 7];
        let prefix_of_one_mib = [0, 0, 0x10, 0, 0];

        assert_eq!(pass(&[&small_message[..], &prefix_of_one_mib].concat()), small_message[..]);
        assert!(pass(&vec![1; 60_000]).is_empty());
        assert_eq!(pass(&[1; 10_000]), [&prefix_of_one_mib[..], &vec![1; 70_000]].concat());
    }

    #[test]
    fn message_boundaries_are_found_for_any_chunk_size() {
        let body = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02d";
        for size in 1..=body.len() {
            let mut progress = MessageProgress::default();
            body.chunks(size).for_each(|chunk| progress.advance(chunk));
            assert_eq!(progress.received_bytes, 6, "chunks of {size} bytes");
            progress.advance(b"e");
            assert_eq!(progress.received_bytes, 0, "chunks of {size} bytes");
        }
    }
}
