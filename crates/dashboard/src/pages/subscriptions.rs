//! The list of subscriptions: "Which subscription is behind, and why?"

use super::Page;
use crate::diagnosis::Explain;
use crate::view::{Button, Count, Pager, Sentence, Url, Verdict};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::stats::{Backlog, Condition, Counter, Key, stats_of};
use quorate_client::syntax::format_filter;
use quorate_client::v1::{self, SubscriptionOrder, SubscriptionState};
use quorate_types::Permission::Configure;

/// Only the list by name has pages. Any other order changes between two requests, so pages would repeat and skip rows.
/// Such a list is extended instead (parameter `all`), up to the number of rows that a node returns in one call.
const RANKED_ROWS_MAX: u32 = 1_000;

/// The values of the parameter `state`.
const STATES: [(&str, SubscriptionState); 4] = [
    ("any", SubscriptionState::Unspecified),
    ("behind", SubscriptionState::Behind),
    ("no consumer", SubscriptionState::NoConsumer),
    ("paused", SubscriptionState::Paused),
];

/// The values of the parameter `sort`, each with its description. The first is the default.
const ORDERS: [(&str, &str, Order); 6] = [
    ("oldest", "oldest message first", Order::AtNode(SubscriptionOrder::Oldest)),
    ("name", "by name", Order::AtNode(SubscriptionOrder::Unspecified)),
    ("unsettled", "most messages first", Order::AtNode(SubscriptionOrder::Unsettled)),
    ("in", "most arrivals first", Order::ByRate(Counter::Routed)),
    ("acked", "most acks first", Order::ByRate(Counter::Acked)),
    ("redelivered", "most redeliveries first", Order::ByRate(Counter::Redelivered)),
];

#[derive(Clone, Copy)]
enum Order {
    /// The node sorts the list.
    AtNode(SubscriptionOrder),
    /// By the rate of a counter. The dashboard measures rates only for the subscriptions that it tracks (see
    /// [`Visit::tracked`]), so the others are not listed.
    ByRate(Counter),
}

#[derive(Template)]
#[template(path = "pages/subscriptions.html")]
struct Subscriptions<'a> {
    visit: &'a Visit,
    heading: String,
    sort: &'static str,
    is_filtered: bool,
    rows: Vec<Row>,
    /// `None` unless the list is sorted by name.
    pager: Option<Pager>,
    /// The link to the rows that a list in another order leaves out.
    more: Option<Button>,
    create: Option<Button>,
}

struct Row {
    backlog: Backlog,
    bindings: String,
    state: String,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_shard_leaders()?;
    let (sort, description, order) =
        ORDERS.into_iter().find(|(name, ..)| *name == visit.params.get("sort")).unwrap_or(ORDERS[0]);
    let (_, state) =
        STATES.into_iter().find(|(name, _)| *name == visit.params.get("state")).unwrap_or(STATES[0]);
    let request = v1::ListSubscriptionsRequest {
        name_contains: visit.params.get("contains").trim().to_owned(),
        state: state.into(),
        ..Default::default()
    };
    let is_filtered = request != v1::ListSubscriptionsRequest::default();

    let is_by_name = matches!(order, Order::AtNode(SubscriptionOrder::Unspecified));
    let is_extended = !is_by_name && visit.params.given("all").is_some();
    let request = v1::ListSubscriptionsRequest {
        after: if is_by_name { visit.params.get("after").to_owned() } else { String::new() },
        limit: if is_extended { RANKED_ROWS_MAX } else { Pager::ROWS },
        ..request
    };
    let list = match order {
        Order::AtNode(order) => {
            visit
                .client
                .list_subscriptions(v1::ListSubscriptionsRequest { order: order.into(), ..request })
                .await?
        }
        Order::ByRate(counter) => list_by_rate(visit, request, counter).await?,
    };

    let names = list.subscriptions.iter().map(|subscription| subscription.name.as_str());
    let pager =
        is_by_name.then(|| Pager::new(visit.url.clone(), names, (list.skipped, list.total), "subscription"));
    let more = (!is_by_name && list.has_more).then(|| more_button(visit, list.total, is_extended));

    let mut rows: Vec<Row> =
        list.subscriptions.iter().map(|subscription| Row::new(visit, subscription)).collect();
    if matches!(order, Order::AtNode(SubscriptionOrder::Oldest)) {
        rows.sort_by_cached_key(|Row { backlog, .. }| {
            (Backlog::sort_key(&backlog.stats, visit.sample.clock_ms), backlog.stats.name.clone())
        });
    }
    let scope = if matches!(order, Order::ByRate(_)) { " with measured rates" } else { "" };
    let heading = format!("{}{scope}, {description}", list.total.counted("subscription"));
    let create = Button::link("Create a subscription", visit.link("/actions/create-subscription"));
    let create = visit.viewer.may_some(Configure, &visit.namespace).then_some(create);
    let mut verdict = verdict(visit, list.total == 0 && !is_filtered);
    verdict.evidence = verdict.evidence.text(visit.read_only_note(create.is_some()));

    let body = Subscriptions { visit, heading, sort, is_filtered, rows, pager, more, create };
    Ok(Page { is_live: !is_extended, ..Page::new(verdict, &body)? })
}

fn more_button(visit: &Visit, total: u64, is_extended: bool) -> Button {
    let rows_max = u64::from(RANKED_ROWS_MAX);
    let url = visit.url.clone();

    if is_extended {
        Button::link(
            format!("List all {} by name", total.grouped()),
            url.with("sort", "name").with("all", ""),
        )
    } else if total > rows_max {
        Button::link(format!("Show the first {}", rows_max.grouped()), url.with("all", true))
    } else {
        Button::link(format!("Show all {}", total.grouped()), url.with("all", true))
    }
}

/// Sorts the tracked subscriptions by a rate, and fetches the first `request.limit` of them.
async fn list_by_rate(
    visit: &Visit,
    request: v1::ListSubscriptionsRequest,
    counter: Counter,
) -> Result<v1::ListSubscriptionsResponse, Failure> {
    let matches = |stats: &&v1::SubscriptionStats| {
        stats.name.contains(&request.name_contains)
            && match request.state() {
                SubscriptionState::Behind => Backlog::is_behind_at(stats, visit.sample.clock_ms),
                SubscriptionState::NoConsumer => stats.consumers == 0,
                SubscriptionState::Paused => stats.pause.is_some(),
                SubscriptionState::Unspecified | SubscriptionState::DeadLetters => true,
            }
    };
    let rate = |name| {
        visit.sample.history.rate(Key::Subscription(&visit.namespace, name), counter).unwrap_or_default()
    };
    let tracked = visit.tracked(&visit.namespace).filter(matches);
    let mut ranked: Vec<(f64, &str)> =
        tracked.map(|stats| (rate(&stats.name), stats.name.as_str())).collect();
    ranked.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(b.1)));

    let page = ranked.iter().take(request.limit as usize);
    let names: Vec<String> = page.map(|(_, name)| (*name).to_owned()).collect();
    let mut list = v1::ListSubscriptionsResponse::default();
    if !names.is_empty() {
        let request = v1::ListSubscriptionsRequest { names: names.clone(), ..Default::default() };
        list = visit.client.list_subscriptions(request).await?;
        list.subscriptions
            .sort_by_cached_key(|subscription| names.iter().position(|name| *name == subscription.name));
    }
    Ok(v1::ListSubscriptionsResponse {
        total: ranked.len() as u64,
        has_more: ranked.len() > names.len(),
        ..list
    })
}

/// The verdict is about the whole namespace, whatever the page of the list.
fn verdict(visit: &Visit, is_empty: bool) -> Verdict {
    let question = "Which subscription is behind, and why?";
    let worst = visit.tracked(&visit.namespace).next().map(|stats| visit.backlog(stats.clone()));
    let behind = visit.problem_counts(&visit.namespace).behind;
    let worst = if behind == 0 { visit.first_at_risk() } else { worst.filter(Backlog::is_behind) };

    let Some(worst) = worst else {
        if behind > 0 {
            let answer = format!("{} {} behind.", behind.counted("subscription"), behind.choose("is", "are"));
            return Verdict::new(question, answer, "The list starts with the one that is furthest behind.");
        }
        return if is_empty {
            Verdict::new(
                question,
                "There is no subscription yet.",
                "A subscription keeps the messages of a topic until a consumer has processed them.",
            )
        } else {
            Verdict::new(
                question,
                "No subscription is behind.",
                "Every ready or leased message is less than a minute old.",
            )
        };
    };
    let answer =
        Sentence::default().link(&worst.stats.name, visit.link_to("/subscription", &worst.stats.name));
    let evidence = match behind.saturating_sub(1) {
        0 => "No other subscription is behind.".to_owned(),
        others => {
            format!("{} {} behind too.", others.counted("other subscription"), others.choose("is", "are"))
        }
    };
    Verdict::new(question, answer.text(worst.verdict(visit.now())), evidence)
}

impl Row {
    fn new(visit: &Visit, subscription: &v1::Subscription) -> Self {
        let backlog = visit.backlog(stats_of(subscription));
        let mut bindings: Vec<String> = subscription
            .first_bindings
            .iter()
            .map(|binding| {
                format!("{} {}", binding.topic, format_filter(&binding.filter, binding.filter_kind()))
            })
            .collect();
        // The node sends four bindings at most, so the fourth stands for all the others.
        if let Some(fourth) = bindings.get_mut(3) {
            "…".clone_into(fourth);
        }
        let state = match backlog.condition {
            Condition::KeepsUp if backlog.rates.is_some_and(|rates| rates[Counter::Redelivered] > 0.0) => {
                format!("{}/s are retried after a failure", backlog.rate(Counter::Redelivered))
            }
            Condition::KeepsUp => "keeps up".to_owned(),
            _ => Sentence::from_message(&backlog.reason(visit.now())).plain(),
        };
        Self {
            backlog,
            bindings: if bindings.is_empty() { "not bound".to_owned() } else { bindings.join(", ") },
            state,
        }
    }

    /// The states of the unsettled messages, such as "50 leased, 23,890 ready".
    fn breakdown(&self) -> String {
        let stats = &self.backlog.stats;
        let parts =
            [(stats.leased, "leased"), (stats.ready, "ready"), (stats.delayed, "delayed")].into_iter();
        let parts = parts
            .filter(|(count, _)| *count > 0)
            .map(|(count, state)| format!("{} {state}", count.grouped()));
        parts.collect::<Vec<_>>().join(", ")
    }

    fn leased_percent(&self) -> u64 {
        self.backlog.stats.leased.saturating_mul(100).div_ceil(self.backlog.unsettled().max(1))
    }
}

impl Subscriptions<'_> {
    fn sorted_by(&self, column: &str) -> Url {
        self.visit.url.clone().with("sort", column).with("after", "")
    }
}
