//! Checks new links, changes links, and lists the links of a virtual host.

use crate::admin::link_admin::LinkAdmin;
use crate::admin::outdated_links;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::net::ConnectError;
use crate::vhost::links::{LinkReport, LinkServices, LinkState, LinkStatus, VhostLinks};
use quorate_auth::Caller;
use quorate_auth::Requirement::{ChangePolicies, Global, MessagingIn, OnAllNames};
use quorate_machine::{Answer, Link, LinkChange, LinkKey, LinkKind, LinkPause, VhostOp};
use quorate_topology::stream_topic;
use quorate_types::Permission::Administer;
use quorate_types::{GroupId, NAME_BYTES_MAX, QueueName, Reason, Refusal, UserName};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// A row can have 16 KiB. The rest is for the names of the link and of its owner, which changes when the owner is deleted.
const DEFINITION_BYTES_MAX: usize = 15 << 10;

/// A link that is about to be stored.
#[derive(Clone)]
pub struct NewLink {
    /// The kind and the name.
    pub key: LinkKey,
    /// The keys of RabbitMQ's parameter, with their values.
    pub definition: Json,
    /// `None` leaves an existing link as it is, and starts a new one.
    pub is_paused: Option<bool>,
}

/// Whether a list shows passwords and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// A URI has only its scheme, host, port and virtual host.
    Hidden,
    /// The definitions are as they were stored, for an export. This needs `administer`.
    Shown,
}

/// The links of a virtual host.
#[derive(Clone, Default)]
pub struct LinkList {
    /// The stored links, sorted by kind and name.
    pub links: Vec<LinkView>,
    /// The links without a row. Federation has derived them, or they have finished within the last minute.
    pub others: Vec<LinkReport>,
}

/// A stored link.
#[derive(Clone)]
pub struct LinkView {
    /// The kind and the name.
    pub key: LinkKey,
    /// The user with whose permissions the link acts.
    pub owner: Option<UserName>,
    /// Whether the link is stopped.
    pub is_paused: bool,
    /// Why the link has paused itself. `None` if it runs, or if the pause was requested.
    pub pause_reason: Option<&'static str>,
    /// Whether the link comes from a backup, and has not been resumed since.
    pub is_restored: bool,
    /// The keys of RabbitMQ's parameter, with their values.
    pub definition: Json,
    /// Describes the source, without secrets.
    pub source: String,
    /// Describes the destination, without secrets.
    pub destination: String,
    /// The virtual host of the source, if that is in this cluster.
    pub source_vhost: Option<String>,
    /// The queue that the link consumes. `None` for a row that runs nothing itself.
    pub source_queue: Option<String>,
    /// Whether the link has declared its source queue for itself, and deletes it.
    pub owns_queue: bool,
    /// `None` if the leader does not answer or has not started the link yet, and for a row that runs nothing itself.
    pub status: Option<LinkStatus>,
}

/// Checks a new link, and returns its row. The caller becomes its owner. Only a paused link may name a host that is not allowed.
///
/// # Errors
/// `PERMISSION_DENIED`, `INVALID_ARGUMENT` or `LIMIT_REACHED`.
pub(crate) fn prepare(
    services: &LinkServices,
    caller: &Caller,
    vhost: &str,
    new: &NewLink,
) -> Result<Link, Refusal> {
    caller.check(ChangePolicies(vhost))?;

    check_name(&new.key.name)?;
    if new.key.kind == LinkKind::Move {
        return Err(Refusal::invalid("a move cannot be defined: start it with `quorate move`"));
    }

    let owner = caller.user().and_then(|user| UserName::parse(user).ok());
    if caller.user().is_some()
        && !services.access.as_ref().is_some_and(|access| access.is_stored_user(caller))
    {
        let text =
            "a link acts as its owner, so it needs a stored user: log in without a token that names roles";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }

    let summary = (services.syntax.parse)(new.key.kind, &new.definition)?;
    summary.vhosts.iter().try_for_each(|vhost| caller.check(MessagingIn(vhost)))?;
    if summary.uses_secrets {
        caller.check(OnAllNames(Administer, vhost))?;
    }
    if summary.needs_own_vhost && summary.source_vhost.as_deref() != Some(vhost) {
        return Err(Refusal::invalid("src-uri must name the virtual host of the link, as amqp:///NAME"));
    }

    let is_paused = new.is_paused.unwrap_or(false);
    let mut forbidden = summary.endpoints.into_iter().filter(|to| !services.outgoing.config.allows(to, None));
    if let Some(endpoint) = forbidden.next().filter(|_| !is_paused) {
        return Err(Refusal::invalid(ConnectError::NotAllowed(endpoint)));
    }

    let definition = new.definition.to_string();
    if definition.len() > DEFINITION_BYTES_MAX {
        let text = format!("the definition of a link can have at most {DEFINITION_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitReached, text));
    }

    let pause = LinkPause::requested_if(is_paused);
    Ok(Link { pause, ..Link::new(new.key.clone(), services.new_id(), owner, definition) })
}

/// Checks that a new definition leaves behind no queue that a link has bound at its source. That queue would grow forever, and the
/// link cannot delete it, because other URIs can name the same cluster. `stored` must show its secrets.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub(crate) fn check_replacement(
    services: &LinkServices,
    stored: &LinkList,
    new: &NewLink,
) -> Result<(), Refusal> {
    // The URIs of a restored link may still name the place of its original.
    let Some(old) = stored.links.iter().find(|link| link.key == new.key && !link.is_restored) else {
        return Ok(());
    };

    let has_own_queue = new.key.kind != LinkKind::FederationUpstream
        || stored.others.iter().any(|link| is_exchange_from(link, &new.key.name));
    if !has_own_queue || (services.syntax.keeps_own_queues)(new.key.kind, &old.definition, &new.definition) {
        return Ok(());
    }

    Err(Refusal::invalid(format_args!(
        "{} has a queue of its own at its source, which the new definition would leave behind, or whose arguments it would \
         change: let the link empty that queue, and delete it first. If new URIs name the same cluster, keep an old one in the list",
        new.key
    )))
}

/// Refuses a link whose source is a stream of this cluster. `will_be_stream` gets the names of a virtual host and of a queue.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub(crate) async fn check_not_from_stream(
    admin: &LinkAdmin,
    new: &NewLink,
    will_be_stream: impl FnOnce(&str, &str) -> bool,
) -> Result<(), Refusal> {
    let summary = (admin.services.syntax.parse)(new.key.kind, &new.definition)?;
    let Some((vhost, queue)) = summary.source_vhost.zip(summary.source_queue) else { return Ok(()) };
    let Some(topic) = QueueName::parse(&queue).ok().as_ref().and_then(stream_topic) else { return Ok(()) };

    let catalog =
        Box::pin(Catalog::fetch(&admin.gateway, &vhost, Names::of([topic.as_str()]), Names::NONE)).await;
    if will_be_stream(&vhost, &queue) || catalog.is_ok_and(|catalog| catalog.topics.contains_key(&topic)) {
        return Err(Refusal::invalid(
            "a stream cannot be the source: it does not remember which messages were moved",
        ));
    }
    Ok(())
}

/// Whether a derived link federates an exchange from this upstream.
fn is_exchange_from(link: &LinkReport, upstream: &str) -> bool {
    let labels = &link.status.labels;

    labels.contains_key("exchange") && labels.get("upstream").is_some_and(|name| name == upstream)
}

/// Checks that a restored link gives the caller no permission that it lacks. Anyone can write a backup that names any owner.
///
/// # Errors
/// `PERMISSION_DENIED`.
pub(crate) fn check_may_restore(
    services: &LinkServices,
    caller: &Caller,
    link: &Link,
) -> Result<(), Refusal> {
    let acts_as_caller = link.key.kind != LinkKind::Move
        && link.owner.as_ref().map(UserName::as_str) == caller.user()
        && services.access.as_ref().is_some_and(|access| access.is_stored_user(caller));
    if acts_as_caller || caller.may(Global(Administer)) {
        return Ok(());
    }

    let text = format!(
        "the backup has a link with other permissions than yours, so restoring it needs {}",
        Global(Administer)
    );
    Err(Refusal::new(Reason::PermissionDenied, text))
}

/// Checks the name of a link.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let text =
            format!("the name of a link must have 1 to {NAME_BYTES_MAX} bytes, and no control character");
        return Err(Refusal::invalid(text));
    }
    Ok(())
}

/// Applies a change of a link, and waits until the link has stopped using its former row. The caller must check permissions.
///
/// # Errors
/// `LINK_NOT_FOUND`, `LIMIT_REACHED`, or a retryable refusal.
pub(crate) async fn change(
    admin: &LinkAdmin,
    vhost: &str,
    group: GroupId,
    change: LinkChange,
) -> Result<Answer, Refusal> {
    let answer = admin.gateway.call(group, VhostOp::ChangeLink(change), admin.gateway.deadline()).await?;

    outdated_links::wait_until_stopped(admin, vhost, group).await;
    Ok(answer)
}

/// Reads the links of a virtual host. The caller must check permissions.
///
/// # Errors
/// A retryable refusal.
pub(crate) async fn fetch(admin: &LinkAdmin, group: GroupId, secrets: Secrets) -> Result<LinkList, Refusal> {
    let VhostLinks { mut rows, reports, .. } = Box::pin(admin.query(group)).await?;
    let mut statuses: BTreeMap<_, _> =
        reports.into_iter().map(|report| (report.key, report.status)).collect();
    rows.sort_by(|a, b| a.key.cmp(&b.key));

    let syntax = admin.services.syntax;
    let mut list = LinkList::default();
    for row in rows {
        let mut definition: Json = row.definition.parse().unwrap_or_default();
        let summary = (syntax.parse)(row.key.kind, &definition).unwrap_or_default();
        if secrets == Secrets::Hidden {
            (syntax.redact)(&mut definition);
        }

        list.links.push(LinkView {
            key: row.key.clone(),
            owner: row.owner.clone(),
            is_paused: row.is_paused(),
            pause_reason: explain_pause(row.pause),
            is_restored: row.is_restored,
            definition,
            source: summary.source,
            destination: summary.destination,
            source_vhost: summary.source_vhost,
            source_queue: summary
                .source_queue
                .or_else(|| summary.owns_queue.then(|| (syntax.own_queue_name)(&row.id))),
            owns_queue: summary.owns_queue,
            // A link has finished only when its row is deleted. Until then, this may be the status of an earlier link with its name.
            status: statuses.remove(&row.key).filter(|status| status.state != LinkState::Finished),
        });
    }

    // A deleted link keeps its status while it stops.
    statuses.retain(|key, status| {
        key.kind == LinkKind::FederationUpstream || status.state == LinkState::Finished
    });
    list.others = statuses.into_iter().map(|(key, status)| LinkReport { key, status }).collect();
    Ok(list)
}

fn explain_pause(pause: LinkPause) -> Option<&'static str> {
    match pause {
        LinkPause::None | LinkPause::Requested | LinkPause::Imported => None,
        LinkPause::DestinationGone => Some("its server has answered 410 Gone"),
    }
}
