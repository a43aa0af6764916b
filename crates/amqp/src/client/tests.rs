//! Tests of the client against a scripted server.

use super::*;
use crate::codec::method::*;
use crate::codec::{FrameKind, MethodId};
use bytes::BytesMut;
use quorate_types::Parts;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

const FRAME_MAX: u32 = 4096;
const SOCKET_BYTES: usize = 16 << 10;
const PROPERTIES: &[u8] = b"\x10\x00\x02";

fn frame<'a>(channel: u16, method: impl Into<Method<'a>>) -> Bytes {
    let mut buffer = BytesMut::new();
    method.into().encode(channel, &mut buffer);
    buffer.freeze()
}

fn message<'a>(method: impl Into<Method<'a>>, body: &Bytes) -> Bytes {
    let mut parts = Parts::default();
    parts.put(&frame(1, method));
    encode_content(1, PROPERTIES, body, FRAME_MAX as usize, &mut parts);
    parts.concat()
}

fn deliver(delivery_tag: u64, body: &Bytes) -> Bytes {
    message(BasicDeliver { delivery_tag, routing_key: b"key", ..Default::default() }, body)
}

/// Returns a client that has finished its handshake, and the server's end of the socket.
async fn connect() -> (Client<DuplexStream>, DuplexStream) {
    let (socket, mut server) = duplex(SOCKET_BYTES);
    let handshake = [
        frame(0, ConnectionStart::default()),
        frame(0, ConnectionTune { channel_max: 8, frame_max: FRAME_MAX, heartbeat: 60 }),
        frame(0, ConnectionOpenOk::default()),
    ];
    server.write_all(&handshake.concat()).await.unwrap();

    let mut client = Client::connect(socket, ConnectOptions::default()).await.unwrap();
    client.flush().await.unwrap();

    let mut sent = Vec::with_capacity(SOCKET_BYTES);
    server.read_buf(&mut sent).await.unwrap();
    assert!(sent.starts_with(crate::codec::PROTOCOL_HEADER));

    (client, server)
}

#[tokio::test]
async fn messages_of_any_size_survive_cancelled_reads() {
    let (mut client, mut server) = connect().await;

    for (tag, length) in (1..).zip([0, 10, 10_000]) {
        let body = Bytes::from_iter((0..=u8::MAX).cycle().take(length));
        let bytes = deliver(tag, &body);
        let (start, end) = bytes.split_at(bytes.len() - 1);

        server.write_all(start).await.unwrap();
        assert!(timeout(Duration::ZERO, client.next_event()).await.is_err());
        server.write_all(end).await.unwrap();

        let Event::Delivery(delivery) = client.next_event().await.unwrap() else { panic!("not a delivery") };
        let expected =
            Message { routing_key: "key".into(), properties: PROPERTIES.into(), body, ..Message::default() };
        assert_eq!(delivery.tag, tag);
        assert_eq!(delivery.message, expected);
    }
}

#[tokio::test]
async fn events_before_a_reply_are_kept_in_order() {
    let (mut client, mut server) = connect().await;
    let frames = [
        message(BasicReturn { reply_code: 312, ..Default::default() }, &Bytes::new()),
        frame(1, BasicNack { delivery_tag: 3, multiple: true, requeue: false }),
        frame(1, QueueDeclareOk { queue: b"named", message_count: 2, consumer_count: 1 }),
    ];
    server.write_all(&frames.concat()).await.unwrap();

    let declared = client.declare_queue(1, QueueDeclare::default()).await.unwrap();
    assert_eq!(declared, DeclaredQueue { name: "named".into(), message_count: 2, consumer_count: 1 });

    assert!(matches!(client.next_event().await, Ok(Event::Returned { channel: 1, code: 312, .. })));
    let nack = Confirm { channel: 1, tag: 3, multiple: true, is_ack: false };
    assert_eq!(client.next_event().await.unwrap(), Event::Confirm(nack));
}

#[tokio::test]
async fn close_is_reported_with_its_reason_and_answered() {
    let (mut client, mut server) = connect().await;
    let frames = [
        frame(1, ChannelClose { reply_code: 404, reply_text: b"NOT_FOUND", class_id: 90, method_id: 20 }),
        frame(0, ConnectionClose { reply_code: 320, ..Default::default() }),
    ];
    server.write_all(&frames.concat()).await.unwrap();

    let error = client.call(1, TxCommit {}).await.unwrap_err();
    let reason =
        CloseReason { code: 404, text: "NOT_FOUND".into(), method: MethodId { class: 90, method: 20 } };
    assert!(matches!(error, ClientError::ChannelClosed { channel: 1, .. }));
    assert_eq!(error.reason(), Some(&reason));

    let error = client.next_event().await.unwrap_err();
    assert!(matches!(error, ClientError::ConnectionClosed(CloseReason { code: 320, .. })));

    drop(client);
    let mut sent = Vec::new();
    server.read_to_end(&mut sent).await.unwrap();
    assert_eq!(
        sent,
        [frame(1, TxCommit {}), frame(1, ChannelCloseOk {}), frame(0, ConnectionCloseOk {})].concat()
    );
}

#[tokio::test]
async fn method_inside_a_message_is_refused() {
    let (mut client, mut server) = connect().await;
    let frames = [frame(1, BasicDeliver::default()), frame(1, BasicAck::default())];
    server.write_all(&frames.concat()).await.unwrap();

    let error = client.next_event().await.unwrap_err();
    assert!(matches!(error, ClientError::UnexpectedFrame { channel: 1, kind: FrameKind::Method }));
}

#[tokio::test]
async fn flush_completes_although_the_server_writes_before_it_reads() {
    let (mut client, mut server) = connect().await;
    let body = Bytes::from(vec![7; 10 * SOCKET_BYTES]);
    let expected = message(BasicPublish::default(), &body);
    client.publish(1, BasicPublish::default(), PROPERTIES, &body);

    let serve = async {
        server.write_all(&deliver(1, &body)).await.unwrap();

        let mut sent = vec![0; expected.len()];
        server.read_exact(&mut sent).await.unwrap();
        sent
    };
    let both = async { tokio::join!(client.flush(), serve) };
    let (flushed, sent) = timeout(Duration::from_secs(60), both).await.unwrap();

    flushed.unwrap();
    assert_eq!(sent, expected);
    assert!(
        matches!(client.next_event().await, Ok(Event::Delivery(delivery)) if delivery.message.body == body)
    );
}

#[tokio::test]
async fn returned_message_above_the_limit_arrives_without_its_body() {
    let (mut client, mut server) = connect().await;
    client.set_body_bytes_max(5_000);
    let body = Bytes::from(vec![7; 5_001]);
    server.write_all(&[message(BasicReturn::default(), &body), deliver(1, &body)].concat()).await.unwrap();

    assert!(
        matches!(client.next_event().await, Ok(Event::Returned { message, .. }) if message.body.is_empty())
    );
    assert!(matches!(client.next_event().await, Err(ClientError::MessageTooLarge { max: 5_000, .. })));
}
