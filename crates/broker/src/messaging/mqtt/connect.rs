//! Begins and ends the connection of an MQTT session.

use super::in_flight::InFlight;
use super::session::{Answered, MqttSession, Source};
use super::stored;
use quorate_auth::Dialect;

use crate::data::gateway::unexpected_answer;
use crate::messaging::VhostClient;
use futures::future::{BoxFuture, ready};
use quorate_machine::{Answer, Machine, MqttConnect, MqttOp, MqttUser, MqttWill, session_packet_id};
use quorate_types::mqtt::{AckReply, ClientId, Connect, Disconnect, Event, Will};
use quorate_types::{ConsumerId, Reason, Refusal, simulation};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout_at};

/// A connection has more leases than its client may hold, so that the next message need not wait for the commit of an ack.
const CREDIT_MIN: u32 = 100;
const CREDIT_MAX: u32 = 2_100;

/// The longest wait for a client's former connection. It is reached only if that connection keeps receiving or waits for a quota,
/// or if its node has just failed.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

/// A used up quota only delays a client that resumes its session with such a will.
const SMALL_WILL_BYTES: usize = 1 << 10;
const SMALL_WILL_WAIT: Duration = Duration::from_secs(2);

impl VhostClient {
    /// Opens an MQTT session, and ends any other connection that it has. Returns when a majority has the session on disk, and
    /// the earlier wills of the client are published or wait for a shortage. The other connection can first submit the packets
    /// that it has received.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for the session of another user or for a forbidden will; `LIMIT_REACHED`; `QUOTA_EXCEEDED`;
    /// `OVERLOADED` if too many clients are connecting; a retryable refusal if the outcome is unknown.
    pub fn connect_mqtt(
        self: &Arc<Self>,
        connect: Connect,
    ) -> BoxFuture<'static, Result<MqttSession, Refusal>> {
        let vhost = Arc::clone(self);

        // The steps are boxed, so that thousands of connections that wait for their turn take little memory.
        Box::pin(async move {
            let request = Box::pin(vhost.admit_connection(&connect)).await?;
            Box::pin(vhost.flush_former_connection(&connect.client_id)).await?;

            let _turn = vhost.wait_for_setup_turn().await?;
            Box::pin(Arc::clone(&vhost).open_mqtt_session(&connect, request)).await
        })
    }

    /// Checks the permissions, and charges the will to the rate quotas. The result has neither a consumer nor a credit yet.
    async fn admit_connection(&self, connect: &Connect) -> Result<MqttConnect, Refusal> {
        let request = MqttConnect {
            consumer: ConsumerId::default(),
            client_id: connect.client_id.clone(),
            user: self.client.caller.mqtt_user(),
            replaces: self.replaceable_owner(&connect.client_id).await?,
            limits_due_wills: self.parts.pressure.check(self.group).is_err(),
            clean_start: connect.clean_start,
            expiry_secs: connect.expiry_secs,
            absence_max: self.limits().mqtt_absence_max,
            will: connect.will.as_ref().map(|will| stored_will(will, &connect.client_id)).transpose()?,
            credit: 0,
        };
        self.authorize("connect", |rules| rules.operation(&MqttOp::Connect(request.clone()).into()))?;

        // Without a permission for sessions, a client may only discard its own, or one that it may replace.
        if let Some(session) = self.read(|state| state.mqtt_session(&connect.client_id))? {
            let has_state = session.subscriptions > 0 || session.expiry != Some(Duration::ZERO);
            let is_own = session.user.as_ref().map(|user| user.name.as_str()) == self.client.caller.user();

            if has_state && !(connect.clean_start && (is_own || request.replaces.is_some())) {
                self.authorize("connect", |rules| rules.session())?;
            }
        }

        if let Some(will) = &request.will {
            // The other devices of the user can have used up the quota.
            let is_resumed =
                !connect.clean_start && self.read(|state| state.mqtt_session(&connect.client_id))?.is_some();
            let is_exempt = is_resumed && will.message.len() <= SMALL_WILL_BYTES;

            let draining = self.parts.serving.draining();
            let deadline = if is_exempt { Instant::now() + SMALL_WILL_WAIT } else { self.gateway.deadline() };
            let charging = self.parts.quotas.wait_and_charge_publish(
                &self.quota_keys,
                1,
                will.message.len() as u64,
                deadline,
                &draining,
            );
            match charging.await {
                Err(_) if is_exempt => sleep_until(deadline).await,
                charged => charged.map_err(|exceeded| exceeded.refusal)?,
            }
        }
        Ok(request)
    }

    /// The other user that has this client ID, if it was deleted, or if it has neither a lasting session nor a permission for one.
    async fn replaceable_owner(&self, client_id: &ClientId) -> Result<Option<MqttUser>, Refusal> {
        let Some(session) = self.read(|state| state.mqtt_session(client_id))? else { return Ok(None) };
        let owner = self.gateway.device(session.user.as_ref(), client_id);

        let has_no_state = session.subscriptions == 0 && session.expiry == Some(Duration::ZERO);
        if owner.user() == self.client.caller.user()
            || !(has_no_state || self.evaluate(Dialect::RabbitMq, |rules| rules.session()).is_ok())
        {
            return Ok(None);
        }

        self.gateway.catch_up_with_users().await?;
        let may_keep_session = owner.authorize(self.name.as_str(), |rules| rules.session()).is_ok();
        Ok(session.user.filter(|_| owner.is_deleted() || (has_no_state && !may_keep_session)))
    }

    async fn wait_for_setup_turn(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let turn = timeout_at(self.gateway.deadline(), self.local_group.mqtt_setups.acquire()).await;

        turn.ok().and_then(Result::ok).ok_or_else(|| {
            Refusal::new(
                Reason::Overloaded,
                "too many MQTT clients are connecting to this node: connect again later",
            )
        })
    }

    async fn open_mqtt_session(
        self: Arc<Self>,
        connect: &Connect,
        request: MqttConnect,
    ) -> Result<MqttSession, Refusal> {
        let client_id = connect.client_id.clone();

        let credit = (2 * u32::from(connect.receive_maximum)).clamp(CREDIT_MIN, CREDIT_MAX);

        // A device that is accepted must be able to publish and subscribe without another place.
        *self.publisher.lock() = Some(self.parts.quotas.open_stream(self.quota_keys.clone())?);

        let attaching =
            Arc::clone(&self).attach_by(client_id.queue_name(), None, credit, None, |consumer, credit| {
                MqttOp::Connect(MqttConnect { consumer, credit, ..request }).into()
            });
        let (consumer, answer) = attaching.await.inspect_err(|refusal| {
            self.audit_denial("connect", client_id.as_str(), refusal);
        })?;
        let Answer::Connected { is_resumed, has_due_will, index } = answer else {
            return Err(unexpected_answer(&answer));
        };

        if is_resumed || has_due_will {
            self.catch_up_with_session(|machine| machine.applied().is_some_and(|last| last.index >= index))
                .await?;
        }
        let has_earlier_will = has_due_will && self.parts.pressure.check(self.group).is_err();
        if has_due_will && !has_earlier_will {
            self.wait_for_earlier_wills(&client_id).await?;
        }

        let mut session = MqttSession {
            vhost: self,
            client_id,
            id: consumer.id(),
            is_resumed,

            closes_on_refusal: connect.closes_on_refusal,
            closing_refusal: None,
            has_will: connect.will.is_some(),
            has_earlier_will,
            shares: BTreeMap::new(),
            ack_timer: None,
            read_ahead: 0,

            sources: VecDeque::from([Source::new(consumer, None)]),
            in_flight: InFlight::new(connect.receive_maximum, connect.qos_2_maximum),
            has_parked: false,
            pending: VecDeque::new(),
            pending_changes: 0,
            room: None,
        };
        if is_resumed {
            session.resume().await?;
            Box::pin(session.unpark_after_change()).await?;
        }
        Ok(session)
    }

    /// See [`MqttOp::RequestFlush`]. The local replica knows the former connection, because opening the virtual host has caught
    /// up with it.
    async fn flush_former_connection(&self, client_id: &ClientId) -> Result<(), Refusal> {
        let user = self.client.caller.user();
        let Some(former) = self.read(|state| state.connection_to_flush(client_id, user))? else {
            return Ok(());
        };

        let requested = self.submit_mqtt(MqttOp::RequestFlush { former }).await?;
        requested.await?;
        // The replica must have applied the request.
        self.wait_until_deliverable().await?;

        let is_flushed = |machine: &Machine| machine.vhost().is_none_or(|state| !state.awaits_flush(former));
        self.wait_for_replica(Instant::now() + FLUSH_WAIT_MAX, is_flushed).await;
        Ok(())
    }

    /// Waits until no will of the client is due. Otherwise a retained "offline" could replace the "online" of the new connection.
    pub(super) async fn wait_for_earlier_wills(&self, client_id: &ClientId) -> Result<(), Refusal> {
        let is_clear = |machine: &Machine| {
            machine.vhost().is_none_or(|state| !state.has_due_will(client_id, machine.now()))
                || simulation::bug_enabled("a connection does not wait for an earlier will")
        };

        self.catch_up_with_session(is_clear).await
    }

    async fn catch_up_with_session(&self, condition: impl Fn(&Machine) -> bool) -> Result<(), Refusal> {
        if !self.wait_for_replica(self.gateway.deadline(), condition).await {
            let text = "this node has not caught up with the MQTT session in time: connect again";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        Ok(())
    }

    /// Returns whether the local replica has met a condition before the deadline.
    async fn wait_for_replica(&self, deadline: Instant, condition: impl Fn(&Machine) -> bool) -> bool {
        let group = &self.local_group.group;
        let mut applied = group.applied();

        while !group.read(&condition) {
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }
}

impl MqttSession {
    /// Returns whether the client's next connection has begun to wait for [`Self::confirm_flush`] since the last call. The task of
    /// [`Self::poll_event`] is woken when that happens.
    pub fn take_flush_request(&self) -> bool {
        self.sources.iter().any(|source| source.consumer.take_flush_request())
    }

    /// Lets the client's next connection take the session over, after all queued requests.
    pub async fn confirm_flush(&mut self) -> Result<(), Refusal> {
        self.vhost.submit_mqtt(MqttOp::ConfirmFlush { consumer: self.id }).await.map(drop)
    }

    /// Ends the connection after all queued requests. The future completes when the end is applied.
    ///
    /// # Errors
    /// A retryable refusal if that is unknown. The will may then be published.
    pub fn disconnect(mut self, how: Disconnect) -> BoxFuture<'static, Result<(), Refusal>> {
        Box::pin(async move {
            let discards_will = how.discards_will && self.has_will;
            if discards_will || how.expiry_secs.is_some() {
                let op = MqttOp::Configure { consumer: self.id, discards_will, expiry_secs: how.expiry_secs };
                drop(self.vhost.submit_mqtt(op).await?);
            }

            let detaching: Vec<_> = self.sources.drain(..).map(|source| source.consumer.detach()).collect();
            for detached in detaching {
                detached.await?;
            }

            // Awaiting a publish counts it. Changes of subscriptions would attach further consumers.
            if self.pending_changes == 0 {
                for request in self.pending.drain(..) {
                    drop(request.await);
                }
            }
            Ok(())
        })
    }

    /// Continues the exchanges with QoS 2 and the shared subscriptions. The local replica must have applied the connection.
    async fn resume(&mut self) -> Result<(), Refusal> {
        self.in_flight.unknown_ids = self.vhost.read(|state| state.mqtt_unknown_ids(&self.client_id))?;
        let incomplete = self.vhost.read(|state| state.mqtt_incomplete(&self.client_id))?;
        let subscriptions = self.vhost.read(|state| state.mqtt_subscriptions(&self.client_id))?;

        if !incomplete.is_empty() {
            let releases = incomplete.iter().map(|position| AckReply::Release(session_packet_id(*position)));
            let event = Some(Event::Acknowledged(releases.collect()));
            self.pending.push_back(Box::pin(ready(Ok(Answered { event, change: None }))));
        }
        for position in incomplete {
            self.in_flight.await_completion(self.id, position);
        }

        self.shares = subscriptions.into_iter().filter(|(filter, _)| filter.group().is_some()).collect();
        self.follow_shares().await
    }
}

fn stored_will(will: &Will, client_id: &ClientId) -> Result<MqttWill, Refusal> {
    let stored = stored::encode(&will.message, 0, client_id)?;

    Ok(MqttWill {
        topic: will.message.topic.clone(),
        message: stored.bytes.into(),
        options: stored.options,
        delay: Duration::from_secs(will.delay_secs.into()),
    })
}
