//! Tests of restoring a backup: which operations a virtual host and the system group refuse during a restore, and what
//! happens to an aborted restore.
//!
//! A virtual host is restored in numbered steps. A token identifies the restore that a step belongs to.

use crate::common::{self, Driver, Step, VHOST};
use crate::properties::backup::backup_and_restore;
use bytes::Bytes;
use quorate_machine::{
    Answer, EncodedRow, Envelope, KeyHash, MessageOptions, Op, Origin, Reply, Restore, RestoreError,
    RestoreStep, RestoreToken, SessionOp, SessionOwner, SystemOp, Verdict, VhostBackup, VhostOp,
    VhostRestore,
};
use quorate_topology::{QueueConfig, QueueKind, TopicConfig};
use quorate_types::{ConsumerId, ProducerName, Reason, VhostId, VhostName};
use std::time::Duration;

const TOKEN: RestoreToken = [1; 16];
const OTHER: RestoreToken = [2; 16];

fn step(target: &mut Driver, token: RestoreToken, number: u64, step: RestoreStep) -> Reply {
    let op = Op::Vhost(VhostOp::Restore(Box::new(Restore { token, number, step })));
    target.run_leader(op).0
}

fn reason(reply: Reply) -> Reason {
    reply.unwrap_err().reason()
}

/// Backs up a virtual host with a topic, a queue with two messages, and a producer. Also returns the block of each log
/// entry.
fn make_backup() -> (VhostBackup, Vec<Bytes>) {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    driver.publish(session, "t", &[("a", 2)]);
    let producer = ProducerName::parse("p").unwrap();
    let open = Op::Session(SessionOp::OpenProducer {
        producer,
        instance: None,
        timeout: Duration::from_secs(60),
        owner: SessionOwner::Address(KeyHash::NONE),
    });
    driver.run_leader(open).0.unwrap();
    let blocks = driver.log.iter().map(|(_, batch)| batch.block.clone()).collect();
    (driver.machine.into_backup().unwrap(), blocks)
}

#[test]
fn restoring_vhost_accepts_only_its_restore_steps_in_order() {
    let (backup, _) = make_backup();
    let mut target = Driver::new(VHOST);
    let session = target.open_node_session(1, 1);
    step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header.clone())).unwrap();
    let create = common::create_topic("other", TopicConfig::default());
    assert_eq!(reason(target.run(session, create).0), Reason::VhostRestoring);
    assert_eq!(reason(target.run_leader(VhostOp::Close { revision: 9 }).0), Reason::VhostRestoring);
    assert_eq!(reason(step(&mut target, OTHER, 1, RestoreStep::End)), Reason::InvalidArgument);
    assert_eq!(reason(step(&mut target, TOKEN, 2, RestoreStep::End)), Reason::InvalidArgument);
    assert_eq!(
        reason(step(&mut target, TOKEN, 1, RestoreStep::Begin(backup.header))),
        Reason::InvalidArgument
    );
    assert!(target.machine.clone().into_backup().is_none(), "a partly restored virtual host has no backup");
    // Node restarts and timer tasks do not disturb the restore.
    target.open_node_session(1, 2);
    target.advance(3_600_000);
    let taken = step(&mut target, TOKEN, 1, RestoreStep::Rows(backup.rows)).unwrap();
    assert!(matches!(taken, Answer::Restored { next: 2, .. }));
    target.check();
}

#[test]
fn state_with_several_pages_of_each_kind_is_restored() {
    // The largest pages cover 1,024 messages.
    const MESSAGES: u64 = 2_100;

    let (mut driver, session) = Driver::vhost();
    let message_id_window = Some(Duration::from_secs(3_600));
    let topic = TopicConfig { message_id_window, compacted: true, ..TopicConfig::default() };
    let queue = QueueConfig { kind: QueueKind::KeyOrdered, ..common::without_backoff() };
    driver.run_ok(session, common::create_topic("t", topic));
    driver.run_ok(session, common::create_queue("s", queue));
    driver.run_ok(session, common::bind("t", "s", "#"));

    let open = SessionOp::OpenProducer {
        producer: ProducerName::parse("p").unwrap(),
        instance: None,
        timeout: Duration::from_secs(3_600),
        owner: SessionOwner::Address(KeyHash::NONE),
    };
    driver.run_leader(open).0.unwrap();
    let producer = driver.machine.last_session();

    let mut publishes = Vec::new();
    for number in 0..MESSAGES {
        let hash = KeyHash::of(&number.to_le_bytes());
        let options = MessageOptions { key: hash, message_id: hash, ..MessageOptions::default() };
        publishes.push(driver.publish_with_step(producer, "t", &[("a", 1, options)]));
    }
    driver.apply(&publishes);

    let (consumer, _) = driver.attach(session, 1, "s", 1_000);
    assert_eq!(driver.settle(consumer, 0, 999, 1, Verdict::Reject).0.settled, 1_000);

    let (restored, _) = backup_and_restore(&driver, 1_000, 10_000);
    let topic = restored.topic_view("t");
    let counters = restored.queue("s").stats.counters;
    assert_eq!([topic.message_ids, topic.keys], [MESSAGES; 2]);
    assert_eq!([counters.dead, counters.ready], [1_000, MESSAGES - 1_000]);
}

#[test]
fn inconsistent_rows_abort_the_restore() {
    let (backup, _) = make_backup();
    let mut target = Driver::new(VHOST);
    step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header)).unwrap();
    // Restore a queue without the rows of its messages, so that its counters contradict its pages.
    let queues: Vec<EncodedRow> = backup.rows.into_iter().filter(|row| row.key[0] == 7).collect();
    step(&mut target, TOKEN, 1, RestoreStep::Rows(queues.clone())).unwrap();
    assert_eq!(reason(step(&mut target, TOKEN, 2, RestoreStep::End)), Reason::InvalidArgument);
    assert_eq!(reason(step(&mut target, TOKEN, 2, RestoreStep::Rows(queues))), Reason::InvalidArgument);
    assert_eq!(target.state().restored_hash(&TOKEN), None);
    target.check();
}

#[test]
fn restore_cannot_be_completed_after_a_step_failed_midway() {
    let (backup, _) = make_backup();
    let mut target = Driver::new(VHOST);
    step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header)).unwrap();
    // The topic's row is loaded before the unknown row is refused. A virtual host with only that topic would be consistent.
    let mut rows: Vec<EncodedRow> = backup.rows.into_iter().filter(|row| row.key[0] == 4).collect();
    rows.push(EncodedRow { key: vec![99], value: vec![1].into() });
    assert_eq!(reason(step(&mut target, TOKEN, 1, RestoreStep::Rows(rows))), Reason::InvalidArgument);
    target.machine = target.reloaded();
    assert_eq!(reason(step(&mut target, TOKEN, 1, RestoreStep::End)), Reason::InvalidArgument);
    assert_eq!(target.state().restored_hash(&TOKEN), None);
}

#[test]
fn backup_with_huge_counters_is_refused() {
    let (backup, _) = make_backup();
    for which in 0..4 {
        let mut head = backup.header.clone();
        match which {
            0 => head.last_topic = u64::MAX,
            1 => head.last_queue = u64::MAX,
            2 => head.last_binding = u64::MAX,
            _ => head.now = quorate_types::Millis::new(u64::MAX),
        }
        let refused = step(&mut Driver::new(VHOST), TOKEN, 0, RestoreStep::Begin(head)).unwrap_err();
        assert_eq!(refused.reason(), Reason::InvalidArgument);
        assert_eq!(refused, RestoreError::CounterTooLarge.into());
    }
}

#[test]
fn duplicate_and_invalid_rows_are_refused() {
    let (backup, blocks) = make_backup();
    // A refused step ends the restore, so each case needs its own virtual host.
    let with_rows = || {
        let mut target = Driver::new(VHOST);
        step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header.clone())).unwrap();
        step(&mut target, TOKEN, 1, RestoreStep::Rows(backup.rows.clone())).unwrap();
        target
    };
    let duplicates = RestoreStep::Rows(backup.rows.clone());
    assert_eq!(reason(step(&mut with_rows(), TOKEN, 2, duplicates)), Reason::InvalidArgument);
    let row = |key: &[u8], value: &[u8]| EncodedRow { key: key.to_vec(), value: value.to_vec().into() };
    // The row with the time and the hash chain, a row of an unknown kind, and a producer with an unannounced number.
    for wrong in [row(&[0], &[1]), row(&[99], &[1]), row(&[2, 0, 0, 0, 0, 0, 0, 0, 9], &[1])] {
        assert_eq!(
            reason(step(&mut with_rows(), TOKEN, 2, RestoreStep::Rows(vec![wrong]))),
            Reason::InvalidArgument
        );
    }
    // A block that extends beyond the fragment of its step.
    let mut target = with_rows();
    let entry = backup.clone().next_entry().unwrap();
    let block = blocks[usize::try_from(entry.index()).unwrap()].clone();
    let cut = entry.extract(&block).unwrap().remove(0);
    let short = quorate_machine::RestoreEntry { rows: cut.rows, fragment_bytes: 3 };
    let op = Op::Vhost(VhostOp::Restore(Box::new(Restore {
        token: TOKEN,
        number: 2,
        step: RestoreStep::Blocks(vec![short]),
    })));
    let fragment = block.slice(..3);
    let replies =
        target.apply(&[Step { envelope: Envelope { origin: Origin::Unnumbered, op }, fragment }]).replies;
    assert_eq!(replies[0].as_ref().unwrap_err().reason(), Reason::InvalidArgument);
}

#[test]
fn damaged_page_is_refused_and_names_its_row() {
    let (backup, _) = make_backup();
    let page = backup.rows.iter().position(|row| quorate_machine::is_page_row(&row.key)).unwrap();
    let intact = backup.rows[page].value.to_vec();

    // The format version, the number of records, a total, and the length of the row.
    let with_byte = |index: usize| [&intact[..index], &[intact[index] + 1], &intact[index + 1..]].concat();
    for damaged in [
        with_byte(0),
        with_byte(1),
        with_byte(6),
        intact[..intact.len() - 1].to_vec(),
        [&intact[..], &[0]].concat(),
    ] {
        let mut rows = backup.rows.clone();
        rows[page].value = damaged.into();

        let mut target = Driver::new(VHOST);
        step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header.clone())).unwrap();
        let refused = step(&mut target, TOKEN, 1, RestoreStep::Rows(rows));
        assert_eq!(refused, Err(RestoreError::UnreadableRow(backup.rows[page].key.clone()).into()));
    }
}

#[test]
fn block_with_lost_payloads_can_be_restored() {
    let (mut backup, _) = make_backup();
    let mut target = Driver::new(VHOST);
    step(&mut target, TOKEN, 0, RestoreStep::Begin(backup.header.clone())).unwrap();
    step(&mut target, TOKEN, 1, RestoreStep::Rows(backup.rows.clone())).unwrap();

    let lost = backup.next_entry().unwrap().extract_lost().remove(0);
    let entry = quorate_machine::RestoreEntry {
        rows: lost.rows,
        fragment_bytes: lost.payload.len().try_into().unwrap(),
    };
    let op = VhostOp::Restore(Box::new(Restore {
        token: TOKEN,
        number: 2,
        step: RestoreStep::Blocks(vec![entry]),
    }))
    .into();
    target
        .run_step(&Step { envelope: Envelope { origin: Origin::Unnumbered, op }, fragment: lost.payload })
        .0
        .unwrap();

    step(&mut target, TOKEN, 3, RestoreStep::End).unwrap();
    assert_eq!(target.state().restored_hash(&TOKEN), Some(backup.finish()));
}

#[test]
fn restore_into_a_used_vhost_is_refused() {
    let (backup, _) = make_backup();
    let mut used = Driver::new(VHOST);
    let session = used.open_node_session(1, 1);
    used.create_topic(session, "mine");
    assert_eq!(reason(step(&mut used, TOKEN, 0, RestoreStep::Begin(backup.header))), Reason::InvalidArgument);
}

fn name(name: &str) -> VhostName {
    VhostName::parse(name).unwrap()
}

fn begin(system: &mut Driver, vhost: &str, token: RestoreToken, replaces: Option<(VhostId, u64)>) -> Reply {
    run_restore(system, VhostRestore::Begin { vhost: name(vhost), token, replaces, silent_nodes: Vec::new() })
}

fn run_restore(system: &mut Driver, restore: VhostRestore) -> Reply {
    let reply = system.run_leader(SystemOp::RestoreVhost(Box::new(restore))).0;
    system.check();
    reply
}

#[test]
fn vhost_is_complete_after_an_interrupted_creation() {
    let mut system = Driver::formed_cluster(1);
    let created =
        system.run_leader(SystemOp::CreateVhost { vhost: name("shop"), silent_nodes: Vec::new() }).0;
    let Ok(Answer::VhostCreated { group, .. }) = created else { panic!("{created:?}") };

    // The group never receives `VhostOp::Open`.
    let mut driver = Driver::new(group);
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    driver.publish(session, "t", &[("a", 2)]);
    driver.check();

    let (restored, _) = backup_and_restore(&driver, 1_000, 10_000);
    assert_eq!(restored.queue("s").stats.counters.ready, 2);
}

#[test]
fn vhost_is_closed_until_its_restore_opens_it() {
    let mut system = Driver::formed_cluster(1);
    let Answer::VhostCreated { id, .. } = begin(&mut system, "shop", TOKEN, None).unwrap() else { panic!() };
    let is_restoring = |system: &Driver| system.machine.system().unwrap().is_restoring(id);
    assert!(is_restoring(&system));
    assert_eq!(begin(&mut system, "shop", TOKEN, None).map(drop), Ok(()), "a retry must succeed");
    assert_eq!(reason(begin(&mut system, "shop", OTHER, None)), Reason::VhostRestoring);
    let create = Op::System(SystemOp::CreateVhost { vhost: name("shop"), silent_nodes: Vec::new() });
    assert_eq!(reason(system.run_leader(create).0), Reason::VhostRestoring);
    let delete = Op::System(SystemOp::DeleteVhost { vhost: name("shop"), id, revision: 1 });
    assert_eq!(reason(system.run_leader(delete).0), Reason::VhostRestoring);
    assert_eq!(
        reason(run_restore(&mut system, VhostRestore::Open { id, token: OTHER })),
        Reason::VhostRestoring
    );
    run_restore(&mut system, VhostRestore::Open { id, token: TOKEN }).unwrap();
    assert!(!is_restoring(&system));
    run_restore(&mut system, VhostRestore::Open { id, token: TOKEN }).unwrap();
    assert_eq!(reason(run_restore(&mut system, VhostRestore::Abort { id })), Reason::VhostChanged);
    assert_eq!(reason(begin(&mut system, "shop", OTHER, None)), Reason::VhostExists);
}

#[test]
fn aborted_restore_removes_the_vhost() {
    let mut system = Driver::formed_cluster(1);
    let Answer::VhostCreated { id, .. } = begin(&mut system, "shop", TOKEN, None).unwrap() else { panic!() };
    run_restore(&mut system, VhostRestore::Abort { id }).unwrap();
    run_restore(&mut system, VhostRestore::Abort { id }).unwrap();
    assert_eq!(system.machine.system().unwrap().vhost(&name("shop")), None);
    assert_eq!(
        reason(run_restore(&mut system, VhostRestore::Open { id, token: TOKEN })),
        Reason::VhostNotFound
    );
    begin(&mut system, "shop", OTHER, None).unwrap();
}

#[test]
fn default_vhost_is_restored_only_when_empty_and_is_recreated_on_abort() {
    let mut system = Driver::formed_cluster(1);
    let default_vhost = |system: &Driver| system.machine.system().unwrap().vhost(&name("/")).unwrap();
    let before = default_vhost(&system);
    assert_eq!(reason(begin(&mut system, "/", TOKEN, None)), Reason::VhostExists);
    // A client creates the virtual host again after it was closed, which raises its revision.
    system.run_leader(SystemOp::CreateVhost { vhost: name("/"), silent_nodes: Vec::new() }).0.unwrap();
    let stale = Some((before.id, before.revision));
    assert_eq!(reason(begin(&mut system, "/", TOKEN, stale)), Reason::VhostExists);
    let closed = default_vhost(&system);
    let closed_now = Some((closed.id, closed.revision));
    begin(&mut system, "/", TOKEN, closed_now).unwrap();
    let restored = default_vhost(&system);
    assert!(restored.id != closed.id && system.machine.system().unwrap().is_restoring(restored.id));
    run_restore(&mut system, VhostRestore::Abort { id: restored.id }).unwrap();
    let recreated = default_vhost(&system);
    assert!(recreated.id != restored.id && !system.machine.system().unwrap().is_restoring(recreated.id));
}

#[test]
fn restore_replaces_declarations_but_no_vhost_in_which_work_was_done() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    driver.attach(session, 1, "s", 1);

    driver.run_ok(session, VhostOp::CloseForRestore { revision: 1, dry_run: false });
    let publish = driver.publish_step(session, "t", &[("a", 1)]);
    assert_eq!(reason(driver.run_step(&publish).0), Reason::VhostRestoring);

    driver.run_ok(session, VhostOp::Open { revision: 2 });
    driver.publish(session, "t", &[("a", 1)]);
    let close = VhostOp::CloseForRestore { revision: 2, dry_run: false };
    assert_eq!(reason(driver.run(session, close.clone()).0), Reason::VhostNotEmpty);

    driver.settle(ConsumerId { session, number: 1 }, 0, 0, 1, Verdict::Ack);
    assert_eq!(reason(driver.run(session, close).0), Reason::VhostNotEmpty);
}
