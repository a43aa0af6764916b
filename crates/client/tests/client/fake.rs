//! An in-memory fake of a node that records requests and injects faults.

use crate::backing_up::TruncatedBackup;
use crate::cancelling::FakeReader;
use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1::backup_server::BackupServer;
use quorate_wire::v1::consume_request::Request as ConsumeKind;
use quorate_wire::v1::consume_response::Response as Consumed;
use quorate_wire::v1::consumer_server::{Consumer, ConsumerServer};
use quorate_wire::v1::publisher_server::{Publisher, PublisherServer};
use quorate_wire::v1::reader_server::ReaderServer;
use quorate_wire::v1::{publish_response::Outcome, topic_outcome};
use quorate_wire::{CONCURRENT_STREAMS_MAX, Connection, Listen, TcpNet, error_of, server, status_of, v1};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// A fault to inject into one publish request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Break the stream without applying the request.
    Disconnect,
    /// Apply the request, then break the stream without responding.
    ApplyAndDisconnect,
    /// Respond with this error.
    Error(Reason),
    /// Apply the request and never respond.
    DropResponse,
    /// Apply the request and respond after a delay of one second.
    DelayResponse,
}

/// The outcome of the messages for one topic.
pub(crate) type TopicResult = Result<v1::Receipt, Refusal>;

#[derive(Default)]
pub(crate) struct State {
    /// The reply cache of each session: for each request, one outcome per topic.
    pub(crate) sessions: BTreeMap<u64, Vec<Vec<TopicResult>>>,
    /// Stored payloads of all topics, in order.
    pub(crate) stored: Vec<Vec<u8>>,
    /// Publishes to this topic fail with `TOPIC_NOT_FOUND`.
    pub(crate) unknown_topic: &'static str,
    /// (session, sequence, message count) of every publish request, whether or not it was applied.
    pub(crate) requests: Vec<(u64, u64, usize)>,
    pub(crate) streams: usize,
    pub(crate) faults: VecDeque<Fault>,
    pub(crate) settles: Vec<v1::Settle>,
    /// Deliveries to send on attach, one element per attach.
    pub(crate) deliveries: VecDeque<v1::Deliveries>,
    /// The responses sent before the next settle or stop is answered.
    pub(crate) before_settled: Vec<v1::Deliveries>,
    /// Responses that are sent as fast as the client reads them, except between `Stop` and the next `SetCredit`.
    pub(crate) backlog: VecDeque<v1::Deliveries>,
    /// Consumers are attached, but get no answer.
    pub(crate) is_attach_silent: bool,
    /// `Read` calls that arrive are never answered.
    pub(crate) is_read_silent: bool,
    pub(crate) attaches: Vec<v1::Attach>,
    /// The settlements of all commits.
    pub(crate) committed: Vec<v1::CommitSettle>,
    /// Deliveries to send in response to `SetCredit`, by credit.
    pub(crate) after_credit: BTreeMap<u32, v1::Deliveries>,
    pub(crate) refuse_attach: Option<Reason>,
    /// The headers of all stored messages.
    pub(crate) headers: Vec<v1::Header>,
    /// The session and epoch of each producer.
    pub(crate) producers: BTreeMap<String, (u64, u64)>,
    /// Simulates another instance opening this producer before the next stream is served.
    pub(crate) fence_next_stream: Option<String>,
    fenced: BTreeSet<u64>,
    last_session: u64,
}

impl State {
    fn open_producer(&mut self, name: &str) -> v1::OpenProducerResponse {
        self.last_session += 1;
        let session = self.last_session;
        let former = self.producers.get(name).copied();
        let answers = former.and_then(|(former, _)| self.sessions.remove(&former)).unwrap_or_default();
        let (last_sequence, epoch) = (answers.len() as u64, former.map_or(1, |(_, epoch)| epoch + 1));
        self.fenced.extend(former.map(|(former, _)| former));
        self.sessions.insert(session, answers);
        self.producers.insert(name.to_owned(), (session, epoch));
        v1::OpenProducerResponse { session, epoch, last_sequence, timeout_ms: 1, leader: String::new() }
    }
}

#[derive(Clone, Default)]
pub(crate) struct FakeNode {
    state: Arc<Mutex<State>>,
    /// Breaks a consumer's stream when notified.
    pub(crate) disconnect: Arc<Notify>,
    /// The number of consumer streams that are open.
    pub(crate) attached: watch::Sender<u32>,
    /// The number of `Stop` requests received.
    pub(crate) stops: watch::Sender<u32>,
    /// Notified when a `Read` call is left without an answer.
    pub(crate) read_ignored: Arc<Notify>,
}

impl FakeNode {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Serves on a free port; returns its address.
    pub(crate) async fn serve(&self) -> String {
        let bound = TcpNet.bind("127.0.0.1:0").await.unwrap();

        self.serve_connections(bound.incoming);
        bound.address.to_string()
    }

    pub(crate) fn serve_connections(&self, incoming: BoxStream<'static, std::io::Result<Connection>>) {
        let router = server(CONCURRENT_STREAMS_MAX)
            .add_service(ReaderServer::new(FakeReader(self.clone())))
            .add_service(BackupServer::new(TruncatedBackup))
            .add_service(PublisherServer::new(self.clone()))
            .add_service(ConsumerServer::new(self.clone()));
        tokio::spawn(router.serve_with_incoming(incoming));
    }

    /// Records a settle and returns the responses to send.
    fn settle(&self, settle: v1::Settle) -> Vec<Consumed> {
        let result = |s: &v1::Settlement| v1::SettleResult { settled: s.last - s.first + 1, stale: 0 };
        let results = settle.settlements.iter().map(result).collect();
        let settled = Consumed::Settled(v1::Settled { id: settle.id, results, error: None });
        let mut state = self.state();
        state.settles.push(settle);
        state.before_settled.drain(..).map(Consumed::Deliveries).chain([settled]).collect()
    }

    fn publish(&self, request: v1::PublishRequest) -> Result<Vec<TopicResult>, Refusal> {
        let state = &mut *self.state();
        let Some(answers) = state.sessions.get_mut(&request.session) else {
            let fenced = state.fenced.contains(&request.session);
            let reason = if fenced { Reason::ProducerFenced } else { Reason::SessionNotFound };
            return Err(Refusal::new(reason, "no such session"));
        };
        let last = answers.len() as u64;
        if request.sequence <= last {
            return Ok(answers[usize::try_from(request.sequence - 1).unwrap()].clone());
        }
        if request.sequence != last + 1 {
            return Err(Refusal::new(Reason::SequenceGap, "an earlier request is missing"));
        }
        state.committed.extend(request.commit.into_iter().flat_map(|commit| commit.settles));
        let first = v1::TopicMessages {
            topic: request.topic.into(),
            messages: request.messages,
            ..Default::default()
        };
        let mut outcomes = Vec::new();
        for v1::TopicMessages { topic, messages, .. } in std::iter::once(first).chain(request.extra_topics) {
            if topic == state.unknown_topic {
                outcomes.push(Err(Refusal::new(Reason::TopicNotFound, "the topic does not exist")));
                continue;
            }
            outcomes.push(Ok(v1::Receipt {
                first_offset: state.stored.len() as u64,
                count: u32::try_from(messages.len()).unwrap(),
                index: last,
                ..Default::default()
            }));
            let payloads = messages.iter().map(|m| quorate_wire::message_view(m).unwrap().payload.to_vec());
            state.stored.extend(payloads);
            let decode = |message| <v1::Message as prost::Message>::decode(message).unwrap();
            state.headers.extend(messages.into_iter().flat_map(|message| decode(message).headers));
        }
        answers.push(outcomes.clone());
        Ok(outcomes)
    }

    /// Returns the response to send, if any. An error breaks the stream.
    fn answer(&self, request: v1::PublishRequest) -> Result<Option<v1::PublishResponse>, Status> {
        let sequence = request.sequence;
        let fault = {
            let mut state = self.state();
            let more = request.extra_topics.iter().map(|more| more.messages.len()).sum::<usize>();
            state.requests.push((request.session, sequence, request.messages.len() + more));
            state.faults.pop_front()
        };
        let broken = || Status::unavailable("injected disconnect");
        let outcome = match fault {
            Some(Fault::Disconnect) => return Err(broken()),
            Some(Fault::ApplyAndDisconnect) => return self.publish(request).map(|_| Err(broken())).unwrap(),
            Some(Fault::DropResponse) => return self.publish(request).map(|_| Ok(None)).unwrap(),
            Some(Fault::Error(reason)) => Err(Refusal::new(reason, "injected error")),
            Some(Fault::DelayResponse) | None => self.publish(request),
        };
        let mut outcomes = outcome.unwrap_or_else(|refusal| vec![Err(refusal)]).into_iter();
        let outcome = outcomes.next().map(|first| match first {
            Ok(receipt) => Outcome::Receipt(receipt),
            Err(refusal) => Outcome::Error(error_of(&refusal)),
        });
        let more = outcomes.map(|more| match more {
            Ok(receipt) => topic_outcome::Outcome::Receipt(receipt),
            Err(refusal) => topic_outcome::Outcome::Error(error_of(&refusal)),
        });
        let extra_outcomes = more.map(|outcome| v1::TopicOutcome { outcome: Some(outcome) }).collect();
        Ok(Some(v1::PublishResponse { sequence, outcome, extra_outcomes, batch_messages_max: 0 }))
    }
}

#[tonic::async_trait]
impl Publisher for FakeNode {
    async fn open_session(
        &self,
        _: Request<v1::OpenSessionRequest>,
    ) -> Result<Response<v1::OpenSessionResponse>, Status> {
        let mut state = self.state();
        state.last_session += 1;
        let session = state.last_session;
        state.sessions.insert(session, Vec::new());
        Ok(Response::new(v1::OpenSessionResponse { session, timeout_ms: 1_000, ..Default::default() }))
    }

    async fn open_producer(
        &self,
        request: Request<v1::OpenProducerRequest>,
    ) -> Result<Response<v1::OpenProducerResponse>, Status> {
        let request = request.into_inner();
        assert_eq!(request.instance.len(), 16);
        Ok(Response::new(self.state().open_producer(&request.producer)))
    }

    async fn close_session(
        &self,
        request: Request<v1::CloseSessionRequest>,
    ) -> Result<Response<v1::CloseSessionResponse>, Status> {
        self.state().sessions.remove(&request.into_inner().session);
        Ok(Response::new(v1::CloseSessionResponse {}))
    }

    async fn publish(&self, _: Request<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        Err(Status::unimplemented("the client publishes in streams"))
    }

    type PublishStreamStream = BoxStream<'static, Result<v1::PublishResponse, Status>>;

    async fn publish_stream(
        &self,
        requests: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStreamStream>, Status> {
        {
            let mut state = self.state();
            state.streams += 1;
            if state.streams > 1
                && let Some(name) = state.fence_next_stream.take()
            {
                state.open_producer(&name);
            }
        }
        let fake = self.clone();
        let (sender, receiver) = mpsc::channel(16);
        tokio::spawn(async move {
            let mut requests = requests.into_inner();
            while let Some(Ok(request)) = requests.next().await {
                if fake.state().faults.front() == Some(&Fault::DelayResponse) {
                    sleep(Duration::from_secs(1)).await;
                }
                let answer = fake.answer(request);
                let broken = answer.is_err();
                if let Some(answer) = answer.transpose()
                    && (sender.send(answer).await.is_err() || broken)
                {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }
}

#[tonic::async_trait]
impl Consumer for FakeNode {
    type ConsumeStream = BoxStream<'static, Result<v1::ConsumeResponse, Status>>;

    async fn consume(
        &self,
        requests: Request<Streaming<v1::ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        if let Some(reason) = self.state().refuse_attach {
            return Err(status_of(&Refusal::new(reason, "the queue \"s\" does not exist")));
        }
        let (sender, receiver) = mpsc::channel(16);
        let fake = self.clone();
        tokio::spawn(async move {
            fake.attached.send_modify(|count| *count += 1);
            consume(&fake, requests.into_inner(), sender).await;
            fake.attached.send_modify(|count| *count -= 1);
        });
        Ok(Response::new(ReceiverStream::new(receiver).boxed()))
    }
}

async fn consume(
    fake: &FakeNode,
    mut requests: Streaming<v1::ConsumeRequest>,
    sender: mpsc::Sender<Result<v1::ConsumeResponse, Status>>,
) {
    let send =
        async |response| sender.send(Ok(v1::ConsumeResponse { response: Some(response) })).await.is_ok();
    let mut is_delivering = false;
    loop {
        let has_backlog = is_delivering && !fake.state().backlog.is_empty();
        let request = tokio::select! {
            biased;
            () = fake.disconnect.notified() => {
                let _ = sender.send(Err(Status::unavailable("cut"))).await;
                return;
            }
            request = requests.next() => request,
            Ok(permit) = sender.reserve(), if has_backlog => {
                let response = fake.state().backlog.pop_front().map(Consumed::Deliveries);
                permit.send(Ok(v1::ConsumeResponse { response }));
                continue;
            }
        };
        let Some(Ok(request)) = request else { return };
        match request.request {
            Some(ConsumeKind::Attach(_)) if fake.state().is_attach_silent => {}
            Some(ConsumeKind::Attach(attach)) => {
                let credit = attach.credit;
                is_delivering = true;
                let deliveries = {
                    let mut state = fake.state();
                    state.attaches.push(attach);
                    state.deliveries.pop_front()
                };
                let attached =
                    v1::Attached { consumer: "1.1".into(), node: 1, credit, kept: 0, queue: "s".into() };
                send(Consumed::Attached(attached)).await;
                if let Some(deliveries) = deliveries {
                    send(Consumed::Deliveries(deliveries)).await;
                }
            }
            Some(ConsumeKind::Settle(settle)) => {
                for response in fake.settle(settle) {
                    send(response).await;
                }
            }
            Some(ConsumeKind::Stop(_)) => {
                is_delivering = false;
                fake.stops.send_modify(|count| *count += 1);
                let in_flight = std::mem::take(&mut fake.state().before_settled);
                for deliveries in in_flight {
                    send(Consumed::Deliveries(deliveries)).await;
                }
                send(Consumed::Stopped(v1::Stopped {})).await;
            }
            Some(ConsumeKind::Credit(v1::SetCredit { credit })) => {
                is_delivering = true;
                let deliveries = fake.state().after_credit.remove(&credit);
                if let Some(deliveries) = deliveries {
                    send(Consumed::Deliveries(deliveries)).await;
                }
            }
            None => {}
        }
    }
}
