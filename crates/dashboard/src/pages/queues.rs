//! The list of queues: "Which queue is behind, and why?"

use super::Page;
use super::routes::topic_label;
use crate::diagnosis::{Explain, describe_retention};
use crate::view::{Button, Count, Level, Pager, Sentence, Url, Verdict};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::stats::{Backlog, Condition, Counter, Key};
use quorate_client::syntax::format_binding;
use quorate_client::v1::{self, QueueOrder, QueueState};
use quorate_topology::{is_reserved, stream_name};
use quorate_types::Permission::Configure;
use quorate_types::{STREAM_PREFIX, TextFilter};
use std::cmp::Reverse;

/// Only the list by name has pages. Any other order changes between two requests, so pages would repeat and skip rows.
/// Such a list is extended instead (parameter `all`), up to the number of rows that a node returns in one call.
const RANKED_ROWS_MAX: u32 = 1_000;

/// The values of the parameter `state`.
const STATES: [(&str, QueueState); 4] = [
    ("any", QueueState::Unspecified),
    ("behind", QueueState::Behind),
    ("no consumer", QueueState::NoConsumer),
    ("paused", QueueState::Paused),
];

/// The values of the parameter `sort`, each with its description. The first is the default.
const ORDERS: [(&str, &str, Order); 6] = [
    ("oldest", "worst first", Order::AtNode(QueueOrder::Oldest)),
    ("name", "by name", Order::AtNode(QueueOrder::Unspecified)),
    ("unsettled", "most messages first", Order::AtNode(QueueOrder::Unsettled)),
    ("in", "most arrivals first", Order::ByRate(Counter::Routed)),
    ("acked", "most acks first", Order::ByRate(Counter::Acked)),
    ("redelivered", "most redeliveries first", Order::ByRate(Counter::Redelivered)),
];

#[derive(Clone, Copy)]
enum Order {
    /// The node sorts the list.
    AtNode(QueueOrder),
    /// By the rate of a counter. The dashboard measures rates only for the queues that it tracks (see
    /// [`Visit::tracked`]), so the others are not listed.
    ByRate(Counter),
}

#[derive(Template)]
#[template(path = "pages/queues.html")]
struct Queues<'a> {
    visit: &'a Visit,
    heading: String,
    sort: &'static str,
    is_filtered: bool,
    rows: Vec<Row>,
    streams: v1::ListTopicsResponse,
    /// `None` unless the list is sorted by name.
    pager: Option<Pager>,
    /// The link to the rows that a list in another order leaves out.
    more: Option<Button>,
    create: Option<Button>,
}

struct Row {
    backlog: Backlog,
    queue_type: String,
    policies: String,
    bindings: String,
    state: String,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let (sort, description, order) =
        ORDERS.into_iter().find(|(name, ..)| *name == visit.params.get("sort")).unwrap_or(ORDERS[0]);
    let (_, state) =
        STATES.into_iter().find(|(name, _)| *name == visit.params.get("state")).unwrap_or(STATES[0]);
    let request = v1::ListQueuesRequest {
        name_contains: visit.params.get("contains").trim().to_owned(),
        state: state.into(),
        ..Default::default()
    };
    let is_filtered = request != v1::ListQueuesRequest::default();

    let is_by_name = matches!(order, Order::AtNode(QueueOrder::Unspecified));
    let is_extended = !is_by_name && visit.params.given("all").is_some();
    let request = v1::ListQueuesRequest {
        after: if is_by_name { visit.params.get("after").to_owned() } else { String::new() },
        ignore_case: true,
        limit: if is_extended { RANKED_ROWS_MAX } else { Pager::ROWS },
        ..request
    };
    let list = match order {
        Order::AtNode(order) => {
            visit.client.list_queues(v1::ListQueuesRequest { order: order.into(), ..request }).await?
        }
        Order::ByRate(counter) => list_by_rate(visit, request, counter).await?,
    };

    let names = list.queues.iter().map(v1::Queue::name);
    let pager = is_by_name.then(|| Pager::new(visit.url.clone(), names, (list.skipped, list.total), "queue"));
    let more = (!is_by_name && list.has_more).then(|| more_button(visit, list.total, is_extended));

    let mut rows: Vec<Row> = list.queues.iter().map(|queue| Row::new(visit, queue)).collect();
    if matches!(order, Order::AtNode(QueueOrder::Oldest)) {
        rows.sort_by_cached_key(|Row { backlog, .. }| {
            let name = backlog.stats.name.clone();
            (
                Backlog::sort_key(&backlog.stats, visit.sample.clock_ms),
                Reverse(backlog.level()),
                is_reserved(&name),
                name,
            )
        });
    }
    let scope = if matches!(order, Order::ByRate(_)) { " with measured rates" } else { "" };
    let heading = format!("{}{scope}, {description}", list.total.counted("queue"));
    let create = Button::link("Create a queue", visit.link("/actions/create-queue"));
    let create = visit.viewer.may_some(Configure, &visit.vhost).then_some(create);
    let streams = if state == QueueState::Unspecified { streams(visit).await? } else { Default::default() };
    let mut verdict = verdict(visit, list.total + streams.total == 0 && !is_filtered);
    verdict.evidence = verdict.evidence.text(visit.read_only_note(create.is_some()));

    let body = Queues { visit, heading, sort, is_filtered, rows, streams, pager, more, create };
    Ok(Page { is_live: !is_extended, ..Page::new(verdict, &body)? })
}

/// The first streams whose names match the filter. AMQP clients know them as queues, but they are topics.
async fn streams(visit: &Visit) -> Result<v1::ListTopicsResponse, Failure> {
    let request = v1::ListTopicsRequest {
        name_contains: STREAM_PREFIX.to_owned(),
        limit: Pager::ROWS,
        ..Default::default()
    };
    let mut list = visit.client.list_topics(request).await?;

    let filter = TextFilter::in_any_case(visit.params.get("contains").trim());
    list.topics.retain(|topic| stream_name(&topic.name).is_some_and(|name| filter.matches(name)));
    Ok(list)
}

/// The template calls this function.
fn retention(stream: &v1::Topic) -> String {
    describe_retention(&stream.config())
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

/// Sorts the tracked queues by a rate, and fetches the first `request.limit` of them.
async fn list_by_rate(
    visit: &Visit,
    request: v1::ListQueuesRequest,
    counter: Counter,
) -> Result<v1::ListQueuesResponse, Failure> {
    let filter = TextFilter::in_any_case(&request.name_contains);
    let matches = |stats: &&v1::QueueStats| {
        filter.matches(&stats.name)
            && match request.state() {
                QueueState::Behind => Backlog::is_behind_at(stats, visit.sample.clock_ms),
                QueueState::NoConsumer => stats.consumers == 0,
                QueueState::Paused => stats.pause.is_some(),
                QueueState::Unspecified | QueueState::DeadLetters => true,
            }
    };
    let rate = |name| visit.sample.history.rate(Key::Queue(&visit.vhost, name), counter).unwrap_or_default();
    let tracked = visit.tracked(&visit.vhost).filter(matches);
    let mut ranked: Vec<(f64, &str)> =
        tracked.map(|stats| (rate(&stats.name), stats.name.as_str())).collect();
    ranked.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(b.1)));

    let page = ranked.iter().take(request.limit as usize);
    let names: Vec<String> = page.map(|(_, name)| (*name).to_owned()).collect();
    let mut list = v1::ListQueuesResponse::default();
    if !names.is_empty() {
        let request = v1::ListQueuesRequest { names: names.clone(), ..Default::default() };
        list = visit.client.list_queues(request).await?;
        list.queues.sort_by_cached_key(|queue| names.iter().position(|name| name == queue.name()));
    }
    Ok(v1::ListQueuesResponse { total: ranked.len() as u64, has_more: ranked.len() > names.len(), ..list })
}

/// The verdict is about the whole virtual host, whatever the page of the list.
fn verdict(visit: &Visit, is_empty: bool) -> Verdict {
    let question = "Which queue is behind, and why?";
    let worst = visit.tracked(&visit.vhost).next().map(|stats| visit.backlog(stats.clone()));
    let behind = visit.problem_counts(&visit.vhost).behind;
    let worst = if behind == 0 { visit.at_risk().next() } else { worst.filter(Backlog::is_behind) };

    let Some(worst) = worst else {
        if behind > 0 {
            let answer = format!("{} {} behind.", behind.counted("queue"), behind.choose("is", "are"));
            return Verdict::new(question, answer, "The list starts with the one that is furthest behind.");
        }
        return if is_empty {
            Verdict::new(
                question,
                "There is no queue yet.",
                "A queue keeps the messages of a topic until a consumer has processed them.",
            )
        } else {
            Verdict::new(
                question,
                "No queue is behind.",
                "No message has waited for a consumer, or for its ack, for more than a minute.",
            )
        };
    };
    let answer = Sentence::default().link(&worst.stats.name, visit.link_to("/queue", &worst.stats.name));
    let evidence = match behind.saturating_sub(1) {
        0 => "No other queue is behind.".to_owned(),
        others => {
            format!("{} {} behind too.", others.counted("other queue"), others.choose("is", "are"))
        }
    };
    Verdict::new(question, answer.text(worst.verdict(visit.now())), evidence)
}

impl Row {
    fn new(visit: &Visit, queue: &v1::Queue) -> Self {
        let backlog = visit.backlog(queue.stats().clone());
        let mut bindings: Vec<String> = queue
            .bindings
            .iter()
            .map(|binding| {
                // The arguments only repeat the condition.
                let binding = v1::Binding { arguments: String::new(), ..binding.clone() };
                format!("{}: {}", topic_label(&binding.topic), format_binding(&binding))
            })
            .collect();
        // The node sends four bindings at most, so the fourth stands for all the others.
        if let Some(fourth) = bindings.get_mut(3) {
            "…".clone_into(fourth);
        }
        if bindings.is_empty() && !queue.settings().queue_type().is_internal() {
            bindings.push("default exchange".to_owned());
        }

        let state = match backlog.condition {
            Condition::KeepsUp if backlog.rates.is_some_and(|rates| rates[Counter::Redelivered] > 0.0) => {
                format!("{}/s are retried after a failure.", backlog.rate(Counter::Redelivered))
            }
            _ => Sentence::from_message(&backlog.reason(visit.now())).plain(),
        };
        Self {
            backlog,
            queue_type: queue.type_name(),
            policies: queue.policies.join(", "),
            bindings: bindings.join(", "),
            state,
        }
    }

    /// The states of the unsettled messages, such as "50 unacked, 23,890 ready".
    fn breakdown(&self) -> String {
        let counters = self.backlog.stats.counters();
        let parts = [(counters.leased, "unacked"), (counters.ready, "ready"), (counters.delayed, "delayed")]
            .into_iter();
        let parts = parts
            .filter(|(count, _)| *count > 0)
            .map(|(count, state)| format!("{} {state}", count.grouped()));
        parts.collect::<Vec<_>>().join(", ")
    }

    fn leased_percent(&self) -> u64 {
        self.backlog.stats.counters().leased.saturating_mul(100).div_ceil(self.backlog.unsettled().max(1))
    }
}

impl Queues<'_> {
    fn all_streams(&self) -> Url {
        self.visit.link("/topics").with("contains", STREAM_PREFIX)
    }

    fn sorted_by(&self, column: &str) -> Url {
        self.visit.url.clone().with("sort", column).with("after", "")
    }
}
