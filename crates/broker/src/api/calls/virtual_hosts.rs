//! The calls for virtual hosts and their policies. Their callers write the audit log: the management API, and the
//! protobuf calls in `virtual_host_service`.

use super::Admin;
use crate::admin::definitions::call_all;
use crate::admin::definitions::policies::{Preview, policy_operations};
use crate::admin::definitions::users::add_permissions;
use crate::admin::topology::convert::vhost_to_proto;
use crate::admin::topology::listing::catalog::{Catalog, Names};
use crate::admin::topology::vhosts::{Creation, close_and_delete_vhost, create_and_open_vhost};
use crate::admin::{outdated_links, policy_effects, read_system};
use quorate_auth::Requirement::{AnyInVhost, ChangePolicies, OnAllNames};
use quorate_auth::VisibleNames;
use quorate_machine::{
    AccessChange, ConfigureMode, DeleteConditions, LinkChange, Op, OpError, System, SystemOp,
    TopicPermissionChange, UserChange, VhostOp, VhostSetting, VhostView,
};
use quorate_topology::{Policy, PolicyKind, Upstreams};
use quorate_types::Permission::Administer;
use quorate_types::{GroupId, NodeId, QueueName, Reason, Refusal, VhostName};
use quorate_wire::v1;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the deletion of a virtual host waits for its links. Their other ends may be gone.
const CLEAN_UP_WAIT_MAX: Duration = Duration::from_secs(5);

/// The pause before a deletion is tried again, while the group removes the messages of the deleted queues.
const DELETE_RETRY_AFTER: Duration = Duration::from_millis(50);

/// A virtual host in which the client has a permission.
pub struct VirtualHost {
    /// Its name.
    pub name: VhostName,
    /// The queues and exchanges that the client may see.
    pub visible: VisibleNames,
    /// Its Raft group. A virtual host that is created again has another one.
    pub group: GroupId,
}

/// The nodes that store a virtual host, as this node sees them.
pub struct HostReplicas {
    /// The nodes that have a replica.
    pub members: Vec<NodeId>,
    /// The members that have recently sent a heartbeat.
    pub online: Vec<NodeId>,
    /// `None` during an election, and if this node has no replica.
    pub leader: Option<NodeId>,
}

impl Admin {
    /// Looks up a virtual host.
    ///
    /// # Errors
    /// `VHOST_NOT_FOUND`. The permission is checked first, so that strangers cannot learn which virtual hosts exist.
    pub async fn virtual_host(&self, vhost: &str) -> Result<VirtualHost, Refusal> {
        let vhost = quorate_wire::vhost(vhost)?;

        self.check([AnyInVhost(vhost.as_str())])?;
        self.to_host(self.gateway().vhost(vhost.as_str()).await?)
    }

    /// The virtual hosts that the client may see, sorted by name.
    pub async fn virtual_hosts(&self) -> Result<Vec<VirtualHost>, Refusal> {
        let mut hosts = Vec::new();
        for view in read_system(self.gateway(), System::usable_vhosts).await? {
            if self.client.caller.may(AnyInVhost(view.name.as_str())) {
                hosts.push(self.to_host(view)?);
            }
        }

        hosts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(hosts)
    }

    /// The replicas of a virtual host. This asks no other node, so a failed one does not delay it.
    pub fn replicas(&self, host: &VirtualHost) -> HostReplicas {
        let node = &self.cluster().local;
        let placed =
            node.state.read(|system| system.placement(host.group).map(|placement| placement.nodes.clone()));
        let members = placed.flatten().unwrap_or_default();

        let liveness = &self.parts().liveness;
        let silence_max = liveness.session_timeout() / 2;
        let mut online = members.clone();
        online.retain(|member| *member == node.me() || liveness.heard_within(*member, silence_max));

        let leader = node.registry.group(host.group).and_then(|group| group.leader_node());
        HostReplicas { members, online, leader }
    }

    /// The queues of a virtual host according to this node's replica of `group`, which may be out of date. This needs no leader.
    ///
    /// Returns `None` if the node has no replica, or if the client may not see all queues.
    pub fn known_queues(&self, vhost: &str, group: GroupId) -> Option<Vec<QueueName>> {
        let caller = &self.client.caller;
        if !caller.may(AnyInVhost(vhost))
            || !VisibleNames::new(caller, caller.grants().ok()?, vhost).has_all_grants()
        {
            return None;
        }

        let replica = self.cluster().local.registry.group(group)?;
        replica.read(|machine| Some(machine.vhost()?.declared_queue_names().cloned().collect()))
    }

    /// Checks that a majority of the replicas answers, and accepts publishes.
    pub async fn check_aliveness(&self, host: &VirtualHost) -> Result<(), Refusal> {
        Catalog::fetch_settings(self.gateway(), host.name.as_str()).await?;
        self.parts().pressure.check(host.group)
    }

    /// Creates a virtual host unless it exists, and then changes its settings. The call continues if its future is dropped.
    pub async fn put_virtual_host(
        &self,
        vhost: VhostName,
        changes: Vec<VhostSetting>,
    ) -> Result<v1::CreateVhostResponse, Refusal> {
        self.check([OnAllNames(Administer, vhost.as_str())])?;

        // A client that disconnects must not leave a virtual host without its owner's permissions or its settings.
        let admin = self.clone();
        let put = tokio::spawn(async move { admin.create_virtual_host(&vhost, changes).await });

        put.await.map_err(|_| Refusal::new(Reason::Unavailable, "the node is stopping"))?
    }

    async fn create_virtual_host(
        &self,
        vhost: &VhostName,
        changes: Vec<VhostSetting>,
    ) -> Result<v1::CreateVhostResponse, Refusal> {
        let gateway = self.gateway();
        let is_new = read_system(gateway, |system| system.vhost(vhost).is_none()).await?;

        // The permissions come first, because a repetition would not find the virtual host new.
        let owner = self.user().filter(|_| is_new && self.client.caller.owns_new_virtual_hosts());
        if let Some(user) = owner.clone() {
            let mut change = UserChange::default();
            add_permissions(&mut change, vhost, [".*"; 3])?;
            self.access().change::<()>(AccessChange::ChangeUser { user, change }).await?;
        }

        let created = self.create_with_settings(vhost, changes).await;
        if let Some(user) = owner
            && created.as_ref().is_err_and(|refusal| refusal.reason == Reason::LimitReached)
            && read_system(gateway, |system| system.vhost(vhost).is_none()).await?
        {
            let change = UserChange { revoked: [vhost.clone()].into(), ..UserChange::default() };
            self.access().change::<()>(AccessChange::ChangeUser { user, change }).await?;
        }

        let Creation { id, group, .. } = created?;
        Ok(v1::CreateVhostResponse { vhost: Some(vhost_to_proto(vhost.as_str(), id, group)), is_new })
    }

    async fn create_with_settings(
        &self,
        vhost: &VhostName,
        changes: Vec<VhostSetting>,
    ) -> Result<Creation, Refusal> {
        let gateway = self.gateway();
        if changes.is_empty() {
            return create_and_open_vhost(gateway, vhost).await;
        }

        let creation = Creation::begin(gateway, vhost).await?;
        let stored = gateway.call(creation.group, VhostOp::ConfigureVhost(changes), gateway.deadline()).await;

        // A repetition would not change a final refusal.
        if !stored.as_ref().is_err_and(Refusal::is_retryable) {
            creation.finish(gateway).await?;
        }
        stored.map(|_| creation)
    }

    /// Fails if [`Self::delete_virtual_host`] would refuse.
    pub(super) async fn check_may_delete(&self, host: &VirtualHost) -> Result<(), Refusal> {
        self.check([OnAllNames(Administer, host.name.as_str())])?;

        if host.name.as_str() == VhostName::DEFAULT {
            return Err(OpError::DefaultVhost.into());
        }
        if self.host_settings(host).await?.properties().is_protected {
            return Err(OpError::VhostProtected.into());
        }
        Ok(())
    }

    /// Deletes a virtual host with its queues, their messages, its links, and all permissions for it, as RabbitMQ does.
    ///
    /// # Errors
    /// `VHOST_PROTECTED`, or `VHOST_NOT_EMPTY` for the default one. The virtual host is then unchanged.
    pub async fn delete_virtual_host(&self, host: &VirtualHost) -> Result<(), Refusal> {
        self.check_may_delete(host).await?;

        // This also closes the connections of the applications, which would declare their queues again.
        self.revoke_all(&host.name).await?;

        let deadline = self.gateway().deadline();
        while let Err(refusal) = self.delete_with_contents(host).await {
            let may_pass = refusal.is_retryable() || refusal.reason == Reason::VhostNotEmpty;
            if !may_pass || Instant::now() >= deadline {
                return Err(refusal);
            }
            sleep(DELETE_RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Changes the limits or the description of a virtual host.
    pub async fn configure_virtual_host(
        &self,
        host: &VirtualHost,
        changes: Vec<VhostSetting>,
    ) -> Result<(), Refusal> {
        self.check([OnAllNames(Administer, host.name.as_str())])?;
        self.store_settings(host, changes).await
    }

    /// Checks that the client may change the policies of this kind.
    pub fn check_may_change_policies(&self, vhost: &str, kind: PolicyKind) -> Result<(), Refusal> {
        self.check([match kind {
            PolicyKind::User => ChangePolicies(vhost),
            PolicyKind::Operator => OnAllNames(Administer, vhost),
        }])
    }

    /// Deletes the policy `name`, and stores `policy`, in one step. So a policy with another name renames it. Waits until the queues
    /// and exchanges have their new settings, and returns the waiting messages that the change removes.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if an object cannot have the settings of the policy, or `WOULD_DELETE_MESSAGES`.
    pub async fn change_policy(
        &self,
        host: &VirtualHost,
        kind: PolicyKind,
        name: &str,
        policy: Option<&Policy>,
        mode: ConfigureMode,
    ) -> Result<v1::ChangePolicyResponse, Refusal> {
        self.check_may_change_policies(host.name.as_str(), kind)?;
        let chosen_by = match policy.and_then(|policy| Upstreams::of(&policy.definition)) {
            Some(upstreams) => self.check_may_use(host, upstreams).await?,
            None => None,
        };

        let is_replaced = policy.is_some_and(|policy| policy.name == name);
        let deletion = (!is_replaced).then(|| VhostSetting::NoPolicy(kind, name.to_owned()));
        let addition =
            policy.map(|policy| VhostSetting::Policy(Policy { chosen_by, ..policy.clone() }.into()));
        let changes = Vec::from_iter(deletion.into_iter().chain(addition));

        let catalog = self.catalog(host, Names::All, Names::All).await?;
        let old = self.host_settings(host).await?;
        let new = old.with(&changes);

        // An object that refuses an earlier policy must not block this change.
        let unfinished = policy_operations(&catalog, &old).await;
        let mut ops = policy_operations(&catalog, &new).await;
        ops.retain(|op| !unfinished.contains(op));

        let preview = Preview::new(self.gateway(), host.group, ops).await?;
        if let Some((name, refusal)) = preview.refused.first().filter(|_| policy.is_some()) {
            return Err(Refusal::invalid(format_args!(
                "the policy cannot apply to {name}: {}",
                refusal.message
            )));
        }

        let removed = preview.removed_messages;
        if mode == ConfigureMode::KeepMessages && removed > 0 {
            let text = format!("nothing was changed, because that would remove {removed} waiting message(s)");
            return Err(Refusal::new(Reason::WouldDeleteMessages, text));
        }

        if mode != ConfigureMode::DryRun {
            self.store_settings(host, changes).await?;
            preview.wait_until_applied(self.gateway(), host.name.as_str()).await?;
            outdated_links::wait_until_stopped(self.link_admin(), host.name.as_str(), host.group).await;
        }

        let removals = policy_effects::largest_removals(&preview.removals, &catalog, &new, &host.visible);
        Ok(v1::ChangePolicyResponse { removed_messages: removed, removals })
    }

    async fn store_settings(&self, host: &VirtualHost, changes: Vec<VhostSetting>) -> Result<(), Refusal> {
        let gateway = self.gateway();

        gateway.call(host.group, VhostOp::ConfigureVhost(changes), gateway.deadline()).await.map(drop)
    }

    async fn delete_with_contents(&self, host: &VirtualHost) -> Result<(), Refusal> {
        // A link would declare its queues again.
        for link in self.link_admin().query(host.group).await?.rows {
            let delete = VhostOp::ChangeLink(LinkChange::Finish(link));
            self.gateway().call(host.group, delete, self.gateway().deadline()).await?;
        }

        // Only this virtual host can delete the queues that its links have elsewhere.
        let deadline = Instant::now() + CLEAN_UP_WAIT_MAX;
        while Instant::now() < deadline && self.link_admin().query(host.group).await?.is_cleaning_up {
            sleep(CLEAN_UP_WAIT_MAX / 100).await;
        }

        let catalog = self.catalog(host, Names::All, Names::All).await?;

        let conditions = DeleteConditions::default();
        let queues = catalog.queues.into_keys().map(|queue| VhostOp::DeleteQueue { queue, conditions });
        let exchanges =
            catalog.topics.into_keys().map(|topic| VhostOp::DeleteTopic { topic, if_unused: false });
        let ops: Vec<Op> = queues.chain(exchanges).map(Op::from).collect();
        call_all(self.gateway(), host.group, &ops).await?;

        Box::pin(close_and_delete_vhost(self.gateway(), host.name.clone())).await.map(drop)
    }

    pub(super) async fn revoke_all(&self, vhost: &VhostName) -> Result<(), Refusal> {
        let change = UserChange {
            revoked: [vhost.clone()].into(),
            topic_permissions: vec![TopicPermissionChange::Remove { vhost: vhost.clone(), topic: None }],
            ..UserChange::default()
        };

        let users: Vec<_> = read_system(self.gateway(), |system| system.users().cloned().collect()).await?;
        let mut ops = Vec::new();
        for user in &users {
            let mut change = change.clone();
            // The grants of a role outlive the virtual host, so their restrictions must too.
            if !user.roles.is_empty() {
                change.topic_permissions.clear();
            }
            if user.with(&change) != **user {
                ops.push(
                    SystemOp::Access(AccessChange::ChangeUser { user: user.name.clone(), change }).into(),
                );
            }
        }

        for reply in call_all(self.gateway(), GroupId::SYSTEM, &ops).await? {
            match reply {
                Err(refusal) if refusal.reason != Reason::UserNotFound => return Err(refusal),
                _ => {}
            }
        }
        self.gateway().wait_for_access_change().await
    }

    fn to_host(&self, view: VhostView) -> Result<VirtualHost, Refusal> {
        let visible =
            VisibleNames::new(&self.client.caller, self.client.caller.grants()?, view.name.as_str());

        Ok(VirtualHost { name: view.name, group: view.group, visible })
    }
}
