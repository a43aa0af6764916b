//! Lets the dashboard run each form once, whichever nodes receive it.
//!
//! The node that receives a form first opens a producer in the system group, whose name is a hash of the form. Only the first opener
//! gets the epoch 1. The producer publishes nothing, and expires after the form has.

use super::sign_ins::{CHANGE_TIMEOUT, SignIns};
use crate::messaging::session_ids::owner_of_user;
use quorate_machine::{Answer, SessionOp};
use quorate_types::{Millis, ProducerName, Reason, Refusal};
use ring::digest::{SHA256, digest};
use std::time::Duration;
use tokio::time::Instant;

/// A form that is older than this must be shown again.
const LIFETIME: Duration = Duration::from_secs(60 * 60);
/// Allows for clocks that differ between the nodes.
const RECORD_LIFETIME: Duration = Duration::from_secs(70 * 60);

/// The first version of the cluster whose system group has producers.
const RECORDS_SINCE: u32 = 3;

/// Identifies one submission. A repetition has the same key, and a form with other input has another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormKey(u128);

/// Whether a node may run a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormUse {
    /// No node has received it before.
    First,
    /// A node has run it, or is running it.
    Repeated,
    /// It is so old that the cluster would have forgotten an earlier submission.
    Expired,
}

impl FormKey {
    /// The key of a form with this target and this body. The body must contain the [ID](SignIns::new_form_id).
    pub fn new(target: &str, body: &[u8]) -> Self {
        let hash = digest(&SHA256, &[target.as_bytes(), b" ", body].concat());

        Self(u128::from_le_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default()))
    }

    fn producer(self) -> Result<ProducerName, Refusal> {
        quorate_wire::producer(&format!("form-{:x}", self.0))
    }
}

impl SignIns {
    /// A new ID for the forms of one page: the time and a random number.
    pub fn new_form_id(&self) -> String {
        format!("{}-{}", self.now().get(), self.broker.0.entropy.next_u64())
    }

    /// Records that `user` has submitted a form. Durable on return.
    ///
    /// A cluster whose upgrade is unfinished, or that has too many records, answers [`FormUse::First`] without one. An operator must
    /// still be able to act then.
    ///
    /// # Errors
    /// A retryable refusal if no majority answers.
    pub async fn use_form(&self, id: &str, key: FormKey, user: &str) -> Result<FormUse, Refusal> {
        let shown_at = id.split_once('-').and_then(|(time, _)| time.parse().ok()).map(Millis::new);
        if shown_at.is_none_or(|at| at.after(LIFETIME) < self.now()) {
            return Ok(FormUse::Expired);
        }

        let gateway = &self.broker.services()?.gateway;
        if gateway.cluster_version() < RECORDS_SINCE {
            return Ok(FormUse::First);
        }

        // The forwarder can send the operation twice. With the same instance, both get the same epoch.
        let entropy = &self.broker.0.entropy;
        let instance = (u128::from(entropy.next_u64()) << 64 | u128::from(entropy.next_u64())).to_le_bytes();
        let open = SessionOp::OpenProducer {
            producer: key.producer()?,
            instance: Some(instance),
            timeout: RECORD_LIFETIME,
            owner: owner_of_user(user),
        };

        match gateway.call_as_node(open, Instant::now() + CHANGE_TIMEOUT).await {
            Ok(Answer::ProducerOpened { epoch: 1, .. }) => Ok(FormUse::First),
            Ok(_) => Ok(FormUse::Repeated),
            Err(refusal) if refusal.reason == Reason::ProducerFenced => Ok(FormUse::Repeated),
            Err(refusal) if refusal.reason == Reason::LimitReached => {
                tracing::warn!(user, "too many forms were submitted: another node could run this one again");
                Ok(FormUse::First)
            }
            Err(refusal) => Err(refusal),
        }
    }

    /// Forgets a form that has changed nothing, so that a repetition gets the same refusal. After a failure, it counts as repeated.
    pub async fn forget_form(&self, key: FormKey) {
        if let Ok(services) = self.broker.services()
            && let Ok(producer) = key.producer()
        {
            let delete = SessionOp::DeleteProducer { producer, user: None };
            services.gateway.call_as_node(delete, Instant::now() + CHANGE_TIMEOUT).await.ok();
        }
    }

    fn now(&self) -> Millis {
        self.broker.services().map(|services| services.cluster.local.wall_clock()).unwrap_or_default()
    }
}
