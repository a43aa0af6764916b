use super::harness::Harness;
use crate::codec::method::{ChannelOpen, ConnectionOpen, ConnectionTuneOk};
use crate::codec::{Frame, PROTOCOL_HEADER};
use crate::protocol::{Handshake, Protocol};
use crate::{Credentials, Request};
use bytes::BytesMut;
use std::time::Duration;

fn login() -> Request {
    Request::Login(Credentials::Password {
        user: "ann".to_owned(),
        password: crate::Secret("secret".to_owned()),
    })
}

#[test]
fn both_mechanisms_carry_the_credentials() {
    let mut plain = Harness::new();
    plain.start(b"PLAIN", b"ignored\0ann\0secret");
    assert_eq!(plain.requests(), [login()]);

    let mut table = Harness::new();
    table.start(b"AMQPLAIN", b"\x05LOGINS\0\0\0\x03ann\x08PASSWORDS\0\0\0\x06secret");
    assert_eq!(table.requests(), [login()]);
}

#[test]
fn pipelined_handshake_waits_for_the_login_and_the_virtual_host() {
    let mut harness = Harness::new();
    harness.start(b"PLAIN", b"\0ann\0secret");
    harness.send(0, ConnectionTuneOk { channel_max: 10, frame_max: 4_096, heartbeat: 0 });
    harness.send(0, ConnectionOpen { virtual_host: b"shop", ..Default::default() });
    harness.send(1, ChannelOpen::default());
    assert_eq!(harness.requests(), [login()]);
    assert!(!harness.connection.wants_input());

    harness.connection.logged_in(true);
    assert_eq!(
        harness.requests(),
        [Request::Open { virtual_host: "shop".to_owned(), connection_name: None }]
    );
    assert_eq!(harness.output(), ["0 connection.start", "0 connection.tune"]);

    harness.connection.opened(Ok(()));
    assert_eq!(harness.output(), ["0 connection.open-ok", "1 channel.open-ok"]);
}

#[test]
fn refused_login_cannot_continue_the_handshake() {
    let mut harness = Harness::new();
    harness.start(b"PLAIN", b"\0ann\0secret");
    harness.send(0, ConnectionTuneOk { channel_max: 10, frame_max: 4_096, heartbeat: 0 });
    harness.send(0, ConnectionOpen::default());
    harness.requests();

    harness.connection.logged_in(false);

    assert!(harness.output()[1].starts_with("0 connection.close ACCESS_REFUSED - Login was refused"));
    assert_eq!(harness.requests(), [Request::Release]);
}

#[test]
fn oversized_frame_before_the_login_is_not_buffered() {
    let mut harness = Harness::new();
    harness.connection.receive(PROTOCOL_HEADER);

    harness.connection.receive(&[b"\x01\x00\x00\x00\x01\x00\x00", &[0; 4_000][..]].concat());

    assert!(
        harness.output()[1]
            .contains("FRAME_ERROR - type 1, all octets = <<>>: {frame_too_large,65536,20472}")
    );
    assert_eq!(harness.connection.buffered_bytes(), 0);
}

#[test]
fn unknown_protocol_is_answered_with_our_header() {
    let mut harness = Harness::new();

    harness.connection.receive(b"GET / HTTP/1.1\r\n");

    assert_eq!(harness.connection.context.take_output().concat(), &PROTOCOL_HEADER[..]);
    assert!(harness.connection.context.is_closed());
}

#[test]
fn handshake_must_end_within_ten_seconds() {
    let mut harness = Harness::new();
    harness.connection.tick(Duration::from_secs(9));
    harness.connection.receive(PROTOCOL_HEADER);
    assert_eq!(harness.connection.context.next_deadline(), Some(Duration::from_secs(10)));

    harness.connection.tick(Duration::from_secs(10));

    assert!(harness.connection.context.is_closed());
}

#[test]
fn heartbeats_are_sent_and_expected() {
    let mut harness = Harness::open();
    let mut heartbeat = BytesMut::new();
    Frame::HEARTBEAT.encode(&mut heartbeat);

    harness.connection.tick(Duration::from_secs(5));
    assert_eq!(harness.output(), ["0 heartbeat"]);
    harness.connection.receive(&heartbeat);

    harness.connection.tick(Duration::from_secs(24));
    assert_eq!(harness.output(), ["0 heartbeat"]);

    harness.connection.tick(Duration::from_secs(25));
    assert_eq!(
        harness.output(),
        ["0 connection.close CONNECTION_FORCED - missed heartbeats from client, timeout: 10s"]
    );
    assert!(harness.connection.context.is_closed());
}

#[test]
fn client_is_not_silent_while_the_server_does_not_read() {
    let mut harness = Harness::open();
    harness.publish(1, "q", &vec![0; 1_000_000]);
    harness.publish(1, "q", &vec![0; 100_000]);
    harness.operations();
    assert!(!harness.connection.wants_input());

    harness.connection.tick(Duration::from_secs(60));

    assert_eq!(harness.output(), ["0 heartbeat"]);
}

#[test]
fn idle_channels_count_as_buffered_bytes() {
    let mut harness = Harness::open();

    let bytes_before = harness.connection.buffered_bytes();

    harness.send(3, ChannelOpen::default());

    assert_eq!(harness.output(), ["3 channel.open-ok"]);
    assert!(harness.connection.buffered_bytes() > bytes_before);
}
