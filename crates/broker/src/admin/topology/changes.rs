//! Authorizes changes of topics, queues and bindings, and applies them to a virtual host.

use super::listing::catalog::{Catalog, Names};
use crate::admin::topology::operations::{ChangeContext, VhostChange};
use crate::auth::Requirement;
use crate::auth::{Caller, hide_in_refusal};
use crate::data::gateway::Gateway;
use crate::messaging::session_ids;
use quorate_machine::Entity;
use quorate_machine::{Declare, Envelope, Op, OpError, Origin, Start, VhostOp};
use quorate_topology::{Reach, Route, Routing, is_reserved};
use quorate_types::{GroupId, Permission, QueueName, Reason, Refusal, TopicName, UserName};
use quorate_wire::peer::query_request::{StoredMessage, Target};
use quorate_wire::v1;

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

/// Applies a change to the virtual host that the request names.
pub(crate) async fn change<Q: VhostChange>(
    gateway: &Gateway,
    request: &Q,
    caller: Caller,
) -> Result<Q::Response, Refusal> {
    let context = &ChangeContext {
        create_topics: gateway.limits().auto_create_topics,
        user: caller.user().and_then(|name| UserName::parse(name).ok()),
        is_administrator: is_administrator(&caller, request.vhost()),
    };
    // Validate the request before contacting the virtual host.
    let op = request.operation(context)?;
    if let Op::Vhost(op) = &op {
        caller.authorize(request.vhost(), |rules| rules.operation(op))?;
        Box::pin(check_redirect(gateway, &caller, request.vhost(), op)).await?;
        Box::pin(check_hash_bindings(gateway, &caller, request.vhost(), op)).await?;
        Box::pin(check_replay(gateway, &caller, request.vhost(), op)).await?;
    }
    if let Some(name) = changed_queue(&op) {
        check_unowned(gateway, &caller, request.vhost(), name.as_str()).await?;
    }

    let group = gateway.group_of(request.vhost()).await?;
    let result = change_in(gateway, group, request, context, &caller).await;
    if !result.as_ref().is_err_and(|refusal| refusal.reason == Reason::VhostNotFound) {
        return result;
    }

    // The virtual host was deleted. It may have been recreated since, with another group than the one that this node knew.
    let current = gateway.vhost(request.vhost()).await?.group;
    if current == group { result } else { change_in(gateway, current, request, context, &caller).await }
}

/// A seek into the past reads the bound topics, also from the time before their bindings.
async fn check_replay(gateway: &Gateway, caller: &Caller, vhost: &str, op: &VhostOp) -> Result<(), Refusal> {
    let VhostOp::Seek { queue, to } = op else { return Ok(()) };
    let reads_all = caller.may(Requirement::OnAllNames(Permission::Consume, vhost))
        && caller.may(Requirement::Unrestricted(vhost));
    if reads_all || *to == Start::Latest {
        return Ok(());
    }

    let catalog = Catalog::fetch(gateway, vhost, Names::All, Names::NONE).await?;
    for (topic, entry) in catalog.topics {
        let selectors = Vec::from_iter(entry.routes.into_iter().filter_map(|route| match route {
            Route::ToQueue(name, selector) => (name == *queue).then_some(selector),
            Route::ToTopic(..) => None,
        }));

        // The original refusal would name a topic that the caller may not see.
        if !selectors.is_empty()
            && caller.authorize(vhost, |rules| rules.select(topic.as_str(), &selectors)).is_err()
        {
            return Err(Refusal::new(
                Reason::PermissionDenied,
                "a seek into the past needs consume for each bound topic",
            ));
        }
    }
    Ok(())
}

/// A topic that routes by hashes ignores the filters of its bindings, so they need all routing keys.
async fn check_hash_bindings(
    gateway: &Gateway,
    caller: &Caller,
    vhost: &str,
    op: &VhostOp,
) -> Result<(), Refusal> {
    let sources = match op {
        VhostOp::Bind { topic, .. } | VhostOp::BindTopic { from: topic, .. } => vec![topic],
        VhostOp::Declare(declare) => declare.bindings.keys().collect(),
        _ => return Ok(()),
    };

    for topic in sources {
        let Err(refusal) =
            caller.check(Requirement::AllRoutingKeys(Permission::Consume, vhost, topic.as_str()))
        else {
            continue;
        };
        let catalog = Catalog::fetch(gateway, vhost, Names::of([topic.as_str()]), Names::NONE).await?;

        if catalog.topics.get(topic).is_some_and(|entry| entry.config.routing == Routing::Hash) {
            return Err(refusal);
        }
    }
    Ok(())
}

async fn change_in<Q: VhostChange>(
    gateway: &Gateway,
    group: GroupId,
    request: &Q,
    context: &ChangeContext,
    caller: &Caller,
) -> Result<Q::Response, Refusal> {
    let mut op = request.operation(context)?;
    if let Op::Vhost(VhostOp::Declare(declare)) = &mut op {
        caller.mark_if_untrusted(request.vhost(), declare);
    }
    if let Op::Vhost(op) = &op {
        prepare(gateway, group, op).await?;
    }

    let origin = match request.request_id() {
        // The client sent no sequence number, so the gateway numbers the operation in this node's session.
        None => Origin::Unnumbered,
        Some(v1::RequestId { session, sequence }) => Origin::Session {
            session: session_ids::from_client(gateway.cluster(), group, session)?,
            sequence,
        },
    };
    if let (Origin::Session { session, .. }, Some(user)) = (&origin, &context.user) {
        gateway.check_session_user(group, *session, session_ids::owner_of_user(user.as_str())).await?;
    }

    Q::response(&gateway.call_with_origin(group, Envelope { origin, op }, gateway.deadline()).await?)
}

/// Creates the standard exchanges that an operation names, and makes the checks that the state machine leaves to its callers.
async fn prepare(gateway: &Gateway, group: GroupId, op: &VhostOp) -> Result<(), Refusal> {
    let (object, settings, creates_target) = match op {
        VhostOp::DeleteTopic { topic, .. } => return check_unreferenced(gateway, group, topic).await,
        VhostOp::Cancel { topic, offset } => {
            return check_backfills_passed(gateway, group, topic, *offset).await;
        }
        VhostOp::Bind { topic, .. } | VhostOp::BindTopic { from: topic, .. } => {
            return create_if_standard(gateway, group, topic).await;
        }
        VhostOp::Declare(declare) => {
            for topic in declare.bindings.keys() {
                create_if_standard(gateway, group, topic).await?;
            }
            (&declare.object, &declare.declaration.current, declare.create_topics)
        }
        VhostOp::Configure { object, changes, .. } => (object, changes, false),
        _ => return Ok(()),
    };

    if let Entity::Topic(topic) = object {
        create_if_standard(gateway, group, topic).await?;
    }

    let Some(target) = settings.target().filter(|target| *object != Entity::Topic(target.clone())) else {
        return Ok(());
    };
    create_if_standard(gateway, group, &target).await?;
    if creates_target && !is_reserved(target.as_str()) {
        Ok(())
    } else {
        check_target_exists(gateway, group, &target).await
    }
}

/// Creates a standard exchange in a virtual host that no AMQP client has opened yet. A binding would otherwise create it as an
/// ordinary topic, or fail.
async fn create_if_standard(gateway: &Gateway, group: GroupId, topic: &TopicName) -> Result<(), Refusal> {
    let Some(create) = Declare::standard_exchange(topic.as_str()) else { return Ok(()) };

    match gateway.call(group, create, gateway.deadline()).await {
        Err(refusal) if refusal.reason != Reason::TopicExists => Err(refusal),
        _ => Ok(()),
    }
}

/// A change can send dead letters elsewhere without naming their topic. That needs the same permissions as naming it.
async fn check_redirect(
    gateway: &Gateway,
    caller: &Caller,
    vhost: &str,
    op: &VhostOp,
) -> Result<(), Refusal> {
    let VhostOp::Configure { object: object @ Entity::Queue(queue), changes, mode, .. } = op else {
        return Ok(());
    };
    let mut changed = changes.iter().filter_map(|(key, _)| object.family().setting(key));
    if changes.target().is_some() || changed.all(|setting| setting.reach != Reach::Destination) {
        return Ok(());
    }

    let catalog = Catalog::fetch(gateway, vhost, Names::NONE, Names::of([queue.as_str()])).await?;
    let changed =
        catalog.declaration(object).map(|old| old.changed_by(object.family(), changes)).transpose()?;
    let Some(topic) = changed.and_then(|new| new.queue_config().dead_letter_topic) else { return Ok(()) };

    let changes = changes.clone().dead_letter_exchange(topic.as_str());
    let explicit = VhostOp::Configure { object: object.clone(), changes, policies: None, mode: *mode };
    caller.authorize(vhost, |rules| rules.operation(&explicit))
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
    let catalog = Catalog::fetch(gateway, vhost, Names::NONE, Names::of([queue])).await?;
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
        Op::Vhost(
            VhostOp::Configure { object: Entity::Queue(queue), .. }
            | VhostOp::DeleteQueue { queue, .. }
            | VhostOp::Bind { queue, .. }
            | VhostOp::Unbind { queue, .. }
            | VhostOp::SetPaused { queue, .. }
            | VhostOp::Purge { queue, .. }
            | VhostOp::Seek { queue, .. }
            | VhostOp::ResolveDeadLetters { queue, .. },
        ) => Some(queue),
        _ => None,
    }
}

/// Refuses an alternate or dead-letter topic that does not exist, because its name is most likely mistyped. The state
/// machine accepts it for AMQP applications, which declare their topics in any order.
async fn check_target_exists(gateway: &Gateway, group: GroupId, target: &TopicName) -> Result<(), Refusal> {
    let topic = gateway.query(group, Target::Topic(target.to_string()), gateway.deadline()).await?;
    if !topic.topic_exists {
        return Err(OpError::TopicNotFound(target.to_string()).into());
    }
    Ok(())
}

/// Refuses to delete a topic while it is an alternate or dead-letter topic.
async fn check_unreferenced(gateway: &Gateway, group: GroupId, topic: &TopicName) -> Result<(), Refusal> {
    match gateway.query(group, Target::Topic(topic.to_string()), gateway.deadline()).await?.in_use_reason {
        Some(text) => Err(Refusal::new(Reason::TopicInUse, text)),
        None => Ok(()),
    }
}

/// Refuses to cancel a message that a queue's backfill (the routing of older messages to a new binding) has
/// not reached yet, because that queue would still receive the message later.
async fn check_backfills_passed(
    gateway: &Gateway,
    group: GroupId,
    topic: &TopicName,
    offset: u64,
) -> Result<(), Refusal> {
    let target = Target::Message(StoredMessage { topic: topic.to_string(), offset });
    match gateway.query(group, target, gateway.deadline()).await?.not_ready_reason {
        Some(text) => Err(Refusal::new(Reason::NotReady, text)),
        None => Ok(()),
    }
}
