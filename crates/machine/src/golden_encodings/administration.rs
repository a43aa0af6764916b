//! Examples of the operations and rows for restores, users, roles, quotas and cluster membership.

use super::Example;
use super::values::{node_record, vhost};
use crate::op::restore::ContentHash;
use crate::op::restore::EncodedRow;
use crate::op::restore::Restore;
use crate::op::restore::RestoreEntry;
use crate::op::restore::RestoreProgress;
use crate::op::restore::RestoreStep;
use crate::op::restore::VhostHeader;
use crate::op::restore::VhostRestore;
use crate::system::definitions::{DefinitionFiles, DefinitionsEvent, Fingerprint, NodeStart};
use crate::{Link, LinkChange, LinkKey, LinkKind, LinkPause, VhostConfig, VhostProperties, VhostSetting};
use crate::{SignIn, SigningKey, SigningKeys};
use quorate_topology::{Policy, PolicyKind, QueueType, SettingValue};

use crate::op::applied::Answer;
use crate::op::{SystemOp, VhostOp};
use crate::rows::RowKey;
use crate::system::quota::{Quota, QuotaTarget};
use crate::system::users::{
    AccessChange, Grant, PasswordHash, RoleRecord, TopicPermission, TopicPermissionChange, UserChange,
    UserRecord,
};
use crate::system::{Drain, NodeStatus, ReplicaCount};
use quorate_types::{
    Filter, GroupId, Incarnation, Millis, NamePattern, NodeId, Permission, RoleName, UserName, VhostId,
};
use std::time::Duration;

const TOKEN: [u8; 16] = [7; 16];

fn role_name() -> RoleName {
    RoleName::parse("clerk").unwrap()
}

fn user_name() -> UserName {
    UserName::parse("ann@example.com").unwrap()
}

const SIGN_IN: SignIn = SignIn { user: 300, at: Millis::new(301), nonce: 302 };

fn user() -> UserRecord {
    UserRecord {
        password_epoch: 7,
        oldest_open_epoch: 6,
        name: user_name(),
        password: Some(PasswordHash("$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA".to_owned())),
        roles: vec![role_name()],
        grants: role().grants,
        tags: vec!["monitoring".to_owned()],
        topic_permissions: vec![topic_permission()],
    }
}

fn topic_permission() -> TopicPermission {
    TopicPermission {
        vhost: Some(vhost()),
        topic: "amq.topic".parse().unwrap(),
        write: "^{client_id}".to_owned(),
        read: String::new(),
    }
}

fn role() -> RoleRecord {
    let grant = |vhost, names| Grant { permissions: Permission::ALL.to_vec(), vhost, names };
    let grants = vec![
        grant(None, NamePattern::Filter(Filter::parse("orders.*").unwrap())),
        grant(Some(vhost()), NamePattern::Regex("^app-".to_owned())),
    ];
    RoleRecord { name: role_name(), grants, topic_permissions: vec![topic_permission()] }
}

fn quota() -> Quota {
    Quota { messages_per_second: Some(1_000), bytes_per_second: None, streams_max: Some(300) }
}

fn encoded_row() -> EncodedRow {
    EncodedRow { key: vec![4, 0, 0, 0, 0, 0, 0, 0, 1], value: vec![1, 2, 3].into() }
}

fn restore_steps() -> [RestoreStep; 4] {
    let head = VhostHeader {
        now: Millis::new(1 << 41),
        last_topic: 300,
        last_queue: 301,
        last_binding: 302,
        producers: 7,
    };
    let entry = RestoreEntry { rows: vec![encoded_row()], fragment_bytes: 70_000 };
    [
        RestoreStep::Begin(head),
        RestoreStep::Rows(vec![encoded_row()]),
        RestoreStep::Blocks(vec![entry]),
        RestoreStep::End,
    ]
}

fn vhost_restores() -> [VhostRestore; 3] {
    let id = VhostId::new(300);
    let replaces = Some((VhostId::new(2), 301));
    [
        VhostRestore::Begin { vhost: vhost(), token: TOKEN, replaces, silent_nodes: Vec::new() },
        VhostRestore::Open { id, token: TOKEN },
        VhostRestore::Abort { id },
    ]
}

fn access_changes() -> [AccessChange; 5] {
    let password = Some(Some(PasswordHash("$argon2id$".to_owned())));
    let change = UserChange {
        password,
        roles: Some(vec![role_name()]),
        tags: Some(user().tags),
        revoked: [vhost()].into(),
        granted: role().grants,
        closes_connections: true,
        topic_permissions: vec![
            TopicPermissionChange::Set(topic_permission()),
            TopicPermissionChange::Remove { vhost: vhost(), topic: Some(topic_permission().topic) },
        ],
    };
    [
        AccessChange::CreateUser { user: user(), only_if_first: true },
        AccessChange::ChangeUser { user: user_name(), change },
        AccessChange::DeleteUser { user: user_name() },
        AccessChange::PutRole { role: role() },
        AccessChange::DeleteRole { role: role_name() },
    ]
}

fn quota_targets() -> [QuotaTarget; 2] {
    [QuotaTarget::Vhost(vhost()), QuotaTarget::User("ann@example.com".to_owned())]
}

fn restore_op() -> VhostOp {
    let [_, _, blocks, _] = restore_steps();
    VhostOp::Restore(Box::new(Restore { token: TOKEN, number: 300, step: blocks }))
}

fn ops() -> Vec<SystemOp> {
    let [begin, ..] = vhost_restores();
    let [create, ..] = access_changes();
    let [of_vhost, of_user] = quota_targets();
    let (node, group) = (NodeId::new(300), GroupId::new(301));
    let survivor = quorate_types::Voter { node, incarnation: Incarnation::new(300) };
    vec![
        SystemOp::RestoreVhost(Box::new(begin)),
        SystemOp::Access(create),
        SystemOp::PutQuota { target: of_vhost, quota: quota() },
        SystemOp::DeleteQuota { target: of_user },
        SystemOp::JoinNode { node: node_record(), zone: "west".to_owned(), allow_new: true, standby: false },
        SystemOp::RemoveNode { node },
        SystemOp::ForgetNode { node },
        SystemOp::MoveGroup {
            group,
            from: vec![NodeId::new(1), node],
            to: vec![NodeId::new(1), NodeId::new(4)],
        },
        SystemOp::GroupMoved { group, to: vec![NodeId::new(1), NodeId::new(4)] },
        SystemOp::Recover(crate::RecoveredCluster {
            survivors: [survivor].into(),
            hosts: [(group, [node].into())].into(),
        }),
        SystemOp::SetReplicas { vhost: Some(vhost()), count: Some(ReplicaCount::Three) },
        SystemOp::BeginDrain { node, duration: Duration::from_millis(300_500) },
        SystemOp::EndDrain { node },
        SystemOp::RecordDefinitions {
            file: Fingerprint(1 << 60),
            event: DefinitionsEvent::Read { node, start: NodeStart::Restart },
        },
        SystemOp::OfferSigningKey(SigningKey([1, 2, 3, 300])),
        SystemOp::SignOut(SIGN_IN),
    ]
}

fn rows() -> Vec<Example> {
    let mut all = Vec::new();
    let restoring = RestoreProgress {
        token: TOKEN,
        next_step: 1 << 40,
        last_session_before: 300,
        producers: 7,
        hash: ContentHash::from_bytes([9; 16]),
        is_complete: true,
        is_failed: false,
    };
    all.extend(Example::plain_row((RowKey::Restore, ""), restoring));
    let key = RowKey::RestoredVhost(VhostId::new(300));
    all.extend(Example::plain_row((key, ""), TOKEN));
    let key = RowKey::User(300);
    all.extend(Example::plain_row((key, ""), user()));
    let key = RowKey::Role(300);
    all.extend(Example::plain_row((key, ""), role()));
    for (name, of) in ["vhost", "user"].into_iter().zip(quota_targets()) {
        let quota = (of, quota());
        all.extend(Example::plain_row((RowKey::Quota(300), name), quota));
    }
    let node = NodeId::new(300);
    let status = NodeStatus { zone: "west".to_owned(), leaving: true, standby: false };
    all.extend(Example::plain_row((RowKey::NodeStatus(node), ""), status));
    let to = vec![NodeId::new(1), node];
    all.extend(Example::plain_row((RowKey::GroupMove(GroupId::new(301)), ""), to));
    let incarnation = Incarnation::new(u64::MAX);
    all.extend(Example::plain_row((RowKey::RemovedNode(node), ""), Some(incarnation)));
    let drain = Drain { node, until: Millis::new(1 << 41) };
    all.extend(Example::plain_row((RowKey::Drain, ""), drain));
    all.extend(Example::plain_row((RowKey::Replicas, ""), ReplicaCount::Five));
    all.extend(Example::plain_row((RowKey::DefinitionFiles, ""), DefinitionFiles::example(node)));
    all.extend(Example::plain_row(
        (RowKey::SigningKey, ""),
        SigningKeys {
            current: SigningKey([1, 2, 3, 300]),
            previous: Some(SigningKey([4; 4])),
            renew_at: Millis::new(5),
        },
    ));
    all.extend(Example::plain_row((RowKey::SignOuts(300), ""), vec![SIGN_IN]));
    all
}

pub(super) fn examples() -> Vec<Example> {
    let mut all: Vec<Example> = ops().into_iter().map(|op| Example::variant("system_op", op)).collect();
    all.push(Example::variant("vhost_op", restore_op()));
    let answer = Answer::Restored { next: 300, hash: ContentHash::from_bytes([9; 16]) };
    all.push(Example::variant("answer", answer));
    all.extend(restore_steps().map(|step| Example::variant("restore_step", step)));
    all.extend(vhost_restores().map(|restore| Example::variant("vhost_restore", restore)));
    all.extend(access_changes().map(|change| Example::variant("access", change)));
    all.extend(quota_targets().map(|of| Example::variant("quota_of", of)));
    all.extend(Permission::ALL.map(|permission| Example::variant("permission", permission)));
    all.extend(rows());
    all
}

pub(super) fn policy() -> Policy {
    let values = [SettingValue::Flag(true), SettingValue::Integer(-1), SettingValue::Text("dead".into())];

    Policy {
        kind: PolicyKind::Operator,
        name: "cap".into(),
        pattern: "^a".into(),
        apply_to: "all".into(),
        priority: 3,
        definition: ["a", "b", "c"].map(str::to_owned).into_iter().zip(values).collect(),
        chosen_by: None,
    }
}

pub(super) fn link() -> Link {
    Link {
        key: LinkKey::new(LinkKind::Shovel, "away"),
        id: [7; 16],
        owner: "anna".parse().ok(),
        pause: LinkPause::Requested,
        is_restored: true,
        is_deleted: false,
        restarts: 300,
        definition: "{}".into(),
    }
}

pub(super) const LINK_PAUSES: [LinkPause; 4] =
    [LinkPause::None, LinkPause::Requested, LinkPause::DestinationGone, LinkPause::Imported];

pub(super) fn link_changes() -> [LinkChange; 6] {
    [
        LinkChange::Put(link().into()),
        LinkChange::Delete(link().key),
        LinkChange::SetPaused(link().key, LinkPause::Requested),
        LinkChange::Restart(link().key),
        LinkChange::Finish(link().into()),
        LinkChange::Forget(link().id),
    ]
}

pub(super) fn vhost_settings() -> Vec<VhostSetting> {
    vec![
        VhostSetting::Policy(policy().into()),
        VhostSetting::NoPolicy(PolicyKind::User, "old".into()),
        VhostSetting::QueuesMax(Some(5)),
        VhostSetting::ConnectionsMax(Some(6)),
        VhostSetting::Protected(true),
        VhostSetting::DefaultQueueType(Some(QueueType::Classic)),
        VhostSetting::Description("shop".into()),
        VhostSetting::Tags(vec!["eu".into()]),
    ]
}

pub(super) fn vhost_properties() -> VhostProperties {
    let mut config = VhostConfig::default();
    for setting in vhost_settings() {
        config.replace(setting);
    }
    config.properties
}
