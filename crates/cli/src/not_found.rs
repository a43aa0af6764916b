//! Rewrites "not found" errors, so that they name what exists and fit the command that was typed.
//!
//! A node does not know which command was typed, and a refusal carries no list of names. The command line fetches the list
//! after the command has failed, with the same credentials, so users see only names that they may list anyway.

use crate::args::ClientArgs;
use crate::clients::unconnected;
use crate::failure::Failure;
use crate::parse::Invocation;
use crate::suggest;
use quorate_client::{CallError, Client, Reason, Refusal};
use quorate_types::NamespaceName;
use std::time::Duration;

/// A suggestion is not worth a longer wait for the error message.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Commands that would succeed with a newly created object. For any other command, such as a delete, "create it" is bad advice.
const CREATING_HELPS: &[&str] = &[
    "publish",
    "request",
    "consume",
    "import",
    "move",
    "topic create",
    "topic bind",
    "subscription create",
    "subscription bind",
    "user add",
    "user roles",
];

/// A kind of named object.
struct Kind {
    reason: Reason,
    noun: &'static str,
    is_in_namespace: bool,
    /// The command that creates one, without the name.
    create: Option<&'static str>,
}

const KINDS: &[Kind] = &[
    Kind::new(Reason::TopicNotFound, "topic", true, Some("topic create")),
    Kind::new(Reason::SubscriptionNotFound, "subscription", true, Some("subscription create")),
    Kind::new(Reason::ProducerNotFound, "producer", true, None),
    Kind::new(Reason::MarkNotFound, "mark", false, None),
    Kind::new(Reason::NamespaceNotFound, "namespace", false, Some("namespace create")),
    Kind::new(Reason::UserNotFound, "user", false, None),
    Kind::new(Reason::RoleNotFound, "role", false, Some("role put")),
];

/// Returns `failure` with a better message if it reports a missing object, and unchanged otherwise.
pub(crate) async fn explain(failure: Failure, invocation: &Invocation) -> Failure {
    let (Failure::Refused(refusal), Some(client)) = (&failure, &invocation.client) else { return failure };
    let Some(kind) = KINDS.iter().find(|kind| kind.reason == refusal.reason) else { return failure };
    let Some(missing) = Missing::find(kind, &refusal.message) else { return failure };
    let existing = tokio::time::timeout(LIST_TIMEOUT, list(kind, client, invocation)).await.ok().flatten();
    if existing.as_ref().is_some_and(|names| names.iter().any(|name| name == missing.name)) {
        // The object was just created, or exists on other shards only.
        return failure;
    }
    let message = missing.message(&invocation.command, &client.namespace, existing.as_deref());
    Failure::Refused(Refusal::new(refusal.reason, message))
}

impl Kind {
    const fn new(
        reason: Reason,
        noun: &'static str,
        is_in_namespace: bool,
        create: Option<&'static str>,
    ) -> Self {
        Self { reason, noun, is_in_namespace, create }
    }
}

/// The object that a refusal reports as missing.
struct Missing<'a> {
    kind: &'a Kind,
    name: &'a str,
    /// Text that the command put before and after the node's sentence.
    before: &'a str,
    after: &'a str,
}

impl<'a> Missing<'a> {
    /// Takes the name from a sentence such as "there is no topic orders: create it first". One command can name several
    /// topics, and only this sentence says which of them is missing.
    fn find(kind: &'a Kind, message: &'a str) -> Option<Self> {
        let (start, rest) = message.split_once(&format!(" no {} ", kind.noun))?;
        let name = rest.split([':', ';', ' ']).next()?;
        let before = start.strip_suffix("there is").unwrap_or_default();
        let after = rest.find("; ").map_or("", |end| &rest[end..]);
        Some(Self { kind, name, before, after })
    }

    /// `existing` is `None` if the names could not be listed.
    fn message(&self, command: &str, namespace: &str, existing: Option<&[String]>) -> String {
        let Self { kind, name, before, after } = self;
        let is_elsewhere = kind.is_in_namespace && namespace != NamespaceName::DEFAULT;
        let place = if is_elsewhere { format!(" in namespace `{namespace}`") } else { String::new() };
        let mut parts = vec![format!("{} `{name}` does not exist{place}", kind.noun)];
        parts.extend(existing.map(|existing| suggest::alternatives(kind.noun, name, existing)));
        let is_typo = existing.is_some_and(|existing| suggest::closest(name, existing).is_some());
        if let Some(create) = kind.create.filter(|_| !is_typo && CREATING_HELPS.contains(&command)) {
            let arguments = match kind.reason {
                Reason::SubscriptionNotFound => " TOPIC",
                Reason::RoleNotFound => " GRANT",
                _ => "",
            };
            let option = if is_elsewhere { format!(" --namespace {namespace}") } else { String::new() };
            parts.push(format!("create it with `quorate {create} {name}{arguments}{option}`"));
        }
        format!("{before}{}{after}", parts.join("; "))
    }
}

async fn list(kind: &Kind, args: &ClientArgs, invocation: &Invocation) -> Option<Vec<String>> {
    let client = unconnected(args).ok()?;
    names(&client, kind.reason, invocation.subscription.as_deref().unwrap_or_default()).await.ok()
}

async fn names(client: &Client, reason: Reason, subscription: &str) -> Result<Vec<String>, CallError> {
    Ok(match reason {
        Reason::TopicNotFound => client.topics().await?.into_iter().map(|topic| topic.name).collect(),
        Reason::SubscriptionNotFound => client.subscriptions().await?.into_iter().map(|s| s.name).collect(),
        Reason::ProducerNotFound => client.producers().await?.into_iter().map(|p| p.name).collect(),
        Reason::NamespaceNotFound => client.namespaces().await?.into_iter().map(|n| n.name).collect(),
        Reason::UserNotFound => client.users().await?.into_iter().map(|user| user.name).collect(),
        Reason::RoleNotFound => {
            // The built-in role is not part of the list.
            let created = client.roles().await?.into_iter().map(|role| role.name);
            std::iter::once("admin".to_owned()).chain(created).collect()
        }
        Reason::MarkNotFound => {
            client.describe_subscription(subscription).await?.marks.into_iter().map(|m| m.name).collect()
        }
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_around_the_sentence_of_the_node_is_kept() {
        let refused = "line 3: there is no topic a.b: create it first; 2 lines are in rest.jsonl";
        let missing = Missing::find(&KINDS[0], refused).unwrap();
        assert_eq!(
            missing.message("import", "shop", None),
            "line 3: topic `a.b` does not exist in namespace `shop`; \
             create it with `quorate topic create a.b --namespace shop`; 2 lines are in rest.jsonl"
        );
        assert!(Missing::find(&KINDS[1], "subscription packing was deleted").is_none());
    }
}
