//! Plans the import of a virtual host's links, which RabbitMQ's format has among its parameters.

use super::fields::Fields;
use super::file::{File, Part};
use super::identity::Object;
use super::steps::{self, Report, Step};
use crate::admin::link_admin::LinkAdmin;
use crate::admin::links::{self, LinkList, LinkView, NewLink, Secrets};
use crate::admin::outdated_links;
use quorate_auth::{Caller, Requirement};
use quorate_machine::{Link, LinkChange, LinkKey, LinkKind, LinkPause, VhostOp};
use quorate_types::{Permission, Reason, Refusal, UserName};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// A field of a parameter that only Quorate has. RabbitMQ ignores it.
const PAUSED: &str = "paused";
/// Another such field, in an export: the user with whose permissions the link acts.
const OWNER: &str = "owner";

/// The steps that import the links of one virtual host.
pub(super) struct LinkPlan {
    vhost: String,
    pub(super) steps: Vec<Step>,
}

/// The options of an import that concern links.
pub(super) struct LinkImport<'a> {
    pub(super) admin: &'a LinkAdmin,
    pub(super) caller: &'a Caller,
    /// Whether new links are paused. An existing link stays as it is.
    pub(super) pauses: bool,
    pub(super) file: &'a File<'a>,
}

/// The kind of the links that the parameters of a component define.
pub fn link_kind_of(component: &str) -> Option<LinkKind> {
    LinkKind::from_component(component).filter(|kind| *kind != LinkKind::Move)
}

/// A link as one of RabbitMQ's parameters. `None` for a move, which is no definition.
pub fn parameter_json(virtual_host: &str, link: &LinkView) -> Option<Json> {
    let component = link.key.kind.component();
    link_kind_of(component)?;

    let mut parameter = json!({ "vhost": virtual_host, "component": component, "name": link.key.name, "value": link.definition });
    if link.is_paused {
        parameter[PAUSED] = true.into();
    }
    Some(parameter)
}

/// Like [`parameter_json`], with the owner, so that an import gives the link no further permission.
pub(super) fn exported_json(virtual_host: &str, link: &LinkView) -> Option<Json> {
    let mut parameter = parameter_json(virtual_host, link)?;
    if let Some(owner) = &link.owner {
        parameter[OWNER] = owner.as_str().into();
    }
    Some(parameter)
}

impl LinkImport<'_> {
    /// Compares the links of the file with the stored ones. The report never contains a definition, because of its passwords.
    pub(super) async fn plan(
        &self,
        virtual_host: &str,
        part: &Part<'_>,
        report: &mut Report,
    ) -> Result<LinkPlan, Refusal> {
        let vhost = virtual_host;
        let mut plan = LinkPlan { vhost: vhost.to_owned(), steps: Vec::new() };

        // The last of two entries with one name applies.
        let entry_of = |fields: Fields<'_>| {
            Some(LinkKey::new(link_kind_of(fields.label("component"))?, fields.label("name")))
        };
        let wanted: BTreeMap<_, _> = part
            .list("parameters")
            .into_iter()
            .filter_map(|fields| Some((entry_of(fields)?, fields)))
            .collect();
        if wanted.is_empty() {
            return Ok(plan);
        }

        let stored = self.stored_links(vhost).await?;
        for (key, fields) in wanted {
            let object = Object::of("parameters", virtual_host, fields);
            let existing = stored.links.iter().find(|link| link.key == key);
            if existing.is_some_and(|link| link.definition == fields.0["value"]) {
                continue;
            }

            let step = match self.operation(vhost, key.clone(), fields, &stored).await {
                Ok((op, _)) if existing.is_some() => Step::new(op, [object.changed("new definition")]),
                Ok((op, obstacle)) => Step::new(op, [object.created().with_detail(obstacle)]),
                Err(refusal) if self.needs_forbidden_host(vhost, &key, fields) => {
                    report.leave_different(object, refusal.message);
                    continue;
                }
                Err(refusal) => {
                    report.skip(object, refusal.message);
                    continue;
                }
            };
            plan.steps.push(step);
        }
        Ok(plan)
    }

    /// Empty if the virtual host does not exist yet.
    async fn stored_links(&self, vhost: &str) -> Result<LinkList, Refusal> {
        match self.admin.gateway.vhost(vhost).await {
            Err(refusal) if refusal.reason == Reason::VhostNotFound => Ok(LinkList::default()),
            view => links::fetch(self.admin, view?.group, Secrets::Shown).await,
        }
    }

    /// Also returns why a paused link could not run, or an empty text.
    async fn operation(
        &self,
        vhost: &str,
        key: LinkKey,
        fields: Fields<'_>,
        stored: &LinkList,
    ) -> Result<(VhostOp, String), Refusal> {
        let existing = stored.links.iter().find(|link| link.key == key);
        let is_paused = match existing {
            Some(link) => link.is_paused,
            None => self.pauses || fields.flag(PAUSED)?.unwrap_or(false),
        };

        // An administrator can give itself every permission, but may have none yet in a virtual host that the file creates.
        let is_administrator = self.caller.may(Requirement::Global(Permission::Administer));
        let caller = if is_administrator { &Caller::Unrestricted } else { self.caller };

        let named =
            fields.optional_text(OWNER)?.map(UserName::parse).transpose().map_err(Refusal::invalid)?;
        if !is_administrator && named.as_ref().is_some_and(|owner| Some(owner.as_str()) != caller.user()) {
            let text = "the link has another owner: import it as an administrator, or remove its owner to become the owner";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }

        let new = NewLink { key, definition: fields.0["value"].clone(), is_paused: Some(is_paused) };
        let row = links::prepare(&self.admin.services, caller, vhost, &new)?;
        links::check_replacement(&self.admin.services, stored, &new)?;

        links::check_not_from_stream(self.admin, &new, |vhost, queue| self.has_stream(vhost, queue)).await?;

        let resumed =
            links::prepare(&self.admin.services, caller, vhost, &NewLink { is_paused: Some(false), ..new });
        let obstacle = resumed.err().map(|refusal| format!("it cannot run yet: {}", refusal.message));
        let pause = if self.pauses && existing.is_none() { LinkPause::Imported } else { row.pause };
        let owner = named.or_else(|| row.owner.clone()).or_else(|| existing?.owner.clone());
        Ok((
            VhostOp::ChangeLink(LinkChange::Put(Link { owner, pause, ..row }.into())),
            obstacle.unwrap_or_default(),
        ))
    }

    /// Whether a link is valid, but the nodes do not allow its host. Only a running link needs that.
    fn needs_forbidden_host(&self, vhost: &str, key: &LinkKey, fields: Fields<'_>) -> bool {
        let [is_valid, can_run] = [true, false].map(|is_paused| {
            let link = NewLink {
                key: key.clone(),
                definition: fields.0["value"].clone(),
                is_paused: Some(is_paused),
            };
            links::prepare(&self.admin.services, &Caller::Unrestricted, vhost, &link).is_ok()
        });

        is_valid && !can_run
    }

    fn has_stream(&self, vhost: &str, name: &str) -> bool {
        let mut queues = self.file.virtual_hosts.get(vhost).into_iter().flat_map(|part| part.list("queues"));
        queues.any(|queue| queue.label("name") == name && queue.0["arguments"]["x-queue-type"] == "stream")
    }
}

impl LinkPlan {
    /// Does nothing if the virtual host could not be created, which the report already says.
    pub(super) async fn apply(self, admin: &LinkAdmin, report: &mut Report) -> Result<(), Refusal> {
        if self.steps.is_empty() {
            return Ok(());
        }

        let view = steps::final_outcome(admin.gateway.vhost(&self.vhost).await)?;
        let Ok(group) = view.map(|view| view.group) else { return Ok(()) };
        steps::apply(&admin.gateway, group, self.steps, report).await?;

        outdated_links::wait_until_stopped(admin, &self.vhost, group).await;
        Ok(())
    }
}
