//! The policies and the metadata of a virtual host: "Which policies apply?"

use super::Page;
use crate::view::{Button, Command, Count, Verdict, join_with_and, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::format_arguments;
use quorate_client::v1;

#[derive(Template)]
#[template(path = "pages/policies.html")]
struct Policies<'a> {
    visit: &'a Visit,
    host: v1::GetVhostSettingsResponse,
    /// `None` if the node could not read all queues and exchanges in time.
    uses: Option<Vec<v1::PolicyUse>>,
    edit: Option<Button>,
    command: Command,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let host = visit.client.get_vhost_settings().await?;
    let uses = if host.policies.is_empty() { None } else { visit.client.policy_uses().await.ok() };
    let name = &visit.vhost;

    let policies = match host.policies.len() as u64 {
        0 => "no policy".to_owned(),
        count => format!("{} {}", count.grouped(), count.choose("policy", "policies")),
    };
    let mut verdict = Verdict::new(
        "Which policies apply?",
        format!("The virtual host {} has {policies}.", shorten(name)),
        "A policy gives arguments to the queues and exchanges whose names match its pattern. An operator policy sets \
         limits that they cannot exceed.",
    );

    let set = visit.link("/actions/set-policy");
    if host.may_change_policies {
        verdict.buttons.push(Button::link("Add a policy", set.clone()));
    }
    if host.may_change_operator_policies {
        verdict.buttons.push(Button::link("Add an operator policy", set.with("operator", true)));
    }

    let edit = Button::link("Change the virtual host", visit.link_to("/actions/edit-virtual-host", name));
    let edit = visit.viewer.administers(&visit.vhost).then_some(edit);
    let command = Command::new("policy list").option("vhost", name);
    Ok(Page { is_live: false, ..Page::new(verdict, &Policies { visit, host, uses, edit, command })? })
}

impl Policies<'_> {
    /// Says to which queues and exchanges a policy applies, and for which ones another policy wins.
    fn describe_use(&self, policy: &v1::Policy) -> Vec<String> {
        let Some(uses) = &self.uses else {
            return vec!["Its queues could not be listed in time.".to_owned()];
        };
        let found = uses
            .binary_search_by_key(&(policy.is_operator, &policy.name), |one| (one.is_operator, &one.policy));
        let Ok(found) = found.map(|index| &uses[index]) else {
            return vec!["It matches no queue or exchange.".to_owned()];
        };

        let applied = found.applied_names.iter().map(|name| shorten(name));
        let outranked = found
            .winners
            .iter()
            .map(|(name, winner)| format!("{} ({} wins)", shorten(name), shorten(winner)));
        let lines = [
            (found.applied > 0)
                .then(|| format!("It applies to {}.", list_some(applied.collect(), found.applied))),
            (found.outranked > 0)
                .then(|| format!("It loses for {}.", list_some(outranked.collect(), found.outranked))),
        ];
        lines.into_iter().flatten().collect()
    }

    fn buttons(&self, policy: &v1::Policy) -> Vec<Button> {
        let may_change = if policy.is_operator {
            self.host.may_change_operator_policies
        } else {
            self.host.may_change_policies
        };
        if !may_change {
            return Vec::new();
        }

        let actions = [("Change", "/actions/set-policy"), ("Delete", "/actions/delete-policy")];
        let buttons = actions.map(|(label, path)| {
            let url = self.visit.link_to(path, &policy.name).with("operator", policy.is_operator);
            Button::link(label, url).about(&policy.name)
        });
        buttons.into()
    }
}

/// Lists the first of `total` items, and counts the others.
fn list_some(first: Vec<String>, total: u64) -> String {
    let others = total.saturating_sub(first.len() as u64);

    join_with_and(first.into_iter().chain((others > 0).then(|| format!("{} more", others.grouped()))))
}
