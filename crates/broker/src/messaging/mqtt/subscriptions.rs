//! Adds and removes the subscriptions of an MQTT session. Each filter is an operation of its own, with its own limit on work.

use super::session::{Answered, Change, MqttSession, Share, Source, item_result};
use crate::messaging::VhostClient;
use futures::future::BoxFuture;
use quorate_machine::{ConsumerMode, MqttOp, RenderedReply, VhostOp};
use quorate_types::mqtt::{Event, Qos, Subscription, TopicFilter};
use quorate_types::{Reason, Refusal};
use std::sync::Arc;

/// The most messages of a shared subscription that one member holds. A member that stalls withholds them from the others.
const SHARE_CREDIT_MAX: u16 = 64;

type PendingReply = BoxFuture<'static, RenderedReply>;

impl MqttSession {
    /// Queues new or changed subscriptions. Their results are one [`Event::Subscribed`]. A shared subscription is granted at
    /// most QoS 1, because its messages go to another member after a lost connection.
    pub async fn subscribe(&mut self, subscriptions: Vec<Subscription>) -> Result<(), Refusal> {
        let mut replies: Vec<(Subscription, PendingReply)> = Vec::new();

        for mut subscription in subscriptions {
            if subscription.filter.group().is_some() {
                subscription.options.qos = subscription.options.qos.min(Qos::AtLeastOnce);
            }

            let op = MqttOp::Subscribe { consumer: self.id, subscription: subscription.clone() };
            replies.push((subscription, self.vhost.submit_mqtt(op).await?));
        }

        let answered = subscribed(Arc::clone(&self.vhost), replies, self.in_flight.limit());
        self.begin_change(Box::pin(answered));
        Ok(())
    }

    /// Queues the removal of subscriptions. Their results are one [`Event::Unsubscribed`]. The client still receives the
    /// messages that are already in its session.
    pub async fn unsubscribe(&mut self, filters: Vec<TopicFilter>) -> Result<(), Refusal> {
        let mut replies = Vec::with_capacity(filters.len());
        for filter in &filters {
            replies.push(
                self.vhost
                    .submit_mqtt(MqttOp::Unsubscribe { consumer: self.id, filter: filter.clone() })
                    .await?,
            );
        }

        self.begin_change(Box::pin(async move {
            let event = Some(Event::Unsubscribed(removed(replies).await?));
            Ok(Answered { event, change: Some(Change { removed: filters, ..Change::default() }) })
        }));
        Ok(())
    }

    /// Adopts the result of the oldest change.
    pub(super) fn finish_change(&mut self, change: Change) -> Result<(), Refusal> {
        self.pending_changes -= 1;

        for filter in &change.removed {
            self.shares.remove(filter);
            self.leave_share(filter);
        }

        for Share { filter, options } in change.added {
            // The permissions may have changed while the request was unanswered.
            self.vhost.authorize("bind", |rules| rules.subscription(&filter))?;
            self.leave_share(&filter);
            self.shares.insert(filter, options);
        }

        for joined in change.joined {
            match joined {
                Ok(source) => self.sources.push_back(source),
                // The next request may have ended the shared subscription.
                Err(refusal) if refusal.reason == Reason::QueueNotFound && self.pending_changes > 0 => {}
                Err(refusal) => return Err(refusal),
            }
        }

        self.drop_left_shares();
        Ok(())
    }

    /// Detaches from the shared subscriptions that the client has left, once it has acknowledged their messages.
    pub(super) fn drop_left_shares(&mut self) {
        self.sources.retain(|source| !source.is_leaving || self.in_flight.count_of(source.consumer.id()) > 0);
    }

    fn leave_share(&mut self, filter: &TopicFilter) {
        for source in &mut self.sources {
            if source.is_for(filter) {
                source.is_leaving = true;
            }
        }
    }

    fn begin_change(&mut self, answered: BoxFuture<'static, Result<Answered, Refusal>>) {
        self.pending_changes += 1;
        self.pending.push_back(answered);
    }
}

/// Attaches to the queue of a shared subscription that the session has.
pub(super) async fn join_share(
    vhost: Arc<VhostClient>,
    share: Share,
    receive_maximum: u16,
) -> Result<Source, Refusal> {
    let queue =
        share.filter.share_queue().ok_or_else(|| Refusal::invalid("the subscription is not shared"))?;
    let credit = receive_maximum.min(SHARE_CREDIT_MAX).into();

    let attaching = vhost.attach_by(queue.clone(), None, credit, None, |consumer, credit| VhostOp::Attach {
        consumer,
        queue,
        credit,
        priority: 0,
        identity: None,
        mode: ConsumerMode::Normal,
        held: Vec::new(),
    });
    let (consumer, _) = attaching.await?;

    Ok(Source::new(consumer, Some(share)))
}

async fn subscribed(
    vhost: Arc<VhostClient>,
    replies: Vec<(Subscription, PendingReply)>,
    receive_maximum: u16,
) -> Result<Answered, Refusal> {
    let mut results = Vec::with_capacity(replies.len());
    let mut change = Change::default();

    for (Subscription { filter, options, .. }, reply) in replies {
        let result = item_result(reply.await)?;

        match &result {
            Ok(_) if filter.group().is_some() => {
                change.added.push(Share { filter: filter.clone(), options });
                change
                    .joined
                    .push(join_share(Arc::clone(&vhost), Share { filter, options }, receive_maximum).await);
            }
            Ok(_) => {}
            Err(refusal) => vhost.client.log_error(refusal),
        }
        results.push(result.map(|_| options.qos));
    }
    Ok(Answered { event: Some(Event::Subscribed(results)), change: Some(change) })
}

/// For each removal, whether the session had the filter.
async fn removed(replies: Vec<PendingReply>) -> Result<Vec<Result<bool, Refusal>>, Refusal> {
    let mut results = Vec::with_capacity(replies.len());

    for reply in replies {
        results.push(match item_result(reply.await)? {
            Err(refusal) if refusal.reason == Reason::BindingNotFound => Ok(false),
            result => result.map(|_| true),
        });
    }
    Ok(results)
}
