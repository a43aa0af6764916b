//! Creates a producer (a named session), or reopens one and fences its previous session.
//!
//! Operations in a *fenced* session are refused. An *instance* identifies the client that opens the producer, so that a
//! retry of its request does not fence its own session. The *owner* is the user or address whose limits apply.

use crate::machine::Machine;
use crate::message::options::KeyHash;
use crate::op::ProducerInstance;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Limit, OpError};
use crate::sessions::SessionKind;
use crate::sessions::producers::Producer;
use crate::shard::Context;
use quorate_types::simulation;
use quorate_types::{ProducerName, SessionId};
use std::time::Duration;

/// The shortest idle timeout. With less, a producer could expire while its process restarts.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// The longest idle timeout. An abandoned producer occupies memory for its reply cache until it expires.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

impl Machine {
    /// The timeout is clamped to the allowed range.
    pub(crate) fn open_producer(
        &mut self,
        name: &ProducerName,
        owner: KeyHash,
        instance: Option<ProducerInstance>,
        timeout: Duration,
        ctx: &mut Context<'_>,
    ) -> Reply {
        self.require_shard()?;
        let timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let session = match self.sessions.producer(name) {
            None => self.create_producer(name, owner, instance, timeout, ctx)?,
            Some((session, producer)) if instance.is_some() && producer.instance == instance => {
                simulation::reached("producer reopened by the same instance");
                self.sessions.renew(session, ctx.now, ctx.dirty);
                session
            }
            Some((session, producer)) => {
                if instance.is_some_and(|instance| self.sessions.producers.was_fenced(producer, instance)) {
                    return Err(OpError::ProducerInstanceFenced {
                        producer: name.clone(),
                        epoch: producer.epoch,
                    });
                }
                simulation::reached("producer fenced");
                let producer = Producer {
                    timeout,
                    epoch: producer.epoch.saturating_add(1),
                    instance,
                    previous: Some((session, producer.instance)),
                    ..producer.clone()
                };
                let kind = SessionKind::Producer(Box::new(producer));
                self.sessions.take_over(session, kind, ctx.now, ctx.dirty)
            }
        };
        let last_sequence = self.sessions.get(session).map_or(0, |session| session.last_sequence);
        let epoch = self.sessions.producer(name).map_or(0, |(_, producer)| producer.epoch);
        Ok(Answer::ProducerOpened { session, epoch, last_sequence })
    }

    fn create_producer(
        &mut self,
        name: &ProducerName,
        owner: KeyHash,
        instance: Option<ProducerInstance>,
        timeout: Duration,
        ctx: &mut Context<'_>,
    ) -> Result<SessionId, OpError> {
        self.check_session_limit(ctx)?;
        let max = ctx.limits.producers_max;
        if self.sessions.producers.sessions().len() >= max as usize {
            return Err(Limit::Producers { max }.into());
        }
        let max = ctx.limits.producers_per_owner_max;
        if self.sessions.usage_of(owner).producers >= max {
            return Err(Limit::ProducersOfOwner { producer: name.clone(), max }.into());
        }
        let first_session = self.sessions.next_id();
        let producer = Producer {
            name: name.clone(),
            timeout,
            epoch: 1,
            instance,
            first_session,
            previous: None,
            owner,
        };
        Ok(self.sessions.open(SessionKind::Producer(Box::new(producer)), ctx.now, ctx.dirty))
    }
}
