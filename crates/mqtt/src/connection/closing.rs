//! The ways in which a connection ends.
//!
//! The packets that arrived before the end are processed first, so a complete message is stored even if the socket closes
//! directly after it. The socket closes only after the session has recorded the end, so the client's next connection finds
//! that state on any node. Only [`Connection::abort`] skips both steps.

use super::output::code_for;
use super::requests::Requests;
use super::{Connection, Failure, State};
use crate::Request;
use crate::codec::{ConnAck, Disconnect, Packet, PacketError, Property, ReasonCode, Version};
use quorate_types::{Reason, Refusal, mqtt};

/// The server's reason for closing a connection. MQTT 5 sends it in `CONNACK` or `DISCONNECT`.
#[derive(Debug)]
pub(super) struct Farewell {
    pub(super) code: ReasonCode,
    pub(super) text: String,
}

impl Farewell {
    pub(super) fn new(code: ReasonCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }
}

impl From<PacketError> for Farewell {
    fn from(error: PacketError) -> Self {
        Self::new(error.code, error.text)
    }
}

/// The last steps of a connection that accepts no more input.
#[derive(Debug, Default)]
pub(super) struct Ending {
    disconnect: mqtt::Disconnect,
    /// `None` if the client has ended the connection.
    farewell: Option<Farewell>,
    /// A client that has sent `DISCONNECT` reads no further answer, and may connect again at once. If its `DISCONNECT` waited for
    /// the answers, the new connection could take the session over first, which would publish the will.
    skips_answers: bool,
}

impl Connection {
    /// Reports that no more bytes can be read from the socket.
    pub fn end_input(&mut self) {
        match self.state {
            State::Connecting(_) => self.end_input_while_connecting(),
            _ => self.finish(Ending::default()),
        }
    }

    /// Stops accepting input, sends the outstanding answers, and then closes the connection with this code and text.
    pub fn drain(&mut self, code: ReasonCode, text: &str) {
        self.finish(Ending { farewell: Some(Farewell::new(code, text)), ..Ending::default() });
    }

    /// Closes the connection at once. Unanswered messages get no acknowledgement, so the client sends them again.
    pub fn abort(&mut self, refusal: Refusal) {
        match &mut self.state {
            State::Finishing(Ending { farewell, .. }) | State::Disconnecting(farewell) => {
                let farewell = farewell.take();
                self.close(farewell);
            }
            State::AwaitingConnect | State::Connecting(_) => {
                self.close(Some(Farewell::new(code_for(&refusal, ConnAck::allows), refusal.message.clone())));
                self.failures.push(Failure::RefusedRequest(refusal));
            }
            State::Closed => {}
            State::Open => {
                self.close(Some(Farewell::new(
                    code_for(&refusal, Disconnect::allows),
                    refusal.message.clone(),
                )));
                self.failures.push(Failure::Disconnected(refusal));
            }
        }
    }

    /// Answers [`Request::Disconnect`].
    pub fn disconnected(&mut self) {
        if let State::Disconnecting(farewell) = &mut self.state {
            let farewell = farewell.take();
            self.close(farewell);
        }
    }

    pub(super) fn accept_disconnect(&mut self, packet: &Disconnect) -> Result<(), Farewell> {
        let expiry_secs = packet.properties.iter().find_map(|property| match property {
            Property::SessionExpiry(seconds) => Some(seconds.min(self.settings.session_expiry_secs_max)),
            _ => None,
        });
        if !self.has_lasting_session && expiry_secs.is_some_and(|seconds| seconds > 0) {
            let text = "DISCONNECT cannot extend a session whose expiry is 0";
            return Err(Farewell::new(ReasonCode::PROTOCOL_ERROR, text));
        }

        let disconnect = mqtt::Disconnect { discards_will: packet.code == ReasonCode::SUCCESS, expiry_secs };
        self.finish(Ending { disconnect, farewell: None, skips_answers: true });
        Ok(())
    }

    /// Closes the connection because the client has broken a rule.
    pub(super) fn fail(&mut self, code: ReasonCode, text: impl Into<String>) {
        let farewell = Farewell::new(code, text);
        let reason = if code == ReasonCode::KEEP_ALIVE_TIMEOUT {
            Reason::Unavailable
        } else {
            Reason::InvalidArgument
        };

        self.failures.push(Failure::Disconnected(Refusal::new(reason, farewell.text.clone())));
        self.finish(Ending { farewell: Some(farewell), ..Ending::default() });
    }

    fn finish(&mut self, ending: Ending) {
        match self.state {
            State::AwaitingConnect | State::Connecting(_) => self.close(ending.farewell),
            State::Open => self.state = State::Finishing(ending),
            State::Finishing(_) | State::Disconnecting(_) | State::Closed => {}
        }
    }

    /// Makes the last request. Call it only if no other request can start. Held messages are dropped, because they could wait
    /// for hours.
    pub(super) fn start_disconnect(&mut self) -> Option<Request> {
        let State::Finishing(ending) = &mut self.state else { return None };
        if !ending.skips_answers && !self.requests.are_answered() {
            return None;
        }

        let Ending { disconnect, farewell, .. } = std::mem::take(ending);
        self.requests = Requests::default();
        self.state = State::Disconnecting(farewell);
        Some(Request::Disconnect(disconnect))
    }

    pub(super) fn close(&mut self, farewell: Option<Farewell>) {
        let previous = std::mem::replace(&mut self.state, State::Closed);
        self.requests = Requests::default();
        self.unanswered.clear();

        let Some(farewell) = farewell else { return };
        if matches!(previous, State::AwaitingConnect | State::Connecting(_)) {
            self.send_refusal_of_connect(&farewell);
        } else if self.output.version() == Version::V5 {
            // The error in a second CONNECT can have a code that only CONNACK may carry.
            let code =
                if Disconnect::allows(farewell.code) { farewell.code } else { ReasonCode::PROTOCOL_ERROR };
            let properties = self.output.reason_string(&farewell.text);
            self.output.send(&Packet::Disconnect(Disconnect { code, properties }));
        }
    }
}
