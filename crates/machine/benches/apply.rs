//! Benchmarks of applying a log entry that publishes, grants or acks 1,000 messages: with few and many queues,
//! and with backlogs of up to a million messages.

mod support;

use criterion::measurement::WallTime;
use criterion::{BatchSize, BenchmarkGroup, BenchmarkId, Criterion, Throughput};
use quorate_types::TopicName;
use std::cell::{LazyCell, RefCell};
use support::{Ack, BenchVhost, publish_each, publishes};

/// Messages per log entry.
const MESSAGES: u32 = 1_000;
const BODY: &[u8] = &[b'x'; 256];
/// Larger than an entry, so that every published message is granted immediately.
const CREDIT: u32 = 10 * MESSAGES;

/// A virtual host to which the same kind of entry is applied repeatedly.
struct Fixture {
    world: BenchVhost,
    /// Messages are published to these topics in rotation.
    topics: Vec<TopicName>,
    /// Whether all messages of an entry are published in one operation.
    single_operation: bool,
}

impl Fixture {
    /// One topic whose messages go to all queues, each of which has a consumer with ample credit.
    fn fanned_out(queues: usize) -> Self {
        let mut world = BenchVhost::new();
        let topic = world.topic("t");
        for number in 0..queues {
            let queue = world.queue(number);
            world.bind(&topic, &queue, "#");
            world.attach(&queue, CREDIT);
        }
        Self { world, topics: vec![topic], single_operation: false }
    }

    /// As many topics as messages, without queues.
    fn many_topics(single_operation: bool) -> Self {
        let mut world = BenchVhost::new();
        let topics = (0..MESSAGES).map(|number| world.topic(&format!("topic.{number}"))).collect();
        Self { world, topics, single_operation }
    }

    /// One queue with `backlog` ready messages, whose consumer holds one entry's worth. The consumer is granted
    /// as many messages as it acks, so the backlog stays constant. With one topic the backlog is one run; with two
    /// alternating topics, each message is a separate run.
    fn with_backlog(topics: usize, backlog: u32) -> Self {
        let mut world = BenchVhost::new();
        let queue = world.queue(0);
        let topics: Vec<TopicName> = (0..topics).map(|number| world.topic(&format!("t{number}"))).collect();
        for topic in &topics {
            world.bind(topic, &queue, "#");
        }
        let mut fixture = Self { world, topics, single_operation: false };
        for _ in 0..backlog / MESSAGES + 1 {
            fixture.publish();
        }
        fixture.world.attach(&queue, MESSAGES);
        fixture
    }

    fn next_publish(&mut self) -> quorate_machine::Batch {
        let (ops, fragments) = if self.single_operation {
            publish_each(&self.topics, BODY)
        } else {
            publishes(&self.topics, MESSAGES as usize, BODY)
        };
        self.world.batch(ops, &fragments)
    }

    fn publish(&mut self) {
        let batch = self.next_publish();
        self.world.apply(&batch);
        self.world.collect_output();
    }
}

type Lazy<'a> = LazyCell<RefCell<Fixture>, Box<dyn FnOnce() -> RefCell<Fixture> + 'a>>;

/// Builds the fixture on first use: outside the measurement, and only if the command line selects its benchmarks.
fn lazily<'a>(build: impl FnOnce() -> Fixture + 'a) -> Lazy<'a> {
    LazyCell::new(Box::new(|| RefCell::new(build())))
}

fn bench_publish(group: &mut BenchmarkGroup<'_, WallTime>, id: BenchmarkId, fixture: &Lazy<'_>) {
    group.throughput(Throughput::Elements(u64::from(MESSAGES)));
    group.bench_function(id, |bencher| {
        LazyCell::force(fixture);
        let next = || {
            let mut fixture = fixture.borrow_mut();
            fixture.world.settle();
            fixture.next_publish()
        };
        let apply = |batch: &mut _| fixture.borrow_mut().world.apply(batch);
        bencher.iter_batched_ref(next, apply, BatchSize::PerIteration);
        fixture.borrow_mut().world.collect_output();
    });
}

fn bench_ack(
    group: &mut BenchmarkGroup<'_, WallTime>,
    id: BenchmarkId,
    fixture: &Lazy<'_>,
    how: Ack,
    copies: u64,
) {
    group.throughput(Throughput::Elements(u64::from(MESSAGES) * copies));
    group.bench_function(id, |bencher| {
        LazyCell::force(fixture);
        let next = || {
            let mut fixture = fixture.borrow_mut();
            fixture.world.collect_output();
            fixture.publish();
            fixture.world.ack(how)
        };
        let apply = |batch: &mut _| fixture.borrow_mut().world.apply(batch);
        bencher.iter_batched_ref(next, apply, BatchSize::PerIteration);
        fixture.borrow_mut().world.collect_output();
    });
}

/// Publishing, by number of queues. Throughput counts published messages.
fn publishing(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    for queues in [0, 1, 5, 50] {
        let fixture = lazily(|| Fixture::fanned_out(queues));
        bench_publish(&mut group, BenchmarkId::new("publish", queues), &fixture);
    }
    group.finish();
}

/// Publishing to 1,000 topics: in one operation, and in one operation per topic.
fn publishing_to_many_topics(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    for (single_operation, shape) in [(true, "together"), (false, "apart")] {
        let fixture = lazily(|| Fixture::many_topics(single_operation));
        bench_publish(&mut group, BenchmarkId::new("publish to 1,000 topics", shape), &fixture);
    }
    group.finish();
}

/// Acking, by number of queues. Throughput counts each message once per queue.
fn acking(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    for (how, name) in [(Ack::Ranges, "ack in ranges"), (Ack::Each, "ack one by one")] {
        for queues in [1, 5, 50] {
            let fixture = lazily(|| Fixture::fanned_out(queues));
            bench_ack(&mut group, BenchmarkId::new(name, queues), &fixture, how, queues as u64);
        }
    }
    group.finish();
}

/// The size of the backlog should not affect the cost: for each shape, both sizes should take the same time.
fn backlog(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("backlog");
    for (topics, shape) in [(1, "one run"), (2, "runs of one")] {
        for backlog in [1_000, 1_000_000] {
            let fixture = lazily(|| Fixture::with_backlog(topics, backlog));
            let id = |what| BenchmarkId::new(format!("{what} {shape}"), backlog);
            bench_publish(&mut group, id("publish behind"), &fixture);
            bench_ack(&mut group, id("ack before"), &fixture, Ack::Ranges, 1);
        }
    }
    group.finish();
}

fn main() {
    let mut criterion = support::criterion();
    publishing(&mut criterion);
    publishing_to_many_topics(&mut criterion);
    acking(&mut criterion);
    backlog(&mut criterion);
    criterion.final_summary();
}
