//! Applies changes of topics, queues and bindings to the affected shards of a virtual host.
//!
//! A change of several shards is not atomic: if one shard fails, the earlier ones keep the change.

use super::listing::catalog::{Catalog, Names};
use crate::admin::topology::operations::{ChangeContext, ShardChange};
use crate::auth::Requirement;
use crate::auth::{Caller, hide_in_refusal};
use crate::data::gateway::{Gateway, ShardLocation, VhostShards};
use crate::data::session;
use crate::messaging::standard_topic;
use futures::future::try_join_all;
use quorate_machine::DeleteConditions;
use quorate_machine::{Answer, Envelope, Op, OpError, Origin, QueueSetting, ShardOp, TopicSetting};
use quorate_types::{Permission, QueueName};
use quorate_types::{Reason, Refusal, TopicName, UserName};
use quorate_wire::peer::query_request::{StoredMessage, Target};
use quorate_wire::{Scope, change_shards, v1};

pub(crate) async fn create_queue(
    gateway: &Gateway,
    request: &v1::CreateQueueRequest,
    caller: Caller,
) -> Result<v1::CreateQueueResponse, Refusal> {
    let (count, max) = (request.bindings.len(), gateway.limits().machine.bindings_max);
    if count > max as usize {
        let name = &request.queue;
        let text = format!("queue {name} would get {count} bindings; the limit of one request is {max}");
        return Err(Refusal::new(Reason::LimitReached, text));
    }
    change(gateway, request, caller).await
}

pub(crate) async fn delete_topic(
    gateway: &Gateway,
    request: &v1::DeleteTopicRequest,
    caller: Caller,
) -> Result<v1::DeleteTopicResponse, Refusal> {
    change(gateway, request, caller.clone()).await.map_err(|mut refusal| {
        hide_in_refusal(&mut refusal, &caller, &request.vhost);
        refusal
    })
}

/// Applies a change to the shard that the request names, or to all affected shards if it names none.
pub(crate) async fn change<Q: ShardChange>(
    gateway: &Gateway,
    request: &Q,
    caller: Caller,
) -> Result<Q::Response, Refusal> {
    let context = &ChangeContext {
        create_topics: gateway.limits().auto_create_topics,
        user: caller.user().and_then(|name| UserName::parse(name).ok()),
        is_administrator: is_administrator(&caller, request.vhost()),
    };
    // Validate the request before contacting any shard.
    let operations = request.operations(context)?;
    for op in &operations {
        if let Op::Shard(op) = op {
            caller.check_routes(request.vhost(), op)?;
        }
    }
    if let Some(name) = operations.first().and_then(changed_queue) {
        check_unowned(gateway, &caller, request.vhost(), name.as_str()).await?;
    }
    let vhost = gateway.shards(request.vhost()).await?;
    let result = change_in(gateway, &vhost, request, context).await;
    if !result.as_ref().is_err_and(|refusal| refusal.reason == Reason::VhostNotFound) {
        return result;
    }
    // The virtual host was deleted. It may have been recreated since, with other shards than the ones that this node
    // knew.
    let current = gateway.current_shards(request.vhost()).await?;
    if current == vhost { result } else { change_in(gateway, &current, request, context).await }
}

async fn change_in<Q: ShardChange>(
    gateway: &Gateway,
    vhost: &VhostShards,
    request: &Q,
    context: &ChangeContext,
) -> Result<Q::Response, Refusal> {
    let is_sharded = vhost.shards().is_sharded();
    let single_shard = match request.shard() {
        None if is_sharded => None,
        shard => Some(vhost.given_or_only(shard)?),
    };
    if single_shard.is_none() && request.request_id().is_some() {
        let text =
            "sequence numbers are counted per shard: name a shard, and use a separate session for each shard";
        return Err(Refusal::new(Reason::WrongShard, text));
    }
    if let Scope::DeleteTopic(topic) = request.scope() {
        check_unreferenced(gateway, vhost, topic).await?;
    }
    if let Some(location) = single_shard {
        return change_shard(gateway, location, request, context).await;
    }
    let is_spread = |topic: String| async move { query_spread(gateway, vhost, &topic).await };
    let change_one = |shard, request: Q| async move {
        change_shard(gateway, vhost.by_number(shard)?, &request, context).await
    };
    change_shards(request, vhost.shards(), is_spread, change_one).await
}

async fn change_shard<Q: ShardChange>(
    gateway: &Gateway,
    location: ShardLocation,
    request: &Q,
    context: &ChangeContext,
) -> Result<Q::Response, Refusal> {
    if let Scope::CreateTopic { name, spread: false } = request.scope()
        && !location.place.is_home_of(name)
    {
        let text = format!("shard {} is not the home shard of topic {name}", location.place.shard);
        return Err(Refusal::new(Reason::WrongShard, text));
    }
    let mut answer = Answer::Done;
    let mut created = None;
    for (index, op) in (0..).zip(request.operations(context)?) {
        if let Op::Shard(ShardOp::Cancel { topic, offset }) = &op {
            check_backfills_passed(gateway, location, topic, *offset).await?;
        }
        if let Op::Shard(ShardOp::Bind { topic, .. } | ShardOp::BindTopic { from: topic, .. }) = &op {
            create_if_standard(gateway, location, topic).await?;
        }
        if let Some(target) = target_topic(&op) {
            check_target_exists(gateway, location, target).await?;
        }

        let origin = match request.request_id() {
            // The client sent no sequence number, so the gateway numbers the operation in this node's session.
            None => Origin::Unnumbered,
            Some(v1::RequestId { session, sequence }) => Origin::Session {
                session: session::from_client(gateway.cluster(), location.group, session)?,
                sequence: sequence.saturating_add(index),
            },
        };
        if let (Origin::Session { session, .. }, Some(user)) = (&origin, &context.user) {
            gateway
                .check_session_user(location.group, *session, session::owner_of_user(user.as_str()))
                .await?;
        }

        let queue = changed_queue(&op).cloned();
        answer =
            match gateway.call_with_origin(location.group, Envelope { origin, op }, gateway.deadline()).await
            {
                Ok(answer) => answer,
                Err(refusal) => return Err(undo_creation(gateway, location, created, refusal).await),
            };
        if answer == (Answer::Created { is_new: true }) {
            created = queue;
        }
    }
    Q::response(&answer)
}

/// Creates a standard exchange in a virtual host that no AMQP client has opened yet. A binding would otherwise create it as an
/// ordinary topic, or fail.
async fn create_if_standard(
    gateway: &Gateway,
    location: ShardLocation,
    topic: &TopicName,
) -> Result<(), Refusal> {
    let Some(create) = standard_topic(topic.as_str()) else { return Ok(()) };
    if !location.place.is_home_of(topic.as_str()) {
        return Ok(());
    }

    match gateway.call(location.group, create, gateway.deadline()).await {
        Err(refusal) if refusal.reason != Reason::TopicExists => Err(refusal),
        _ => Ok(()),
    }
}

/// Deletes a new queue after one of its bindings was refused. Returns the refusal for the client.
async fn undo_creation(
    gateway: &Gateway,
    location: ShardLocation,
    created: Option<QueueName>,
    refusal: Refusal,
) -> Refusal {
    let Some(queue) = created.filter(|_| refusal.is_final()) else { return refusal };

    // A message that has arrived in the meantime was confirmed, and must stay.
    let conditions = DeleteConditions { if_unused: true, if_empty: true, owner: None };
    let deleted =
        gateway.call(location.group, ShardOp::DeleteQueue { queue, conditions }, gateway.deadline()).await;
    deleted.err().filter(Refusal::is_retryable).unwrap_or(refusal)
}

/// Refuses a queue that is exclusive to an AMQP connection, unless the caller administers the virtual host.
pub(crate) async fn check_unowned(
    gateway: &Gateway,
    caller: &Caller,
    vhost: &str,
    queue: &str,
) -> Result<(), Refusal> {
    if is_administrator(caller, vhost) {
        return Ok(());
    }

    let name = quorate_wire::queue(queue)?;
    let catalog = Catalog::fetch(gateway, vhost, 0, Names::NONE, Names::of([queue])).await?;
    match catalog.queues.get(&name) {
        Some(queue) if queue.config.lifetime.owner.is_some() => Err(OpError::WrongOwner(name).into()),
        _ => Ok(()),
    }
}

fn is_administrator(caller: &Caller, vhost: &str) -> bool {
    caller.may(Requirement::OnAllNames(Permission::Administer, vhost))
}

fn changed_queue(op: &Op) -> Option<&QueueName> {
    match op {
        Op::Shard(
            ShardOp::CreateQueue { queue, .. }
            | ShardOp::ConfigureQueue { queue, .. }
            | ShardOp::DeleteQueue { queue, .. }
            | ShardOp::Bind { queue, .. }
            | ShardOp::Unbind { queue, .. }
            | ShardOp::SetPaused { queue, .. }
            | ShardOp::Purge { queue, .. }
            | ShardOp::Seek { queue, .. }
            | ShardOp::Mark { queue, .. }
            | ShardOp::DeleteMark { queue, .. }
            | ShardOp::ResolveDeadLetters { queue, .. },
        ) => Some(queue),
        _ => None,
    }
}

/// Whether a topic is spread over all shards. `None` if the topic does not exist on its home shard. Queries the
/// home shard instead of a cache, because a change must not miss a shard.
pub(crate) async fn query_spread(
    gateway: &Gateway,
    vhost: &VhostShards,
    topic: &str,
) -> Result<Option<bool>, Refusal> {
    let home = vhost.by_number(vhost.shards().home_shard(topic))?.group;
    Ok(gateway.query(home, Target::Topic(topic.to_owned()), gateway.deadline()).await?.spread)
}

/// The alternate or dead-letter topic that an operation sets, unless the operation creates that topic itself.
fn target_topic(op: &Op) -> Option<&TopicName> {
    let Op::Shard(op) = op else { return None };

    match op {
        // The state machine refuses a topic that is its own alternate, with a better explanation.
        ShardOp::CreateTopic { topic, config, .. } => {
            config.alternate_topic.as_ref().filter(|target| *target != topic)
        }
        ShardOp::ConfigureTopic { settings, .. } => settings.iter().find_map(|setting| match setting {
            TopicSetting::AlternateTopic(target) => target.as_ref(),
            _ => None,
        }),
        ShardOp::CreateQueue { config, create_topic: false, .. } => config.dead_letter_topic.as_ref(),
        ShardOp::ConfigureQueue { settings, .. } => settings.iter().find_map(|setting| match setting {
            QueueSetting::DeadLetterTopic(target) => target.as_ref(),
            _ => None,
        }),
        _ => None,
    }
}

/// Refuses an alternate or dead-letter topic that does not exist, because its name is most likely mistyped. The state
/// machine accepts it for AMQP applications, which declare their topics in any order.
async fn check_target_exists(
    gateway: &Gateway,
    location: ShardLocation,
    target: &TopicName,
) -> Result<(), Refusal> {
    // On other shards, the state machine refuses a missing topic with `CROSS_SHARD`.
    if !location.place.is_home_of(target.as_str()) {
        return Ok(());
    }

    let topic = gateway.query(location.group, Target::Topic(target.to_string()), gateway.deadline()).await?;
    if topic.spread.is_none() {
        return Err(OpError::TopicNotFound(target.to_string()).into());
    }
    Ok(())
}

/// Refuses to delete a topic while it is an alternate or dead-letter topic on any shard.
async fn check_unreferenced(gateway: &Gateway, vhost: &VhostShards, topic: &str) -> Result<(), Refusal> {
    let deadline = gateway.deadline();
    let queries =
        vhost.all().map(|location| gateway.query(location.group, Target::Topic(topic.to_owned()), deadline));
    match try_join_all(queries).await?.into_iter().find_map(|response| response.in_use_reason) {
        Some(text) => Err(Refusal::new(Reason::TopicInUse, text)),
        None => Ok(()),
    }
}

/// Refuses to cancel a message that a queue's backfill (the routing of older messages to a new binding) has
/// not reached yet, because that queue would still receive the message later.
async fn check_backfills_passed(
    gateway: &Gateway,
    location: ShardLocation,
    topic: &TopicName,
    offset: u64,
) -> Result<(), Refusal> {
    let target = Target::Message(StoredMessage { topic: topic.to_string(), offset });
    match gateway.query(location.group, target, gateway.deadline()).await?.not_ready_reason {
        Some(text) => Err(Refusal::new(Reason::NotReady, text)),
        None => Ok(()),
    }
}
