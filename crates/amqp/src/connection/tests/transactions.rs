use super::harness::{Harness, consumer, deliveries};
use crate::codec::LongString;
use crate::codec::method::{
    BasicAck, BasicConsume, LinkSelect, LinkSkeleton, TxCommit, TxRollback, TxSelect,
};
use crate::protocol::Protocol;
use crate::{AttachedConsumer, Block, Call, Reply, Request};
use quorate_machine::{Appended, Settlement, Verdict, VhostOp};
use quorate_types::{Reason, Refusal};
use std::time::Duration;

/// A transaction that has acked the message at position 9, and has published a result.
fn processed_one_message() -> Harness {
    let mut harness = Harness::open();
    let id = harness.consume(false);
    harness.send(1, TxSelect {});
    harness.connection.deliver(1, id, &deliveries(9, 1));

    harness.publish(1, "results", b"m");
    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });

    assert_eq!(harness.operations(), []);
    harness.output();
    harness
}

#[test]
fn ack_and_publish_are_one_commit() {
    let mut harness = processed_one_message();

    harness.send(1, TxCommit {});

    let [VhostOp::Commit(commit)] = &harness.operations()[..] else { panic!("no commit") };
    assert_eq!(commit.publishes.messages(), 1);
    assert_eq!(commit.settles[0].token, consumer(1).token);
    assert_eq!(
        commit.settles[0].settlements,
        [Settlement { first: 9, last: 9, attempt: 1, verdict: Verdict::Ack, failure: None }]
    );
    assert!(harness.output().is_empty());

    harness.connection.answered(Ok(vec![Ok(Appended::default())]));
    assert_eq!(harness.output(), ["1 tx.commit-ok"]);
}

#[test]
fn refused_commit_closes_the_channel_before_the_next_commit() {
    let mut harness = processed_one_message();
    harness.send(1, TxCommit {});
    harness.publish(1, "results", b"m");
    harness.send(1, TxCommit {});
    assert_eq!(harness.operations().len(), 1);

    harness.connection.answered(Err(Refusal::new(Reason::StaleLease, "the lease has ended")));

    assert_eq!(harness.requests(), [Request::Call { channel: 1, call: Call::Detach(vec![consumer(1).id]) }]);
    harness.connection.replied(1, Ok(Reply::Done));
    let close =
        "1 channel.close PRECONDITION_FAILED - the transaction was not committed: the lease has ended";
    assert_eq!(harness.output(), [close]);
}

#[test]
fn rollback_discards_publishes_and_makes_messages_unacked_again() {
    let mut harness = processed_one_message();

    harness.send(1, TxRollback {});
    harness.send(1, TxCommit {});
    assert_eq!(harness.output(), ["1 tx.rollback-ok", "1 tx.commit-ok"]);
    assert_eq!(harness.operations(), []);

    harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
    harness.send(1, TxCommit {});
    let [VhostOp::Commit(commit)] = &harness.operations()[..] else { panic!("no commit") };
    assert_eq!(commit.publishes.messages(), 0);
    assert_eq!(commit.settles.len(), 1);
}

#[test]
fn commit_names_the_messages_of_a_deleted_queue_only_if_their_leases_can_time_out() {
    for may_lose_leases in [false, true] {
        let mut harness = Harness::open();
        let attached = AttachedConsumer { may_lose_leases, ..consumer(1) };
        harness.send(1, TxSelect {});
        harness.send(1, BasicConsume { queue: b"q", ..Default::default() });
        harness.requests();
        harness.connection.replied(1, Ok(Reply::Attached(attached.clone())));
        harness.connection.deliver(1, attached.id, &deliveries(9, 1));
        harness.publish(1, "results", b"m");
        harness.operations();

        harness.connection.queue_deleted(1, attached.id);
        harness.send(1, BasicAck { delivery_tag: 1, multiple: false });
        harness.send(1, TxCommit {});

        let Request::Submit { op: VhostOp::Commit(commit), .. } = &harness.requests()[0] else {
            panic!("no commit")
        };
        assert_eq!(commit.settles.len(), usize::from(may_lose_leases));
    }
}

const LOW: Block = Block { reason: Reason::DiskLow, allows_settling_commits: true };

#[test]
fn commit_that_settles_waits_only_while_the_shortage_is_critical() {
    let mut harness = processed_one_message();
    harness.connection.set_blocked(Some(Block { allows_settling_commits: false, ..LOW }));

    harness.send(1, TxCommit {});
    assert_eq!(harness.operations(), []);
    assert_eq!(harness.output(), ["0 connection.blocked"]);

    harness.connection.set_blocked(Some(LOW));
    assert_eq!(harness.operations().len(), 1);
    assert_eq!(
        harness.output(),
        ["0 connection.unblocked"],
        "some clients stop publishing until this arrives"
    );
}

#[test]
fn commit_that_only_publishes_waits_for_the_end_of_the_shortage() {
    let mut harness = Harness::open();
    harness.send(1, TxSelect {});
    harness.connection.set_blocked(Some(LOW));

    harness.publish(1, "results", b"m");
    harness.send(1, TxCommit {});
    assert_eq!(harness.operations(), []);
    assert_eq!(harness.output(), ["1 tx.select-ok", "0 connection.blocked"]);

    harness.connection.set_blocked(None);
    assert_eq!(harness.operations().len(), 1);
}

#[test]
fn held_publish_is_reported_every_ten_seconds() {
    let mut harness = Harness::open();
    harness.connection.set_blocked(Some(LOW));
    harness.publish(1, "results", b"m");

    let reports = [0, 9, 10].map(|seconds| {
        harness.connection.context.excuse_silence();
        harness.connection.tick(Duration::from_secs(seconds));
        harness.connection.context.take_errors().len()
    });

    assert_eq!(reports, [1, 0, 1]);
}

#[test]
fn link_cannot_store_a_skeleton_of_a_newer_format() {
    let mut harness = Harness::open();
    harness.send(1, LinkSelect { id: &[7; 16], ..Default::default() });
    harness.send(1, LinkSkeleton { skeleton: LongString(&[1]) });
    assert_eq!(harness.output(), ["1 link.select-ok"]);

    harness.send(1, LinkSkeleton { skeleton: LongString(&[2]) });

    let output = harness.output();
    assert!(output[0].starts_with("0 connection.close NOT_IMPLEMENTED - a newer version"), "{output:?}");
}
