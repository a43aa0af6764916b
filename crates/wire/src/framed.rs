//! Frames on a plain connection: each is a length of four bytes, big-endian, followed by that many bytes.

use crate::limits::PEER_BYTES_MAX;
use crate::net::Socket;
use bytes::{Buf, Bytes};
use futures::StreamExt;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

/// Maximum number of buffers in one system call, on Linux and macOS.
const SLICES_MAX: usize = 1_024;

/// Divides a connection into its two directions. It is closed when both are dropped.
pub fn split(socket: Socket) -> (FrameReader, FrameWriter) {
    let (input, output) = tokio::io::split(socket);
    let frames = LengthDelimitedCodec::builder().max_frame_length(PEER_BYTES_MAX).new_read(input);

    (FrameReader(frames), FrameWriter { output, unwritten: VecDeque::new(), is_flushed: true })
}

/// Receives frames.
pub struct FrameReader(FramedRead<ReadHalf<Socket>, LengthDelimitedCodec>);

impl FrameReader {
    /// Number of bytes that have arrived, and that [`Self::read`] has not returned yet.
    pub fn buffered_bytes(&self) -> usize {
        self.0.read_buffer().len()
    }

    /// Waits for the next frame. Cancel safe.
    ///
    /// # Errors
    /// The connection has failed or was closed, or the frame is larger than [`PEER_BYTES_MAX`].
    pub async fn read(&mut self) -> io::Result<Bytes> {
        let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the peer has closed the connection");

        Ok(self.0.next().await.ok_or_else(closed)??.freeze())
    }
}

/// Sends frames. Unlike tokio's `FramedWrite`, it does not copy them into one buffer.
pub struct FrameWriter {
    output: WriteHalf<Socket>,
    /// No buffer is empty.
    unwritten: VecDeque<Bytes>,
    is_flushed: bool,
}

impl FrameWriter {
    /// Queues one frame, which is the concatenation of `parts`. [`Self::flush`] sends it.
    pub fn queue(&mut self, parts: &[Bytes]) {
        // The receiver refuses a frame that is too large.
        let length = u32::try_from(parts.iter().map(Bytes::len).sum::<usize>()).unwrap_or(u32::MAX);

        self.unwritten.push_back(Bytes::copy_from_slice(&length.to_be_bytes()));
        self.unwritten.extend(parts.iter().filter(|part| !part.is_empty()).cloned());
        self.is_flushed = false;
    }

    /// Sends the queued frames. Cancel safe: the next call continues where this one stopped.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn flush(&mut self) -> io::Result<()> {
        while !self.unwritten.is_empty() {
            let slices: Vec<_> =
                self.unwritten.iter().take(SLICES_MAX).map(|part| IoSlice::new(part)).collect();

            match self.output.write_vectored(&slices).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => self.advance(written),
            }
        }

        if !self.is_flushed {
            self.output.flush().await?;
            self.is_flushed = true;
        }
        Ok(())
    }

    /// Queues a frame and sends it.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn send(&mut self, frame: Bytes) -> io::Result<()> {
        self.queue(&[frame]);
        self.flush().await
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(part) = self.unwritten.pop_front_if(|part| part.len() <= written) {
            written -= part.len();
        }

        if let Some(part) = self.unwritten.front_mut() {
            part.advance(written);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::io::{BufWriter, duplex};

    proptest! {
        #[test]
        fn frames_arrive_intact_although_reads_and_writes_are_cancelled(
            frames in vec(vec(vec(any::<u8>(), 0..40), 0..4), 1..5),
            socket_bytes in 1_usize..30,
        ) {
            let (near, far) = duplex(socket_bytes);
            // Like TLS, the buffer holds bytes back until it is flushed.
            let (_, mut writer) = split(Box::pin(BufWriter::with_capacity(16, near)));
            let (mut reader, _) = split(Box::pin(far));
            for parts in &frames {
                writer.queue(&parts.iter().cloned().map(Bytes::from).collect::<Vec<_>>());
            }

            let mut received = Vec::new();
            for _ in 0..1_000 {
                writer.flush().now_or_never().transpose().unwrap();
                received.extend(reader.read().now_or_never().transpose().unwrap());
            }

            prop_assert_eq!(received, frames.iter().map(|parts| parts.concat()).collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn oversized_frame_is_refused_before_its_bytes_arrive() {
        let (mut near, far) = duplex(16);
        near.write_u32(u32::MAX).await.unwrap();

        let error = split(Box::pin(far)).0.read().await.unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
