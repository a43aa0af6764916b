//! Reads the server's frames, and turns them into events.

use super::{Client, ClientError, Delivery, Event, FRAME_BYTES_MAX, LinkHandle, Verdict};
use crate::codec::{Attach, Close, Detach, Disposition, Flow, Frame, Outcome, Performative, Transfer, Value};
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Waits for one frame, and applies it. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<(), ClientError> {
        let body = self.next_frame().await?;
        let (performative, payload) = Performative::decode(&body)?;

        match performative {
            Performative::Transfer(transfer) => self.receive_transfer(&transfer, body.slice_ref(payload))?,
            Performative::Disposition(disposition) => self.receive_disposition(&disposition),
            Performative::Flow(flow) => self.receive_flow(&flow),
            Performative::Attach(attach) => self.receive_attach(&attach)?,
            Performative::Detach(detach) => self.receive_detach(&detach),
            Performative::Open(_) => {}
            Performative::Begin(begin) => {
                self.next_incoming_id = begin.next_outgoing_id;
                self.window = begin.incoming_window;
            }
            Performative::End(end) => return Err(ClientError::SessionEnded(end.error.into())),
            Performative::Close(close) => {
                // The client answers only if the server has closed first.
                if self.is_open {
                    self.send_frame(Close::default());
                    self.transport.write_without_waiting().await;
                }
                return Err(ClientError::ConnectionClosed(close.error.into()));
            }
            _ => return Err(ClientError::Protocol),
        }
        Ok(())
    }

    /// Returns the body of the next frame that is not a heartbeat. Cancel safe.
    pub(super) async fn next_frame(&mut self) -> Result<Bytes, ClientError> {
        loop {
            let Some(frame) = Frame::decode(&self.transport.input, FRAME_BYTES_MAX as usize)? else {
                self.transport.read().await?;
                continue;
            };

            let body_bytes = frame.body.len();
            self.transport.input.advance(frame.encoded.len() - body_bytes);

            let body = self.transport.input.split_to(body_bytes).freeze();
            self.frames_received += 1;
            if !body.is_empty() {
                return Ok(body);
            }
        }
    }

    fn receive_transfer(&mut self, transfer: &Transfer<'_>, payload: Bytes) -> Result<(), ClientError> {
        let handle = LinkHandle(transfer.handle);
        let link = self.links.get_mut(&handle).ok_or(ClientError::Protocol)?;
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);

        let (id, encoded) = match link.incomplete.take() {
            Some((id, mut message)) => {
                message.extend_from_slice(&payload);
                (id, message.freeze())
            }
            None => (transfer.delivery_id.ok_or(ClientError::Protocol)?, payload),
        };

        if transfer.more {
            link.incomplete = Some((id, BytesMut::from(encoded)));
        } else {
            link.delivery_count = link.delivery_count.wrapping_add(1);
            self.events.push_back(Event::Delivery(Delivery { link: handle, id, encoded }));
        }
        Ok(())
    }

    fn receive_disposition(&mut self, &Disposition { first, last, state, .. }: &Disposition<'_>) {
        let verdict = match state {
            Some(Outcome::Accepted) => Verdict::Accepted,
            Some(Outcome::Rejected(error)) => Verdict::Rejected(error.into()),
            _ => Verdict::Released,
        };

        let settled = (first..=last.unwrap_or(first)).filter_map(|id| self.unsettled.remove(&id));
        self.events.extend(settled.map(|number| Event::Outcome { number, verdict: verdict.clone() }));
    }

    /// The transfers that the server had not seen use up its window and its credit.
    fn receive_flow(&mut self, flow: &Flow<'_>) {
        let frames_in_flight = self.next_transfer_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.window = flow.incoming_window.saturating_sub(frames_in_flight);

        if let Some(handle) = flow.handle.map(LinkHandle)
            && let Some(link) = self.links.get_mut(&handle)
        {
            let delivery_count = flow.delivery_count.unwrap_or(0);

            if !link.is_receiver {
                let in_flight = link.delivery_count.wrapping_sub(delivery_count);
                link.credit = flow.link_credit.unwrap_or(0).saturating_sub(in_flight);
            } else if flow.drain {
                link.delivery_count = delivery_count;
                self.events.push_back(Event::Drained(handle));
            }
        }

        for handle in Vec::from_iter(self.links.keys().copied()) {
            self.send_waiting(handle);
        }
    }

    /// An answer without the server's terminus is a refusal, and a detach follows it (§2.6.3).
    fn receive_attach(&mut self, attach: &Attach<'_>) -> Result<(), ClientError> {
        let link = self.links.get_mut(&LinkHandle(attach.handle)).ok_or(ClientError::Protocol)?;

        if link.is_receiver {
            link.is_attached = attach.source != Value::Null;
            link.delivery_count = attach.initial_delivery_count.unwrap_or(0);
        } else {
            link.is_attached = attach.target != Value::Null;
        }
        Ok(())
    }

    fn receive_detach(&mut self, &Detach { handle, closed, error }: &Detach<'_>) {
        let link = self.links.remove(&LinkHandle(handle));

        if link.is_some_and(|link| !link.is_detaching) {
            self.send_frame(Detach { handle, closed, error: None });
            self.events.push_back(Event::Detached(LinkHandle(handle), error.into()));
        }
    }
}
