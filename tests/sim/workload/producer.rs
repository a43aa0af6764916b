//! A named producer that publishes the lines of a simulated input file, using line numbers as sequence numbers.
//!
//! The producer is dropped without being closed and then reopened, both periodically and when its host crashes. After
//! reopening, it resends some lines that may already be stored. Each line must be stored only once.

use super::publisher::{ROUTING_KEYS, TIMEOUT};
use super::{Phase, Shared, now};
use crate::oracle::{MessageUid, Outcome, SentMessage, Violation, payload};
use crate::rng::Rng;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{Message, Producer, ProducerOptions, PublishError, Reason, Receipt};
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// Polling interval while there is nothing to send.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
/// After reopening, the producer starts up to this many lines before the first unanswered line.
const RESENT_LINES_MAX: u64 = 20;

/// The messages that a producer has to publish. The file survives a crash of the producer's host.
#[derive(Default)]
pub(super) struct InputFile {
    /// The oracle's number for this publisher.
    publisher: u64,
    lines: Vec<Line>,
    /// Numbers of the lines that have no response yet.
    unanswered: BTreeSet<u64>,
    /// An earlier request to open the producer failed or was interrupted by a crash. It can still be applied late and
    /// fence the current producer.
    may_be_fenced: bool,
}

#[derive(Clone)]
struct Line {
    uid: MessageUid,
    topic: String,
    message: Message,
}

type Answer = Pin<Box<dyn Future<Output = (u64, Result<Receipt, PublishError>)>>>;

pub(super) async fn run(shared: Rc<Shared>, producer_index: u64) {
    let mut rng = shared.rng("producer");
    if let Some(file) = shared.file(producer_index) {
        let mut file = file.borrow_mut();
        // If the host has restarted, it may have crashed while it was opening the producer.
        file.may_be_fenced |= file.publisher > 0;
        if file.publisher == 0 {
            file.publisher = rng.next().max(1);
        }
    }
    loop {
        let only = rng.percent(30).then(|| rng.between(1, crate::plan::NODES));
        let Some(client) = shared.client(&mut rng, only) else { return };
        let options = ProducerOptions {
            timeout: TIMEOUT,
            prefer_leader: rng.percent(40),
            ..ProducerOptions::default()
        };
        match client.producer(&format!("p{producer_index}"), options).await {
            Ok(producer) => {
                publish_until_reopen(&shared, producer_index, &producer, &mut rng).await;
                shared.pause(IDLE_INTERVAL).await;
            }
            Err(error) => {
                crate::trace::detail(format_args!("producer p{producer_index} failed to open: {error}"));
                if let Some(file) = shared.file(producer_index) {
                    file.borrow_mut().may_be_fenced = true;
                }
                shared.pause(IDLE_INTERVAL).await;
            }
        }
    }
}

/// Publishes with one opened producer, until an error occurs or it is time to reopen.
async fn publish_until_reopen(shared: &Shared, producer_index: u64, producer: &Producer, rng: &mut Rng) {
    let Some(file) = shared.file(producer_index) else { return };
    let (length, first_unanswered) = {
        let file = file.borrow();
        let length = file.lines.len() as u64;
        (length, file.unanswered.first().copied().unwrap_or(length + 1))
    };
    let last = producer.last_sequence();
    crate::trace::detail(format_args!(
        "producer p{producer_index} opened: epoch {} last {last}",
        producer.epoch()
    ));
    if last + 1 < first_unanswered || last > length {
        let detail = format!(
            "producer p{producer_index} is at {last}; {length} lines, first unanswered: {first_unanswered}"
        );
        shared.oracle.borrow_mut().report(Violation::new("producers", detail));
        return;
    }
    let window = usize::try_from(rng.between(1, shared.workload.window)).unwrap_or(1);
    let mut next_line = first_unanswered.saturating_sub(rng.below(RESENT_LINES_MAX + 1)).max(1);
    let reopen_at = now() + rng.ms(300, 4_000);
    let mut waiting: FuturesUnordered<Answer> = FuturesUnordered::new();
    // After the fault phase, stop reopening so that all lines get a response.
    while now() < reopen_at || shared.phase.get() > Phase::Faults {
        let known = next_line <= file.borrow().lines.len() as u64;
        let may_send = known || shared.phase.get() < Phase::Draining;
        if waiting.len() < window && may_send && (known || append_line(shared, &mut file.borrow_mut(), rng)) {
            let line = file.borrow().lines.get(usize::try_from(next_line - 1).unwrap_or(usize::MAX)).cloned();
            let Some(Line { topic, message, .. }) = line else { return };
            match producer.send_at(next_line, &topic, [message]).await {
                Ok(sent) => waiting.push(Box::pin(async move { (sent.sequence(), sent.await) })),
                Err(error) => {
                    crate::trace::detail(format_args!(
                        "producer p{producer_index} line {next_line}: {error}"
                    ));
                    return;
                }
            }
            next_line += 1;
        }
        let pause = if may_send { shared.workload.publish_pause } else { IDLE_INTERVAL };
        let pause = tokio::time::sleep(rng.ms(0, 2 * u64::try_from(pause.as_millis()).unwrap_or(0)));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                Some((number, answer)) = waiting.next(), if !waiting.is_empty() => {
                    if !report_response(shared, &mut file.borrow_mut(), producer_index, number, answer) {
                        return;
                    }
                }
                () = &mut pause => break,
            }
        }
    }
}

/// Appends a new line to the file. Returns `false` if no topic exists yet.
fn append_line(shared: &Shared, file: &mut InputFile, rng: &mut Rng) -> bool {
    let topics = shared.topics.borrow();
    let Some((topic, name)) = rng.pick(&(0..topics.len()).collect::<Vec<_>>()).and_then(|n| topics.get(n))
    else {
        return false;
    };
    let routing_key = rng.pick(&ROUTING_KEYS).unwrap_or("a");
    let padding = usize::try_from(rng.below(shared.workload.payload_bytes_max)).unwrap_or(0);
    let sent = SentMessage {
        topic: *topic,
        publisher: file.publisher,
        routing_key: routing_key.to_owned(),
        key: None,
        scheduled: false,
        marked: false,
        at: now(),
    };
    let uid = shared.oracle.borrow_mut().record_publish(sent);
    let message = Message::new(payload(uid, padding)).routing_key(routing_key);
    file.lines.push(Line { uid, topic: name.clone(), message });
    file.unanswered.insert(file.lines.len() as u64);
    true
}

/// Reports the response for a line to the oracle. Returns `false` if the producer must be reopened.
fn report_response(
    shared: &Shared,
    file: &mut InputFile,
    producer_index: u64,
    number: u64,
    answer: Result<Receipt, PublishError>,
) -> bool {
    let Some(line) = usize::try_from(number - 1).ok().and_then(|at| file.lines.get_mut(at)) else {
        return false;
    };
    crate::trace::detail(format_args!(
        "producer p{producer_index} line {number}, message {}: {answer:?}",
        line.uid.0
    ));
    match answer {
        Ok(receipt) => {
            file.unanswered.remove(&number);
            shared
                .oracle
                .borrow_mut()
                .record_outcome(line.uid, Outcome::Confirmed { offset: receipt.offset });
            true
        }
        // A late open request fenced this producer. Reopening takes over again.
        Err(PublishError::Refused(refusal))
            if refusal.reason == Reason::ProducerFenced && file.may_be_fenced =>
        {
            false
        }
        // The line is not stored yet. It keeps its number, and is sent again after the producer is reopened.
        Err(PublishError::Refused(refusal))
            if refusal.reason == Reason::BacklogFull && shared.workload.backlog_limits =>
        {
            if refusal.message.contains("publish less at a time") {
                line.message.payload = payload(line.uid, 0).into();
            }
            false
        }
        // Unexpected: no other client opens this producer, the topics exist, and the reply cache holds all results.
        Err(PublishError::Refused(_) | PublishError::Duplicate) => {
            let detail = format!("line {number} of producer p{producer_index}: {answer:?}");
            shared.oracle.borrow_mut().report(Violation::new("producers", detail));
            false
        }
        Err(_) => false,
    }
}
