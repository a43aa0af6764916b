//! Tests of sampling, and of the spans that are exported.

use super::*;
use prost::Message as _;
use quorate_machine::{MessageOptions, Publish, PublishRun, Publishes};
use quorate_types::{Millis, RoutingKey, TopicName};
use quorate_wire::v1;

struct Fixed;

impl Clock for Fixed {
    fn now(&self) -> Millis {
        Millis::new(5_000)
    }
}

impl Entropy for Fixed {
    fn next_u64(&self) -> u64 {
        7
    }
}

fn traces(per_million: u32) -> (Traces, mpsc::Receiver<otlp::Span>) {
    let (export_queue, finished) = mpsc::channel(2);
    let inner = Inner {
        node: NodeId::new(3),
        sample_threshold: sample_threshold(per_million),
        clock: Arc::new(Fixed),
        entropy: Arc::new(Fixed),
        export_queue,
        metrics: DataMetrics::default(),
    };
    (Traces(Some(Arc::new(inner))), finished)
}

fn message(traceparent: &str) -> Bytes {
    let header =
        |name: &str, value: &str| v1::Header { name: name.to_owned(), value: value.to_owned().into() };
    let headers = vec![header("other", "x"), header("traceparent", traceparent)];
    v1::Message { headers, ..Default::default() }.encode_to_vec().into()
}

const LOW: &str = "00-ffffffffffffffff1000000000000000-00f067aa0ba902b7-01";
const HIGH: &str = "00-0000000000000000f000000000000000-00f067aa0ba902b7-01";

/// Begins the spans of an operation that has one publish for each list of messages.
fn begin(traces: &Traces, kind: Kind, lists: &[&[Bytes]]) -> Spans {
    let fragments: Vec<Bytes> = lists.iter().map(|messages| block::fragment(messages)).collect();
    let publishes = lists.iter().zip(&fragments).map(|(messages, fragment)| Publish {
        topic: TopicName::parse("orders").unwrap(),
        runs: vec![PublishRun {
            routing_key: RoutingKey::default(),
            count: messages.len().try_into().unwrap(),
            options: MessageOptions::default(),
        }],
        fragment_bytes: fragment.len().try_into().unwrap(),
        message_bytes_max: 0,
        create_topic: false,
        mandatory: false,
    });

    let publishes = Publishes::new(&Vec::from_iter(publishes));
    traces.begin_for_publishes(kind, publishes.iter(), &Bytes::from(fragments.concat()).into())
}

#[test]
fn sampling_follows_client_flag_and_configured_rate() {
    let is_sampled = |traces: &Traces, value: &str| traces.sampled_parent(&message(value)).is_some();
    let (all, _finished) = traces(1_000_000);
    assert!(is_sampled(&all, LOW) && is_sampled(&all, HIGH));
    assert!(!is_sampled(&all, &LOW.replace("-01", "-00")), "the client did not sample the trace");
    assert!(!is_sampled(&all, "nonsense"));
    let (half, _finished) = traces(500_000);
    assert!(is_sampled(&half, LOW) && !is_sampled(&half, HIGH));
    let (none, _finished) = traces(0);
    assert!(!is_sampled(&none, LOW));
    assert!(!is_sampled(&Traces::default(), LOW), "tracing is off");
}

#[tokio::test(start_paused = true)]
async fn span_is_exported_on_end_with_client_span_as_parent() {
    let (traces, mut finished) = traces(1_000_000);
    let messages = [message(LOW), message("none")];
    let spans = begin(&traces, Kind::Publish, &[&messages]);
    tokio::time::advance(std::time::Duration::from_millis(20)).await;
    assert!(finished.try_recv().is_err(), "the span has not ended yet");
    let refusal = quorate_types::Refusal::new(quorate_types::Reason::NoQuorum, "no");
    spans.end(Some(&refusal));
    let span = finished.try_recv().unwrap();
    let parent = TraceParent::parse(LOW.as_bytes()).unwrap();
    assert_eq!((span.trace_id, span.parent_span_id), (parent.trace().to_vec(), parent.span().to_vec()));
    assert_eq!((span.start_time_unix_nano, span.end_time_unix_nano), (5_000_000_000, 5_020_000_000));
    assert_eq!(span.name, "quorate publish");
    assert!(span.status.unwrap().message.contains("NO_QUORUM"));
    assert!(finished.try_recv().is_err(), "the second message is not sampled");
}

#[test]
fn fragment_messages_get_spans_and_excess_spans_are_dropped() {
    let (traces, mut finished) = traces(1_000_000);
    begin(&traces, Kind::Commit, &[&[message(LOW), message("none")], &[message(HIGH), message(LOW)]])
        .end(None);
    let finished: Vec<String> =
        std::iter::from_fn(|| finished.try_recv().ok()).map(|span| span.name).collect();
    assert_eq!(finished, ["quorate commit", "quorate commit"], "the queue holds only two of the three spans");
}
