//! Users, roles and quotas: "Who may do what?"

use super::Page;
use super::user::format_pattern;
use crate::view::{Button, Count, Pager, UNKNOWN, Verdict, join_with_and};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::v1;
use quorate_types::RoleName;

/// Maximum number of lines in a user's row. The user's page and the table of roles show the others.
const LINES_PER_USER_MAX: usize = 4;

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
    let contains = visit.params.get("contains").trim();
    let request = v1::ListUsersRequest {
        after: visit.params.get("after").to_owned(),
        limit: Pager::ROWS,
        name_contains: contains.to_owned(),
        name: String::new(),
        ignore_case: true,
    };
    let (page, roles, quotas) =
        tokio::try_join!(visit.client.users_page(request), visit.client.roles(), visit.client.quotas())?;
    let v1::ListUsersResponse { users, total, skipped, administrators: admins, .. } = page;

    let mut verdict = if viewer.user.is_empty() {
        Verdict::new(
            question,
            "Everybody who can reach a node may do everything.",
            "Authentication is off. Users and roles apply when the nodes run with auth.enabled = true.",
        )
    } else {
        let answer = format!(
            "{admins} of {} {}.",
            total.counted(if contains.is_empty() { "user" } else { "matching user" }),
            admins.choose("is an administrator", "are administrators")
        );
        Verdict::new(question, answer, "The others may do only what their permissions, tags and roles allow.")
    };
    verdict.buttons.push(Button::link("Add a user", visit.link("/actions/add-user")));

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

        // The user's own grants with a regular expression are its permissions. The others come from its tags.
        let of_tags = user.grants.iter().filter(|grant| grant.name_regex.is_none());
        let others = of_tags.chain(grants_of_roles(user, &self.roles)).map(describe);
        let roles = self.roles.iter().filter(|role| user.roles.contains(&role.name));
        let restrictions = user
            .topic_permissions
            .iter()
            .chain(roles.flat_map(|role| &role.topic_permissions))
            .map(describe_restriction);
        let mut grants = user.permissions.iter().map(describe_permissions).chain(others).chain(restrictions);

        let mut lines: Vec<String> = grants.by_ref().take(LINES_PER_USER_MAX).collect();
        match grants.count() as u64 {
            _ if lines.is_empty() => lines.push("do nothing".to_owned()),
            0 => {}
            others => lines.push(format!("and {} more", others.grouped())),
        }
        lines
    }
}

fn is_admin(user: &v1::User) -> bool {
    user.roles.iter().any(|role| role == RoleName::ADMIN)
}

fn grants_of_roles<'a>(user: &'a v1::User, roles: &'a [v1::UserRole]) -> impl Iterator<Item = &'a v1::Grant> {
    roles.iter().filter(|role| user.roles.contains(&role.name)).flat_map(|role| &role.grants)
}

fn describe_permissions(permissions: &v1::Permissions) -> String {
    let [configure, write, read] = [&permissions.configure, &permissions.write, &permissions.read]
        .map(|pattern| format_pattern(pattern));

    format!("in {}: configure {configure}, write {write}, read {read}", permissions.vhost)
}

fn describe_restriction(permission: &v1::TopicPermission) -> String {
    let v1::TopicPermission { vhost, topic, write, read } = permission;
    let place = if vhost == "*" { "all virtual hosts" } else { vhost };

    format!("in {topic} of {place} only: write {}, read {}", format_pattern(write), format_pattern(read))
}

/// Describes a grant, such as "publish and consume orders.# in shop".
fn describe(grant: &v1::Grant) -> String {
    let names = match grant.name_regex.as_deref() {
        Some("") => "nothing".to_owned(),
        Some(regex) => format!("names that match {regex}"),
        None if grant.name_filter == "#" => "everything".to_owned(),
        None => grant.name_filter.clone(),
    };
    let vhost = if grant.vhost == "*" { "all virtual hosts" } else { &grant.vhost };
    format!("{} {names} in {vhost}", join_with_and(&grant.permissions))
}

/// Names the virtual host or user that a quota applies to. The template calls this function.
fn scope(quota: &v1::Quota) -> String {
    match &quota.scope {
        Some(v1::quota::Scope::Vhost(name)) => format!("virtual host {name}"),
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
