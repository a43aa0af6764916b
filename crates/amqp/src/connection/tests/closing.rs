use super::harness::Harness;
use crate::codec::method::{
    BasicAck, ChannelClose, ChannelCloseOk, ChannelOpen, ConfirmSelect, ConnectionClose, ConnectionCloseOk,
};
use crate::protocol::{Block, Closing, Protocol};
use crate::{ReplyCode, Request};
use quorate_machine::Appended;
use quorate_types::{CLOSE_PAUSE, Reason};
use std::time::Duration;

#[test]
fn publish_is_stored_although_the_socket_closes_directly_after_it() {
    let mut harness = Harness::open();
    harness.publish(1, "q", b"m");

    harness.connection.end_input();

    assert_eq!(harness.operations().len(), 1);
    assert!(!harness.connection.context.is_closed());
    harness.answer_publish(vec![Ok(Appended::default())]);
    assert!(harness.connection.context.is_closed());
}

#[test]
fn close_ok_follows_the_publishes_and_the_release() {
    let mut harness = Harness::open();
    harness.publish(1, "q", b"m");
    harness.send(0, ConnectionClose::default());
    harness.operations();

    harness.answer_publish(vec![Ok(Appended::default())]);
    assert_eq!(harness.requests(), [Request::Release]);
    assert!(harness.output().is_empty());

    harness.connection.released();
    assert_eq!(harness.output(), ["0 connection.close-ok"]);
    assert!(
        !harness.connection.context.is_closed(),
        "Go clients report an error if the server closes the socket first"
    );

    harness.connection.end_input();
    assert!(harness.connection.context.is_closed());
}

#[test]
fn garbage_is_reported_after_the_earlier_confirms_and_the_server_waits_for_close_ok() {
    let mut harness = Harness::open();
    harness.send(1, ConfirmSelect { no_wait: true });
    harness.publish(1, "q", b"m");

    harness.connection.receive(b"\x09garbage");
    harness.operations();
    harness.answer_publish(vec![Ok(Appended::default())]);

    let close = "0 connection.close FRAME_ERROR - type 9, all octets = <<>>: unknown_frame";
    assert_eq!(harness.output(), ["1 basic.ack 1", close]);

    harness.connection.receive(b"more garbage");
    assert!(!harness.connection.context.is_closed());
    harness.send(0, ConnectionCloseOk {});
    assert!(harness.connection.context.is_closed());
}

#[test]
fn abort_submits_no_later_publish() {
    let mut harness = Harness::open();
    harness.publish(1, "q", b"m");
    harness.operations();
    harness.publish(1, "q", b"m");

    harness.connection.abort(ReplyCode::ConnectionForced.because("no quorum"));

    assert_eq!(harness.requests(), [Request::Release]);
    harness.connection.tick(Duration::from_secs(3));
    assert!(harness.connection.context.is_closed());
}

#[test]
fn blocked_connection_ends_with_its_socket() {
    let mut harness = Harness::open();
    harness.connection.set_blocked(Some(Block { reason: Reason::DiskLow, allows_settling_commits: true }));
    harness.publish(1, "q", b"m");

    harness.connection.end_input();

    assert_eq!(harness.requests(), [Request::Release]);
    assert!(harness.connection.context.is_closed());
}

#[test]
fn both_sides_can_close_a_channel_at_the_same_time() {
    let mut harness = Harness::open();

    harness.send(1, BasicAck { delivery_tag: 7, multiple: false });
    harness.send(1, ChannelClose::default());
    harness.send(1, ChannelCloseOk {});
    harness.send(1, ChannelOpen::default());

    let close = "1 channel.close PRECONDITION_FAILED - unknown delivery tag 7";
    assert_eq!(harness.output(), [close, "1 channel.close-ok", "1 channel.open-ok"]);
}

#[test]
fn drain_pauses_between_the_last_confirm_and_the_close() {
    let mut harness = Harness::open();
    harness.send(1, ConfirmSelect { no_wait: true });
    harness.publish(1, "q", b"m");
    harness.operations();

    harness.connection.drain(ReplyCode::ConnectionForced.because("the node is stopping"));
    harness.answer_publish(vec![Ok(Appended::default())]);
    assert_eq!(harness.output().len(), 1, "only the confirm is sent");

    harness.connection.tick(CLOSE_PAUSE);
    assert!(harness.output()[0].starts_with("0 connection.close"));
}
