//! Tests of grants and topic permissions.

use super::access_tests::node;
use super::caller::Proof;
use super::view::ViewChanges;
use super::{Caller, Requirement, VisibleNames};
use futures::FutureExt;
use quorate_machine::{Grant, RoleRecord, TopicPermission, UserRecord};
use quorate_types::{Filter, NAME_BYTES_MAX, NamePattern, Permission, VhostName};
use std::sync::Arc;

fn record(name: &str) -> Arc<UserRecord> {
    Arc::new(UserRecord::new(name.parse().unwrap(), None, vec!["staff".parse().unwrap()]))
}

/// The user `clerk`. Its role has these grants, and a topic permission for `amq.topic` for each pair of `write` and `read`.
fn user_with(grants: Vec<Grant>, expressions: &[(&str, &str)]) -> Caller {
    let restriction = |(write, read): &(&str, &str)| TopicPermission {
        vhost: Some("/".parse().unwrap()),
        topic: "amq.topic".parse().unwrap(),
        write: (*write).to_owned(),
        read: (*read).to_owned(),
    };
    let topic_permissions = expressions.iter().map(restriction).collect();
    let role = Arc::new(RoleRecord { name: "staff".parse().unwrap(), grants, topic_permissions });

    let access = node();
    access.update(&ViewChanges {
        stored: vec![record("clerk")],
        roles: Some(vec![role]),
        ..ViewChanges::default()
    });
    access.caller("clerk".to_owned(), Proof::Certificate, None)
}

fn everything() -> Vec<Grant> {
    Permission::ALL.map(|permission| grant(permission, None, "#")).into()
}

fn may_write(caller: &Caller, routing_key: &str) -> bool {
    caller.may(Requirement::OnRoutingKey(Permission::Publish, "", "amq.topic", routing_key))
}

fn grant(permission: Permission, vhost: Option<&str>, names: &str) -> Grant {
    Grant {
        permissions: vec![permission],
        vhost: vhost.map(|n| VhostName::parse(n).unwrap()),
        names: NamePattern::Filter(Filter::parse(names).unwrap()),
    }
}

#[test]
fn name_of_a_stream_decides_for_its_topic() {
    let grants = ["amq.#", "mine"].map(|names| grant(Permission::Consume, None, names));
    let clerk = user_with(grants.to_vec(), &[]);
    let may_read = |name| clerk.may(Requirement::OnName(Permission::Consume, "", name));

    assert!(may_read("amq.stream.mine"));
    assert!(!may_read("amq.stream.secret"));
    assert!(!may_read("amq.stream-reader.x"));
}

#[test]
fn grant_permits_only_matching_requests() {
    use Permission::{Administer, Configure, Publish};
    let grants = vec![grant(Publish, Some("/"), "orders.#"), grant(Configure, None, "#")];
    let clerk = user_with(grants, &[]);
    let may = |required| clerk.may(required);
    assert!(may(Requirement::OnName(Publish, "", "orders.eu")));
    assert!(may(Requirement::OnName(Publish, "/", "orders")));
    assert!(!may(Requirement::OnName(Publish, "/", "bills")));
    assert!(!may(Requirement::OnName(Publish, "shop", "orders.eu")));
    assert!(may(Requirement::OnName(Configure, "shop", "bills")));
    assert!(may(Requirement::OnSomeName(Publish, "")) && !may(Requirement::OnSomeName(Publish, "shop")));
    assert!(may(Requirement::AnyOnName("shop", "bills")) && may(Requirement::AnyInVhost("shop")));
    assert!(may(Requirement::OnAllNames(Configure, "shop")) && !may(Requirement::OnAllNames(Publish, "/")));
    assert!(!may(Requirement::Global(Administer)) && may(Requirement::Global(Configure)));
    assert!(!user_with(Vec::new(), &[]).may(Requirement::AnyInVhost("shop")));
}

#[test]
fn regular_expression_decides_for_names_and_for_the_vhost() {
    use Permission::{Configure, Consume, Publish};
    let regex = |permission, regex: &str| Grant {
        names: NamePattern::Regex(regex.to_owned()),
        ..grant(permission, Some("shop"), "#")
    };
    let grants = vec![regex(Publish, r"^(?!amq\.)"), regex(Consume, ".*"), regex(Configure, "")];
    let clerk = user_with(grants, &[]);
    let may = |required| clerk.may(required);

    assert!(may(Requirement::OnName(Publish, "shop", "orders")));
    assert!(!may(Requirement::OnName(Publish, "shop", "amq.topic")));
    assert!(!may(Requirement::OnName(Publish, "bank", "orders")));
    assert!(!may(Requirement::OnAllNames(Publish, "shop")));
    assert!(may(Requirement::OnAllNames(Consume, "shop")));
    assert!(!may(Requirement::OnName(Configure, "shop", "orders")));
    assert!(!may(Requirement::OnSomeName(Configure, "shop")));
}

#[test]
fn default_exchange_is_read_and_changed_only_with_the_permission_for_all_names() {
    use Permission::{Configure, Consume, Publish};
    let may = |names, permission| {
        let clerk = user_with(vec![grant(permission, None, names)], &[]);
        clerk.may(Requirement::OnName(permission, "shop", "amq.default"))
    };

    assert!(may("amq.#", Publish));
    assert!(!may("amq.#", Consume) && may("#", Consume));
    assert!(!may("amq.#", Configure) && may("#", Configure));
}

#[test]
fn visible_names_agree_with_the_permission_check() {
    let grants = vec![
        grant(Permission::Publish, Some("/"), "orders.#"),
        grant(Permission::Consume, None, "bills"),
        grant(Permission::Consume, None, "{vhost}.{username}"),
        grant(Permission::Configure, Some("shop"), "#"),
    ];
    for caller in [user_with(grants, &[]), user_with(Vec::new(), &[]), Caller::Unrestricted] {
        for vhost in ["", "shop", "other"] {
            let visible = VisibleNames::new(&caller, caller.grants().unwrap(), vhost);
            for name in ["orders.eu", "bills", "salaries", "other.clerk", "shop.clerk", "other.ann"] {
                let is_permitted = caller.may(Requirement::AnyOnName(vhost, name));
                assert_eq!(visible.contains(name), is_permitted, "{vhost} {name}");
            }
        }
    }
}

#[test]
fn huge_name_is_matched_by_its_start() {
    let clerk = user_with(vec![grant(Permission::Publish, None, "#.eu"); 100], &[]);
    let (huge, longest) = ("a.".repeat(2 << 20) + "eu", "a".repeat(NAME_BYTES_MAX - 3) + ".eu");
    let may = |required| clerk.may(required);
    assert!(!may(Requirement::OnName(Permission::Publish, "", &huge)));
    assert!(!may(Requirement::AnyOnName("", &huge)));
    assert!(may(Requirement::OnName(Permission::Publish, "", &longest)));
}

#[test]
fn topic_permissions_restrict_only_their_topic_and_one_must_match() {
    use Permission::{Consume, Publish};
    let clerk = user_with(everything(), &[(r"^a\.", ""), (r"^b\.", ".*")]);

    assert!(may_write(&clerk, "a.x") && may_write(&clerk, "b.x") && !may_write(&clerk, "c.x"));
    assert!(clerk.may(Requirement::OnRoutingKey(Publish, "", "orders", "c.x")));
    assert!(clerk.may(Requirement::OnRoutingKey(Publish, "shop", "amq.topic", "c.x")));

    assert!(clerk.may(Requirement::AllRoutingKeys(Consume, "", "amq.topic")));
    assert!(!clerk.may(Requirement::AllRoutingKeys(Publish, "", "amq.topic")));
    assert!(!clerk.may(Requirement::ChangePolicies("")) && clerk.may(Requirement::ChangePolicies("shop")));
}

#[test]
fn variables_are_literal_text() {
    let clerk = user_with(everything(), &[(r"^{vhost}\.{username}\.({client_id}|all)\.x{2}$", "")]);
    let may = |client_id: &str, level: &str| {
        may_write(&clerk.with_client_id(client_id), &format!("/.clerk.{level}.xx"))
    };

    assert!(may("d1", "d1") && !may("d1", "d2"));
    assert!(may("d[12]|", "d[12]|") && !may("d[12]|", "d1"));
    assert!(may("{username}", "{username}") && !may("{username}", "clerk"));

    for client_id in ["#", "*", "+", "d1.a", "d1/a", ""] {
        assert!(!may(client_id, client_id) && may(client_id, "all"), "{client_id}");
    }
    assert!(!may_write(&clerk, "/.clerk.{client_id}.xx") && may_write(&clerk, "/.clerk.all.xx"));
}

#[test]
fn variables_apply_to_grants() {
    let clerk = user_with(vec![grant(Permission::Consume, None, "inbox.{client_id}")], &[]);
    let may = |client_id, name| {
        clerk.with_client_id(client_id).may(Requirement::OnName(Permission::Consume, "", name))
    };

    assert!(may("d1", "inbox.d1"));
    assert!(!may("d1", "inbox.d2") && !may("*", "inbox.d2"));
}

#[tokio::test]
async fn change_of_one_user_does_not_wake_the_connections_of_another() {
    let clerk = user_with(everything(), &[]);
    let access = clerk.as_user().unwrap().access.clone();
    let wakes = |changes: ViewChanges| {
        let changed = clerk.with_cache().changed();
        access.update(&changes);
        changed.now_or_never().is_some()
    };

    assert!(!wakes(ViewChanges::default()));
    assert!(!wakes(ViewChanges { stored: vec![record("ann")], ..ViewChanges::default() }));
    assert!(wakes(ViewChanges { stored: vec![record("clerk")], ..ViewChanges::default() }));
    assert!(wakes(ViewChanges { roles: Some(Vec::new()), ..ViewChanges::default() }));
    assert!(wakes(ViewChanges { deleted: vec!["clerk".parse().unwrap()], ..ViewChanges::default() }));
}

#[test]
fn restricted_device_has_no_permission_for_other_sessions() {
    use Permission::{Configure, Consume};
    let device = user_with(everything(), &[("^up", "^down")]).with_client_id("d1");
    let reader = user_with(everything(), &[("", ".*")]);
    let may = |caller: &Caller, permission, name| caller.may(Requirement::OnName(permission, "", name));

    assert!(
        may(&device, Consume, "mqtt-subscription-d1qos1")
            && may(&device, Configure, "mqtt-subscription-d1qos1")
    );
    for name in ["mqtt-subscription-d2qos1", "mqtt-share-1"] {
        assert!(!may(&device, Consume, name) && !device.may(Requirement::AnyOnName("", name)), "{name}");
        assert!(may(&reader, Consume, name) && !may(&reader, Configure, name), "{name}");
    }
}
