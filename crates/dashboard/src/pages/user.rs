//! One user, with its tags, roles and permissions: "What may this user do?"

use super::{Page, Tab};
use crate::view::{Button, Count, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_broker::opens_management;
use quorate_client::{Reason, Refusal, v1};
use quorate_types::UserName;

/// Explains a user for whom [`may_sign_in`] is false.
pub(crate) const NO_DASHBOARD: &str =
    "It cannot sign in to the dashboard, which needs a role, or a tag such as management.";

#[derive(Template)]
#[template(path = "pages/user.html")]
struct User<'a> {
    visit: &'a Visit,
    user: v1::User,
}

/// Fetches the user that the request is about. Only an administrator may.
pub(crate) async fn find_user(visit: &Visit) -> Result<v1::User, Failure> {
    let user =
        if UserName::parse(visit.name()).is_ok() { visit.client.user(visit.name()).await? } else { None };
    let missing =
        || Refusal::new(Reason::UserNotFound, format!("user {} does not exist", shorten(visit.name())));

    user.ok_or_else(|| Failure::Refused(missing()))
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let user = find_user(visit).await?;
    let name = shorten(&user.name);

    let answer = match user.permissions.len() as u64 {
        0 => format!("{name} has no permissions of its own."),
        hosts => format!("{name} has permissions in {}.", hosts.counted("virtual host")),
    };
    let question = Tab::Access.link(visit).text(format!(" / {name}: what may this user do?"));
    let evidence = if may_sign_in(&user.tags, &user.roles) {
        "Its tags and roles can permit more."
    } else {
        NO_DASHBOARD
    };
    let mut verdict = Verdict::new(question, answer, evidence);

    let actions = [
        ("Set permissions", "/actions/set-permissions"),
        ("Restrict routing keys", "/actions/set-topic-permission"),
        ("Change tags or password", "/actions/edit-user"),
        ("Delete", "/actions/delete-user"),
    ];
    verdict.buttons =
        actions.map(|(label, path)| Button::link(label, visit.link_to(path, &user.name))).into();

    Ok(Page { is_live: false, ..Page::new(verdict, &User { visit, user })? })
}

/// Whether a user with these tags and roles may use the dashboard.
pub(crate) fn may_sign_in(tags: &[String], roles: &[String]) -> bool {
    !roles.is_empty() || tags.iter().any(|tag| opens_management(tag))
}

/// Shows a pattern of a permission. An empty one matches no name.
pub(crate) fn format_pattern(pattern: &str) -> &str {
    if pattern.is_empty() { "(nothing)" } else { pattern }
}

/// The template calls this function.
fn join_or_none(words: &[String]) -> String {
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

impl User<'_> {
    fn topic_buttons(&self, permission: &v1::TopicPermission) -> [Button; 2] {
        let host = &permission.vhost;

        [("Change", "/actions/set-topic-permission"), ("Remove", "/actions/remove-topic-permission")].map(
            |(label, path)| {
                let link = self
                    .visit
                    .link_to(path, &self.user.name)
                    .with("host", host)
                    .with("exchange", &permission.topic);
                Button::link(label, link).about(format!("{} in {host}", permission.topic))
            },
        )
    }

    fn buttons(&self, permissions: &v1::Permissions) -> [Button; 2] {
        let host = &permissions.vhost;

        [("Change", "/actions/set-permissions"), ("Remove", "/actions/remove-permissions")].map(
            |(label, path)| {
                Button::link(label, self.visit.link_to(path, &self.user.name).with("host", host)).about(host)
            },
        )
    }
}
