//! Starts a move: a local shovel that finishes at a position of its source.
//!
//! The link runs with all permissions, because its owner may be the user of a token, and may not declare its checkpoint queue. So
//! the checks here must cover all that the link does. For a stored user, the link checks [`requirements`] again while it runs.

use super::{Admin, VirtualHost};
use crate::admin::links::{self, Secrets};
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::net::audit_object;
use quorate_auth::Requirement::{self, AllRoutingKeys, Impersonate, OnAllNames, OnName};
use quorate_machine::{ConsumerMode, Link, LinkChange, LinkKey, LinkKind, OpError, QueueView, VhostOp};
use quorate_topology::stream_topic;
use quorate_types::Permission::{Administer, Consume, Publish};
use quorate_types::{DEFAULT_EXCHANGE, QueueName, Reason, Refusal, TopicName};
use quorate_wire::v1::start_move_request::Destination;
use quorate_wire::{self as wire, v1};
use serde_json::{Value as Json, json};

/// The number of messages in progress. A commit has at most 10,000.
const CREDIT_DEFAULT: u32 = 1_000;
const CREDIT_MAX: u32 = 10_000;

const DELETE_AFTER: &str = "src-delete-after";

/// The first version of the cluster in which a move can stop at a position.
const POSITIONS_SINCE: u32 = 3;

/// The validated destination of a move.
enum Target {
    Queue(QueueName),
    Topic(TopicName),
}

pub(super) fn requirements(request: &v1::StartMoveRequest) -> Vec<Requirement<'_>> {
    let vhost = request.vhost.as_str();
    let topic = request.destination.as_ref().map(|destination| match destination {
        Destination::ToQueue(_) => DEFAULT_EXCHANGE,
        Destination::ToTopic(topic) => topic,
    });

    let mut needs = vec![OnName(Consume, vhost, &request.queue)];
    if let Some(topic) = topic {
        needs.extend([OnName(Publish, vhost, topic), AllRoutingKeys(Publish, vhost, topic)]);
    }
    needs
}

pub(super) fn audited_route(request: &v1::StartMoveRequest) -> String {
    let to = request
        .destination
        .as_ref()
        .map_or("", |(Destination::ToQueue(name) | Destination::ToTopic(name))| name);

    format!("{} to {to}", audit_object(&request.vhost, &request.queue))
}

pub(super) async fn start(
    admin: &Admin,
    request: &v1::StartMoveRequest,
) -> Result<v1::StartMoveResponse, Refusal> {
    let host = admin.virtual_host(&request.vhost).await?;
    let source = wire::queue(&request.queue)?;
    let target = request.destination.as_ref().map(|to| Target::parse(to, &source)).transpose()?;
    if request.credit > CREDIT_MAX {
        return Err(Refusal::invalid(format_args!("the credit of a move can be at most {CREDIT_MAX}")));
    }

    let key = LinkKey::new(LinkKind::Move, request.name.as_str());
    if !request.dry_run
        && let Some(count) = count_of_earlier_attempt(admin, &host, &key).await?
    {
        return Ok(v1::StartMoveResponse { count });
    }

    let catalog = read_ends(admin, &host, &source, target.as_ref()).await?;
    let queue = check_source(&catalog, &source)?;
    target.as_ref().map(|target| target.check(&catalog)).transpose()?;

    let has_positions = admin.gateway().cluster_version() >= POSITIONS_SINCE;
    if !has_positions && needs_position(request, queue) {
        let text = "this move needs a finished upgrade: upgrade all nodes, or move the messages to a queue with `quorate move`";
        return Err(Refusal::new(Reason::Upgrading, text));
    }

    let end = request.before_position.unwrap_or(u64::MAX).min(queue.next_position);
    let before_end = end.saturating_sub(queue.oldest_unsettled.unwrap_or(end));
    let count = request.count.unwrap_or(u64::MAX).min(queue.stats.counters.ready).min(before_end);
    if request.dry_run || count == 0 {
        return Ok(v1::StartMoveResponse { count });
    }

    let target = target.ok_or_else(|| Refusal::invalid("the move has no destination"))?;
    let mut definition = definition(admin, &host, &source, &target);
    definition[DELETE_AFTER] = count.into();
    definition["src-prefetch-count"] =
        if request.credit == 0 { CREDIT_DEFAULT } else { request.credit }.into();
    if has_positions {
        definition["src-before-position"] = end.into();
        definition["src-consumer-args"] = json!({ "x-priority": ConsumerMode::MOVE_PRIORITY });
    }

    let gateway = admin.gateway();
    let link = Link::new(key, admin.link_admin().services.new_id(), admin.user(), definition.to_string());
    gateway.call(host.group, VhostOp::ChangeLink(LinkChange::Put(link.into())), gateway.deadline()).await?;

    Ok(v1::StartMoveResponse { count })
}

impl Target {
    fn parse(destination: &Destination, source: &QueueName) -> Result<Self, Refusal> {
        match destination {
            Destination::ToQueue(name) if name == source.as_str() => {
                Err(Refusal::invalid("cannot move messages to the queue that they are in"))
            }
            Destination::ToTopic(name) if name == DEFAULT_EXCHANGE => Err(Refusal::invalid(
                "the default exchange could return the messages to their queue: name another queue instead",
            )),
            Destination::ToQueue(name) => wire::queue(name).map(Self::Queue),
            Destination::ToTopic(name) => wire::topic(name).map(Self::Topic),
        }
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Refusal> {
        match self {
            Self::Queue(name) if !catalog.queues.contains_key(name) && !is_stream(catalog, name) => {
                Err(OpError::QueueNotFound(name.clone()).into())
            }
            Self::Topic(name) if !catalog.topics.contains_key(name) => {
                Err(OpError::TopicNotFound(name.to_string()).into())
            }
            Self::Topic(name) if catalog.topics.get(name).is_some_and(|topic| topic.config.is_internal) => {
                Err(Refusal::invalid(format_args!("cannot move messages to {name}, because it is internal")))
            }
            Self::Queue(_) | Self::Topic(_) => Ok(()),
        }
    }
}

/// A retry must not count the messages again, because the first attempt may have moved some.
async fn count_of_earlier_attempt(
    admin: &Admin,
    host: &VirtualHost,
    key: &LinkKey,
) -> Result<Option<u64>, Refusal> {
    links::check_name(&key.name)?;
    let list = links::fetch(admin.link_admin(), host.group, Secrets::Hidden).await?;

    let running =
        list.links.iter().find(|row| row.key == *key).and_then(|row| row.definition[DELETE_AFTER].as_u64());
    let finished = list.others.iter().find(|report| report.key == *key).map(|report| &report.status);
    Ok(running.or(finished.map(|status| status.moved + status.remaining.unwrap_or_default())))
}

/// Reads both ends. The name of a queue may also be that of a stream.
async fn read_ends(
    admin: &Admin,
    host: &VirtualHost,
    source: &QueueName,
    target: Option<&Target>,
) -> Result<Catalog, Refusal> {
    let mut queues = vec![source];
    let mut topics = Vec::new();
    match target {
        Some(Target::Queue(name)) => queues.push(name),
        Some(Target::Topic(name)) => topics.push(name.clone()),
        None => {}
    }
    topics.extend(queues.iter().filter_map(|name| stream_topic(name)));

    let topics = Names::of(topics.iter().map(TopicName::as_str));
    admin.catalog(host, topics, Names::of(queues.into_iter().map(QueueName::as_str))).await
}

fn check_source<'a>(catalog: &'a Catalog, name: &QueueName) -> Result<&'a QueueView, Refusal> {
    let has_one_consumer = |queue: &QueueView| queue.config.kind.has_single_active_consumer();

    let problem = match catalog.queues.get(name) {
        None if is_stream(catalog, name) => {
            "it is a stream, which keeps its messages: copy them with `quorate export`"
        }
        None => return Err(OpError::QueueNotFound(name.clone()).into()),
        Some(queue) if queue.config.queue_type.is_internal() => "it belongs to the broker",
        Some(queue) if queue.config.lifetime.owner.is_some() => "it is exclusive to another connection",
        Some(queue) if queue.stats.pause.is_some() => "it is paused: resume it first",
        Some(queue)
            if queue.has_exclusive_consumer || (has_one_consumer(queue) && queue.stats.consumers > 0) =>
        {
            "it delivers only to its active consumer: stop its consumers first"
        }
        Some(queue) => return Ok(queue),
    };
    Err(Refusal::invalid(format_args!("cannot move the messages of {name}, because {problem}")))
}

/// A count alone does not exclude later messages. Nor does it exclude a moved one that returns with a high priority.
fn needs_position(request: &v1::StartMoveRequest, source: &QueueView) -> bool {
    let may_return = matches!(request.destination, Some(Destination::ToTopic(_)));

    request.before_position.is_some() || (may_return && source.config.has_priorities())
}

fn is_stream(catalog: &Catalog, name: &QueueName) -> bool {
    stream_topic(name).is_some_and(|topic| catalog.topics.contains_key(&topic))
}

fn definition(admin: &Admin, host: &VirtualHost, source: &QueueName, target: &Target) -> Json {
    let caller = &admin.client.caller;
    let may_impersonate = caller.may(OnAllNames(Administer, host.name.as_str())) || caller.may(Impersonate);
    let uri = wire::local_uri(host.name.as_str());

    let mut definition = json!({
        "src-uri": uri,
        "src-queue": source.as_str(),
        "src-predeclared": true,
        "dest-uri": uri,
        "dest-predeclared": true,
        "dest-must-store": true,
        "dest-clear-user-id": !may_impersonate,
    });
    if admin.link_admin().services.access.as_ref().is_some_and(|access| access.is_stored_user(caller)) {
        definition["user"] = caller.user().into();
    }
    match target {
        Target::Queue(name) => definition["dest-queue"] = name.as_str().into(),
        Target::Topic(name) => definition["dest-exchange"] = name.as_str().into(),
    }
    definition
}
