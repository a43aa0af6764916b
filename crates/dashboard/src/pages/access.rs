//! Users, roles and quotas: "Who may do what?"
//!
//! The page is read-only, so that no new password passes through a browser. It shows the CLI commands for changes.

use super::Page;
use crate::view::{Count, Pager, UNKNOWN, Verdict, join_with_and};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::v1;
use quorate_types::RoleName;

/// Maximum number of grants shown in a user's row. The table of roles shows all grants.
const GRANTS_PER_USER_MAX: usize = 3;

#[derive(Template)]
#[template(path = "pages/access.html")]
struct Access<'a> {
    visit: &'a Visit,
    /// `None` if the viewer may not administer the cluster.
    lists: Option<Lists>,
}

struct Lists {
    users: Vec<v1::User>,
    pager: Pager,
    roles: Vec<v1::UserRole>,
    quotas: Vec<v1::Quota>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (question, viewer) = ("Who may do what?", &visit.viewer);
    if !viewer.is_administrator() {
        let answer = match viewer.grants().collect::<Vec<_>>().as_slice() {
            [] => "You have no permissions.".to_owned(),
            [grant] => format!("You may {}.", describe(grant)),
            grants => format!("You have {}.", (grants.len() as u64).counted("grant")),
        };
        let verdict =
            Verdict::new(question, answer, "To see the other users, you need the permission administer.");
        return Ok(Page { is_live: false, ..Page::new(verdict, &Access { visit, lists: None })? });
    }
    let (mut users, roles, quotas) =
        tokio::try_join!(visit.client.users(), visit.client.roles(), visit.client.quotas())?;
    let total = users.len() as u64;
    let admins = users.iter().filter(|user| is_admin(user)).count() as u64;
    let verdict = if viewer.user.is_empty() {
        Verdict::new(
            question,
            "Everybody who can reach a node may do everything.",
            "Authentication is off. Users and roles apply when the nodes run with auth.enabled = true.",
        )
    } else {
        let answer = format!(
            "{admins} of {} {} the role admin, which permits everything.",
            total.counted("user"),
            admins.choose("has", "have")
        );
        Verdict::new(question, answer, "The others may do only what their roles and their own grants permit.")
    };
    users.retain(|user| user.name.as_str() > visit.params.get("after"));
    let skipped = total - users.len() as u64;
    users.truncate(Pager::ROWS as usize);
    let pager =
        Pager::new(visit.url.clone(), users.iter().map(|user| user.name.as_str()), (skipped, total), "user");
    let lists = Some(Lists { users, pager, roles, quotas });
    Ok(Page { is_live: false, ..Page::new(verdict, &Access { visit, lists })? })
}

impl Lists {
    /// Describes the permissions of a user in a few lines.
    fn permissions(&self, user: &v1::User) -> Vec<String> {
        if is_admin(user) {
            return vec!["do everything".to_owned()];
        }
        let roles = self.roles.iter().filter(|role| user.roles.contains(&role.name));
        let mut grants = roles.flat_map(|role| &role.grants).chain(&user.grants);
        let mut lines: Vec<String> = grants.by_ref().take(GRANTS_PER_USER_MAX).map(describe).collect();
        match grants.count() as u64 {
            _ if lines.is_empty() => lines.push("do nothing".to_owned()),
            0 => {}
            others => lines.push(format!("and {}", others.counted("more grant"))),
        }
        lines
    }
}

fn is_admin(user: &v1::User) -> bool {
    user.roles.iter().any(|role| role == RoleName::ADMIN)
}

/// Describes a grant, such as "publish and consume orders.# in shop".
fn describe(grant: &v1::Grant) -> String {
    let names = match grant.name_regex.as_deref() {
        Some("") => "nothing".to_owned(),
        Some(regex) => format!("names that match {regex}"),
        None if grant.name_filter == "#" => "everything".to_owned(),
        None => grant.name_filter.clone(),
    };
    let namespace = if grant.namespace == "*" { "all namespaces" } else { &grant.namespace };
    format!("{} {names} in {namespace}", join_with_and(&grant.permissions))
}

/// Names the namespace or user that a quota applies to. The template calls this function.
fn scope(quota: &v1::Quota) -> String {
    match &quota.scope {
        Some(v1::quota::Scope::Namespace(name)) => format!("namespace {name}"),
        Some(v1::quota::Scope::User(name)) => format!("user {name}"),
        None => UNKNOWN.to_owned(),
    }
}

/// The limits of a quota: messages per second, bytes per second and streams. The template calls this function.
fn limits(quota: &v1::Quota) -> [String; 3] {
    let limits = [
        quota.messages_per_second.map(u64::grouped),
        quota.bytes_per_second.map(u64::size),
        quota.streams_max.map(|max| u64::from(max).grouped()),
    ];
    limits.map(|limit| limit.unwrap_or_else(|| "no limit".to_owned()))
}
