//! The policies and the metadata of a virtual host: "Which policies apply?"

use super::Page;
use crate::view::{Button, Command, Count, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::format_arguments;
use quorate_client::v1;

#[derive(Template)]
#[template(path = "pages/policies.html")]
struct Policies<'a> {
    visit: &'a Visit,
    host: v1::GetVhostSettingsResponse,
    edit: Option<Button>,
    command: Command,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let host = visit.client.get_vhost_settings().await?;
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
    Ok(Page { is_live: false, ..Page::new(verdict, &Policies { visit, host, edit, command })? })
}

impl Policies<'_> {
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
