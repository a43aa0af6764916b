//! Makes the requests of `eve` over AMQP 1.0.
//!
//! | request | meaning |
//! |---|---|
//! | `send ADDRESS KEY` | Sends a message over a link to the address, with the key in `x-cc` |
//! | `relay ADDRESS KEY` | The same over an anonymous link |
//! | `impersonate ADDRESS` | Sends a message with the `user-id` of another user |
//! | `receive ADDRESS` | Drains a queue, and rejects its messages |
//! | `dynamic ADDRESS CAPABILITY` | Drains a dynamic source that also has an address |
//! | `METHOD PATH JSON` | Sends a management request |

use super::victim::SECRET;
use crate::harness::amqp10::{Connection, drain};
use anyhow::Result;
use quorate_amqp10::client::{Event, Message};
use quorate_amqp10::codec::{Builder, Outcome, Source, Value};
use serde_json::Value as Json;

/// More than any queue has.
const CREDIT: u32 = 1_000;

/// Returns everything that the server has answered. The names in `request` are percent-encoded.
pub(super) async fn attempt(mut client: Connection, request: &str) -> Result<String> {
    let mut words = request.splitn(3, ' ');
    let [verb, address, argument] = [(); 3].map(|()| words.next().unwrap_or_default());
    let argument = &argument.replace("%2F", "/");

    let seen = match verb {
        "send" => format!("{:?}", send_with_copy(&mut client, Some(address), address, argument).await?),
        "relay" => format!("{:?}", send_with_copy(&mut client, None, address, argument).await?),
        "impersonate" => {
            // She sees this name in her inbox if the server stores the message. A refusal may quote it, so that is not returned.
            let mut message = Message::new(b"forged");
            message.properties.user_id = Value::Binary(SECRET.as_bytes());
            send(&mut client, Some(address), message).await.ok();
            String::new()
        }
        "receive" => receive(&mut client, Source { address: Some(address), ..Source::default() }).await?,
        "dynamic" => {
            let capabilities = Value::symbol(argument);
            let source = Source { address: Some(address), dynamic: true, capabilities, ..Source::default() };
            receive(&mut client, source).await?
        }
        method => {
            let json = serde_json::from_str(argument).unwrap_or_default();
            let map = to_map(&json);
            let body = json.as_str().map_or(map.map(), |token| Value::Binary(token.as_bytes()));
            format!("{:?}", client.manage(method, address, body).await?)
        }
    };

    client.close().await.ok();
    Ok(seen)
}

async fn send_with_copy(
    client: &mut Connection,
    target: Option<&str>,
    to: &str,
    copy_key: &str,
) -> Result<Event> {
    let mut annotations = Builder::default();
    annotations.insert(Value::symbol("x-cc"), Builder::default().push(copy_key).list());

    let mut message = Message { annotations: annotations.map(), ..Message::new(b"forged") };
    message.properties.to = Value::string(to);
    send(client, target, message).await
}

async fn send(client: &mut Connection, target: Option<&str>, message: Message<'_>) -> Result<Event> {
    let sender = client.attach_sender(target).await?;

    client.send(sender, message.encode());
    Ok(client.next_event().await?)
}

/// A dynamic source is pre-settled, because direct replies require that.
async fn receive(client: &mut Connection, source: Source<'_>) -> Result<String> {
    let receiver = client.attach_source(source, source.dynamic).await?;
    let deliveries = drain(client, receiver, CREDIT).await?;

    for delivery in &deliveries {
        client.settle(delivery.id..=delivery.id, Outcome::Rejected(None));
    }
    Ok(format!("{deliveries:?}"))
}

/// Converts an object whose values are strings and objects.
fn to_map(json: &Json) -> Builder {
    let mut map = Builder::default();

    for (key, value) in json.as_object().into_iter().flatten() {
        match value {
            Json::String(text) => map.insert(Value::string(key), text.as_str()),
            object => map.insert(Value::string(key), to_map(object).map()),
        };
    }
    map
}
