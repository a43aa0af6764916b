//! Rewrites "not found" errors to suggest existing names and, where it helps, a command that creates the object.
//!
//! A node does not know which command was typed, and a refusal carries no list of names. The command line fetches the
//! list after the command has failed, with the same credentials, so users see only names that they may list anyway.

use crate::app::parse::Invocation;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::suggest;
use quorate_client::syntax::Command;
use quorate_client::{Reason, Refusal};
use quorate_topology::{is_reserved, is_standard_exchange};
use quorate_types::VhostName;
use std::time::Duration;

/// Time limit for fetching the existing names. A suggestion must not delay the error message for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Commands whose error suggests creating the missing object. For other commands, such as a delete, that is bad advice.
const COMMANDS_SUGGESTING_CREATE: &[&str] = &[
    "publish",
    "request",
    "consume",
    "import",
    "move",
    "topic create",
    "topic bind",
    "queue create",
    "queue bind",
    "user add",
    "user roles",
];

/// Commands whose error also reports how many messages they did not process, so the original message must be kept.
const COMMANDS_REPORTING_PROGRESS: &[&str] = &["import", "move"];

/// A kind of named object.
struct Kind {
    reason: Reason,
    noun: &'static str,
    /// The clap ids of the arguments that can name an object of this kind.
    arguments: &'static [&'static str],
    /// The command that creates an object of this kind, without the object's name.
    create: Option<&'static str>,
}

const TOPIC_ARGUMENTS: &[&str] = &["topic", "from", "to", "alternate-topic", "dead-letter-topic"];

const KINDS: &[Kind] = &[
    Kind::new(Reason::TopicNotFound, "topic", TOPIC_ARGUMENTS, Some("topic create")),
    Kind::new(Reason::QueueNotFound, "queue", &["queue", "to", "topic"], Some("queue create")),
    Kind::new(Reason::ProducerNotFound, "producer", &["producer"], None),
    Kind::new(Reason::VhostNotFound, "virtual host", &["vhost", "vhosts", "name"], Some("vhost add")),
    Kind::new(Reason::UserNotFound, "user", &["name"], None),
    Kind::new(Reason::RoleNotFound, "role", &["roles", "name"], Some("role put")),
];

/// Returns `failure` with a better message if it reports a missing object, and unchanged otherwise.
pub(crate) async fn explain(failure: Failure, invocation: &Invocation) -> Failure {
    let (Failure::Refused(refusal), Some(client)) = (&failure, &invocation.client) else { return failure };
    let Some(kind) = KINDS.iter().find(|kind| kind.reason == refusal.reason) else { return failure };
    let listing = list_existing_names(kind.reason, client);
    let existing = tokio::time::timeout(LIST_TIMEOUT, listing).await.ok().and_then(Result::ok);
    let typed = kind.arguments.iter().flat_map(|id| invocation.values(id));
    let Some(name) = missing_name(typed, &refusal.message, existing.as_deref()) else {
        // The name was not typed, or it is listed because the object was just created.
        return failure;
    };
    let mut message = if is_stream(kind.reason, client, name).await {
        format!(
            "`{name}` is a stream, which this command does not support; show its messages with `quorate read`"
        )
    } else {
        kind.message(name, &invocation.command, client.vhost(), existing.as_deref())
    };
    if COMMANDS_REPORTING_PROGRESS.contains(&invocation.command.as_str()) {
        message = format!("{} (hint: {message})", refusal.message);
    }
    Failure::Refused(Refusal::new(refusal.reason, message))
}

/// Whether the missing queue or topic is a stream.
async fn is_stream(reason: Reason, args: &ClientArgs, name: &str) -> bool {
    let Ok(client) = args.lazy_client() else { return false };

    matches!(reason, Reason::QueueNotFound | Reason::TopicNotFound)
        && matches!(tokio::time::timeout(LIST_TIMEOUT, client.find_stream(name)).await, Ok(Some(_)))
}

/// Returns the first typed name that is not in `existing` and appears as a word in the node's error `message`. The
/// message is checked because one command can name several objects.
fn missing_name<'a>(
    mut typed: impl Iterator<Item = &'a str>,
    message: &str,
    existing: Option<&[String]>,
) -> Option<&'a str> {
    let is_separator = |c: char| c.is_whitespace() || ":;,`\"".contains(c);
    let is_mentioned = |name: &str| message.split(is_separator).any(|word| word == name);
    let exists = |name: &str| existing.unwrap_or_default().iter().any(|known| known == name);
    typed.find(|name| is_mentioned(name) && !exists(name))
}

impl Kind {
    const fn new(
        reason: Reason,
        noun: &'static str,
        arguments: &'static [&'static str],
        create: Option<&'static str>,
    ) -> Self {
        Self { reason, noun, arguments, create }
    }

    /// Says that `name` does not exist, and what to do. `existing` is `None` if the names could not be listed.
    fn message(&self, name: &str, command: &str, vhost: &str, existing: Option<&[String]>) -> String {
        let is_in_vhost =
            matches!(self.reason, Reason::TopicNotFound | Reason::QueueNotFound | Reason::ProducerNotFound);
        let is_non_default_vhost = is_in_vhost && vhost != VhostName::DEFAULT;
        let vhost_suffix =
            if is_non_default_vhost { format!(" in virtual host `{vhost}`") } else { String::new() };

        // The standard exchanges exist everywhere, and would crowd out the user's own names.
        let is_relevant = |other: &&String| is_reserved(name) || !is_standard_exchange(other);
        let existing = existing.map(|all| Vec::from_iter(all.iter().filter(is_relevant).cloned()));
        let existing = existing.as_deref();

        let mut parts = vec![format!("{} `{name}` does not exist{vhost_suffix}", self.noun)];
        parts.extend(existing.map(|existing| suggest::alternatives(self.noun, name, existing)));
        let is_typo = existing.is_some_and(|existing| suggest::closest(name, existing).is_some());
        if let Some(create) = self
            .create
            .filter(|_| !is_typo && !is_reserved(name) && COMMANDS_SUGGESTING_CREATE.contains(&command))
        {
            let mut create = Command::new(create).argument(name);
            match self.reason {
                Reason::QueueNotFound => create = create.argument("TOPIC"),
                Reason::RoleNotFound => create = create.argument("GRANT"),
                _ => {}
            }
            if is_non_default_vhost {
                create = create.vhost(vhost);
            }
            parts.push(format!("create it with `{create}`"));
        }
        parts.join("; ")
    }
}

async fn list_existing_names(reason: Reason, args: &ClientArgs) -> Result<Vec<String>, Failure> {
    let client = args.lazy_client()?;
    Ok(match reason {
        Reason::TopicNotFound => client.topics().await?.into_iter().map(|topic| topic.name).collect(),
        Reason::QueueNotFound => client.queues().await?.iter().map(|queue| queue.name().to_owned()).collect(),
        Reason::ProducerNotFound => client.producers().await?.into_iter().map(|p| p.name).collect(),
        Reason::VhostNotFound => client.vhosts().await?.into_iter().map(|n| n.name).collect(),
        Reason::UserNotFound => {
            // A cluster with more users than one page has too many similar names for a suggestion.
            let page = client.users_page(quorate_client::v1::ListUsersRequest::default()).await?;
            page.users.into_iter().filter(|_| !page.has_more).map(|user| user.name).collect()
        }
        Reason::RoleNotFound => {
            // The built-in role is not part of the list.
            let created = client.roles().await?.into_iter().map(|role| role.name);
            std::iter::once("admin".to_owned()).chain(created).collect()
        }
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_name_is_found_in_any_wording() {
        let existing = ["orders".to_owned()];
        let find = |message| missing_name(["orders", "new", "a.b"].into_iter(), message, Some(&existing));
        assert_eq!(find("topic a.b does not exist"), Some("a.b"));
        assert_eq!(find("cannot bind orders: unknown topic \"a.b\""), Some("a.b"));
        assert_eq!(find("topic orders does not exist"), None);
        assert_eq!(find("topic a.bc does not exist"), None);
    }

    #[test]
    fn creating_is_suggested_only_if_it_would_help() {
        assert_eq!(
            KINDS[0].message("a.b", "import", "shop", None),
            "topic `a.b` does not exist in virtual host `shop`; create it with `quorate topic create a.b --vhost shop`"
        );
        assert_eq!(KINDS[0].message("a.b", "topic delete", "/", None), "topic `a.b` does not exist");
    }
}
