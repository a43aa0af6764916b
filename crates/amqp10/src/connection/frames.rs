//! Splits the input into frames, and passes each to the handshake, the connection or a session.

use super::Connection;
use super::handshake::Step;
use crate::codec::{Frame, Performative};
use crate::session::Session;
use quorate_amqp::protocol::{Ending, FRAME_MAX, INITIAL_FRAME_MAX, State};
use quorate_amqp::{Closing, Exception, ReplyCode};

impl Connection {
    /// Returns the rest of the input, which must be kept.
    pub(super) fn split_frames<'a>(&mut self, mut input: &'a [u8]) -> &'a [u8] {
        loop {
            match (&self.context.state, self.step) {
                (State::Handshake, Step::SaslHeader | Step::AmqpHeader) => {
                    let Some((header, rest)) = input.split_first_chunk() else { return input };
                    self.receive_protocol_header(header);
                    input = rest;
                    continue;
                }
                (State::Handshake, step) if step.waits_for_node() => return input,
                (State::Handshake | State::Open, _) | (State::Closing, Step::Done) => {}
                _ => return &[],
            }

            let size_max = if self.step == Step::SaslInit { INITIAL_FRAME_MAX } else { FRAME_MAX as usize };
            let frame = match Frame::decode(input, size_max) {
                Ok(Some(frame)) => frame,
                Ok(None) => return input,
                Err(error) => {
                    self.fail(ReplyCode::UnexpectedFrame.because(error));
                    return &[];
                }
            };

            input = &input[frame.encoded.len()..];
            if let Err(exception) = self.receive_frame(frame) {
                self.fail(exception);
            }
        }
    }

    fn receive_frame(&mut self, frame: Frame<'_>) -> Result<(), Exception> {
        if frame.body.is_empty() {
            return Ok(());
        }
        let (performative, payload) = Performative::decode(frame.body).map_err(|_| {
            ReplyCode::FrameError
                .because("the frame is malformed, or exceeds the limits on nesting and elements")
        })?;

        match (&self.context.state, performative) {
            (State::Handshake, _) => return self.receive_handshake_frame(&performative),
            (State::Closing, Performative::Close(_)) => self.close_socket(),
            (State::Closing, _) => {}
            (_, Performative::Close(_)) => self.context.state = State::Finishing(Ending::ClientClosed),
            _ if frame.channel > self.channel_max => {
                return Err(ReplyCode::ChannelError.because(format_args!(
                    "channel number ({}) exceeds maximum channel number ({})",
                    frame.channel, self.channel_max
                )));
            }
            _ => {
                self.sessions.entry(frame.channel).or_insert_with(|| Box::new(Session::new(frame.channel)));
                self.with_session(frame.channel, |session, context| {
                    session.receive(frame, &performative, payload, context)
                });
            }
        }

        Ok(())
    }
}
