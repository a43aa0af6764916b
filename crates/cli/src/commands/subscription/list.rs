//! `quorate subscription list`: its filters, and the loop over the pages of the result.

use crate::commands::choices::{Choices, one_of};
use clap::Args;
use quorate_cli_core::output::Output;
use quorate_cli_core::output::counters::unsettled;
use quorate_cli_core::output::failure::Failure;
use quorate_client::Client;
use quorate_client::v1::{self, SubscriptionOrder, SubscriptionState};
use std::num::NonZeroU32;

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Order of the list.
    #[arg(long, value_name = "ORDER", default_value = "name", value_parser = one_of(ORDERS))]
    sort: SubscriptionOrder,
    /// List only subscriptions in this state.
    #[arg(long, value_parser = one_of(STATES))]
    state: Option<SubscriptionState>,
    /// List only subscriptions whose name contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// List at most this many subscriptions.
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroU32>,
}

const ORDERS: Choices<SubscriptionOrder> = &[
    ("name", SubscriptionOrder::Unspecified, "By name"),
    ("oldest", SubscriptionOrder::Oldest, "By the oldest ready or leased message, furthest behind first"),
    ("unsettled", SubscriptionOrder::Unsettled, "Most unsettled messages first"),
];

const STATES: Choices<SubscriptionState> = &[
    ("behind", SubscriptionState::Behind, "A ready or leased message is older than one minute"),
    ("no-consumer", SubscriptionState::NoConsumer, "No consumer is attached"),
    ("paused", SubscriptionState::Paused, "Deliveries are paused"),
    ("dead-letters", SubscriptionState::DeadLetters, "The subscription has dead letters"),
];

pub(super) async fn run(client: &Client, args: ListArgs, output: Output) -> Result<(), Failure> {
    let request = v1::ListSubscriptionsRequest {
        order: args.sort.into(),
        state: args.state.unwrap_or(SubscriptionState::Unspecified).into(),
        name_contains: args.contains.unwrap_or_default(),
        limit: args.limit.map_or(u32::MAX, NonZeroU32::get),
        ..Default::default()
    };
    let subscriptions = fetch(request, |request| client.list_subscriptions(request)).await?;
    output.list(&subscriptions, super::show::COLUMNS, super::show::document)
}

/// Returns the first `request.limit` subscriptions in the requested order. `list` fetches one page.
///
/// Only paging by name is reliable: any other order can change between two calls, and then subscriptions are skipped.
/// If the result needs more than one page in such an order, all subscriptions are therefore fetched by name and sorted
/// here.
async fn fetch<E, F: Future<Output = Result<v1::ListSubscriptionsResponse, E>>>(
    mut request: v1::ListSubscriptionsRequest,
    list: impl Fn(v1::ListSubscriptionsRequest) -> F,
) -> Result<Vec<v1::Subscription>, E> {
    let (order, limit) = (request.order(), request.limit as usize);
    let is_by_name = order == SubscriptionOrder::Unspecified;
    if !is_by_name {
        let page = list(request.clone()).await?;
        if !page.has_more || page.subscriptions.len() >= limit {
            return Ok(page.subscriptions);
        }
        request.set_order(SubscriptionOrder::Unspecified);
    }
    let mut subscriptions: Vec<v1::Subscription> = Vec::new();
    loop {
        let page = list(request.clone()).await?;
        subscriptions.extend(page.subscriptions);
        if !page.has_more || (is_by_name && subscriptions.len() >= limit) {
            break;
        }
        request.after = subscriptions.last().map(|last| last.name.clone()).unwrap_or_default();
    }
    // The sort is stable, so subscriptions of equal rank stay in order of name.
    subscriptions.sort_by_key(|subscription| rank(subscription, order));
    subscriptions.truncate(limit);
    Ok(subscriptions)
}

/// The sort key that [`SubscriptionOrder`] describes. The lowest comes first.
fn rank(subscription: &v1::Subscription, order: SubscriptionOrder) -> u64 {
    match order {
        SubscriptionOrder::Unspecified => 0,
        SubscriptionOrder::Oldest => {
            subscription.oldest_due_ms.filter(|_| !subscription.holds_dead_letters).unwrap_or(u64::MAX)
        }
        SubscriptionOrder::Unsettled => u64::MAX - unsettled(&subscription.counters.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    /// A node with pages of two subscriptions. In the order by age, `b` drains after the first page and moves to the end.
    fn page(request: &v1::ListSubscriptionsRequest) -> v1::ListSubscriptionsResponse {
        let (rows, has_more): (&[(&str, u64)], bool) = match (request.order(), request.after.as_str()) {
            (SubscriptionOrder::Unspecified, "") => (&[("a", 4), ("b", 9)], true),
            (SubscriptionOrder::Unspecified, _) => (&[("c", 1), ("d", 3)], false),
            (_, "") => (&[("c", 1), ("b", 2)], true),
            _ => (&[], false),
        };
        let subscriptions = rows.iter().map(|&(name, due_ms)| v1::Subscription {
            name: name.to_owned(),
            oldest_due_ms: Some(due_ms),
            ..Default::default()
        });
        v1::ListSubscriptionsResponse {
            subscriptions: subscriptions.collect(),
            has_more,
            ..Default::default()
        }
    }

    async fn names(order: SubscriptionOrder, limit: u32) -> String {
        let request = v1::ListSubscriptionsRequest { order: order.into(), limit, ..Default::default() };
        let listed = fetch(request, |request| std::future::ready(Ok::<_, Infallible>(page(&request)))).await;
        listed.unwrap().into_iter().map(|subscription| subscription.name).collect()
    }

    #[tokio::test]
    async fn sorted_list_is_complete_although_the_order_changes_between_pages() {
        assert_eq!(names(SubscriptionOrder::Oldest, u32::MAX).await, "cdab");
        assert_eq!(names(SubscriptionOrder::Oldest, 3).await, "cda");
        assert_eq!(names(SubscriptionOrder::Oldest, 2).await, "cb");
        assert_eq!(names(SubscriptionOrder::Unspecified, 3).await, "abc");
    }
}
