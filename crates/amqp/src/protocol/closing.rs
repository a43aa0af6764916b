//! The ways in which a connection ends.
//!
//! The frames that arrived before the end are always processed first, so a complete publish is stored even if the
//! socket closes directly after it. Only [`Closing::abort`] skips this.

use super::context::Context;
use super::operations::Operations;
use crate::exception::{Exception, ReplyCode};
use crate::request::Request;
use quorate_types::CLOSE_PAUSE;
use std::time::Duration;

/// How long the server waits for the answer to its close, or for the client to close its socket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The stage in the life of a connection.
#[derive(Debug)]
pub enum State {
    /// The client logs in and opens a virtual host.
    Handshake,
    /// The connection serves its channels.
    Open,
    /// No more input is accepted. The frames that have arrived are processed, and their answers are awaited.
    Finishing(Ending),
    /// The client has sent a close. It gets its answer when the node has released the consumers and queues.
    Releasing,
    /// The server has sent a close or has answered one, and waits for the client to answer or to close the
    /// socket. Other input is discarded. If the server closed first, clients would report an error or miss the real one.
    Closing,
    /// The node must close the socket.
    Closed,
}

/// Why a connection accepts no more input.
#[derive(Debug)]
pub enum Ending {
    /// The client has sent a close.
    ClientClosed,
    /// The client has closed its socket.
    InputEnded,
    /// The server will send a close.
    Failed(Exception),
    /// Like `Failed`, but [`CLOSE_PAUSE`] comes first.
    Drained(Exception),
}

/// Ends a connection. A protocol implements the first five methods, and only the provided methods call the last three of them.
pub trait Closing {
    /// The state that both versions of AMQP have.
    fn context(&self) -> &Context;

    /// The same state, for changes.
    fn context_mut(&mut self) -> &mut Context;

    /// Sends the server's close with an exception, or with `None` the answer to the client's close.
    fn send_close(&mut self, exception: Option<&Exception>);

    /// Whether a channel waits for a call, or has input that it must still process. Publishes that wait for the end of a shortage
    /// count only if `keeps_held_publishes` is set.
    fn is_busy(&self, keeps_held_publishes: bool) -> bool;

    /// Forgets all channels.
    fn drop_channels(&mut self);

    /// Reports that no more bytes can be read from the socket.
    fn end_input(&mut self) {
        let context = self.context_mut();

        match &context.state {
            State::Open => context.report_lost("the client closed its socket without connection.close"),
            State::Finishing(Ending::Failed(exception)) => context.report(&exception.clone()),
            _ => {}
        }

        match context.state {
            State::Open | State::Finishing(_) => context.state = State::Finishing(Ending::InputEnded),
            _ => self.close_socket(),
        }
        self.continue_closing();
    }

    /// Stops accepting input, sends the outstanding confirms and replies, and sends a close after a pause.
    fn drain(&mut self, exception: Exception) {
        finish(self, Ending::Drained, exception);
    }

    /// Sends a close at once. Unanswered publishes get no confirm, so the client must publish them again.
    fn abort(&mut self, exception: Exception) {
        if matches!(self.context().state, State::Closing | State::Closed) {
            return;
        }

        self.send_close(Some(&exception));
        self.context_mut().is_forced = exception.code == ReplyCode::ConnectionForced;
        self.context_mut().report(&exception);
        wait_for_client(self);
    }

    /// Answers [`Request::Release`].
    fn released(&mut self) {
        if matches!(self.context().state, State::Releasing) {
            self.send_close(None);
            wait_for_client(self);
        }
    }

    /// Closes the connection because of an exception in one of its frames or calls.
    fn fail(&mut self, exception: Exception) {
        match self.context().state {
            // Further operations would not be answered either.
            _ if exception.code == ReplyCode::ConnectionForced => self.abort(exception),
            // A deferred frame has failed. It was sent before the client's close.
            State::Finishing(Ending::ClientClosed) => {
                self.context_mut().state = State::Finishing(Ending::Failed(exception))
            }
            _ => finish(self, Ending::Failed, exception),
        }
    }

    /// Ends the connection without sending anything more.
    fn close_socket(&mut self) {
        release(self, State::Closed);
        self.context_mut().timers.heartbeats = None;
        self.context_mut().timers.set_limit(None);
    }

    /// Takes the last step of closing if all earlier frames are processed and answered.
    fn continue_closing(&mut self) {
        let State::Finishing(ending) = &self.context().state else { return };

        // Held publishes could wait for hours. Only a client that waits for the answer to its close keeps them.
        let keeps_held_publishes = !self.context().is_blocked() || matches!(ending, Ending::ClientClosed);
        if self.is_busy(keeps_held_publishes) || !self.context_mut().operations.are_answered() {
            return;
        }

        match &self.context().state {
            State::Finishing(Ending::ClientClosed) => release(self, State::Releasing),
            State::Finishing(Ending::Failed(exception)) => self.abort(exception.clone()),
            State::Finishing(Ending::Drained(_)) => self.context_mut().timers.set_limit_once(CLOSE_PAUSE),
            _ => self.close_socket(),
        }
    }
}

/// Handles the end of the time that the current state may take.
pub(super) fn time_out(connection: &mut (impl Closing + ?Sized)) {
    match &connection.context().state {
        State::Finishing(Ending::Drained(exception)) => return connection.abort(exception.clone()),
        State::Handshake => {
            connection.context_mut().report_lost("the client did not finish the handshake in time")
        }
        _ => {}
    }

    connection.close_socket();
}

fn finish(connection: &mut (impl Closing + ?Sized), ending: fn(Exception) -> Ending, exception: Exception) {
    match connection.context().state {
        State::Handshake => connection.abort(exception),
        State::Open => connection.context_mut().state = State::Finishing(ending(exception)),
        State::Finishing(_) | State::Releasing | State::Closing | State::Closed => {}
    }

    connection.continue_closing();
}

fn wait_for_client(connection: &mut (impl Closing + ?Sized)) {
    release(connection, State::Closing);
    connection.context_mut().timers.heartbeats = None;
    connection.context_mut().timers.set_limit(Some(CLOSE_TIMEOUT));
}

/// Enters a state without channels. The first such state makes the last request.
fn release(connection: &mut (impl Closing + ?Sized), next: State) {
    let previous = std::mem::replace(&mut connection.context_mut().state, next);
    if matches!(previous, State::Releasing | State::Closing | State::Closed) {
        return;
    }

    connection.drop_channels();

    // After an abort, an operation may be missing. Later publishes must not be stored without it.
    connection.context_mut().operations = Operations::default();
    connection.context_mut().request(Request::Release);
}
