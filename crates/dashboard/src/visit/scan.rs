//! Reads many messages of a queue within a fixed budget. A queue has no index by content or cause.

use super::Failure;
use quorate_client::{Client, Message, PeekOptions, PeekedMessage};
use std::ops::ControlFlow;

/// One scan reads at most this many messages, and about this many bytes. That takes a fraction of a second.
const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 << 20;
/// The most messages that a node returns in one call.
const CALL_MESSAGES_MAX: u32 = 1_000;
/// A node may return short pages, so the calls are limited too. Full pages use up the budget in fewer.
const CALLS_MAX: usize = 32;

/// Passes the messages of a queue to `inspect`, from `options.position` on, until it breaks or the budget is used up.
///
/// Returns the position of the first message that was not inspected, or `None` at the end of the queue.
pub(crate) async fn scan(
    client: &Client,
    queue: &str,
    mut options: PeekOptions,
    mut inspect: impl FnMut(PeekedMessage) -> ControlFlow<()>,
) -> Result<Option<u64>, Failure> {
    let mut messages_left = MESSAGES_MAX;
    let mut bytes_left = BYTES_MAX;

    for _ in 0..CALLS_MAX {
        options.limit = u32::try_from(messages_left).unwrap_or(u32::MAX).min(CALL_MESSAGES_MAX);
        let page = client.peek(queue, options.clone()).await?;

        let mut messages = page.messages.into_iter();
        while let Some(peeked) = messages.next() {
            messages_left -= 1;
            bytes_left = bytes_left.saturating_sub(bytes_in_memory(&peeked.stored.message));

            if inspect(peeked).is_break() || messages_left == 0 || bytes_left == 0 {
                return Ok(messages.next().map(|next| next.position).or(page.next_position));
            }
        }

        let Some(position) = page.next_position else { return Ok(None) };
        options.position = position;
    }

    Ok(Some(options.position))
}

fn bytes_in_memory(message: &Message) -> usize {
    let headers: usize = message.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let content = message.payload.len() + message.key.len() + message.amqp_properties.len();

    content + headers + size_of_val(message.headers.as_slice())
}
