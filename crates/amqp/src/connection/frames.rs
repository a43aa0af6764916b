//! Splits the input into frames, and passes each to the handshake, the connection or a channel.

use super::channel::Channel;

use super::Connection;
use super::handshake::Step;
use crate::codec::method::ConnectionCloseOk;
use crate::codec::{Frame, FrameKind, Method, MethodError};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::{Closing, Ending, State};
use crate::request::Request;

impl Connection {
    /// Returns the rest of the input, which must be kept.
    pub(super) fn split_frames<'a>(&mut self, mut input: &'a [u8]) -> &'a [u8] {
        loop {
            match self.context.state {
                State::Handshake if self.step == Step::ProtocolHeader => {
                    let Some((header, rest)) = input.split_first_chunk() else { return input };
                    if let [b'A', b'M', b'Q', b'P', _, 1, 0, 0] = header {
                        self.context.request(Request::UseAmqp10);
                        self.step = Step::OtherVersion;
                        return input;
                    }

                    self.receive_protocol_header(header);
                    input = rest;
                    continue;
                }
                State::Handshake if self.step.waits_for_node() => return input,
                State::Handshake | State::Open | State::Closing => {}
                State::Finishing(_) | State::Releasing | State::Closed => return &[],
            }

            match Frame::decode(input, self.context.frame_max) {
                Ok(None) => return input,
                Ok(Some(frame)) => {
                    input = &input[frame.encoded_len()..];
                    if let Err(exception) = self.receive_frame(frame) {
                        self.fail(exception);
                    }
                }
                Err(error) => {
                    self.fail(ReplyCode::FrameError.because(error));
                    return &[];
                }
            }
        }
    }

    fn receive_frame(&mut self, frame: Frame<'_>) -> Result<(), Exception> {
        if matches!(self.context.state, State::Closing) {
            self.receive_while_closing(frame);
            return Ok(());
        }

        match (frame.kind, frame.channel) {
            (FrameKind::Heartbeat, 0) => Ok(()),
            (FrameKind::Method, 0) => {
                let method = decode_method(frame.payload)?;
                self.receive_connection_method(method).map_err(|exception| exception.caused_by(method.id()))
            }
            (FrameKind::Heartbeat, _) | (_, 0) => Err(unexpected_frame(frame)),
            (_, _) if self.context.is_open() => self.receive_channel_frame(frame),
            (_, _) => Err(unexpected_frame(frame)),
        }
    }

    fn receive_connection_method(&mut self, method: Method<'_>) -> Result<(), Exception> {
        match (&self.context.state, method) {
            (_, Method::ConnectionClose(_)) => {
                self.context.state = State::Finishing(Ending::ClientClosed);
                Ok(())
            }
            (State::Handshake, _) => self.receive_handshake_method(method),
            (_, Method::ConnectionUpdateSecret(method)) => self.update_secret(&method),
            _ => Err(ReplyCode::ChannelError.because("unexpected method in connection state running")),
        }
    }

    fn receive_channel_frame(&mut self, frame: Frame<'_>) -> Result<(), Exception> {
        // A new frame cannot end a channel's wait, so the first deferred frame is not decoded again.
        if let Some(channel) =
            self.channels.get_mut(&frame.channel).filter(|channel| channel.deferred_bytes() > 0)
        {
            channel.defer(frame);
            self.deferred_bytes += frame.encoded_len();
            return Ok(());
        }

        if !self.channels.contains_key(&frame.channel) {
            if self.channels.len() >= self.channel_max.into() {
                return Err(ReplyCode::NotAllowed.because(format_args!(
                    "number of channels opened ({}) has reached the negotiated channel_max ({})",
                    self.channels.len(),
                    self.channel_max
                )));
            }
            self.channels.insert(frame.channel, Box::new(Channel::new(frame.channel)));
        }

        self.with_channel(frame.channel, |channel, context| channel.receive(frame, context));
        Ok(())
    }

    /// Both sides may send `connection.close` at the same time. Each then answers the other (§2.2.9).
    fn receive_while_closing(&mut self, frame: Frame<'_>) {
        if frame.kind != FrameKind::Method || frame.channel != 0 {
            return;
        }

        match Method::decode(frame.payload) {
            Ok(Method::ConnectionClose(_)) => self.context.send(0, ConnectionCloseOk {}),
            Ok(Method::ConnectionCloseOk(_)) => self.close_socket(),
            _ => {}
        }
    }
}

pub(super) fn decode_method(payload: &[u8]) -> Result<Method<'_>, Exception> {
    Method::decode(payload).map_err(|error| match error {
        MethodError::Unknown(id) => ReplyCode::NotImplemented.because(error).caused_by(id),
        MethodError::Malformed(id) => ReplyCode::FrameError.because(error).caused_by(id),
    })
}

fn unexpected_frame(frame: Frame<'_>) -> Exception {
    ReplyCode::UnexpectedFrame
        .because(format_args!("type {}, on channel {}", frame.kind as u8, frame.channel))
}
