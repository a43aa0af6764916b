//! The numbers of queues and virtual hosts under RabbitMQ's names, with their rates.

use crate::error::ApiError;
use crate::rates::{Counted, Counter, counters_json};
use crate::request::ApiRequest;
use quorate_broker::{HostSummary, VirtualHost};
use quorate_machine::QueueFigures;
use quorate_types::Refusal;
use serde_json::Value as Json;
use tokio::time::{Instant, sleep_until};

const GAUGES: [&str; 3] = ["messages", "messages_ready", "messages_unacknowledged"];
const EVENTS: [&str; 5] = ["publish", "deliver_get", "deliver", "ack", "redeliver"];

/// The numbers of one queue, or their sums.
#[derive(Default)]
pub(crate) struct QueueTotals {
    pub(crate) queues: u64,
    pub(crate) consumers: u64,
    counters: [Counter; GAUGES.len() + EVENTS.len()],
}

impl QueueTotals {
    pub(crate) fn of_queue(
        request: &ApiRequest<'_>,
        host: &VirtualHost,
        name: &str,
        figures: QueueFigures,
    ) -> Self {
        let mut totals = Self::default();
        totals.add(request, Counted::Queue(host.group, name.to_owned()), figures);
        totals
    }

    /// The sums of the available virtual hosts.
    pub(crate) fn of_hosts(request: &ApiRequest<'_>, summaries: &[HostSummary]) -> Self {
        let mut totals = Self::default();

        for HostSummary { host, contents } in summaries {
            if let Some((_, found)) = contents {
                totals.add(
                    request,
                    totals_of(request, host),
                    QueueFigures::sum([found.queues, found.streams]),
                );
            }
        }
        totals
    }

    /// Whether the start of a path, such as `messages_ready`, names one of these numbers.
    pub(crate) fn has_field(path: &str) -> bool {
        let field = path.split('.').next().unwrap_or_default();

        ["consumers", "message_stats"].contains(&field)
            || GAUGES.contains(&field.trim_end_matches("_details"))
    }

    pub(crate) fn gauges_json(&self) -> Json {
        counters_json(&GAUGES, &self.counters)
    }

    pub(crate) fn events_json(&self) -> Json {
        counters_json(&EVENTS, &self.counters[GAUGES.len()..])
    }

    /// The gauges, and the events as `message_stats`.
    pub(crate) fn to_json(&self) -> Json {
        let mut json = self.gauges_json();
        json["message_stats"] = self.events_json();

        json
    }

    fn add(&mut self, request: &ApiRequest<'_>, object: Counted, figures: QueueFigures) {
        let [ready, leased, routed, delivered, acked, redelivered] = figures.counters;
        let totals = [figures.messages, ready, leased, routed, delivered, delivered, acked, redelivered];

        let mut counters = request.api.rates.observe(object, totals);
        for event in &mut counters[GAUGES.len()..] {
            // A total falls when a queue is deleted.
            event.rate = event.rate.max(0.0);
        }

        self.queues += figures.queues;
        self.consumers += figures.consumers;
        self.counters.iter_mut().zip(counters).for_each(|(sum, counter)| sum.add(counter));
    }
}

/// Sums up all virtual hosts that the user may see, once this node knows their rates.
pub(crate) async fn summaries_with_rates(request: &ApiRequest<'_>) -> Result<Vec<HostSummary>, ApiError> {
    let summaries = request.admin.summaries(request.hosts(None).await?).await;
    QueueTotals::of_hosts(request, &summaries);

    let objects = summaries.iter().map(|summary| totals_of(request, &summary.host)).collect();
    if !wait_for_samples(request, objects).await {
        return Ok(summaries);
    }
    Ok(request.admin.summaries(request.hosts(None).await?).await)
}

/// Waits until this node knows the rates of one queue, or of all queues of `hosts`.
pub(crate) async fn wait_for_rates(
    request: &ApiRequest<'_>,
    hosts: &[VirtualHost],
    name: Option<&str>,
) -> Result<(), Refusal> {
    let rates = &request.api.rates;
    let object_of = |host: &VirtualHost| {
        name.map_or(Counted::AllQueues(host.group), |name| Counted::Queue(host.group, name.to_owned()))
    };

    for host in hosts {
        if !wants_rates(request) || rates.ready_at(&object_of(host)).is_some() {
            continue;
        }
        let mut names = match name {
            Some(name) => vec![name.to_owned()],
            None => request.admin.queue_names(host).await?,
        };
        names.retain(|name| host.visible.contains(name));

        let figures = request.admin.figures(host, &names).await?;
        for (name, one) in &figures {
            QueueTotals::of_queue(request, host, name, *one);
        }
        if name.is_none() {
            rates.observe(
                object_of(host),
                QueueFigures::sum(figures.into_iter().map(|(_, one)| one)).counters,
            );
        }
    }

    let objects = hosts.iter().map(object_of).collect();
    wait_for_samples(request, objects).await;
    Ok(())
}

/// A rate needs two samples, and an autoscaler would act on the rate 0 of a first answer. Returns whether it has waited.
async fn wait_for_samples(request: &ApiRequest<'_>, objects: Vec<Counted>) -> bool {
    let ready_at = objects.iter().filter_map(|object| request.api.rates.ready_at(object)).max();
    let Some(ready_at) = ready_at.filter(|at| *at > Instant::now() && wants_rates(request)) else {
        return false;
    };

    sleep_until(ready_at).await;
    true
}

fn wants_rates(request: &ApiRequest<'_>) -> bool {
    let has_rate_column = |columns: &str| columns.contains("message_stats") || columns.contains("_details");

    !request.flag("disable_stats") && request.parameter("columns").is_none_or(has_rate_column)
}

fn totals_of(request: &ApiRequest<'_>, host: &VirtualHost) -> Counted {
    Counted::Totals(host.group, request.caller.user().unwrap_or_default().to_owned())
}
