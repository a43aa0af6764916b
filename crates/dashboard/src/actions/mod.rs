//! The changes that the dashboard can make.
//!
//! An action has two halves. Its *dialog* says what it will do, asks for input and shows the equivalent command. Its
//! *effect* calls the node as the *viewer*, the signed-in user. The effect checks no permissions: the node does, and
//! writes the audit log.
//!
//! The effect runs only if the dialog, computed again, asks nothing that the viewer has not confirmed: see [`Action::run`].

mod cluster;
mod create;
mod dead_letters;
mod delete_topic;
mod dialog;
mod fate;
mod field;
mod links;
mod move_messages;
mod mqtt;
mod permissions;
mod policies;
mod policy_removals;
mod position;
mod preview;
mod publish;
mod purge;
mod queue;
mod remedy;
mod seek;
mod settings;
mod shovel;
mod unbind;
mod users;
mod virtual_hosts;

use crate::pages::{Notice, Page};
use crate::view::{Command, Sentence, Url};
use crate::visit::{Failure, Visit};
use axum::http::StatusCode;
use dialog::Dialog;
use futures::future::BoxFuture;
use quorate_client::{ConfigureMode, v1};

/// An action and the path at which it is served.
#[derive(Clone, Copy)]
pub(crate) struct Action {
    pub(crate) path: &'static str,
    dialog: for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<Dialog, Failure>>,
    effect: for<'a> fn(&'a Visit) -> BoxFuture<'a, Result<Done, Failure>>,
}

macro_rules! actions {
    ($($name:literal: $dialog:path, $effect:path;)*) => {
        &[$(Action {
            path: concat!("/actions/", $name),
            dialog: |visit| Box::pin($dialog(visit)),
            effect: |visit| Box::pin($effect(visit)),
        }),*]
    };
}

/// All actions.
pub(crate) const ACTIONS: &[Action] = actions! {
    "pause": queue::pause_dialog, queue::pause;
    "resume": queue::resume_dialog, queue::resume;
    "delete-queue": queue::delete_dialog, queue::delete;
    "seek": seek::dialog, seek::seek;
    "purge": purge::dialog, purge::purge;
    "retry": dead_letters::retry_dialog, dead_letters::retry;
    "discard": dead_letters::discard_dialog, dead_letters::discard;
    "create-queue": create::queue_dialog, create::queue;
    "create-topic": create::topic_dialog, create::topic;
    "bind": create::bind_dialog, create::bind;
    "unbind": unbind::dialog, unbind::unbind;
    "delete-topic": delete_topic::dialog, delete_topic::delete;
    "configure-queue": settings::queue_dialog, settings::configure_queue;
    "remedy": remedy::dialog, remedy::apply;
    "configure-topic": settings::topic_dialog, settings::configure_topic;
    "publish": publish::dialog, publish::publish;
    "publish-to-queue": publish::queue_dialog, publish::publish_to_queue;
    "publish-copy": publish::copy_dialog, publish::publish_copy;
    "move": move_messages::dialog, move_messages::move_messages;
    "cancel": publish::cancel_dialog, publish::cancel;
    "add-virtual-host": virtual_hosts::add_dialog, virtual_hosts::add;
    "edit-virtual-host": virtual_hosts::edit_dialog, virtual_hosts::edit;
    "delete-virtual-host": virtual_hosts::delete_dialog, virtual_hosts::delete;
    "set-policy": policies::set_dialog, policies::set;
    "delete-policy": policies::delete_dialog, policies::delete;
    "create-shovel": shovel::dialog, shovel::create;
    "pause-link": links::pause_dialog, links::pause;
    "resume-link": links::resume_dialog, links::resume;
    "restart-link": links::restart_dialog, links::restart;
    "delete-link": links::delete_dialog, links::delete;
    "add-user": users::add_dialog, users::add;
    "edit-user": users::edit_dialog, users::edit;
    "delete-user": users::delete_dialog, users::delete;
    "set-permissions": permissions::permit_dialog, permissions::permit;
    "remove-permissions": permissions::revoke_dialog, permissions::revoke;
    "set-topic-permission": permissions::restrict_dialog, permissions::restrict;
    "remove-topic-permission": permissions::unrestrict_dialog, permissions::unrestrict;
    "drain": cluster::drain_dialog, cluster::drain;
    "undrain": cluster::undrain_dialog, cluster::undrain;
    "move-leader": cluster::move_leader_dialog, cluster::move_leader;
    "rebalance": cluster::rebalance_dialog, cluster::rebalance;
    "close-connection": cluster::close_dialog, cluster::close;
    "delete-mqtt-session": mqtt::delete_session_dialog, mqtt::delete_session;
    "delete-retained": mqtt::delete_retained_dialog, mqtt::delete_retained;
};

/// The result of an action that succeeded.
#[derive(Clone)]
pub(crate) struct Done {
    /// The page to show next.
    pub(crate) next: Url,
    pub(crate) notice: Notice,
}

impl Done {
    fn new(next: Url, text: impl Into<String>) -> Self {
        Self { next, notice: Notice { text: text.into(), ..Notice::default() } }
    }

    /// Adds the equivalent command to the notice, with the arguments that were actually used.
    fn with_command(mut self, command: &Command) -> Self {
        self.notice.command = command.to_string();
        self
    }
}

impl Action {
    /// The page with the action's dialog.
    pub(crate) async fn show(&self, visit: &Visit) -> Page {
        self.show_after(visit, None).await
    }

    /// Makes the change, if it is still what the viewer has confirmed.
    pub(crate) async fn run(&self, visit: &Visit) -> Result<Done, Failure> {
        let dialog = (self.dialog)(visit).await.inspect_err(|failure| {
            if failure.status() == StatusCode::FORBIDDEN {
                tracing::warn!(target: "audit", user = visit.viewer.user, act = self.path, on = visit.name(), "denied");
            }
        })?;
        dialog.check_confirmed(visit)?;

        (self.effect)(visit).await
    }

    /// The answer to a form that has failed: its dialog, with the error and the viewer's input.
    pub(crate) async fn explain(&self, visit: &Visit, failure: &Failure) -> Page {
        let page = match failure {
            Failure::Unconfirmed => self.show(visit).await,
            _ if failure.status() == StatusCode::FORBIDDEN => Page::failure(visit, failure),
            _ => self.show_after(visit, Some(failure)).await,
        };

        Page { status: page.status.max(failure.status()), is_live: false, ..page }
    }

    /// The answer to a form that another node has received first.
    pub(crate) async fn already_submitted(&self, visit: &Visit) -> Done {
        let back = (self.dialog)(visit).await.map_or_else(|_| visit.link("/"), |dialog| dialog.back);

        Done::new(
            back,
            "This form was already submitted, so nothing was repeated. Check its result before you try again.",
        )
    }

    async fn show_after(&self, visit: &Visit, failure: Option<&Failure>) -> Page {
        let error = failure.map(|failure| {
            let error = Sentence::from_message(&failure.to_string());
            match failure {
                Failure::TimedOut(_) => {
                    error.text(" The change may or may not have been made: check before you repeat it.")
                }
                _ => error,
            }
        });
        let has_grown = matches!(failure, Some(Failure::Grown | Failure::Returned));

        let page =
            (self.dialog)(visit).await.and_then(|dialog| dialog.into_page(visit, error.as_ref(), has_grown));
        let page = page.unwrap_or_else(|failure| {
            let mut page = Page::failure(visit, &failure);
            // The error of the change matters more than the reason why its dialog cannot be shown again.
            page.verdict.evidence = error.unwrap_or(page.verdict.evidence);
            page
        });
        Page { is_live: false, ..page }
    }
}

/// Allows a change to delete messages only if the viewer has typed a confirmation, which [`Action::run`] has checked.
fn deletion_mode(visit: &Visit) -> ConfigureMode {
    if visit.params.find("confirm").is_some() {
        ConfigureMode::AllowDeletion
    } else {
        ConfigureMode::KeepMessages
    }
}

/// Fetches the queue for a dialog. Fails if the viewer may not configure it, or if the virtual host has no leader.
async fn queue_to_change(visit: &Visit) -> Result<v1::Queue, Failure> {
    visit.require(quorate_types::Permission::Configure, visit.name())?;
    visit.require_leader()?;
    Ok(visit.client.describe_queue(visit.name()).await?)
}
