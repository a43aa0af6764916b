use super::harness::Harness;
use crate::codec::{AMQP_HEADER, Begin, Frame, Open, SASL_HEADER};
use quorate_amqp::{Closing, Handshake, Protocol, ReplyCode, Request};
use std::time::Duration;

#[test]
fn client_without_sasl_is_answered_with_the_sasl_header() {
    let mut harness = Harness::new();

    harness.connection.receive(AMQP_HEADER);

    assert_eq!(harness.connection.context.take_output().concat(), &SASL_HEADER[..]);
    assert!(harness.connection.context.is_closed());
}

#[test]
fn mechanism_that_was_not_offered_is_refused() {
    for mechanism in ["ANONYMOUS", "EXTERNAL"] {
        let mut harness = Harness::new();

        harness.log_in(mechanism);

        assert_eq!(harness.output(), ["sasl", "sasl-outcome 1"]);
        assert_eq!(harness.requests(), ["Release"]);
    }
}

#[test]
fn large_frame_before_the_login_is_not_buffered() {
    let mut harness = Harness::new();

    harness.connection.receive(&[&SASL_HEADER[..], b"\0\x01\0\0\x02\x01\0\0"].concat());
    harness.connection.receive(&[0; 4_096]);

    assert_eq!(harness.connection.buffered_bytes(), 0);
}

#[test]
fn refused_virtual_host_is_reported_after_an_open() {
    let mut harness = Harness::logged_in();

    harness.send(Open { hostname: Some("vhost:shop"), ..Open::default() });
    harness.connection.opened(Err(ReplyCode::NotAllowed.because("vhost shop not found")));

    assert_eq!(harness.output(), ["open", "close amqp:unauthorized-access"]);
}

#[test]
fn other_node_continues_the_handshake_with_the_limits_of_the_client() {
    let mut first = Harness::logged_in();
    let limits = Open {
        max_frame_size: Some(600),
        channel_max: Some(3),
        idle_time_out: Some(2_000),
        ..Open::default()
    };
    first.send(Open { container_id: "shop-1", hostname: Some("vhost:shop"), ..limits });
    first.send(Begin::default());

    let mut second = Harness::new();
    second.connection.take_over(first.connection.handover());
    second.connection.receive(&first.connection.context.take_unparsed());

    let open = Request::Open { virtual_host: "shop".to_owned(), connection_name: Some("shop-1".to_owned()) };
    assert_eq!(second.connection.context.next_request(), Some(open));
    second.connection.opened(Ok(()));
    assert_eq!(second.output(), ["open", "begin"]);
    assert_eq!(second.connection.handover(), first.connection.handover());
}

#[test]
fn heartbeats_follow_the_idle_timeouts_of_both_sides() {
    let mut harness = Harness::logged_in();
    harness.send(Open { idle_time_out: Some(2_000), ..Open::default() });
    harness.connection.opened(Ok(()));
    harness.output();

    harness.connection.tick(Duration::from_secs(1));
    assert_eq!(harness.connection.context_mut().take_output().concat(), Frame::HEARTBEAT);

    harness.connection.tick(Duration::from_secs(60));
    assert_eq!(harness.output(), ["close amqp:connection:forced"]);
}
