//! Applies changes of topics, subscriptions and bindings to the affected shards of a namespace.

use crate::data::gateway::{NamespaceShards, ShardLocation};
use crate::rpc::admin::AdminService;
use crate::rpc::admin::operations::ShardChange;
use crate::rpc::session;
use futures::future::try_join_all;
use quorate_machine::{Answer, Envelope, Op, Origin};
use quorate_types::{Reason, Refusal, TopicName};
use quorate_wire::peer::query_request::{StoredMessage, Target};
use quorate_wire::{Scope, change_shards, v1};
use tonic::{Request, Response, Status};

impl AdminService {
    /// Applies a change to the shard that the request names, or to all affected shards if it names none.
    pub(crate) async fn change<Q: ShardChange>(
        &self,
        request: Request<Q>,
    ) -> Result<Response<Q::Response>, Status> {
        self.gateway.respond(self.change_namespace(&request.into_inner()).await)
    }

    async fn change_namespace<Q: ShardChange>(&self, request: &Q) -> Result<Q::Response, Refusal> {
        // Validate the request before contacting any shard.
        request.operations(self.create_topics)?;
        let namespace = self.gateway.shards(request.namespace()).await?;
        let changed = self.change_in(&namespace, request).await;
        if !changed.as_ref().is_err_and(|refusal| refusal.reason == Reason::NamespaceNotFound) {
            return changed;
        }
        // The namespace was deleted. It may have been recreated since, with different shards from those that this node
        // knew.
        let current = self.gateway.current_shards(request.namespace()).await?;
        if current == namespace { changed } else { self.change_in(&current, request).await }
    }

    async fn change_in<Q: ShardChange>(
        &self,
        namespace: &NamespaceShards,
        request: &Q,
    ) -> Result<Q::Response, Refusal> {
        let has_several = namespace.shards().is_sharded();
        let only = match request.shard() {
            None if has_several => None,
            shard => Some(namespace.given_or_only(shard)?),
        };
        if only.is_none() && request.number().is_some() {
            let text = "sequence numbers are counted per shard: name a shard, and use a separate session for each shard";
            return Err(Refusal::new(Reason::WrongShard, text));
        }
        if let Scope::DeleteTopic(topic) = request.scope()
            && has_several
        {
            self.check_unused(namespace, topic).await?;
        }
        if let Some(at) = only {
            return self.change_shard(at, request).await;
        }
        let is_spread = |topic: String| async move { self.is_spread(namespace, &topic).await };
        let change_shard =
            |shard, request: Q| async move { self.change_shard(namespace.by_number(shard)?, &request).await };
        change_shards(request, namespace.shards(), is_spread, change_shard).await
    }

    async fn change_shard<Q: ShardChange>(
        &self,
        at: ShardLocation,
        request: &Q,
    ) -> Result<Q::Response, Refusal> {
        if let Scope::CreateTopic { name, spread: false } = request.scope()
            && !at.place.is_home_of(name)
        {
            let text = format!("shard {} is not the home shard of topic {name}", at.place.shard);
            return Err(Refusal::new(Reason::WrongShard, text));
        }
        let mut answer = Answer::Done;
        for (index, op) in (0..).zip(request.operations(self.create_topics)?) {
            if let Op::Cancel { topic, offset } = &op {
                self.check_backfills_passed(at, topic, *offset).await?;
            }
            let origin = match request.number() {
                None => Origin::Leader,
                Some(v1::RequestId { session, sequence }) => Origin::Session {
                    session: session::from_client(at.group, session)?,
                    sequence: sequence.saturating_add(index),
                },
            };
            answer = self
                .gateway
                .call_with_origin(at.group, Envelope { origin, op }, self.gateway.deadline())
                .await?;
        }
        Q::response(&answer)
    }

    /// Whether a topic is spread over all shards. `None` if the topic does not exist on its home shard. Queries the
    /// home shard instead of a cache, because a change must not miss a shard.
    pub(crate) async fn is_spread(
        &self,
        namespace: &NamespaceShards,
        topic: &str,
    ) -> Result<Option<bool>, Refusal> {
        let home = namespace.by_number(namespace.shards().home_shard(topic))?.group;
        let found =
            self.gateway.query(home, Target::Topic(topic.to_owned()), self.gateway.deadline()).await?;
        Ok(found.spread)
    }

    /// Refuses to delete a topic while it is in use on any shard.
    async fn check_unused(&self, namespace: &NamespaceShards, topic: &str) -> Result<(), Refusal> {
        let deadline = self.gateway.deadline();
        let queries =
            namespace.all().map(|at| self.gateway.query(at.group, Target::Topic(topic.to_owned()), deadline));
        match try_join_all(queries).await?.into_iter().find_map(|found| found.in_use_reason) {
            Some(text) => Err(Refusal::new(Reason::TopicInUse, text)),
            None => Ok(()),
        }
    }

    /// Refuses to cancel a message that a subscription's backfill has not reached yet, because that subscription would
    /// still receive the message later.
    async fn check_backfills_passed(
        &self,
        at: ShardLocation,
        topic: &TopicName,
        offset: u64,
    ) -> Result<(), Refusal> {
        let about = Target::Message(StoredMessage { topic: topic.to_string(), offset });
        match self.gateway.query(at.group, about, self.gateway.deadline()).await?.not_ready_reason {
            Some(text) => Err(Refusal::new(Reason::NotReady, text)),
            None => Ok(()),
        }
    }
}
