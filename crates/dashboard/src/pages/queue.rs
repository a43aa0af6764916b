//! The page of one queue: "Is it behind, and why?"

use super::queue_messages::Messages;
use super::routes::{describe_dead_letters, describe_delay, topic_label};
use super::{Page, Tab, link, remedies};
use crate::diagnosis::Explain;
use crate::view::{
    Advice, Button, Count, Fact, Figure, Level, Sentence, Sparkline, ThroughputChart, UNKNOWN, Url, Verdict,
    shorten,
};
use crate::visit::{Failure, Search, Visit};
use askama::Template;
use quorate_client::stats::{Backlog, Condition, Counter, Key};
use quorate_client::syntax::format_binding;
use quorate_client::trace::format_cause;
use quorate_client::{CallError, Reason, v1};
use quorate_topology::Family;
use quorate_types::HIDDEN_NAME;
use quorate_types::Permission::{Configure, Consume, Publish};
use std::cmp::Reverse;

/// The page lists at most this many consumers, and this many bindings.
const LISTED_MAX: usize = 50;

#[derive(Template)]
#[template(path = "pages/queue.html")]
struct Queue<'a> {
    visit: &'a Visit,
    name: String,
    backlog: Backlog,
    remedies: Vec<Advice>,
    chart: ThroughputChart,
    length: Figure,
    consumers: Vec<Consumer>,
    consumers_total: u64,
    /// An error if the viewer may not consume the queue, or if the peek failed.
    messages: Result<Messages, Failure>,
    changes: Vec<(Button, String)>,
    facts: Vec<Fact>,
}

struct Consumer {
    attached: v1::AttachedConsumer,
    user: String,
    address: String,
    /// Empty if the client has not named itself.
    client_name: String,
    last_ack: String,
    level: Level,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let mut queue = match visit.client.describe_queue(visit.name()).await {
        Ok(queue) => queue,
        Err(error) => return Err(explain_missing(visit, error).await),
    };
    let backlog = visit.backlog(queue.stats().clone());
    let config = queue.config();
    let (connections, messages, links) =
        tokio::join!(connections(visit, &queue), Messages::load(visit, &queue), links(visit));
    let stopped_link = stopped_link(&backlog, &links);
    let holder = connections
        .iter()
        .filter(|connection| connection.unsettled > 0)
        .max_by_key(|connection| connection.unsettled);

    let (name, now) = (shorten(visit.name()), visit.now());
    let evidence =
        remedies::evidence(&backlog, now) + visit.read_only_note(visit.may(Configure, visit.name()));
    let question = Tab::Queues.link(visit).text(format!(" / {name}: is it behind, and why?"));
    let route = if matches!(backlog.condition, Condition::Delays | Condition::DeadEnd) {
        describe_delay(visit, &config)
    } else {
        Sentence::default()
    };
    let answer = match stopped_link {
        Some(one) => format!(" waits for the {}, which {}.", link::title_of(one), link::state_of(one)),
        None => backlog.verdict(now),
    };
    let verdict = Verdict::new(question, name.clone() + &answer, route.text(evidence));

    let series = |counter| visit.sample.history.rate_series(Key::Queue(&visit.vhost, visit.name()), counter);
    let mut facts = facts(visit, &queue);
    facts.extend(links.iter().take(LISTED_MAX).map(|one| link::consumer_fact(visit, one)));
    queue.consumers.sort_by_key(|consumer| Reverse(consumer.outstanding == u64::from(consumer.credit)));
    let consumers = queue.consumers.iter().take(LISTED_MAX);
    let body = Queue {
        visit,
        remedies: match stopped_link {
            Some(one) => vec![link::remedy(visit, one)],
            None => remedies::remedies(visit, &backlog, &queue.settings(), holder),
        },
        chart: ThroughputChart::new(
            &series(Counter::Routed),
            &series(Counter::Acked),
            backlog.is_behind(),
            now,
        ),
        consumers: consumers.map(|attached| Consumer::new(visit, attached, &connections, &backlog)).collect(),
        length: length_figure(visit, &backlog),
        consumers_total: queue.stats().consumers.into(),
        changes: changes(visit, &backlog, queue.can_replay),
        name,
        backlog,
        messages,
        facts,
    };

    let verdict = Verdict { buttons: message_buttons(visit, &queue), ..verdict };
    Ok(Page { is_live: Search::of(&visit.params).is_empty(), ..Page::new(verdict, &body)? })
}

fn length_figure(visit: &Visit, backlog: &Backlog) -> Figure {
    let series = visit.sample.history.value_series(Key::Queue(&visit.vhost, visit.name()), Counter::Length);
    let highest = series.iter().map(|(_, length)| *length).fold(backlog.unsettled() as f64, f64::max);

    Figure {
        name: "Messages in the queue",
        value: backlog.unsettled().grouped(),
        note: format!("highest {highest}"),
        history: Some(Sparkline::of_amount(&series, visit.now())),
        ..Figure::default()
    }
}

async fn explain_missing(visit: &Visit, error: CallError) -> Failure {
    if error.refusal().reason == Reason::QueueNotFound
        && visit.client.find_stream(visit.name()).await.is_some()
    {
        return Failure::invalid(format_args!(
            "{} is a stream: open it in the list of queues",
            shorten(visit.name())
        ));
    }

    error.into()
}

/// Both actions use the default exchange, which cannot reach the broker's own queues.
fn message_buttons(visit: &Visit, queue: &v1::Queue) -> Vec<Button> {
    let is_internal = queue.settings().queue_type().is_internal();
    if is_internal || !visit.may(Publish, quorate_types::DEFAULT_EXCHANGE) {
        return Vec::new();
    }

    let mut buttons =
        vec![Button::link("Publish a message", visit.link_to("/actions/publish-to-queue", queue.name()))];
    if visit.may(Consume, queue.name()) {
        buttons.push(Button::link("Move messages", visit.link_to("/actions/move", queue.name())));
    }
    buttons
}

/// The connections of the queue's consumers. The page is useful without them, so a failure is ignored.
async fn connections(visit: &Visit, queue: &v1::Queue) -> Vec<v1::ClientConnection> {
    if queue.stats().consumers == 0 {
        return Vec::new();
    }
    let request = v1::ListConnectionsRequest { queue: queue.name().to_owned(), ..Default::default() };
    visit.client.list_connections(request).await.map(|list| list.connections).unwrap_or_default()
}

/// The links that consume the queue, or will when they run again. The page is useful without them, so a failure is ignored.
async fn links(visit: &Visit) -> Vec<v1::Link> {
    let mut links = visit.client.links_of_queue(visit.name()).await.unwrap_or_default();
    links.retain(|one| one.state() != v1::LinkState::Finished);
    links
}

/// The blocked or paused link for which the messages wait. Advice about the programs of consumers would then mislead.
fn stopped_link<'a>(backlog: &Backlog, links: &'a [v1::Link]) -> Option<&'a v1::Link> {
    // A link that holds no message may have closed its source, so the consumers may be applications.
    let attached = links.iter().filter(|one| one.pending > 0).count();
    let has_other_consumers = backlog.stats.consumers as usize > attached;
    if has_other_consumers || backlog.unsettled() == 0 || backlog.stats.pause.is_some() {
        return None;
    }

    links.iter().find(|one| matches!(one.state(), v1::LinkState::Blocked | v1::LinkState::Paused))
}

impl Consumer {
    fn new(
        visit: &Visit,
        attached: &v1::AttachedConsumer,
        connections: &[v1::ClientConnection],
        backlog: &Backlog,
    ) -> Self {
        let mut all = connections.iter().flat_map(|connection| &connection.consumers);
        let found = all.find(|consumer| consumer.consumer == attached.consumer);
        let or_unknown = |text: Option<&String>| {
            text.filter(|text| !text.is_empty()).map_or(UNKNOWN, |text| text).to_owned()
        };
        Self {
            attached: attached.clone(),
            user: or_unknown(found.map(|consumer| &consumer.user)),
            client_name: found.map(|consumer| consumer.client_name.clone()).unwrap_or_default(),
            address: or_unknown(found.map(|consumer| &consumer.address)),
            last_ack: match found.map(|consumer| consumer.last_ack_ms) {
                None => UNKNOWN.to_owned(),
                Some(None) => "never".to_owned(),
                Some(Some(at)) => format!("{} ago", visit.now().age(at)),
            },
            level: Level::Bad.when(backlog.condition == Condition::Stuck && attached.outstanding > 0),
        }
    }
}

/// The buttons that change the queue, each with its explanation.
fn changes(visit: &Visit, backlog: &Backlog, can_replay: bool) -> Vec<(Button, String)> {
    let counters = backlog.stats.counters();
    let waiting = (counters.ready + counters.delayed).counted("waiting message");
    let changes = [
        match backlog.stats.pause {
            None => ("Pause", "/actions/pause", "Consumers receive no messages until you resume.".to_owned()),
            Some(_) => ("Resume", "/actions/resume", "Consumers receive messages again.".to_owned()),
        },
        ("Seek", "/actions/seek", "Deliver retained messages again, from a time or an offset.".to_owned()),
        ("Purge", "/actions/purge", format!("Delete its {waiting}.")),
        ("Delete", "/actions/delete-queue", "Delete the queue with all of its messages.".to_owned()),
    ];
    let offer = |(label, path, text)| Some((visit.configure_button(label, path, visit.name())?, text));
    let is_useful = |(label, ..): &(&str, &str, String)| can_replay || *label != "Seek";

    changes.into_iter().filter(is_useful).filter_map(offer).collect()
}

fn facts(visit: &Visit, queue: &v1::Queue) -> Vec<Fact> {
    let (config, counters) = (queue.config(), queue.counters());

    let mut facts = vec![Fact::new("Type", queue.type_name())];
    facts.extend(queue.bindings.iter().take(LISTED_MAX).map(|binding| binding_fact(visit, binding)));
    match queue.bindings.len() {
        0 if !config.queue_type.is_internal() => {
            facts.push(
                Fact::new("Binding", "only the default exchange")
                    .note("It receives the messages whose routing key is its name."),
            );
        }
        count if count > LISTED_MAX => facts.push(Fact::new("Bindings", format!("{count} in all"))),
        _ => {}
    }
    let outcomes = [
        (counters.acked, "acked"),
        (counters.ready, "ready"),
        (counters.leased, "unacked"),
        (counters.delayed, "delayed"),
        (counters.dead + counters.dead_lettered, "dead-lettered"),
        (counters.expired, "expired"),
        (counters.dropped, "dropped"),
        (counters.purged, "purged"),
    ];
    let outcomes = outcomes.into_iter().filter(|(count, _)| *count > 0);
    let outcomes: Vec<String> =
        outcomes.map(|(count, outcome)| format!("{} {outcome}", count.grouped())).collect();
    facts.extend([
        Fact::new("Dead letters", describe_dead_letters(visit, &config)),
        Fact::new("Routed so far", counters.routed.grouped()).note(outcomes.join(", ")),
    ]);
    facts.extend(
        queue
            .stats()
            .activity
            .iter()
            .flat_map(|activity| &activity.losses)
            .map(|loss| loss_fact(visit, loss)),
    );
    facts.extend(queue.owner.map(|v1::QueueOwner { node, connection }| {
        Fact::new("Deleted", format!("when its owner, connection {connection} of node {node}, closes"))
    }));
    facts.extend(Fact::settings(&queue.settings(), Family::Queue, &queue.policies));
    facts
}

fn loss_fact(visit: &Visit, loss: &v1::QueueLoss) -> Fact {
    let name = match loss.kind() {
        v1::LossKind::Dropped => "Dropped",
        v1::LossKind::DeadLettered => "Dead-lettered",
        v1::LossKind::Unspecified if loss.cause == "duplicate" => "Skipped",
        v1::LossKind::Unspecified => "Removed",
    };

    Fact::new(name, format!("{}: {}", loss.count.grouped(), format_cause(&loss.cause)))
        .note(format!("the last at {}", visit.now().time(loss.last_at_ms)))
}

fn binding_fact(visit: &Visit, binding: &v1::Binding) -> Fact {
    let topic =
        Sentence::default().link(topic_label(&binding.topic), visit.link_to("/topic", &binding.topic));
    let mut text = topic.text(" ").code(format_binding(binding));

    if visit.may(Configure, visit.name()) && binding.topic != HIDDEN_NAME {
        let unbind = visit.link_to("/actions/unbind", &binding.topic).with("target", visit.name());
        text = text.text(" ").link("Remove", unbind);
    }
    Fact::new("Binding", text)
}

impl Queue<'_> {
    /// The same search among the queue's dead letters.
    fn dead_letter_search(&self) -> Url {
        let params = &self.visit.params;
        self.visit
            .link_to("/dead-letters", self.visit.name())
            .with("text", params.get("text"))
            .with("header", params.get("header"))
    }

    /// This page, with the list of messages back at its start and limited to `state`, unless that is empty.
    fn list_in_state(&self, state: &str) -> Url {
        self.visit.url.clone().with("position", "").with("state", state)
    }
}
