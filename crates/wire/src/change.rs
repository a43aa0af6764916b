//! Changes of topics, queues and bindings in a virtual host with several shards.
//!
//! [`change_shards`] applies a change to all affected shards, one after the other. A node uses this function for
//! requests that name no shard. The Rust client uses it too, because the client gives its changes sequence numbers,
//! which are counted per shard.

use crate::scope::Scope;
use crate::v1;
use quorate_topology::table;
use quorate_types::{Reason, Refusal, Shards};
use std::collections::btree_map::{BTreeMap, Entry};

/// A request of `quorate.v1.Admin` that changes topics, queues or bindings.
pub trait ChangeRequest: prost::Message + Clone {
    /// The response to the request.
    type Response: Default;

    /// Virtual host in which the change is made.
    fn vhost(&self) -> &str;

    /// The only shard on which the change is to be made, if the caller named one.
    fn shard(&self) -> Option<u32>;

    /// Session and sequence number of the change, if the caller numbers its changes.
    fn request_id(&self) -> Option<v1::RequestId>;

    /// Sets the shard on which the change is made. `None` names no shard.
    #[must_use]
    fn with_shard(self, shard: Option<u32>) -> Self;

    /// Sets the session and sequence number of the change.
    #[must_use]
    fn with_request_id(self, request_id: v1::RequestId) -> Self;

    /// The object that is changed, which determines the affected shards.
    fn scope(&self) -> Scope<'_>;

    /// The bindings of a new queue, and their start. Each shard gets only the bindings of its own topics.
    fn new_bindings(&mut self) -> Option<(&mut Vec<v1::Binding>, Option<v1::Start>)> {
        None
    }

    /// Merges the responses of several shards into one. The default returns the first response.
    fn merge_responses(responses: Vec<Self::Response>) -> Self::Response {
        responses.into_iter().next().unwrap_or_default()
    }
}

/// The error of a change on one shard.
pub trait ChangeError: From<Refusal> {
    /// The reason code, or `None` if the error is not a refusal, such as a timeout in the client.
    fn refusal_reason(&self) -> Option<Reason>;
}

impl ChangeError for Refusal {
    fn refusal_reason(&self) -> Option<Reason> {
        Some(self.reason)
    }
}

/// Applies a change to every affected shard, one shard at a time, and merges their responses.
///
/// `is_spread` looks up whether a topic is spread over all shards, and returns `None` if the topic does not exist on
/// its home shard. `change_shard` applies the change to one shard. The request that it receives names that shard too.
///
/// # Errors
/// The first error from a shard or from `is_spread`. Earlier shards keep the change, and the caller can retry.
/// `WRONG_SHARD` if the change affects a single shard that the caller must name. A shard with nothing to delete counts
/// as success, unless no shard had anything to delete.
pub async fn change_shards<Q, E, S, C>(
    request: &Q,
    shards: Shards,
    is_spread: impl Fn(String) -> S,
    change_shard: impl Fn(u32, Q) -> C,
) -> Result<Q::Response, E>
where
    Q: ChangeRequest,
    E: ChangeError,
    S: Future<Output = Result<Option<bool>, E>>,
    C: Future<Output = Result<Q::Response, E>>,
{
    let scope = request.scope();
    let spread = match scope.topic() {
        Some(topic) => is_spread(topic.to_owned()).await?,
        None => None,
    };
    let mut order = scope.shards(shards, spread)?;

    let mut shards_of_topics = BTreeMap::new();
    if let Some((bindings, start)) = request.clone().new_bindings() {
        for binding in &*bindings {
            if let Entry::Vacant(entry) = shards_of_topics.entry(binding.topic.clone()) {
                let spread = is_spread(binding.topic.clone()).await?;
                let own = entry.insert(binding_scope(Some(binding), start).shards(shards, spread)?);
                // A missing topic must fail before another shard has created the queue.
                order.sort_by_key(|shard| spread.is_some() || !own.contains(shard));
            }
        }
    }

    let mut responses = Vec::new();
    let mut already_deleted = None;
    for shard in order {
        let mut part = request.clone().with_shard(Some(shard));
        if let Some((bindings, _)) = part.new_bindings() {
            bindings.retain(|binding| shards_of_topics[&binding.topic].contains(&shard));
        }

        match change_shard(shard, part).await {
            Ok(response) => responses.push(response),
            Err(error) if error.refusal_reason().is_some_and(|reason| scope.is_already_deleted(reason)) => {
                already_deleted = Some(error)
            }
            Err(error) => return Err(error),
        }
    }

    match already_deleted {
        Some(error) if responses.is_empty() => Err(error),
        _ => Ok(Q::merge_responses(responses)),
    }
}

/// Implements [`ChangeRequest`]. Each entry gives the scope as an expression of the request, then any overridden
/// methods.
macro_rules! change_requests {
    ($($request:ident -> $response:ident, |$this:ident| $scope:expr $(, { $($methods:tt)* })?;)*) => {$(
        impl ChangeRequest for v1::$request {
            type Response = v1::$response;

            fn vhost(&self) -> &str {
                &self.vhost
            }

            fn shard(&self) -> Option<u32> {
                self.shard
            }

            fn request_id(&self) -> Option<v1::RequestId> {
                self.request_id
            }

            fn with_shard(self, shard: Option<u32>) -> Self {
                Self { shard, ..self }
            }

            fn with_request_id(self, request_id: v1::RequestId) -> Self {
                Self { request_id: Some(request_id), ..self }
            }

            fn scope(&self) -> Scope<'_> {
                let $this = self;
                $scope
            }

            $($($methods)*)?
        }
    )*};
}

change_requests! {
    CreateTopicRequest -> CreateTopicResponse, |r| {
        let spread = r.settings.get(table::SPREAD.key).is_some_and(|value| value == "true");
        Scope::CreateTopic { name: &r.topic, spread }
    };
    ConfigureTopicRequest -> ConfigureTopicResponse, |r| Scope::Topic(&r.topic), {
        fn merge_responses(responses: Vec<Self::Response>) -> Self::Response {
            v1::ConfigureTopicResponse { deleted: Some(total(responses.iter().filter_map(|r| r.deleted))) }
        }
    };
    DeleteTopicRequest -> DeleteTopicResponse, |r| Scope::DeleteTopic(&r.topic);

    CreateQueueRequest -> CreateQueueResponse, |r| queue_scope(&r.settings), {
        fn new_bindings(&mut self) -> Option<(&mut Vec<v1::Binding>, Option<v1::Start>)> {
            Some((&mut self.bindings, self.start))
        }
    };
    ConfigureQueueRequest -> ConfigureQueueResponse, |r| queue_scope(&r.settings), {
        fn merge_responses(responses: Vec<Self::Response>) -> Self::Response {
            v1::ConfigureQueueResponse { deleted: Some(total(responses.iter().filter_map(|r| r.deleted))) }
        }
    };
    DeleteQueueRequest -> DeleteQueueResponse, |_r| Scope::DeleteQueue;
    PurgeQueueRequest -> PurgeQueueResponse, |r| match r.before_position {
        Some(_) => Scope::OneShard,
        None => Scope::Queue(None),
    }, {
        fn merge_responses(responses: Vec<Self::Response>) -> Self::Response {
            v1::PurgeQueueResponse { messages: responses.iter().map(|r| r.messages).sum() }
        }
    };
    PauseQueueRequest -> PauseQueueResponse, |_r| Scope::Queue(None);
    ResumeQueueRequest -> ResumeQueueResponse, |_r| Scope::Queue(None);
    SeekQueueRequest -> SeekQueueResponse, |r| match r.to {
        Some(v1::seek_queue_request::To::Offset(_)) => Scope::OneShard,
        _ => Scope::Queue(None),
    }, {
        fn merge_responses(responses: Vec<Self::Response>) -> Self::Response {
            v1::SeekQueueResponse { messages: responses.iter().map(|r| r.messages).sum() }
        }
    };
    RedriveDeadLettersRequest -> RedriveDeadLettersResponse, |_r| Scope::OneShard;
    DiscardDeadLettersRequest -> DiscardDeadLettersResponse, |_r| Scope::OneShard;
    MarkQueueRequest -> MarkQueueResponse, |_r| Scope::Queue(None);
    DeleteMarkRequest -> DeleteMarkResponse, |_r| Scope::DeleteMark;
    CancelScheduledRequest -> CancelScheduledResponse, |r| Scope::Offset(&r.topic);
    DeleteProducerRequest -> DeleteProducerResponse, |_r| Scope::OneShard;

    BindRequest -> BindResponse, |r| binding_scope(r.binding.as_ref(), r.start);
    UnbindRequest -> UnbindResponse, |r| {
        Scope::DeleteBinding(r.binding.as_ref().map_or("", |binding| &binding.topic))
    };
    BindTopicRequest -> BindTopicResponse, |r| {
        Scope::Topic(r.binding.as_ref().map_or("", |binding| &binding.from))
    };
    UnbindTopicRequest -> UnbindTopicResponse, |r| {
        Scope::DeleteBinding(r.binding.as_ref().map_or("", |binding| &binding.from))
    };
}

fn total(deletions: impl Iterator<Item = v1::Deletion>) -> v1::Deletion {
    deletions.fold(v1::Deletion::default(), |sum, shard| v1::Deletion {
        messages: sum.messages + shard.messages,
        bytes: sum.bytes + shard.bytes,
    })
}

fn queue_scope(settings: &BTreeMap<String, String>) -> Scope<'_> {
    let dead_letter_topic = settings.get(table::DEAD_LETTER_EXCHANGE.key).map(String::as_str);
    Scope::Queue(dead_letter_topic.filter(|name| !name.is_empty()))
}

/// A new binding is made on every shard that has its topic. A start offset above 0 is valid on one shard only, because
/// offsets are counted per shard.
fn binding_scope(binding: Option<&v1::Binding>, start: Option<v1::Start>) -> Scope<'_> {
    let topic = binding.map_or("", |binding| &binding.topic);
    match start.and_then(|start| start.from) {
        Some(v1::start::From::Offset(offset)) if offset > 0 => Scope::Offset(topic),
        _ => Scope::Topic(topic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::future::ready;

    /// Applies a change to three shards that respond with `answer`. Returns the result and the requests sent, in order.
    async fn change<Q: ChangeRequest>(
        request: Q,
        spread: Option<bool>,
        answer: impl Fn(u32) -> Result<Q::Response, Reason>,
    ) -> (Result<Q::Response, Reason>, Vec<(u32, Q)>) {
        let asked = RefCell::new(Vec::new());
        let change_shard = |shard, request: Q| {
            asked.borrow_mut().push((shard, request));
            ready(answer(shard).map_err(|reason| Refusal::new(reason, "x")))
        };
        let shards = Shards::new(3).unwrap();
        let done = change_shards(&request, shards, |_| ready(Ok(spread)), change_shard).await;
        (done.map_err(|refusal: Refusal| refusal.reason), asked.into_inner())
    }

    fn order<Q>(asked: &[(u32, Q)]) -> Vec<u32> {
        asked.iter().map(|(shard, _)| *shard).collect()
    }

    #[tokio::test]
    async fn responses_of_all_shards_are_summed_and_each_request_names_its_shard() {
        let purge = v1::PurgeQueueRequest { queue: "s".to_owned(), ..Default::default() };
        let messages = |shard| Ok(v1::PurgeQueueResponse { messages: 10 + u64::from(shard) });
        let (done, asked) = change(purge, None, messages).await;
        assert_eq!(done.map(|response| response.messages), Ok(33));
        assert_eq!(order(&asked), [0, 1, 2]);
        assert!(asked.iter().all(|(shard, request)| request.shard == Some(*shard)));
    }

    #[tokio::test]
    async fn purge_before_a_position_must_name_its_shard() {
        let purge = v1::PurgeQueueRequest { before_position: Some(0), ..Default::default() };
        let (refused, asked) = change(purge, None, |_| Ok(Default::default())).await;
        assert_eq!((refused, asked.len()), (Err(Reason::WrongShard), 0));
    }

    #[tokio::test]
    async fn change_stops_at_refusal_but_skips_shards_without_the_object() {
        let delete = v1::DeleteQueueRequest { queue: "s".to_owned(), ..Default::default() };
        let refuse = |shards: &'static [u32], reason| {
            move |shard| if shards.contains(&shard) { Err(reason) } else { Ok(Default::default()) }
        };
        let (done, asked) = change(delete.clone(), None, refuse(&[0, 2], Reason::QueueNotFound)).await;
        assert_eq!((done.is_ok(), order(&asked)), (true, vec![0, 1, 2]));
        let (done, _) = change(delete.clone(), None, refuse(&[0, 1, 2], Reason::QueueNotFound)).await;
        assert_eq!(done, Err(Reason::QueueNotFound));
        let (done, asked) = change(delete, None, refuse(&[1], Reason::NoQuorum)).await;
        assert_eq!((done, order(&asked)), (Err(Reason::NoQuorum), vec![0, 1]));
    }

    #[tokio::test]
    async fn each_shard_creates_the_queue_together_with_its_own_bindings() {
        let binding = |topic: &str, filter: &str| v1::Binding {
            topic: topic.to_owned(),
            filter: filter.to_owned(),
            ..Default::default()
        };
        let create = v1::CreateQueueRequest {
            queue: "s".to_owned(),
            bindings: vec![binding("a", "x"), binding("b", "y"), binding("a", "z")],
            ..Default::default()
        };
        let (done, asked) = change(create.clone(), Some(false), |_| Ok(Default::default())).await;
        assert!(done.is_ok());
        let home = |topic: &str| Shards::new(3).unwrap().home_shard(topic);
        assert_eq!(order(&asked), [0, 1, 2]);
        for (shard, request) in &asked {
            assert!(
                request.bindings.iter().eq(create.bindings.iter().filter(|one| home(&one.topic) == *shard))
            );
        }

        let (_, asked) = change(create.clone(), None, |_| Err(Reason::TopicNotFound)).await;
        assert_eq!(order(&asked), [home("b")]);
    }

    #[tokio::test]
    async fn binding_that_starts_at_an_offset_affects_one_shard() {
        let bind = |offset| v1::BindRequest {
            binding: Some(v1::Binding { topic: "a".to_owned(), ..Default::default() }),
            start: Some(v1::Start { from: Some(v1::start::From::Offset(offset)) }),
            ..Default::default()
        };
        let done = |_| Ok(v1::BindResponse {});
        assert_eq!(change(bind(0), Some(true), done).await.1.len(), 3);
        assert_eq!(change(bind(5), Some(false), done).await.1.len(), 1);
        let (refused, asked) = change(bind(5), Some(true), done).await;
        assert_eq!((refused, asked.len()), (Err(Reason::WrongShard), 0));
    }
}
