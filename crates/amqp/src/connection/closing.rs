//! The ways in which a connection ends.
//!
//! The frames that arrived before the end are always processed first, so a complete publish is stored even if the
//! socket closes directly after it. Only [`Connection::abort`] skips this.

use super::operations::Operations;
use super::{Connection, State};
use crate::codec::method::{ConnectionClose, ConnectionCloseOk};
use crate::exception::{Exception, ReplyCode};
use crate::request::Request;
use quorate_types::CLOSE_PAUSE;
use std::time::Duration;

/// How long the server waits for `connection.close-ok`, or for the client to close its socket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a connection accepts no more input.
#[derive(Debug)]
pub(super) enum Ending {
    /// The client has sent `connection.close`.
    ClientClosed,
    /// The client has closed its socket.
    InputEnded,
    /// The server will send `connection.close`.
    Failed(Exception),
    /// Like `Failed`, but [`CLOSE_PAUSE`] comes first.
    Drained(Exception),
}

impl Connection {
    /// Reports that no more bytes can be read from the socket.
    pub fn end_input(&mut self) {
        match &self.state {
            State::Open => self.context.report_lost("the client closed its socket without connection.close"),
            State::Finishing(Ending::Failed(exception)) => self.context.report(exception),
            _ => {}
        }

        match self.state {
            State::Open | State::Finishing(_) => self.state = State::Finishing(Ending::InputEnded),
            _ => self.close_socket(),
        }
        self.continue_closing();
    }

    /// Stops accepting input, sends the outstanding confirms and replies, and sends `connection.close` after a pause.
    pub fn drain(&mut self, exception: Exception) {
        self.finish(Ending::Drained, exception);
    }

    fn finish(&mut self, ending: fn(Exception) -> Ending, exception: Exception) {
        match self.state {
            State::Handshake(_) => self.abort(exception),
            State::Open => self.state = State::Finishing(ending(exception)),
            State::Finishing(_) | State::Releasing | State::Closing | State::Closed => {}
        }
        self.continue_closing();
    }

    /// Sends `connection.close` at once. Unanswered publishes get no confirm, so the client must publish them again.
    pub fn abort(&mut self, exception: Exception) {
        if matches!(self.state, State::Closing | State::Closed) {
            return;
        }

        let close = ConnectionClose {
            reply_code: exception.code as u16,
            reply_text: exception.text.as_bytes(),
            class_id: exception.method.class,
            method_id: exception.method.method,
        };
        self.is_forced = exception.code == ReplyCode::ConnectionForced;
        self.context.send(0, close);
        self.context.report(&exception);

        self.wait_for_client();
    }

    /// Whether the server has closed the connection for a reason of its own, and not for a fault of the client.
    pub fn is_forced(&self) -> bool {
        self.is_forced
    }

    /// Answers [`Request::Release`].
    pub fn released(&mut self) {
        if matches!(self.state, State::Releasing) {
            self.context.send(0, ConnectionCloseOk {});
            self.wait_for_client();
        }
    }

    /// Handles the end of the time that the current state may take.
    pub(super) fn time_out(&mut self) {
        match &self.state {
            State::Finishing(Ending::Drained(exception)) => return self.abort(exception.clone()),
            State::Handshake(_) => {
                self.context.report_lost("the client did not finish the handshake in time")
            }
            _ => {}
        }
        self.close_socket();
    }

    /// Closes the connection because of an exception in one of its frames or calls.
    pub(super) fn fail(&mut self, exception: Exception) {
        match self.state {
            // Further operations would not be answered either.
            _ if exception.code == ReplyCode::ConnectionForced => self.abort(exception),
            // A deferred frame has failed. It was sent before the client's `connection.close`.
            State::Finishing(Ending::ClientClosed) => {
                self.state = State::Finishing(Ending::Failed(exception))
            }
            _ => self.finish(Ending::Failed, exception),
        }
    }

    fn wait_for_client(&mut self) {
        self.release(State::Closing);
        self.timers.heartbeat = None;
        self.timers.set_limit(Some(CLOSE_TIMEOUT));
    }

    pub(super) fn close_socket(&mut self) {
        self.release(State::Closed);
        self.timers.heartbeat = None;
        self.timers.set_limit(None);
    }

    /// Takes the last step of closing if all earlier frames are processed and answered.
    pub(super) fn continue_closing(&mut self) {
        let State::Finishing(ending) = &self.state else { return };

        // Held publishes could wait for hours. Only a client that waits for `connection.close-ok` keeps them.
        let keeps_deferred = !self.context.is_blocked() || matches!(ending, Ending::ClientClosed);
        let mut channels = self.channels.values();
        let is_busy =
            channels.any(|channel| channel.has_call() || (keeps_deferred && channel.deferred_bytes() > 0));
        if is_busy || !self.context.operations.are_answered() {
            return;
        }

        match ending {
            Ending::ClientClosed => self.release(State::Releasing),
            Ending::InputEnded => self.close_socket(),
            Ending::Failed(exception) => self.abort(exception.clone()),
            Ending::Drained(_) => self.timers.set_limit_once(CLOSE_PAUSE),
        }
    }

    /// Enters a state without channels. The first such state makes the last request.
    fn release(&mut self, next: State) {
        let previous = std::mem::replace(&mut self.state, next);
        if matches!(previous, State::Releasing | State::Closing | State::Closed) {
            return;
        }

        self.channels.clear();
        self.deferred_bytes = 0;
        self.channel_bytes = 0;
        // After an abort, an operation may be missing. Later publishes must not be stored without it.
        self.context.operations = Operations::default();
        self.context.request(Request::Release);
    }
}
