//! `quorate queue list`: its filters, and the loop over the pages of the result.

use crate::commands::choices::{Choices, one_of};
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::Client;
use quorate_client::v1::{self, QueueOrder, QueueState};
use quorate_topology::stream_name;
use std::num::NonZeroU32;

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Order of the list.
    #[arg(long, value_name = "ORDER", default_value = "name", value_parser = one_of(ORDERS))]
    sort: QueueOrder,
    /// List only queues in this state.
    #[arg(long, value_parser = one_of(STATES))]
    state: Option<QueueState>,
    /// List only queues whose name contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// List at most this many queues.
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroU32>,
}

const ORDERS: Choices<QueueOrder> = &[
    ("name", QueueOrder::Unspecified, "By name"),
    ("oldest", QueueOrder::Oldest, "By the oldest ready or unacked message, furthest behind first"),
    ("unsettled", QueueOrder::Unsettled, "Most unsettled messages first"),
];

const STATES: Choices<QueueState> = &[
    ("behind", QueueState::Behind, "A message has waited for an ack for over a minute"),
    ("no-consumer", QueueState::NoConsumer, "No consumer is attached"),
    ("paused", QueueState::Paused, "Deliveries are paused"),
    ("dead-letters", QueueState::DeadLetters, "The queue has dead letters"),
];

pub(super) async fn run(client: &Client, args: ListArgs, output: Output) -> Result<(), Failure> {
    let request = v1::ListQueuesRequest {
        order: args.sort.into(),
        state: args.state.unwrap_or(QueueState::Unspecified).into(),
        name_contains: args.contains.unwrap_or_default(),
        limit: args.limit.map_or(u32::MAX, NonZeroU32::get),
        ..Default::default()
    };
    let mut queues = fetch(request.clone(), |request| client.list_queues(request)).await?;

    // A stream has none of the states. Its consumers have them.
    if args.state.is_none() {
        queues.extend(client.streams(&request.name_contains).await?.into_iter().map(stream_as_queue));
        queues.sort_by_cached_key(|queue| (rank(queue, args.sort), queue.name().to_owned()));
        queues.truncate(request.limit as usize);
    }
    super::show::list(&queues, output)
}

/// Shows a stream as RabbitMQ does: all retained messages are ready. It has no settings of a queue.
fn stream_as_queue(topic: v1::Topic) -> v1::Queue {
    let counters = v1::QueueCounters {
        routed: topic.published,
        ready: topic.messages,
        leased: topic.unacked,
        ..Default::default()
    };
    let stats = v1::QueueStats {
        name: stream_name(&topic.name).unwrap_or(&topic.name).to_owned(),
        counters: Some(counters),
        consumers: topic.bound_queues,
        ..Default::default()
    };

    v1::Queue {
        stats: Some(stats),
        declaration: topic.declaration,
        group: topic.group,
        policies: topic.policies,
        ..Default::default()
    }
}

/// Returns the first `request.limit` queues in the requested order. `list` fetches one page.
///
/// Only paging by name is reliable: any other order can change between two calls, and then queues are skipped.
/// If the result needs more than one page in such an order, all queues are therefore fetched by name and sorted
/// here.
async fn fetch<E, F: Future<Output = Result<v1::ListQueuesResponse, E>>>(
    mut request: v1::ListQueuesRequest,
    list: impl Fn(v1::ListQueuesRequest) -> F,
) -> Result<Vec<v1::Queue>, E> {
    let (order, limit) = (request.order(), request.limit as usize);
    let is_by_name = order == QueueOrder::Unspecified;
    if !is_by_name {
        let page = list(request.clone()).await?;
        if !page.has_more || page.queues.len() >= limit {
            return Ok(page.queues);
        }
        request.set_order(QueueOrder::Unspecified);
    }
    let mut queues: Vec<v1::Queue> = Vec::new();
    loop {
        let page = list(request.clone()).await?;
        queues.extend(page.queues);
        if !page.has_more || (is_by_name && queues.len() >= limit) {
            break;
        }
        request.after = queues.last().map(|last| last.name().to_owned()).unwrap_or_default();
    }
    // The sort is stable, so queues of equal rank stay in order of name.
    queues.sort_by_key(|queue| rank(queue, order));
    queues.truncate(limit);
    Ok(queues)
}

/// The sort key that [`QueueOrder`] describes. The lowest comes first.
fn rank(queue: &v1::Queue, order: QueueOrder) -> u64 {
    match order {
        QueueOrder::Unspecified => 0,
        QueueOrder::Oldest => queue.stats().oldest_due_ms.unwrap_or(u64::MAX),
        QueueOrder::Unsettled => u64::MAX - queue.counters().unsettled(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    /// A node with pages of two queues. In the order by age, `b` drains after the first page and moves to the end.
    fn page(request: &v1::ListQueuesRequest) -> v1::ListQueuesResponse {
        let (rows, has_more): (&[(&str, u64)], bool) = match (request.order(), request.after.as_str()) {
            (QueueOrder::Unspecified, "") => (&[("a", 4), ("b", 9)], true),
            (QueueOrder::Unspecified, _) => (&[("c", 1), ("d", 3)], false),
            (_, "") => (&[("c", 1), ("b", 2)], true),
            _ => (&[], false),
        };
        let queues = rows.iter().map(|&(name, due_ms)| {
            let stats =
                v1::QueueStats { name: name.to_owned(), oldest_due_ms: Some(due_ms), ..Default::default() };
            v1::Queue { stats: Some(stats), ..Default::default() }
        });
        v1::ListQueuesResponse { queues: queues.collect(), has_more, ..Default::default() }
    }

    async fn names(order: QueueOrder, limit: u32) -> String {
        let request = v1::ListQueuesRequest { order: order.into(), limit, ..Default::default() };
        let listed = fetch(request, |request| std::future::ready(Ok::<_, Infallible>(page(&request)))).await;
        listed.unwrap().iter().map(v1::Queue::name).collect()
    }

    #[tokio::test]
    async fn sorted_list_is_complete_although_the_order_changes_between_pages() {
        assert_eq!(names(QueueOrder::Oldest, u32::MAX).await, "cdab");
        assert_eq!(names(QueueOrder::Oldest, 3).await, "cda");
        assert_eq!(names(QueueOrder::Oldest, 2).await, "cb");
        assert_eq!(names(QueueOrder::Unspecified, 3).await, "abc");
    }
}
