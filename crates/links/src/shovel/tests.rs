//! Tests of a shovel's connection against a scripted server.

use super::peer::{CHANNEL, Peer};
use super::problem::Problem;
use super::source::start_consumer;
use crate::definition::shovel::{Source, SourceKind};
use bytes::BytesMut;
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::*;
use quorate_amqp::codec::{Method, encode_content};
use quorate_types::Parts;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::Instant;

fn frame<'a>(channel: u16, method: impl Into<Method<'a>>) -> BytesMut {
    let mut buffer = BytesMut::new();
    method.into().encode(channel, &mut buffer);
    buffer
}

/// Returns a connection with a heartbeat timeout of 10 s, and the server's end of it.
async fn connect() -> (Peer, DuplexStream) {
    let (socket, mut server) = duplex(1 << 16);
    let handshake = [
        frame(0, ConnectionStart::default()),
        frame(0, ConnectionTune::default()),
        frame(0, ConnectionOpenOk::default()),
        frame(CHANNEL, ChannelOpenOk::default()),
    ];
    server.write_all(&handshake.concat()).await.unwrap();

    let options = ConnectOptions { password: "open-sesame", heartbeat_s: 10, ..ConnectOptions::default() };
    (Peer::open(Box::pin(socket), options).await.unwrap(), server)
}

#[tokio::test(start_paused = true)]
async fn silent_server_has_failed_after_two_heartbeat_timeouts() {
    let (mut peer, _server) = connect().await;
    let start = Instant::now();

    assert!(matches!(peer.next().await, Err(Problem::Silent)));
    assert_eq!(start.elapsed(), Duration::from_secs(25));
}

#[tokio::test]
async fn endless_events_in_place_of_a_reply_end_the_connection() {
    let (mut peer, mut server) = connect().await;
    let events = frame(CHANNEL, BasicAck::default()).repeat(1_000);
    tokio::spawn(async move { while server.write_all(&events).await.is_ok() {} });

    assert!(matches!(peer.call(BasicQos::default()).await, Err(Problem::Flood)));
}

#[tokio::test]
async fn only_a_source_may_send_the_largest_message_in_place_of_a_reply() {
    for (is_source, body_bytes, received_max) in [(false, 200_000, 3 << 20), (true, 16 << 20, 33 << 20)] {
        let (mut peer, mut server) = connect().await;
        if is_source {
            peer.expect_messages();
        }

        let mut message = Parts::default();
        message.put(&frame(CHANNEL, BasicDeliver::default()).freeze());
        encode_content(CHANNEL, b"\0\0", &vec![0; body_bytes].into(), 128 << 10, &mut message);
        let message = message.concat();
        tokio::spawn(async move { while server.write_all(&message).await.is_ok() {} });

        assert!(matches!(peer.call(BasicQos::default()).await, Err(Problem::Flood)));
        assert!(peer.client.received_bytes() < received_max);
        assert!(matches!(peer.next_deferred(), Some(Ok(_))));
    }
}

#[tokio::test]
async fn password_that_the_server_quotes_is_hidden() {
    let (mut peer, mut server) = connect().await;
    let close =
        ConnectionClose { reply_code: 403, reply_text: b"bad password open-sesame", ..Default::default() };
    server.write_all(&frame(0, close)).await.unwrap();

    let text = peer.next().await.unwrap_err().to_string();
    assert!(text.ends_with("bad password (hidden)"), "{text}");
}

#[tokio::test]
async fn consumer_has_a_priority_so_that_rabbitmq_refuses_a_stream() {
    let (mut peer, mut server) = connect().await;
    let reply_text = b"PRECONDITION_FAILED - invalid arg 'x-priority' for queue 'audit' in vhost '/' \
                       of queue type rabbit_stream_queue";
    let close = ChannelClose { reply_code: 406, reply_text, ..Default::default() };
    server.write_all(&frame(CHANNEL, close)).await.unwrap();

    let source = Source::new(Vec::new(), SourceKind::Queue("audit".to_owned()));
    let result = start_consumer(&mut peer, "audit", "tag", &source).await;
    assert!(matches!(result, Err(Problem::Stream)), "{result:?}");

    peer.client.write().await.unwrap();
    drop(peer);
    let mut sent = Vec::new();
    server.read_to_end(&mut sent).await.unwrap();
    assert!(String::from_utf8_lossy(&sent).contains("x-priority"));
}
