//! Benchmarks of routing messages to queues, by the number and kind of bindings.
#![allow(clippy::unwrap_used, reason = "a bench fails by panicking")]

mod support;

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};
use quorate_types::{Filter, RoutingKey, TopicName};
use std::cell::{LazyCell, RefCell};
use std::hint::black_box;
use support::{BenchVhost, publish};

/// Messages per log entry, each with its own routing key. Enough to make the fixed cost of an entry negligible.
const ROUTING_KEYS: usize = 100;
const BODY: &[u8] = b"0123456789abcdef";
/// Bindings per queue. Larger benchmarks add queues.
const BINDINGS: usize = 100;
const CREDIT: u32 = 10_000;

/// Returns the filter of the binding with the given number.
type Pattern = fn(usize) -> String;

const PATTERNS: [(&str, Pattern); 3] = [
    ("literal", |number| format!("site.{number}.sensor.temperature")),
    ("star", |number| format!("site.{number}.*.temperature")),
    ("hash", |number| format!("site.{number}.#")),
];

/// A routing key that matches only the binding with this number.
fn routing_key(number: usize) -> RoutingKey {
    RoutingKey::parse(&format!("site.{number}.sensor.temperature")).unwrap()
}

fn world(bindings: usize, pattern: Pattern) -> BenchVhost {
    let mut world = BenchVhost::new();
    let topic = world.topic("t");
    for first in (0..bindings).step_by(BINDINGS) {
        let queue = world.queue(first);
        for number in first..bindings.min(first + BINDINGS) {
            world.bind(&topic, &queue, &pattern(number));
        }
        world.attach(&queue, CREDIT);
    }
    world
}

/// Routing, by number of bindings. Throughput counts messages, each of which matches one binding.
fn bindings(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("routing");
    group.throughput(Throughput::Elements(ROUTING_KEYS as u64));
    let topic = TopicName::parse("t").unwrap();
    for (name, pattern) in PATTERNS {
        for bindings in [1, 100, 10_000] {
            let routing_keys: Vec<RoutingKey> =
                (0..ROUTING_KEYS).map(|n| routing_key(n * bindings / ROUTING_KEYS)).collect();
            let world = LazyCell::new(|| RefCell::new(world(bindings, pattern)));
            group.bench_function(BenchmarkId::new(name, bindings), |bencher| {
                LazyCell::force(&world);
                let next = || {
                    let mut world = world.borrow_mut();
                    world.settle();
                    let (op, fragment) = publish(&topic, &routing_keys, BODY);
                    world.batch(vec![op], &[fragment])
                };
                let apply = |batch: &mut _| world.borrow_mut().apply(batch);
                bencher.iter_batched_ref(next, apply, BatchSize::PerIteration);
                world.borrow_mut().collect_output();
            });
        }
    }
    group.finish();
}

/// Routes one message that matches one binding, by total number of bindings.
fn one_match(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("one_match");
    let topic = TopicName::parse("t").unwrap();
    for (name, pattern) in PATTERNS {
        for bindings in [1, 10_000] {
            let world = LazyCell::new(|| RefCell::new(world(bindings, pattern)));
            group.bench_function(BenchmarkId::new(name, bindings), |bencher| {
                LazyCell::force(&world);
                let next = || {
                    let mut world = world.borrow_mut();
                    world.settle();
                    let (op, fragment) = publish(&topic, &[routing_key(bindings / 2)], BODY);
                    world.batch(vec![op], &[fragment])
                };
                let apply = |batch: &mut _| world.borrow_mut().apply(batch);
                bencher.iter_batched_ref(next, apply, BatchSize::PerIteration);
                world.borrow_mut().collect_output();
            });
        }
    }
    group.finish();
}

/// Compares one filter with a matching and a non-matching routing key.
fn filters(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("filter");
    let routing_keys = [routing_key(1), routing_key(2)];
    group.throughput(Throughput::Elements(routing_keys.len() as u64));
    for (name, pattern) in PATTERNS {
        let filter = Filter::parse(&pattern(1)).unwrap();
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                black_box(&routing_keys).iter().filter(|s| black_box(&filter).matches(s.as_str())).count()
            });
        });
    }
    group.finish();
}

fn main() {
    let mut criterion = support::criterion();
    bindings(&mut criterion);
    one_match(&mut criterion);
    filters(&mut criterion);
    criterion.final_summary();
}
