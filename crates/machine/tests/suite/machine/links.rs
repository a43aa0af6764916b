//! Tests of the rows of links.

use crate::common::{Driver, reason};
use quorate_machine::{Answer, Link, LinkChange, LinkKey, LinkKind, LinkPause, Reply, VhostOp};
use quorate_types::Reason;
use std::sync::Arc;

fn link(name: &str, id: u8, definition: &str) -> Arc<Link> {
    Arc::new(Link::new(key(name), [id; 16], None, definition.to_owned()))
}

fn key(name: &str) -> LinkKey {
    LinkKey::new(LinkKind::Shovel, name)
}

fn change(driver: &mut Driver, change: LinkChange) -> Reply {
    driver.run_leader(VhostOp::ChangeLink(change)).0
}

#[test]
fn new_definition_keeps_the_id_and_the_pause() {
    let (mut driver, _) = Driver::vhost();
    assert_eq!(
        change(&mut driver, LinkChange::Put(link("a", 1, "old"))),
        Ok(Answer::Created { is_new: true })
    );
    change(&mut driver, LinkChange::SetPaused(key("a"), LinkPause::DestinationGone)).unwrap();
    change(&mut driver, LinkChange::Restart(key("a"))).unwrap();

    assert_eq!(
        change(&mut driver, LinkChange::Put(link("a", 2, "new"))),
        Ok(Answer::Created { is_new: false })
    );

    let expected =
        Link { pause: LinkPause::DestinationGone, restarts: 1, ..Link::clone(&link("a", 1, "new")) };
    assert_eq!(driver.reloaded().vhost().unwrap().links().get(&key("a")), Some(&Arc::new(expected)));
    driver.check();
}

#[test]
fn finished_link_does_not_delete_its_successor() {
    let (mut driver, _) = Driver::vhost();
    change(&mut driver, LinkChange::Put(link("a", 1, "first"))).unwrap();

    for (finished, remains) in
        [(link("a", 2, "first"), true), (link("a", 1, "other"), true), (link("a", 1, "first"), false)]
    {
        change(&mut driver, LinkChange::Finish(finished)).unwrap();
        assert_eq!(driver.state().links().get(&key("a")).is_some(), remains);
    }
    assert_eq!(reason(&change(&mut driver, LinkChange::Delete(key("a")))), Some(Reason::LinkNotFound));
}

#[test]
fn deleted_link_keeps_a_row_until_the_leader_has_deleted_its_queues() {
    let (mut driver, _) = Driver::vhost();
    for id in 1..=3 {
        change(&mut driver, LinkChange::Put(link("a", id, "{}"))).unwrap();
        change(&mut driver, LinkChange::Delete(key("a"))).unwrap();
    }
    change(&mut driver, LinkChange::Put(link("a", 4, "{}"))).unwrap();

    for id in [1, 1, 3, 4] {
        change(&mut driver, LinkChange::Forget([id; 16])).unwrap();
    }

    let reloaded = driver.reloaded();
    let links = reloaded.vhost().unwrap().links();
    assert_eq!(Vec::from_iter(links.deleted().map(|link| link.id)), [[2; 16]]);
    assert_eq!(Vec::from_iter(links.iter().map(|link| link.id)), [[4; 16]]);
    driver.check();
}

#[test]
fn links_are_limited_in_number_and_size() {
    let (mut driver, _) = Driver::vhost();
    let puts: Vec<_> = (0..1_000).map(|number| LinkChange::Put(link(&number.to_string(), 1, "{}"))).collect();
    for put in puts {
        change(&mut driver, put).unwrap();
    }

    for (link, expected) in [
        (link("another", 1, "{}"), Some(Reason::LimitReached)),
        (link("0", 1, &"x".repeat(20_000)), Some(Reason::LimitReached)),
        (link("0", 1, "replaced"), None),
    ] {
        assert_eq!(reason(&change(&mut driver, LinkChange::Put(link))), expected);
    }
}

#[test]
fn restored_link_is_paused() {
    let (mut driver, _) = Driver::vhost();
    change(&mut driver, LinkChange::Put(link("a", 1, "secret"))).unwrap();
    change(&mut driver, LinkChange::Put(link("b", 2, "{}"))).unwrap();
    change(&mut driver, LinkChange::Delete(key("b"))).unwrap();

    let (restored, _) = crate::properties::backup::backup_and_restore(&driver, 10, 1_000);

    let expected =
        Link { pause: LinkPause::Requested, is_restored: true, ..Link::clone(&link("a", 1, "secret")) };
    assert_eq!(restored.state().links().deleted().count(), 0);
    assert_eq!(restored.state().links().get(&key("a")), Some(&Arc::new(expected)));
    assert!(!format!("{:?}", restored.state().links()).contains("secret"));
}

#[test]
fn pausing_all_links_also_gives_up_the_queues_of_deleted_ones() {
    let (mut driver, _) = Driver::vhost();
    change(&mut driver, LinkChange::Put(link("a", 1, "kept"))).unwrap();
    change(&mut driver, LinkChange::Put(link("b", 2, "deleted"))).unwrap();
    change(&mut driver, LinkChange::Delete(key("b"))).unwrap();

    driver.run_leader(VhostOp::PauseLinks).0.unwrap();

    assert!(driver.state().links().get(&key("a")).unwrap().is_paused());
    assert_eq!(driver.state().links().deleted().count(), 0);
    driver.check();
}
