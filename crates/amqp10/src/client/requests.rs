//! The requests that wait for the server's answer. They are not cancel safe. Events that arrive during a request are kept.

use super::{
    Body, Client, ClientError, Delivery, Event, FRAME_BYTES_MAX, Link, LinkHandle, Message, OPEN_WINDOW,
};
use crate::codec::{
    AMQP_HEADER, Attach, Begin, Builder, Close, Detach, Field, Header, Open, Performative, Properties,
    SASL_HEADER, SaslInit, Source, Target, Value, settle_mode,
};
use bytes::BytesMut;
use quorate_wire::BufferedSocket;
use std::collections::{BTreeMap, VecDeque};
use tokio::io::{AsyncRead, AsyncWrite};

const MANAGEMENT_ADDRESS: &str = "/management";

/// The identity of a client.
#[derive(Clone, Copy, Debug)]
pub struct ConnectOptions<'a> {
    /// The user, or `None` for the mechanism ANONYMOUS.
    pub user: Option<&'a str>,
    /// The user's password.
    pub password: &'a str,
    /// The virtual host.
    pub virtual_host: &'a str,
    /// The name of the connection.
    pub container_id: &'a str,
    /// Asks the server for heartbeats, so that it is never silent for this long.
    pub idle_timeout_ms: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ManagementLinks {
    requests: LinkHandle,
    responses: LinkHandle,
}

impl Default for ConnectOptions<'_> {
    fn default() -> Self {
        Self { user: None, password: "", virtual_host: "/", container_id: "quorate", idle_timeout_ms: None }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Logs in, opens the connection and begins the session.
    ///
    /// # Errors
    /// The server has refused the login or the virtual host, or the socket failed.
    pub async fn connect(socket: S, options: ConnectOptions<'_>) -> Result<Self, ClientError> {
        let mut client = Self {
            transport: BufferedSocket::new(socket),
            is_open: true,
            frames_received: 0,
            events: VecDeque::new(),
            links: BTreeMap::new(),
            next_handle: 0,
            management: None,
            next_incoming_id: 0,
            next_transfer_id: 0,
            next_delivery_id: 0,
            window: 0,
            next_number: 0,
            unsettled: BTreeMap::new(),
        };
        client.log_in(options).await?;

        client.exchange_headers(AMQP_HEADER).await?;
        client.send_frame(Open {
            container_id: options.container_id,
            hostname: Some(&format!("vhost:{}", options.virtual_host)),
            max_frame_size: Some(FRAME_BYTES_MAX),
            idle_time_out: options.idle_timeout_ms,
            ..Open::default()
        });
        client.receive().await?;

        client.send_frame(Begin {
            incoming_window: OPEN_WINDOW,
            outgoing_window: OPEN_WINDOW,
            ..Begin::default()
        });
        client.receive().await?;
        Ok(client)
    }

    /// Attaches a link for [`Self::send`]. Without an address, each message needs the property `to`.
    ///
    /// # Errors
    /// The server has refused the link, or the session has ended.
    pub async fn attach_sender(&mut self, address: Option<&str>) -> Result<LinkHandle, ClientError> {
        let target = Target { address, ..Target::default() };

        self.attach(Attach::default(), Source::default(), target).await
    }

    /// Attaches a consumer without credit. The server does not wait for the outcomes of a *pre-settled* one.
    ///
    /// # Errors
    /// The server has refused the link, or the session has ended.
    pub async fn attach_receiver(
        &mut self,
        address: &str,
        is_presettled: bool,
    ) -> Result<LinkHandle, ClientError> {
        self.attach_source(Source { address: Some(address), ..Source::default() }, is_presettled).await
    }

    /// Like [`Self::attach_receiver`], for a source that is dynamic or has filters.
    ///
    /// # Errors
    /// The server has refused the link, or the session has ended.
    pub async fn attach_source(
        &mut self,
        source: Source<'_>,
        is_presettled: bool,
    ) -> Result<LinkHandle, ClientError> {
        let snd_settle_mode = is_presettled.then_some(settle_mode::SETTLED);
        let attach = Attach { is_receiver: true, snd_settle_mode, ..Attach::default() };

        self.attach(attach, source, Target::default()).await
    }

    /// Closes a link. Its unsettled deliveries return to their queue.
    ///
    /// # Errors
    /// The session has ended.
    pub async fn detach(&mut self, link: LinkHandle) -> Result<(), ClientError> {
        if let Some(state) = self.links.get_mut(&link) {
            state.is_detaching = true;
            state.waiting.clear();
            self.send_frame(Detach { handle: link.0, closed: true, error: None });
        }

        while self.links.contains_key(&link) {
            self.receive().await?;
        }
        Ok(())
    }

    /// Sends a request such as `PUT /queues/orders` over the management link, and returns the response.
    ///
    /// # Errors
    /// The response has an error status, or the session has ended.
    pub async fn manage(
        &mut self,
        method: &str,
        path: &str,
        body: Value<'_>,
    ) -> Result<Delivery, ClientError> {
        let links = self.management_links().await?;
        let properties = Properties {
            message_id: Value::Ulong(self.next_number),
            subject: Value::string(method),
            to: Value::string(path),
            reply_to: Value::string("$me"),
            ..Properties::default()
        };
        let request =
            Message { header: Header::default(), properties, body: Body::Value(body), ..Message::new(&[]) };

        self.flow(links.responses, 1);
        self.send(links.requests, request.encode());

        let response = self.next_delivery_of(links.responses).await?;
        check_status(&response.message()?)?;
        Ok(response)
    }

    /// Closes the connection, and waits until the server has done so too.
    ///
    /// # Errors
    /// The session had failed, or the socket failed.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.is_open = false;
        self.send_frame(Close::default());

        loop {
            match self.receive().await {
                Err(ClientError::ConnectionClosed(refusal)) if refusal.condition.is_empty() => return Ok(()),
                result => result?,
            }
        }
    }

    async fn log_in(&mut self, options: ConnectOptions<'_>) -> Result<(), ClientError> {
        self.exchange_headers(SASL_HEADER).await?;
        let _mechanisms = self.next_frame().await?;

        let response = options.user.map(|user| format!("\0{user}\0{}", options.password));
        self.send_frame(SaslInit {
            mechanism: Value::symbol(if response.is_some() { "PLAIN" } else { "ANONYMOUS" }),
            initial_response: Value::Binary(response.unwrap_or_default().as_bytes()),
        });

        match Performative::decode(&self.next_frame().await?)?.0 {
            Performative::SaslOutcome(outcome) if outcome.code == 0 => Ok(()),
            Performative::SaslOutcome(outcome) => Err(ClientError::LoginRefused(outcome.code)),
            _ => Err(ClientError::Protocol),
        }
    }

    async fn exchange_headers(&mut self, header: &[u8; 8]) -> Result<(), ClientError> {
        self.transport.output.inline().extend_from_slice(header);
        while self.transport.input.len() < header.len() {
            self.transport.read().await?;
        }

        let answer = self.transport.input.split_to(header.len());
        if answer[..] == header[..] { Ok(()) } else { Err(ClientError::Protocol) }
    }

    /// Completes `attach` with a handle, the termini and, unless it has one, a name.
    async fn attach(
        &mut self,
        attach: Attach<'_>,
        source: Source<'_>,
        target: Target<'_>,
    ) -> Result<LinkHandle, ClientError> {
        let handle = LinkHandle(self.next_handle);
        self.next_handle += 1;

        let name = if attach.name.is_empty() { &format!("link-{}", handle.0) } else { attach.name };
        let mode = attach.snd_settle_mode.unwrap_or(settle_mode::UNSETTLED);
        let is_receiver = attach.is_receiver;
        self.links.insert(
            handle,
            Link { is_receiver, is_presettled: mode == settle_mode::SETTLED, ..Link::default() },
        );
        self.send_frame(Attach {
            name,
            handle: handle.0,
            snd_settle_mode: Some(mode),
            rcv_settle_mode: Some(settle_mode::FIRST),
            source: source.to_value(&mut BytesMut::new()),
            target: target.to_value(&mut BytesMut::new()),
            initial_delivery_count: (!is_receiver).then_some(0),
            ..attach
        });

        while let Some(link) = self.links.get(&handle) {
            if link.is_attached {
                return Ok(handle);
            }
            self.receive().await?;
        }

        // The last frame has removed the link.
        match self.events.pop_back() {
            Some(Event::Detached(_, refusal)) => Err(ClientError::LinkRefused(refusal)),
            _ => Err(ClientError::Protocol),
        }
    }

    /// Attaches the links when they are first needed.
    async fn management_links(&mut self) -> Result<ManagementLinks, ClientError> {
        if let Some(links) = self.management {
            return Ok(links);
        }

        let source = Source { address: Some(MANAGEMENT_ADDRESS), ..Source::default() };
        let target = Target { address: Some(MANAGEMENT_ADDRESS), ..Target::default() };
        let mut properties = Builder::default();
        let attach = Attach {
            name: "management",
            snd_settle_mode: Some(settle_mode::SETTLED),
            properties: properties.insert(Value::symbol("paired"), true).map(),
            ..Attach::default()
        };

        let requests = self.attach(attach, source, target).await?;
        let responses = self.attach(Attach { is_receiver: true, ..attach }, source, target).await?;
        Ok(*self.management.insert(ManagementLinks { requests, responses }))
    }

    async fn next_delivery_of(&mut self, link: LinkHandle) -> Result<Delivery, ClientError> {
        loop {
            self.receive().await?;

            let is_wanted =
                |event: &mut Event| matches!(event, Event::Delivery(delivery) if delivery.link == link);
            if let Some(Event::Delivery(delivery)) = self.events.pop_back_if(is_wanted) {
                return Ok(delivery);
            }
        }
    }
}

fn check_status(response: &Message<'_>) -> Result<(), ClientError> {
    let status = response.properties.subject.as_str().and_then(|status| status.parse().ok());

    match (status.ok_or(ClientError::Protocol)?, response.body) {
        (200..300, _) => Ok(()),
        (status, Body::Value(text)) => {
            Err(ClientError::RequestRefused { status, text: text.as_str().unwrap_or_default().to_owned() })
        }
        (_, Body::Data(_)) => Err(ClientError::Protocol),
    }
}
