//! Tests of the users and roles that the system group stores.

use crate::common::Driver;
use quorate_machine::{
    AccessChange, Answer, Effect, Grant, Machine, Op, PasswordHash, Reply, RoleRecord, SystemOp,
    TopicPermission, TopicPermissionChange, UserChange, UserRecord,
};
use quorate_types::{Filter, GroupId, NamePattern, Permission, Reason, RoleName, UserName};

fn name(name: &str) -> UserName {
    UserName::parse(name).unwrap()
}

fn roles(names: &[&str]) -> Vec<RoleName> {
    names.iter().map(|name| RoleName::parse(name).unwrap()).collect()
}

fn hash(text: &str) -> PasswordHash {
    PasswordHash(format!("$argon2id${text}"))
}

fn create_user(user: &str, role_names: &[&str], only_if_first: bool) -> Op {
    let user = UserRecord::new(name(user), Some(hash(user)), roles(role_names));
    Op::System(SystemOp::Access(AccessChange::CreateUser { user, only_if_first }))
}

fn put_role(role: &str, grants: usize) -> Op {
    let grant = Grant {
        permissions: vec![Permission::Publish],
        vhost: None,
        names: NamePattern::Filter(Filter::parse("orders.#").unwrap()),
    };
    let role = RoleRecord {
        name: roles(&[role])[0].clone(),
        grants: vec![grant; grants],
        topic_permissions: Vec::new(),
    };
    Op::System(SystemOp::Access(AccessChange::PutRole { role }))
}

fn change_user(user: &str, change: UserChange) -> Op {
    Op::System(SystemOp::Access(AccessChange::ChangeUser { user: name(user), change }))
}

fn delete_user(user: &str) -> Op {
    Op::System(SystemOp::Access(AccessChange::DeleteUser { user: name(user) }))
}

fn delete_role(role: &str) -> Op {
    Op::System(SystemOp::Access(AccessChange::DeleteRole { role: roles(&[role])[0].clone() }))
}

fn reason(reply: Reply) -> Reason {
    reply.unwrap_err().reason()
}

#[test]
fn roles_must_exist_and_cannot_be_deleted_while_in_use() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let mut run = |op| driver.run_leader(op).0;
    assert_eq!(reason(run(create_user("ann", &["clerk"], false))), Reason::RoleNotFound);
    assert_eq!(run(put_role("clerk", 1)), Ok(Answer::Done));
    assert_eq!(run(create_user("ann", &["clerk", "admin"], false)), Ok(Answer::Done));
    assert_eq!(reason(run(create_user("ann", &[], false))), Reason::UserExists);
    assert_eq!(reason(run(delete_role("clerk"))), Reason::RoleInUse);
    assert_eq!(reason(run(delete_role("admin"))), Reason::RoleInUse);
    assert_eq!(reason(run(put_role("admin", 1))), Reason::InvalidArgument);
    assert_eq!(reason(run(put_role("many", 101))), Reason::LimitReached);
    let change =
        UserChange { password: Some(None), roles: Some(roles(&["nobody"])), ..UserChange::default() };
    assert_eq!(reason(run(change_user("ann", change))), Reason::RoleNotFound);
    let change = UserChange { roles: Some(Vec::new()), ..UserChange::default() };
    assert_eq!(run(change_user("ann", change.clone())), Ok(Answer::Done));
    assert_eq!(reason(run(change_user("bob", change))), Reason::UserNotFound);
    let change =
        UserChange { password: Some(Some(PasswordHash("plain text".to_owned()))), ..UserChange::default() };
    assert_eq!(reason(run(change_user("ann", change))), Reason::InvalidArgument);
    assert_eq!(run(delete_role("clerk")), Ok(Answer::Done));
    assert_eq!(reason(run(delete_role("clerk"))), Reason::RoleNotFound);
    let user = driver.machine.system().unwrap().user(&name("ann")).unwrap().clone();
    assert_eq!((user.password, user.roles), (Some(hash("ann")), Vec::new()));
}

#[test]
fn new_password_begins_an_epoch_and_closes_earlier_ones_only_on_request() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let mut open_epochs_after = |ops: Vec<_>| {
        for op in ops {
            driver.run_leader(op).0.unwrap();
        }
        let user = driver.reloaded().system().unwrap().users().next().unwrap().clone();
        user.oldest_open_epoch..=user.password_epoch
    };
    let store = |password, closes_connections| {
        let change =
            UserChange { password: Some(Some(hash(password))), closes_connections, ..UserChange::default() };
        change_user("ann", change)
    };

    let created = open_epochs_after(vec![create_user("ann", &[], false)]);
    assert_eq!(open_epochs_after(vec![store("ann", false)]), created);

    let changed = open_epochs_after(vec![store("other", false)]);
    assert!(changed.start() == created.start() && changed.end() > created.end());

    let closed = open_epochs_after(vec![store("other", true)]);
    assert!(closed.start() > changed.end() && !closed.is_empty());

    let created_again = open_epochs_after(vec![delete_user("ann"), create_user("ann", &[], false)]);
    assert!(created_again.start() > closed.end());
}

#[test]
fn first_user_is_created_only_if_no_user_exists() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    let mut run = |op| driver.run_leader(op).0;
    assert_eq!(run(create_user("admin", &["admin"], true)), Ok(Answer::Done));
    assert_eq!(reason(run(create_user("second", &["admin"], true))), Reason::UserExists);
    assert_eq!(run(delete_user("admin")), Ok(Answer::Done));
    assert_eq!(reason(run(delete_user("admin"))), Reason::UserNotFound);
    assert_eq!(run(create_user("admin", &["admin"], true)), Ok(Answer::Done));
}

#[test]
fn access_changes_notify_nodes_and_survive_a_reload() {
    let mut driver = Driver::new(GroupId::SYSTEM);
    for op in [
        put_role("clerk", 2),
        put_role("ops", 1),
        create_user("ann", &["clerk"], false),
        create_user("bob", &["ops"], false),
    ] {
        let (reply, effects) = driver.run_leader(op);
        assert_eq!((reply, effects), (Ok(Answer::Done), vec![Effect::PlacementChanged]));
    }
    driver.run_leader(delete_user("ann")).0.unwrap();
    driver.run_leader(create_user("cid", &["clerk"], false)).0.unwrap();
    let loaded = Machine::load(GroupId::SYSTEM, driver.machine.image()).unwrap();
    assert_eq!(loaded.image(), driver.machine.image());
    assert!(loaded.system().unwrap().users().eq(driver.machine.system().unwrap().users()));
    assert!(loaded.system().unwrap().roles().eq(driver.machine.system().unwrap().roles()));
    // The incremental row changes must add up to the full image.
    let mut rows = std::collections::BTreeMap::new();
    for (key, value) in driver.machine.take_changes() {
        match value {
            Some(value) => rows.insert(key, value),
            None => rows.remove(&key),
        };
    }
    assert_eq!(rows.into_iter().collect::<Vec<_>>(), driver.machine.image());
}

#[test]
fn topic_permission_replaces_only_the_one_for_its_topic() {
    let set = |vhost: &str, topic: &str, write: &str| {
        TopicPermissionChange::Set(TopicPermission {
            vhost: Some(vhost.parse().unwrap()),
            topic: topic.parse().unwrap(),
            write: write.to_owned(),
            read: String::new(),
        })
    };
    let remove = |topic: Option<&str>| TopicPermissionChange::Remove {
        vhost: "shop".parse().unwrap(),
        topic: topic.map(|topic| topic.parse().unwrap()),
    };
    let mut user = UserRecord::new(name("ann"), None, Vec::new());
    let mut apply = |topic_permissions| {
        user = user.with(&UserChange { topic_permissions, ..UserChange::default() });
        user.topic_permissions.iter().map(|permission| permission.write.as_str()).collect::<String>()
    };

    assert_eq!(apply(vec![set("shop", "b", "1"), set("shop", "a", "2"), set("bank", "a", "3")]), "321");
    assert_eq!(apply(vec![set("shop", "a", "4")]), "341");
    assert_eq!(apply(vec![remove(Some("b"))]), "34");
    assert_eq!(apply(vec![set("shop", "c", "5"), remove(None)]), "3");
}
