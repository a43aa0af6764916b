//! Admits a publish or a commit, and queues it for the group's leader.

use super::VhostClient;
use super::outcome::{PendingPublish, Submission};
use super::session_ids;
use crate::data::forwarder::{Numbering, Operation, Reservation};
use crate::limits::quotas::Exceeded;
use crate::observe::traces::{Kind, Spans};
use quorate_machine::{CommitSettle, Publishes, VhostOp};
use quorate_types::{Reason, Refusal, Rope};
use quorate_wire::slow_transfer_time;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a publish waits for a rate quota if its client cannot be asked to send it again.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(60 * 60);

/// An MQTT connection answers no ping while a publish waits for its quota.
const DEVICE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The messages of a client, in the form in which a virtual host stores them.
#[derive(Debug)]
pub struct EncodedPublish {
    /// [`VhostOp::Publish`], [`VhostOp::Commit`], [`VhostOp::SettleAndPublish`] or [`quorate_machine::MqttOp::Publish`].
    pub op: VhostOp,
    /// The fragments of all publishes in `op` (see [`quorate_machine::block`]).
    pub payloads: Rope,
    /// The publishes that the protocol has refused, by their index. They are in `op` without messages, so the group refuses
    /// them too, but it cannot know the reason.
    pub refused: BTreeMap<usize, Refusal>,
}

/// The number that a client has given to a publish, so that a retry is not stored twice.
#[derive(Clone, Copy, Debug)]
pub struct Sequence {
    /// The ID of the client's session.
    pub session: u64,
    /// The number within that session.
    pub number: u64,
}

/// A lack of disk space, of memory or of room in a quota on streams, during which a client cannot publish.
#[derive(Clone, Debug)]
pub struct Shortage {
    /// `DISK_LOW`, `MEMORY_HIGH` or `QUOTA_EXCEEDED`.
    pub refusal: Refusal,
    /// Whether a commit that settles messages may still publish, so that workers can drain a backlog.
    pub allows_settling_commits: bool,
}

/// The facts about a request that quotas and shortages depend on.
#[derive(Clone, Copy)]
struct Demand {
    messages: u64,
    bytes: u64,
    is_settling: bool,
    is_from_device: bool,
}

impl Demand {
    /// Using up a sequence number writes to the log, so it is not free. It must not stop a worker's session either.
    const OF_REFUSED_REQUEST: Self = Self { messages: 1, bytes: 0, is_settling: true, is_from_device: false };
}

impl EncodedPublish {
    fn parts(&self) -> Result<(&Publishes, &[CommitSettle]), Refusal> {
        match &self.op {
            VhostOp::Commit(commit) => Ok((&commit.publishes, &commit.settles)),
            op => {
                let publishes =
                    op.publishes().ok_or_else(|| Refusal::invalid("the operation publishes nothing"))?;
                Ok((publishes, &[]))
            }
        }
    }
}

impl VhostClient {
    /// Checks permissions, quotas and shortages, and queues a publish or commit. Waits for the rate quotas, which slows the
    /// client down. A dropped future queues nothing.
    ///
    /// Pass a request that the protocol has refused too. It is then counted, and uses up its sequence number, so that the
    /// client can continue its session with the next number.
    pub async fn publish(
        self: &Arc<Self>,
        request: Result<EncodedPublish, Refusal>,
        sequence: Option<Sequence>,
    ) -> PendingPublish {
        let mut spans = Spans::default();
        let mut demand = Demand::OF_REFUSED_REQUEST;
        let permitted = request.and_then(|mut request| {
            if let VhostOp::Commit(commit) = &mut request.op {
                commit.settles.iter_mut().for_each(|settle| settle.token = self.token_of_user(settle.token));
            }

            request.op.set_publisher(&self.label);

            let (publishes, settles) = request.parts()?;
            spans = self.parts.traces.begin_for_publishes(Kind::Publish, publishes.iter(), &request.payloads);
            spans.set_str("quorate.vhost", self.name.as_str());

            self.check_operation(&request.op)?;
            demand = Demand {
                messages: publishes.messages(),
                bytes: publishes.fragment_bytes(),
                is_settling: !settles.is_empty(),
                is_from_device: matches!(request.op, VhostOp::Mqtt(_)),
            };
            self.client.admission.details().record_published(&self.name, publishes, demand.messages);
            Ok(request)
        });

        let mut retry_after = None;
        let submission = match permitted {
            Err(refusal) if sequence.is_none() || refusal.is_retryable() => Err(refusal),
            permitted => match (self.admit(demand, &mut retry_after).await, permitted) {
                (Ok(()), Ok(request)) => self.submit_publish(request, sequence, &mut spans).await,
                (Ok(()), Err(refusal)) => Box::pin(self.use_up(sequence, refusal)).await,
                (Err(refusal), _) => Err(refusal),
            },
        };

        PendingPublish { vhost: Arc::clone(self), submission, retry_after, spans }
    }

    /// The shortage that stops this client's publishes now. Consuming and settling continue, because they free space.
    pub fn shortage(&self) -> Option<Shortage> {
        if self.options.is_long_lived
            && self.publisher.lock().is_none()
            && let Err(refusal) = self.parts.quotas.check_room_for_stream(&self.quota_keys)
        {
            return Some(Shortage { refusal, allows_settling_commits: false });
        }

        let pressure = &self.parts.pressure;
        let refusal = pressure.check(self.group).err()?;

        Some(Shortage {
            refusal,
            allows_settling_commits: pressure.check_settling_commit(self.group).is_ok(),
        })
    }

    /// Like [`Self::shortage`], for an MQTT client. It also waits while the backlogs of its user are far beyond their budget.
    pub fn device_shortage(&self) -> Option<Refusal> {
        let of_user = || self.parts.pressure.check_devices(self.group, self.client.caller.user()).err();

        self.shortage()
            .map(|shortage| shortage.refusal)
            .or_else(of_user)
            .or_else(|| self.parts.quotas.overdrawn(&self.quota_keys, DEVICE_WAIT_MAX))
    }

    /// A request that is refused for another reason takes nothing from the rate quotas.
    async fn admit(&self, demand: Demand, retry_after: &mut Option<Duration>) -> Result<(), Refusal> {
        if demand.messages == 0 {
            return Ok(());
        }
        self.count_as_publisher()?;
        self.check_shortage(demand.is_settling)?;

        self.wait_for_rate_quotas(demand).await.map_err(|exceeded| {
            *retry_after = Some(exceeded.wait);
            exceeded.refusal
        })
    }

    async fn wait_for_rate_quotas(&self, demand: Demand) -> Result<(), Exceeded> {
        let quotas = &self.parts.quotas;
        if !quotas.has_quotas() {
            return Ok(());
        }

        let Demand { messages, bytes, is_from_device, .. } = demand;
        let deadline =
            Instant::now() + if is_from_device { 2 * DEVICE_WAIT_MAX } else { self.quota_wait_max() };
        let draining = self.parts.serving.draining();

        match quotas.wait_and_charge_publish(&self.quota_keys, messages, bytes, deadline, &draining).await {
            // The device has waited for its turn, but another publisher was faster. The debt delays the next publishes.
            Err(_) if is_from_device => {
                quotas.charge_beyond_limit(&self.quota_keys, messages, bytes);
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn quota_wait_max(&self) -> Duration {
        if !self.options.client_retries {
            QUOTA_WAIT_MAX
        } else if self.options.is_long_lived {
            self.limits().operation_timeout
        } else {
            Duration::ZERO
        }
    }

    async fn submit_publish(
        &self,
        request: EncodedPublish,
        sequence: Option<Sequence>,
        spans: &mut Spans,
    ) -> Result<Submission, Refusal> {
        // The wait for a quota counts towards neither the latency nor the deadline.
        let started_at = Instant::now();
        let (publishes, settles) = request.parts()?;

        let numbering = self.numbering_of(sequence).await?;
        let settled_messages = match &request.op {
            VhostOp::SettleAndPublish(both) => self.begin_settles(&both.settles, spans),
            _ => self.begin_commit_settles(settles, spans),
        };
        let sizes = publishes.iter().map(|publish| publish.fragment_bytes).collect();

        let transfer_time = slow_transfer_time(request.payloads.len());
        let reservation = self.reserve(publishes).await?;

        let publishes = publishes.clone();
        let operation = Operation::new(numbering, request.op.into(), request.payloads);
        let answer = self.submit(Operation { reservation, ..operation }).await?;
        let deadline = self.gateway.deadline() + transfer_time;

        Ok(Submission {
            answer,
            started_at,
            deadline,
            sizes,
            publishes,
            settled_messages,
            refused: Ok(request.refused),
        })
    }

    async fn reserve(&self, publishes: &Publishes) -> Result<Reservation, Refusal> {
        let pressure = &self.parts.pressure;
        let bytes = publishes.fragment_bytes();
        let reserving = async {
            let memory = pressure.reserve(self.group, publishes.messages(), bytes).await;
            Reservation { _memory: memory, _disk: Some(pressure.reserve_disk(bytes).await) }
        };

        let wait_max =
            if self.options.client_retries { self.limits().operation_timeout } else { QUOTA_WAIT_MAX };
        let text = "the node has no memory or disk space for more unconfirmed messages: send again later";

        timeout(wait_max, reserving).await.map_err(|_| Refusal::new(Reason::Overloaded, text))
    }

    /// Submits an operation without effect in place of a refused request. A producer keeps its number.
    async fn use_up(&self, sequence: Option<Sequence>, refusal: Refusal) -> Result<Submission, Refusal> {
        let empty = EncodedPublish {
            op: VhostOp::Publish(Publishes::default()),
            payloads: Rope::new(),
            refused: BTreeMap::new(),
        };
        let submission = self.submit_publish(empty, sequence, &mut Spans::default()).await?;

        Ok(Submission { refused: Err(refusal), ..submission })
    }

    fn count_as_publisher(&self) -> Result<(), Refusal> {
        let mut publisher = self.publisher.lock();
        if !self.options.is_long_lived || publisher.is_some() {
            return Ok(());
        }

        // As in `check_shortage`, a protocol that holds publishes has already accepted this one.
        let quotas = &self.parts.quotas;
        let keys = self.quota_keys.clone();

        *publisher = Some(if self.options.client_retries {
            quotas.open_stream(keys)?
        } else {
            quotas.open_stream_beyond_limit(keys)
        });
        Ok(())
    }

    /// A protocol that holds publishes has accepted these before the shortage began, and cannot give them back.
    fn check_shortage(&self, is_settling: bool) -> Result<(), Refusal> {
        match self.shortage().filter(|_| self.options.client_retries) {
            Some(shortage) if !(is_settling && shortage.allows_settling_commits) => Err(shortage.refusal),
            _ => Ok(()),
        }
    }

    async fn numbering_of(&self, sequence: Option<Sequence>) -> Result<Numbering, Refusal> {
        let Some(sequence) = sequence else { return Ok(self.numbering()) };
        let session = session_ids::from_client(self.gateway.cluster(), self.group, sequence.session)?;

        if session != *self.checked_session.lock() {
            let user = self.client.caller.user().map(session_ids::owner_of_user);
            self.gateway
                .check_client_session(&self.local_group, session, user, self.gateway.deadline())
                .await?;
            *self.checked_session.lock() = session;
        }
        Ok(Numbering::Client { session, sequence: sequence.number })
    }
}
