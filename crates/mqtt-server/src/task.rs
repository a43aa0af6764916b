//! The task of one MQTT connection: moves bytes between the socket and the protocol, and starts the protocol's requests.

use crate::MqttServer;
use crate::calls::{self, Call, Done};
use crate::notices::{self, Notice, Notices};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use quorate_broker::{Caller, Client, MqttSession, Opened, Relay, Socket, VhostClient};
use quorate_mqtt::codec::ReasonCode;
use quorate_mqtt::{Connection, Failure, Request};
use quorate_types::Refusal;
use quorate_types::mqtt::{ClientId, Event};
use quorate_wire::{ConnectionInfo, sanitize_client_name};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

/// Where a connection comes from.
pub(crate) enum Source {
    /// An MQTT port of this node. The login may use this address and certificate.
    Port(ConnectionInfo),
    /// Another node, which has checked the login.
    Relay,
}

/// One MQTT connection. Dropping it ends the connection as if the network had failed, which publishes the will.
pub(crate) struct ConnectionTask {
    server: Arc<MqttServer>,
    /// Anonymous until the login.
    client: Client,
    source: Source,
    socket: Socket,
    protocol: Connection,
    started_at: Instant,

    /// Set once the virtual host is open on this node.
    vhost: Option<Arc<VhostClient>>,
    /// Set once another node has taken over from this one.
    relay: Option<Relay>,
    /// Set while the client has a session that no call is using.
    session: Option<Box<MqttSession>>,
    call: Option<Call>,
    notices: Notices,
    has_access_changed: bool,
    /// Whether the client's next connection waits until this one has read all its input.
    is_flush_requested: bool,
}

impl ConnectionTask {
    /// Runs the connection within the CPU share of its user.
    pub(crate) fn start(
        server: Arc<MqttServer>,
        io: quorate_wire::Connection,
        client: Client,
        source: Source,
    ) -> BoxFuture<'static, ()> {
        let admission = Arc::clone(&client.admission);
        let task = Box::new(Self {
            protocol: Connection::new(Arc::clone(&server.settings)),
            socket: Socket::new(io, Arc::clone(&admission)),
            started_at: Instant::now(),
            server,
            client,
            source,
            vhost: None,
            relay: None,
            session: None,
            call: None,
            notices: Notices::new(),
            has_access_changed: false,
            is_flush_requested: false,
        });

        Box::pin(async move { admission.run_in_turns(task.run()).await })
    }

    async fn run(mut self: Box<Self>) {
        let mut result = Ok(());

        while result.is_ok() && !self.protocol.is_closed() {
            poll_fn(|context| self.poll_round(context)).await;

            if let Some(relay) = self.relay.take() {
                let input = self.protocol.hand_over();
                let socket = self.socket;
                return Box::pin(async move { relay.run(socket.into_connection().await, &input).await })
                    .await;
            }
            result = self.socket.check_stalled();
        }

        self.call = None;
        self.session = None;
        self.notices.clear();
        if let Some(vhost) = self.vhost.take() {
            vhost.leave();
        }

        match result {
            Ok(()) => Box::pin(self.socket.close()).await,
            Err(refusal) => self.client.log_error(&refusal),
        }
    }

    /// Polls each source of work once, so that none can starve another. Ready if the next round may find more work.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let now = Instant::now();

        // The calls come both before and after the input. Otherwise one read of messages after another would starve the input.
        let mut has_progressed = self.poll_notices(context);
        has_progressed |= self.poll_calls(context);
        has_progressed |= self.poll_input(context, now);
        has_progressed |= self.poll_calls(context);
        has_progressed |= self.poll_session(context);
        has_progressed |= self.poll_flush_request();
        self.report_failures();

        self.socket.queue(self.protocol.take_output());
        has_progressed |= self.socket.poll_write(context).is_ready();
        self.socket.count_memory(self.protocol.buffered_bytes());

        let deadline =
            self.protocol.next_deadline().filter(|_| self.may_read()).map(|at| self.started_at + at);
        has_progressed |=
            self.socket.poll_timer(context, now, deadline, self.protocol.is_blocked()).is_ready();

        if has_progressed || self.protocol.is_closed() || self.start_flush_confirmation() {
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// A request counts as progress, because input can have arrived since this round read the socket.
    fn poll_flush_request(&mut self) -> bool {
        let is_new = self.session.as_ref().is_some_and(|session| session.take_flush_request());
        self.is_flush_requested |= is_new;
        is_new
    }

    /// Answers the client's next connection if the socket has no input left. Call it after a round without progress.
    fn start_flush_confirmation(&mut self) -> bool {
        // Without budget, Tokio reports no input even if the socket has some.
        let has_read_all = self.may_read() && has_budget_remaining();
        let Some(session) = self.session.take_if(|_| has_read_all && self.is_flush_requested) else {
            return false;
        };

        self.is_flush_requested = false;
        self.call = Some(calls::confirm_flush(session));
        true
    }

    fn poll_notices(&mut self, context: &mut Context<'_>) -> bool {
        let Poll::Ready(Some(notice)) = self.notices.poll_next_unpin(context) else { return false };

        match notice {
            Notice::AccessChanged => self.has_access_changed = true,
            Notice::Draining => {
                self.protocol.drain(ReasonCode::SERVER_SHUTTING_DOWN, "the node is stopping or being drained")
            }
            Notice::CloseRequested(reason) => self.protocol.drain(ReasonCode::ADMINISTRATIVE_ACTION, &reason),
            Notice::Lost(refusal) => self.protocol.abort(refusal),
        }
        true
    }

    /// The socket is not read during a call, so that a quota or a full forwarder slows the client down.
    fn may_read(&self) -> bool {
        self.protocol.wants_input() && self.call.is_none() && !self.socket.is_output_full()
    }

    fn poll_input(&mut self, context: &mut Context<'_>, now: Instant) -> bool {
        if !self.may_read() {
            // A blocked connection may not read again for hours, so it would not notice that the client has left.
            if self.socket.is_broken() && self.protocol.is_blocked() {
                self.protocol.end_input();
            }
            return false;
        }

        let read = self.read(context);

        self.protocol.check_silence(now - self.started_at);
        if read.is_ready() {
            self.socket.record_progress();
        }
        read.is_ready()
    }

    /// Starts calls in their order, until one has to wait.
    fn poll_calls(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_progressed = false;

        while !self.protocol.is_closed() && self.relay.is_none() {
            let Some(mut call) = self.call.take().or_else(|| self.next_call()) else { break };
            let Poll::Ready(result) = call.poll_unpin(context) else {
                self.call = Some(call);
                break;
            };

            if matches!(result, Ok(Done::Opened(Opened::Local(_)))) {
                self.check_client_still_waits(context);
            }
            if let Err(refusal) = result.and_then(|done| self.finish_call(done)) {
                self.protocol.abort(refusal);
            }
            has_progressed = true;
        }
        has_progressed
    }

    /// Looks for the end of the input before the session is opened. After a stall, the node finds connections whose clients have
    /// left long ago.
    fn check_client_still_waits(&mut self, context: &mut Context<'_>) {
        // The first read can return the packets that precede the end.
        let _ = self.read(context);
        let _ = self.read(context);
    }

    fn read(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let protocol = &mut self.protocol;

        self.socket.poll_read(context, |input| match input {
            [] => protocol.end_input(),
            input => protocol.receive(input),
        })
    }

    fn next_call(&mut self) -> Option<Call> {
        if let Some(vhost) = self.vhost.as_ref().filter(|_| self.has_access_changed && self.session.is_some())
        {
            // The wait begins before the check, so that no change falls between the two.
            self.notices.push(notices::access_change(vhost));
            self.has_access_changed = false;
            return self.session.take().map(calls::check_access);
        }

        let messages_max = self.check_shortage();
        match (self.protocol.next_request(messages_max)?, &self.source) {
            (Request::Login(login), Source::Port(connection)) => {
                Some(calls::log_in(Arc::clone(&self.server), login, connection.clone()))
            }
            (Request::Login(login), Source::Relay) => {
                Some(calls::adopt_login(Arc::clone(&self.server), login, self.client.caller.clone()))
            }
            (Request::Connect(connect), _) => Some(calls::connect(self.vhost.as_ref()?, *connect)),
            (request, _) => self.session.take().map(|session| calls::perform(session, request)),
        }
    }

    /// Holds the waiting messages while the virtual host accepts none. Returns the most messages for one operation.
    fn check_shortage(&mut self) -> usize {
        let Some(vhost) = self.vhost.as_ref().filter(|_| self.protocol.has_waiting_publishes()) else {
            return 1;
        };
        let shortage = vhost.device_shortage();

        self.client.admission.details().set_blocked(shortage.as_ref().map(|refusal| refusal.reason));

        if shortage.is_some() != self.protocol.is_blocked() {
            self.protocol.set_blocked(shortage.is_some());

            if let Some(refusal) = shortage {
                self.client.report_refused_publish(&refusal);
            }
        }
        vhost.batch_messages_max() as usize
    }

    fn finish_call(&mut self, done: Done) -> Result<(), Refusal> {
        match done {
            Done::LoggedIn { caller, virtual_host, client_id } => {
                self.establish(&caller, virtual_host, &client_id)?
            }
            Done::Opened(Opened::Relayed(relay)) => self.relay = Some(relay),
            Done::Opened(Opened::Local(vhost)) => {
                self.notices = notices::watch(&vhost);
                self.vhost = Some(vhost);
                self.protocol.logged_in();
            }
            Done::Connected(session) => {
                self.protocol.connected(session.is_resumed());
                self.session = Some(session);
            }
            Done::Queued(session) => self.session = Some(session),
            Done::Read(session, deliveries) => {
                self.protocol.deliver(&deliveries);
                self.session = Some(session);

                // Counted at once, because other connections are deciding whether the node has room for their messages.
                self.socket.queue(self.protocol.take_output());
                self.socket.count_memory(self.protocol.buffered_bytes());
            }
            Done::Disconnected => self.protocol.disconnected(),
        }
        Ok(())
    }

    /// Records who the client is, and begins to open its virtual host.
    fn establish(
        &mut self,
        caller: &Caller,
        virtual_host: String,
        client_id: &ClientId,
    ) -> Result<(), Refusal> {
        self.client.caller = caller.with_client_id(client_id.as_str());
        self.client.name = sanitize_client_name(client_id.as_str().as_bytes()).into();
        self.socket.establish(caller.user())?;

        let is_relayed = matches!(self.source, Source::Relay);
        let relayed_for = is_relayed.then_some(self.client.remote);
        self.client.admission.details().set_virtual_host(
            &virtual_host,
            Some(client_id.as_str()),
            relayed_for,
        );

        self.call =
            Some(calls::open(Arc::clone(&self.server), self.client.clone(), virtual_host, is_relayed));
        Ok(())
    }

    /// Passes on the answers that have arrived, and begins to read the messages for the client.
    fn poll_session(&mut self, context: &mut Context<'_>) -> bool {
        let room = if self.protocol.is_open() { self.socket.delivery_room() } else { 0 };
        let mut has_progressed = false;

        while let Some(session) = self.session.as_mut().filter(|_| !self.protocol.is_closed())
            && let Poll::Ready(event) = session.poll_event(context, room > 0)
        {
            match event {
                Ok(Event::Published(results)) => self.protocol.published(results),
                Ok(Event::Subscribed(results)) => {
                    self.protocol.set_uptime(self.server.broker.uptime());
                    self.protocol.subscribed(results);
                }
                Ok(Event::Unsubscribed(results)) => self.protocol.unsubscribed(results),
                Ok(Event::Acknowledged(replies)) => self.protocol.acknowledged(&replies),
                Ok(Event::Deliverable) => {
                    let limit = self.protocol.packet_limit();
                    self.call = self.session.take().map(|session| calls::read(session, room, limit));
                }
                Err(refusal) => self.protocol.abort(refusal),
            }
            has_progressed = true;
        }
        has_progressed
    }

    fn report_failures(&mut self) {
        for failure in self.protocol.take_failures() {
            match failure {
                Failure::RefusedPublish(refusal) => self.client.report_refused_publish(&refusal),
                Failure::RefusedRequest(refusal) => self.client.report_refusal(&refusal),
                Failure::Disconnected(cause) => self.client.log_error(&cause),
            }
        }
    }
}
