//! A WebSocket as a stream of bytes.

use super::frames::FrameReader;
use bytes::{Buf, Bytes};
use quorate_wire::Connection;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The most payload of a frame to the client. It is the size of a TLS record, and bounds the copy that waits for a slow client.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The server's end of a WebSocket. A close frame or an invalid frame ends its input.
pub(super) struct WebSocket {
    io: Connection,
    reader: FrameReader,
    /// The rest of the frame that is being written.
    output: Bytes,
    /// Whether the answer to a ping may still be in a buffer.
    is_sending_pong: bool,
    has_sent_close: bool,
}

impl WebSocket {
    pub(super) fn new(io: Connection) -> Self {
        Self {
            io,
            reader: FrameReader::default(),
            output: Bytes::new(),
            is_sending_pong: false,
            has_sent_close: false,
        }
    }

    /// Makes a frame of the start of `parts`, and returns the length of its payload. The former frame must be written.
    fn start_frame(&mut self, opcode: OpCode, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let length = parts.iter().map(|part| part.len()).sum::<usize>().min(FRAME_BYTES_MAX);
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        let frame_bytes = header.len(length as u64) + length;

        let mut frame = Vec::with_capacity(frame_bytes);
        header.format(length as u64, &mut frame).map_err(io::Error::other)?;
        for part in parts {
            frame.extend_from_slice(&part[..part.len().min(frame_bytes - frame.len())]);
        }

        self.output = frame.into();
        Ok(length)
    }

    /// Writes the current frame, and then the answer to a ping.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.output.is_empty() {
                match ready!(Pin::new(&mut self.io).poll_write(context, &self.output))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.output.advance(written),
                }
            }
            self.output = Bytes::new();

            let Some(ping) = self.reader.ping.take().filter(|_| !self.has_sent_close) else {
                return Poll::Ready(Ok(()));
            };
            self.start_frame(OpCode::Control(Control::Pong), &[IoSlice::new(&ping)])?;
        }
    }
}

impl AsyncRead for WebSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();

        loop {
            // A write error is left to the next write, because the input may still hold complete messages.
            if self.is_sending_pong || self.reader.ping.is_some() {
                self.is_sending_pong = self.as_mut().poll_flush(context).is_pending();
            }
            if buffer.filled().len() > start || self.reader.end.is_some() {
                return Poll::Ready(Ok(()));
            }

            ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
            if buffer.filled().len() == start {
                return Poll::Ready(Ok(()));
            }

            let length = self.reader.decode(&mut buffer.filled_mut()[start..]);
            buffer.set_filled(start + length);
        }
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(context))?;
        Poll::Ready(self.start_frame(OpCode::Data(Data::Binary), parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_sent_close {
            ready!(self.poll_send(context))?;

            let code = u16::from(self.reader.end.unwrap_or(CloseCode::Normal)).to_be_bytes();
            self.start_frame(OpCode::Control(Control::Close), &[IoSlice::new(&code)])?;
            self.has_sent_close = true;
        }

        ready!(self.poll_send(context))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
