//! The consumer clients. During the fault phase they misbehave at random: they are slow, nack or reject messages, never
//! settle some, or disconnect with messages unsettled. Afterwards they ack everything.

use super::worker::Worker;
use super::{Phase, Shared, requester};
use crate::cluster::DEFAULT_GROUP;
use crate::oracle::{ObservedDelivery, Verdict, failure_text};
use crate::rng::Rng;
use crate::trace;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Client, Consumer, ConsumerOptions, Delivery};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

/// How often to check for new queues.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a consumer behaves during one attachment.
#[derive(Clone, Copy, Debug)]
struct Behavior {
    credit: u64,
    slow: Duration,
    nack_percent: u64,
    reject_percent: u64,
    forget_percent: u64,
    leave_percent: u64,
    extend_percent: u64,
    /// The consumer stays attached until its host crashes, so that the oracle can check the order of its deliveries.
    stays: bool,
    priority: i32,
}

impl Behavior {
    fn random(rng: &mut Rng) -> Self {
        let maybe = |rng: &mut Rng, percent, value| if rng.percent(percent) { value } else { 0 };
        Self {
            credit: rng.pick(&[1, 3, 10, 100]).unwrap_or(10),
            slow: Duration::from_millis(maybe(rng, 30, 20)),
            nack_percent: maybe(rng, 40, 15),
            reject_percent: maybe(rng, 20, 5),
            forget_percent: maybe(rng, 30, 10),
            leave_percent: maybe(rng, 30, 2),
            extend_percent: maybe(rng, 30, 10),
            stays: false,
            priority: rng.pick(&[0, 0, 1, -1]).unwrap_or(0),
        }
    }

    /// Makes the consumer stay attached. It gets enough credit to clear its backlog after the fault phase.
    fn staying(self) -> Self {
        Self { stays: true, credit: self.credit.max(30), forget_percent: 0, leave_percent: 0, ..self }
    }

    const WELL_BEHAVED: Self = Self {
        credit: 200,
        slow: Duration::ZERO,
        nack_percent: 0,
        reject_percent: 0,
        forget_percent: 0,
        leave_percent: 0,
        extend_percent: 0,
        stays: false,
        priority: 0,
    };
}

/// Starts this host's consumers for each queue as it is created.
pub(super) async fn run(shared: Rc<Shared>, host: u64) -> turmoil::Result {
    let mut rng = shared.rng("consumers");
    let mut served = BTreeSet::new();
    loop {
        let queues = shared.queues.borrow().clone();
        for (number, name) in queues {
            if !served.insert(number) {
                continue;
            }
            // Even-numbered queues have consumers on both hosts, odd-numbered ones on a single host.
            let on_both_hosts = number % 2 == 0;
            let count = rng.between(1, shared.workload.consumers_max);
            let mine = on_both_hosts || (number / 2) % super::HOSTS.len() as u64 == host;
            let alone = !on_both_hosts && count == 1;
            for _ in (0..count).filter(|_| mine) {
                let mut consumer_rng = Rng::new(rng.next(), "consumer");
                if let Some(client) = shared.client(&mut consumer_rng, None) {
                    let results = shared.results_topic(number);
                    let worker = results
                        .map(|results| Worker::new(&shared, &client, host, results, &mut consumer_rng));
                    let work = consume(
                        Rc::clone(&shared),
                        client,
                        (number, name.clone()),
                        (alone, worker),
                        consumer_rng,
                    );
                    tokio::task::spawn_local(work);
                }
            }
        }
        shared.pause(POLL_INTERVAL).await;
    }
}

/// Attaches a consumer, and attaches a new one whenever it ends. `alone` means that it is the queue's only
/// consumer. With a `worker`, each ack is committed together with a result.
async fn consume(
    shared: Rc<Shared>,
    client: Client,
    (number, name): (u64, String),
    (alone, worker): (bool, Option<Worker>),
    mut rng: Rng,
) {
    loop {
        let start_phase = shared.phase.get();
        let behavior =
            if start_phase == Phase::Faults { Behavior::random(&mut rng) } else { Behavior::WELL_BEHAVED };
        let behavior = if alone { behavior.staying() } else { behavior };
        let credit = u32::try_from(behavior.credit).unwrap_or(1);
        let priority = if shared.workload.queue_kinds { behavior.priority } else { 0 };
        shared.oracle.borrow_mut().record_consumer(number);
        let options = ConsumerOptions { credit, priority, ..ConsumerOptions::default() };
        if let Ok(consumer) = client.consume(&name, options).await {
            process_deliveries(
                &shared,
                (&client, consumer),
                number,
                (start_phase, behavior),
                worker.as_ref(),
                &mut rng,
            )
            .await;
        }
        let pause = rng.ms(10, 300);
        shared.pause(pause).await;
    }
}

/// Processes deliveries, across automatic reconnects, until the consumer fails or decides to leave.
async fn process_deliveries(
    shared: &Shared,
    (client, mut consumer): (&Client, Consumer),
    queue: u64,
    (start_phase, behavior): (Phase, Behavior),
    worker: Option<&Worker>,
    rng: &mut Rng,
) {
    let attachment = consumer.attachment();
    let mut settling: FuturesUnordered<LocalBoxFuture<'_, ()>> = FuturesUnordered::new();
    let mut forgotten = BTreeMap::new();

    loop {
        // After the fault phase, reattach so that the messages that were never settled are redelivered.
        let faults_ended = start_phase == Phase::Faults && shared.phase.get() != start_phase;
        if faults_ended && !behavior.stays {
            return consumer.close().await;
        }
        let behavior = if faults_ended { Behavior::WELL_BEHAVED } else { behavior };
        let delivery = tokio::select! {
            biased;
            Some(()) = settling.next(), if !settling.is_empty() => continue,
            delivery = consumer.next() => match delivery {
                Some(Ok(delivery)) => delivery,
                Some(Err(_)) | None => return,
            },
            () = shared.phase_changed.notified() => continue,
        };
        let consumer_id = format!("{}:{}", DEFAULT_GROUP.get(), attachment.borrow().consumer);
        report_delivery(shared, queue, consumer_id, &delivery);
        // A slow worker finishes after its lease has ended, while the next attempt is running.
        if let Some(stale) = forgotten.remove(&delivery.position) {
            settling.push(Box::pin(settle(shared, queue, &stale, Settle::Ack)));
        }
        if let Some(reply) = requester::reply(shared, client, &delivery) {
            settling.push(Box::pin(reply));
        }
        if !behavior.slow.is_zero() {
            shared.pause(behavior.slow).await;
        }
        if rng.percent(behavior.extend_percent) {
            settling.push(Box::pin(settle(shared, queue, &delivery, Settle::Extend)));
        }
        match (choose_settlement(behavior, rng), worker) {
            (Some(Settle::Ack), Some(worker)) => {
                settling.push(worker.commit(shared, queue, delivery).await);
            }
            (Some(how), _) => settling.push(Box::pin(settle(shared, queue, &delivery, how))),
            (None, _) => drop(forgotten.insert(delivery.position, delivery)),
        }
        if rng.percent(behavior.leave_percent) {
            // Dropping the consumer requeues its unsettled messages.
            return;
        }
    }
}

/// How a delivery is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settle {
    Ack,
    Nack,
    NackAfter(Duration),
    Reject,
    Extend,
}

fn choose_settlement(behavior: Behavior, rng: &mut Rng) -> Option<Settle> {
    let roll = rng.below(100);
    let nack = behavior.nack_percent;
    let reject = nack + behavior.reject_percent;
    let forget = reject + behavior.forget_percent;
    match roll {
        roll if roll < nack && roll % 3 == 0 => Some(Settle::NackAfter(rng.ms(0, 1_500))),
        roll if roll < nack => Some(Settle::Nack),
        roll if roll < reject => Some(Settle::Reject),
        roll if roll < forget => None,
        _ => Some(Settle::Ack),
    }
}

/// Sends the settlement immediately. The returned future waits for the response and reports it to the oracle.
pub(super) fn settle<'a>(
    shared: &'a Shared,
    queue: u64,
    delivery: &Delivery,
    how: Settle,
) -> impl Future<Output = ()> + use<'a> {
    let delivery = delivery.clone().with_failure(failure_text(delivery.attempt));
    let (verdict, settling) = match how {
        Settle::Ack => (Verdict::Ack, delivery.ack()),
        Settle::Nack => (Verdict::Nack, delivery.nack()),
        Settle::NackAfter(delay) => (Verdict::Nack, delivery.nack_after(delay)),
        Settle::Reject => (Verdict::Reject, delivery.reject()),
        Settle::Extend => (Verdict::Extend, delivery.extend()),
    };
    let (position, attempt) = (delivery.position, delivery.attempt);
    async move {
        let answer = settling.await;
        trace::detail(format_args!("s{queue} position {position} attempt {attempt} {verdict:?}: {answer:?}"));
        if answer.is_ok() {
            shared.oracle.borrow_mut().record_settlement(queue, position, attempt, verdict);
        }
    }
}

pub(super) fn report_delivery(shared: &Shared, queue: u64, consumer: String, delivery: &Delivery) {
    let arrival = ObservedDelivery {
        queue,
        consumer,
        position: delivery.position,
        attempt: delivery.attempt,
        topic: delivery.topic.to_string(),
        offset: delivery.offset,
        payload: delivery.message.payload.to_vec(),
        headers: delivery
            .message
            .headers
            .iter()
            .map(|(name, value)| (name.clone(), value.to_vec()))
            .collect(),
    };
    trace::number(delivery.position);
    trace::detail(format_args!(
        "s{queue} position {} attempt {} is delivered to {}",
        arrival.position, arrival.attempt, arrival.consumer
    ));
    shared.oracle.borrow_mut().record_delivery(&arrival);
}
