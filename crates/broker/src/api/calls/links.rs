//! The calls for links. As for policies, their callers write the audit log.

use super::{Admin, VirtualHost};
use crate::admin::hidden_keys::hide_in_links;
use crate::admin::links::{self, LinkList, NewLink, Secrets};
use crate::admin::topology::listing::catalog::Names;
use quorate_auth::Requirement::{ChangePolicies, OnAllNames};
use quorate_machine::{Answer, LinkChange, LinkKey, LinkKind, LinkPause, OpError, VhostOp};
use quorate_topology::Upstreams;
use quorate_types::Permission::Administer;
use quorate_types::Refusal;
use quorate_types::UserName;

/// A change of a link needs the same permission as a change of a policy. A missing link is `LINK_NOT_FOUND`.
impl Admin {
    /// Checks a definition as [`Self::put_link`] does, and changes nothing. The virtual host and the queues need not exist yet.
    pub fn check_link(&self, vhost: &str, link: &NewLink) -> Result<(), Refusal> {
        links::prepare(&self.link_admin().services, &self.client.caller, vhost, link).map(drop)
    }

    /// Stores a link, or replaces its definition. The client becomes its owner. Returns whether the link is new.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid definition, a host that is not allowed or a queue that would be left behind. `QUEUE_NOT_FOUND`
    /// for the queue of a webhook, or `LIMIT_REACHED`.
    pub async fn put_link(&self, host: &VirtualHost, link: NewLink) -> Result<bool, Refusal> {
        let row =
            links::prepare(&self.link_admin().services, &self.client.caller, host.name.as_str(), &link)?;
        let stored = links::fetch(self.link_admin(), host.group, Secrets::Shown).await?;
        links::check_replacement(&self.link_admin().services, &stored, &link)?;
        links::check_not_from_stream(self.link_admin(), &link, |_, _| false).await?;
        if !row.is_paused() {
            Box::pin(self.check_source_queue(host, &link)).await?;
        }

        let is_new =
            self.change_link(host, LinkChange::Put(row.into())).await? == Answer::Created { is_new: true };

        if !is_new && link.is_paused == Some(false) {
            self.change_link(host, LinkChange::SetPaused(link.key.clone(), LinkPause::None)).await?;
        }
        Ok(is_new)
    }

    /// Stops and deletes a link. The leader then deletes the queues that the link has declared for itself.
    pub async fn delete_link(&self, host: &VirtualHost, key: &LinkKey) -> Result<(), Refusal> {
        self.change_link(host, LinkChange::Delete(key.clone())).await.map(drop)
    }

    /// Makes a link close its connections and start again.
    pub async fn restart_link(&self, host: &VirtualHost, key: &LinkKey) -> Result<(), Refusal> {
        self.change_link(host, LinkChange::Restart(key.clone())).await.map(drop)
    }

    /// Lists the links of a virtual host. They name queues and exchanges, so the client must see all of those, or may change links.
    pub async fn links(&self, host: &VirtualHost, secrets: Secrets) -> Result<LinkList, Refusal> {
        let vhost = host.name.as_str();
        self.check(match secrets {
            Secrets::Shown => Some(OnAllNames(Administer, vhost)),
            Secrets::Hidden => (!self.client.caller.sees_all_names(vhost)).then_some(ChangePolicies(vhost)),
        })?;

        let mut list = self.read_host(host, || links::fetch(self.link_admin(), host.group, secrets)).await?;
        hide_in_links(&mut list, &self.client.caller, vhost);
        Ok(list)
    }

    /// Checks the upstreams of a policy. An upstream acts as its owner, and the policy chooses the names that it reads.
    /// Returns [`quorate_topology::Policy::chosen_by`].
    pub(super) async fn check_may_use(
        &self,
        host: &VirtualHost,
        upstreams: Upstreams,
    ) -> Result<Option<UserName>, Refusal> {
        let administer = OnAllNames(Administer, host.name.as_str());
        let key = match upstreams {
            _ if self.client.caller.may(administer) => return Ok(None),
            Upstreams::One(name) => Some(LinkKey::new(LinkKind::FederationUpstream, name)),
            Upstreams::Set(name) => Some(LinkKey::new(LinkKind::FederationUpstreamSet, name)),
            Upstreams::All => None,
        };

        let stored = links::fetch(self.link_admin(), host.group, Secrets::Hidden).await?;
        let owner = stored
            .links
            .iter()
            .find(|link| Some(&link.key) == key.as_ref())
            .and_then(|link| link.owner.as_ref());
        let is_own = owner.is_some_and(|owner| Some(owner.as_str()) == self.client.caller.user());

        self.check((!is_own).then_some(administer)).map_err(|refusal| {
            Refusal::new(
                refusal.reason,
                format!("{}, unless the policy names its own upstream or set", refusal.message),
            )
        })?;
        Ok(owner.cloned())
    }

    /// Refuses a link whose queue is missing and would not be declared. The client learns nothing about a queue that it may not see.
    async fn check_source_queue(&self, host: &VirtualHost, link: &NewLink) -> Result<(), Refusal> {
        let summary = (self.link_admin().services.syntax.parse)(link.key.kind, &link.definition)?;
        let needed =
            summary.source_queue.filter(|name| summary.needs_source_queue && host.visible.contains(name));
        let Some(name) = needed else { return Ok(()) };

        let queue = quorate_wire::queue(&name)?;
        let catalog = self.catalog(host, Names::NONE, Names::of([queue.as_str()])).await?;

        if catalog.queues.contains_key(&queue) { Ok(()) } else { Err(OpError::QueueNotFound(queue).into()) }
    }

    async fn change_link(&self, host: &VirtualHost, change: LinkChange) -> Result<Answer, Refusal> {
        self.client
            .caller
            .authorize(host.name.as_str(), |rules| rules.operation(&VhostOp::ChangeLink(change.clone())))?;

        links::change(self.link_admin(), host.name.as_str(), host.group, change).await
    }
}
