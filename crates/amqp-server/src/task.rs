//! The task of one AMQP connection: moves bytes between the socket and the protocol, and starts the protocol's requests.

use crate::AmqpServer;
use crate::event::{Event, Events};
use crate::open_connection::OpenConnection;
use crate::virtual_host::{VirtualHost, open_exception, unavailable};
use futures::StreamExt;
use futures::future::BoxFuture;
use prost::Message as _;
use quorate_amqp::{Closing, Connection, Credentials, Failure, Protocol as _, Request, Secret};
use quorate_broker::{
    AmqpMeter, Caller, Client, Handover, MessageForm, OpenOptions, Opened, Protocol, Relay, Socket,
};
use quorate_wire::peer::AmqpHandover;
use quorate_wire::sanitize_client_name;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;

/// Where a connection comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// An AMQP port of this node.
    Port,
    /// Another node, which relays it.
    Relay,
    /// The management API, whose admission belongs to the HTTP connection, or a link.
    Management,
}

/// One AMQP connection. Dropping it detaches its consumers and deletes its exclusive queues.
pub(crate) struct ConnectionTask {
    server: Arc<AmqpServer>,
    /// Anonymous until the login.
    client: Client,
    socket: Socket,
    protocol: Box<dyn quorate_amqp::Protocol>,
    events: Events,

    /// Set while a virtual host is open.
    open: Option<OpenConnection>,
    /// Set once a client has opened a virtual host on this node.
    meter: Option<AmqpMeter>,
    source: Source,
    /// The connection serves the management API, of this node or of one that relays it.
    is_for_management: bool,
    /// Set when another node has taken over from this one.
    relay: Option<Relay>,
    /// Whether the last round has found consumers that must send or release messages.
    has_delivery_work: bool,
    started_at: Instant,
}

impl ConnectionTask {
    pub(crate) fn new(server: Arc<AmqpServer>, io: quorate_wire::Connection, client: Client) -> Self {
        let mut protocol = Box::new(Connection::new(Arc::clone(&server.settings)));
        protocol.context_mut().has_certificate = io.info().certified.is_some();

        Self {
            protocol,
            socket: Socket::new(io, Arc::clone(&client.admission)),
            has_delivery_work: false,
            server,
            client,
            events: Events::new(),

            open: None,
            meter: None,
            source: Source::Port,
            is_for_management: false,
            relay: None,
            started_at: Instant::now(),
        }
    }

    /// Continues the handshake of another node, which has checked the login.
    pub(crate) fn take_over(&mut self, handover: AmqpHandover) {
        self.source = Source::Relay;
        self.is_for_management = handover.is_for_management;
        if handover.is_amqp10 {
            self.use_amqp10();
        }
        self.protocol.take_over(handover);
        self.establish();
    }

    /// Replaces a connection that has processed no input yet.
    fn use_amqp10(&mut self) {
        let mut protocol = quorate_amqp10::Connection::new(Arc::clone(&self.server.settings));
        protocol.context_mut().has_certificate = self.protocol.context().has_certificate;
        protocol.tick(self.started_at.elapsed());
        protocol.receive(&self.protocol.context_mut().take_unparsed());
        self.protocol = Box::new(protocol);

        self.client.protocol = Protocol::AMQP10;
        if self.source == Source::Port {
            self.client.admission.details().set_protocol(Protocol::AMQP10);
        }
    }

    /// Makes the login succeed as a user of the management API.
    pub(crate) fn act_for_management(&mut self) {
        self.source = Source::Management;
        self.is_for_management = true;
    }

    /// Runs the connection within the CPU share of its user.
    pub(crate) fn run_in_turns(self) -> BoxFuture<'static, ()> {
        let admission = Arc::clone(&self.client.admission);
        let running = Box::pin(self.run());

        Box::pin(async move { admission.run_in_turns(running).await })
    }

    pub(crate) async fn run(mut self) {
        while !self.protocol.context().is_closed() {
            poll_fn(|context| self.poll_round(context)).await;

            if let Some(relay) = self.relay.take() {
                return Box::pin(self.relay(relay)).await;
            }

            if let Err(refusal) = self.socket.check_stalled() {
                return self.client.log_error(&refusal);
            }

            let room = self.socket.delivery_room();
            if let Some(open) = self.open.as_mut().filter(|_| self.has_delivery_work) {
                // Boxed, because the future is large and an idle connection does not need it.
                Box::pin(open.deliver(&mut *self.protocol, room, &mut self.events)).await;

                // Counted at once, because other connections are deciding whether the node has room for their messages.
                self.socket.queue(self.protocol.context_mut().take_output());
                self.socket.count_memory(self.protocol.buffered_bytes());
            }
        }

        self.events.clear();
        self.open = None;
        self.socket.queue(self.protocol.context_mut().take_output());
        self.socket.close().await;
    }

    async fn relay(mut self, relay: Relay) {
        let early_input = self.protocol.context_mut().take_unparsed();
        relay.run(self.socket.into_connection().await, &early_input).await;
    }

    /// Polls each source of work once, so that none can starve another. Ready if the next round may find more work.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();
        if self.open.as_ref().is_some_and(OpenConnection::is_submitting) {
            self.protocol.context_mut().excuse_silence();
        }
        self.protocol.tick(now - self.started_at);

        // A closing connection must do this too, or the deadline of the check would stay in the past.
        self.protocol.check_ack_timeouts(&|queue| self.open.as_ref()?.consumer_timeout(queue.as_str()));

        let mut has_progressed = self.poll_events(context);
        if let Some(open) = &mut self.open {
            has_progressed |= open.poll_answers(&mut *self.protocol, context);
            open.check_version(&mut *self.protocol);
            open.check_routing(&mut *self.protocol);
            open.check_pressure(&mut *self.protocol);
        }
        has_progressed |= self.poll_input(context);
        has_progressed |= self.poll_requests(context);
        if let Some(open) = &mut self.open {
            open.resume_waiting_consumers(&*self.protocol);
        }
        self.list_changed_channels();
        self.report_activity();
        self.report_errors();

        self.socket.queue(self.protocol.context_mut().take_output());
        has_progressed |= self.socket.poll_write(context).is_ready();
        self.socket.count_memory(self.protocol.buffered_bytes());

        let has_room = self.socket.delivery_room() > 0;
        self.has_delivery_work = self.open.as_ref().is_some_and(|open| open.has_delivery_work(has_room));
        has_progressed |= self.poll_timer(context, now);

        if has_progressed || self.has_delivery_work || self.protocol.context().is_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn poll_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progressed = false;

        while let Poll::Ready(Some(event)) = self.events.poll_next_unpin(context) {
            self.handle(event);
            has_progressed = true;
        }
        has_progressed
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> bool {
        // A blocked connection may not read again for hours, so it would not notice that the client has left.
        if self.socket.is_broken() && self.protocol.context().is_blocked() {
            self.protocol.end_input();
        }

        let is_submitting = self.open.as_ref().is_some_and(OpenConnection::is_submitting);
        if !self.protocol.wants_input() || is_submitting || self.socket.is_output_full() {
            return false;
        }

        let protocol = &mut *self.protocol;
        let read = self.socket.poll_read(context, |input| match input {
            [] => protocol.end_input(),
            input => protocol.receive(input),
        });
        read.is_ready()
    }

    /// Starts requests in their order. While an operation waits for a quota or for room, no later request starts.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progressed = false;

        loop {
            if let Some(open) = self.open.as_mut().filter(|open| open.is_submitting()) {
                if open.poll_submit(&mut *self.protocol, context).is_pending() {
                    break;
                }
                has_progressed = true;
            }

            let has_room = !self.socket.is_output_full()
                && self.open.as_ref().is_none_or(OpenConnection::may_start_call);
            let request = if has_room { self.protocol.context_mut().next_request() } else { None };
            let Some(request) = request else { break };
            self.start(request);
            has_progressed = true;
        }
        has_progressed
    }

    fn poll_timer(&mut self, context: &mut Context<'_>, now: Instant) -> bool {
        let deadline = self.protocol.context().next_deadline().map(|deadline| self.started_at + deadline);

        self.socket.poll_timer(context, now, deadline, self.protocol.context().is_blocked()).is_ready()
    }

    fn list_changed_channels(&mut self) {
        while let Some(number) = self.protocol.context_mut().changed_channels.pop_first() {
            self.client.admission.details().set_channel(number, self.protocol.describe_channel(number));

            if let Some(meter) = &mut self.meter {
                meter.set_channel(number, self.protocol.channel_use(number));
            }
        }

        while let Some((number, traffic)) = self.protocol.context_mut().traffic.pop_first() {
            self.client.admission.details().record_traffic(number, traffic);
        }
    }

    fn report_activity(&mut self) {
        self.client.admission.details().set_blocked(self.protocol.context().held_publish_reason());

        if let Some(meter) = &self.meter
            && let Some(activity) = self.protocol.context_mut().take_activity()
        {
            meter.record(&activity);
        }
    }

    fn report_errors(&mut self) {
        for error in self.protocol.context_mut().take_errors() {
            self.learn_name();

            match error {
                Failure::RefusedPublish(refusal) => self.client.report_refused_publish(&refusal),
                Failure::RefusedRequest(refusal) => self.client.report_refusal(&refusal),
                // The management API ends each connection by dropping it.
                Failure::Disconnected(_) if self.is_for_management => {}
                Failure::Disconnected(cause) => self.client.log_error(&cause),
                Failure::Impersonation { topic, claimed } => {
                    if let Some(open) = &self.open {
                        open.vhost().refuse_impersonation(topic.as_str(), &claimed);
                    }
                }
            }
        }
    }

    fn learn_name(&mut self) {
        if let Some(name) = &self.protocol.context().client.connection_name {
            self.client.name = sanitize_client_name(name.as_bytes()).into();
        }
    }

    fn start(&mut self, request: Request) {
        match (request, &mut self.open) {
            (Request::UseAmqp10, _) => self.use_amqp10(),
            (Request::Login(credentials), _) => self.log_in(credentials),
            (Request::Open { virtual_host, connection_name }, _) => {
                self.open_virtual_host(virtual_host, connection_name.as_deref())
            }
            (Request::Release, _) => self.release(),
            (Request::UpdateSecret(secret), _) => self.update_secret(secret),
            (Request::Submit { op, fragment }, Some(open)) => open.submit(op, fragment),
            (Request::Call { channel, call }, Some(open)) => open.start_call(channel, call, &self.events),
            (Request::SetCredit { consumer, credit }, Some(open)) => open.set_credit(consumer, credit),
            (Request::SetLinkCredit { consumer, credit }, Some(open)) => {
                open.consumers.set_link_credit(consumer, credit, &*self.protocol, &self.events)
            }
            (Request::Drain { consumer, drain }, Some(open)) => {
                open.consumers.drain(consumer, drain, &self.events)
            }
            (Request::Detach(consumer), Some(open)) => open.detach(consumer),
            (request, None) => debug_assert!(false, "{request:?} needs an open virtual host"),
        }
    }

    fn log_in(&mut self, credentials: Credentials) {
        if self.source == Source::Management {
            return self.establish();
        }

        let server = Arc::clone(&self.server);
        let connection = self.socket.info().clone();

        self.events
            .push(Box::pin(async move { Event::LoggedIn(server.log_in(&credentials, &connection).await) }));
    }

    /// Only a token expires. RabbitMQ does not check the new secret of other logins either.
    fn update_secret(&mut self, secret: Secret) {
        if !self.client.caller.has_token() {
            return self.protocol.secret_updated(true);
        }

        let server = Arc::clone(&self.server);
        let connection = self.socket.info().clone();
        let credentials = Credentials::Password { user: String::new(), password: secret };
        self.events.push(Box::pin(async move {
            Event::TokenChecked(server.log_in(&credentials, &connection).await)
        }));
    }

    fn renew_token(&mut self, caller: Option<Caller>) {
        let Some(open) = &mut self.open else { return };
        self.protocol.secret_updated(caller.is_some_and(|login| self.client.caller.renew(&login)));
        open.check_access(&mut *self.protocol, &self.events);
    }

    fn open_virtual_host(&mut self, virtual_host: String, connection_name: Option<&str>) {
        if self.source != Source::Management {
            let relayed_for = (self.source == Source::Relay).then(|| self.socket.info().remote);
            let details = self.client.admission.details();

            details.client_properties.get_or_init(|| self.protocol.context().client.texts.clone());
            details.set_virtual_host(&virtual_host, connection_name, relayed_for);
        }

        self.learn_name();

        let handover = (self.source != Source::Relay).then(|| {
            let state =
                AmqpHandover { is_for_management: self.is_for_management, ..self.protocol.handover() };
            Handover { protocol: Protocol::AMQP, state: state.encode_to_vec().into() }
        });
        let options = OpenOptions {
            client_retries: false,
            is_long_lived: !self.is_for_management,
            administrators_impersonate: false,
            form: MessageForm::Stored,
        };

        let server = Arc::clone(&self.server);
        let client = self.client.clone();
        self.events.push(Box::pin(async move {
            match server.broker.open(&client, &virtual_host, options, handover).await {
                Ok(Opened::Local(vhost)) => Event::Opened(Ok(VirtualHost::new(
                    virtual_host,
                    vhost,
                    Arc::clone(&server.settings.entropy),
                ))),
                Ok(Opened::Relayed(relay)) => Event::HandedOver(relay),
                Err(refusal) => Event::Opened(Err(open_exception(&virtual_host, &client.caller, &refusal))),
            }
        }));
    }

    fn release(&mut self) {
        if self.protocol.context().is_forced() {
            self.client.admission.details().lose_consumers();
        }

        // Some errors are audited through the virtual host.
        self.report_errors();

        // An unfinished call could create an exclusive queue after the others are deleted.
        self.events.clear();

        let released = self.open.take().map(OpenConnection::release);
        self.events.push(Box::pin(async move {
            if let Some(released) = released {
                released.await;
            }
            Event::Released
        }));
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::LoggedIn(Ok(Some(caller))) => {
                self.client.caller = caller;
                self.establish();
            }
            Event::LoggedIn(Ok(None)) => self.protocol.logged_in(false),
            Event::TokenChecked(Ok(caller)) => self.renew_token(caller),
            Event::LoggedIn(Err(refusal)) | Event::TokenChecked(Err(refusal)) => {
                self.protocol.abort(unavailable(&refusal))
            }
            Event::Opened(Ok(virtual_host)) => {
                if !self.is_for_management {
                    self.meter = self.server.broker.meter_amqp_connection(self.client.protocol);
                }

                let open = self.open.insert(OpenConnection::new(virtual_host, &self.events));
                self.protocol.opened(Ok(()));
                open.check_pressure(&mut *self.protocol);
            }
            Event::Opened(Err(exception)) => self.protocol.opened(Err(exception)),
            Event::HandedOver(relay) => self.relay = Some(relay),
            Event::Released => self.protocol.released(),
            Event::Open(event) => {
                if let Some(open) = &mut self.open {
                    open.handle(event, &mut *self.protocol, &self.events);
                }
            }
        }
    }

    fn establish(&mut self) {
        if self.source != Source::Management
            && let Err(refusal) = self.socket.establish(self.client.caller.user())
        {
            return self.protocol.abort(unavailable(&refusal));
        }

        if let Some(user) = self.client.caller.user() {
            user.clone_into(&mut self.protocol.context_mut().user);
        }

        self.protocol.logged_in(true);
    }
}
