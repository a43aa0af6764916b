//! `quorate.v1.Admin`: manages namespaces, topics, subscriptions, bindings and producers. Any node accepts these calls.

mod changes;
pub(super) mod convert;
mod merge;
pub(crate) mod namespaces;
mod operations;
pub(super) mod parse;
mod queries;
mod update_mask;

use crate::data::gateway::Gateway;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1::{self, admin_server::Admin};
use tonic::{Request, Response, Status};

/// Implements `quorate.v1.Admin`. Sends every change through the [`Gateway`] to the leaders of the affected shards.
#[derive(Clone)]
pub(crate) struct AdminService {
    gateway: Gateway,
    create_topics: bool,
}

impl AdminService {
    /// If `create_topics` is set, a binding creates its topic and a subscription creates its dead-letter topic.
    pub(crate) fn new(gateway: Gateway, create_topics: bool) -> Self {
        Self { gateway, create_topics }
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn create_namespace(
        &self,
        request: Request<v1::CreateNamespaceRequest>,
    ) -> Result<Response<v1::CreateNamespaceResponse>, Status> {
        self.gateway.respond(self.create_and_open_namespace(request.get_ref()).await)
    }

    async fn delete_namespace(
        &self,
        request: Request<v1::DeleteNamespaceRequest>,
    ) -> Result<Response<v1::DeleteNamespaceResponse>, Status> {
        self.gateway.respond(self.close_and_delete_namespace(request.get_ref()).await)
    }

    async fn describe_namespace(
        &self,
        request: Request<v1::DescribeNamespaceRequest>,
    ) -> Result<Response<v1::DescribeNamespaceResponse>, Status> {
        self.gateway.respond(self.fetch_namespace(request.get_ref()).await)
    }

    async fn list_namespaces(
        &self,
        request: Request<v1::ListNamespacesRequest>,
    ) -> Result<Response<v1::ListNamespacesResponse>, Status> {
        self.gateway.respond(self.fetch_namespaces(request.get_ref()).await)
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        self.change(request).await
    }

    async fn configure_topic(
        &self,
        request: Request<v1::ConfigureTopicRequest>,
    ) -> Result<Response<v1::ConfigureTopicResponse>, Status> {
        self.change(request).await
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        self.change(request).await
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::DescribeTopicResponse>, Status> {
        self.gateway.respond(self.fetch_topic(request.get_ref()).await)
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        self.gateway.respond(self.fetch_topics(request.get_ref()).await)
    }

    async fn create_subscription(
        &self,
        request: Request<v1::CreateSubscriptionRequest>,
    ) -> Result<Response<v1::CreateSubscriptionResponse>, Status> {
        let (count, max) = (request.get_ref().bindings.len(), self.gateway.limits().machine.bindings_max);
        if count > max as usize {
            let name = &request.get_ref().subscription;
            let text = format!("subscription {name} would have {count} bindings; the limit is {max}");
            return self.gateway.respond(Err(Refusal::new(Reason::LimitReached, text)));
        }
        self.change(request).await
    }

    async fn configure_subscription(
        &self,
        request: Request<v1::ConfigureSubscriptionRequest>,
    ) -> Result<Response<v1::ConfigureSubscriptionResponse>, Status> {
        self.change(request).await
    }

    async fn delete_subscription(
        &self,
        request: Request<v1::DeleteSubscriptionRequest>,
    ) -> Result<Response<v1::DeleteSubscriptionResponse>, Status> {
        self.change(request).await
    }

    async fn describe_subscription(
        &self,
        request: Request<v1::DescribeSubscriptionRequest>,
    ) -> Result<Response<v1::DescribeSubscriptionResponse>, Status> {
        self.gateway.respond(self.fetch_subscription(request.get_ref()).await)
    }

    async fn list_subscriptions(
        &self,
        request: Request<v1::ListSubscriptionsRequest>,
    ) -> Result<Response<v1::ListSubscriptionsResponse>, Status> {
        self.gateway.respond(self.fetch_subscriptions(request.get_ref()).await)
    }

    async fn purge_subscription(
        &self,
        request: Request<v1::PurgeSubscriptionRequest>,
    ) -> Result<Response<v1::PurgeSubscriptionResponse>, Status> {
        self.change(request).await
    }

    async fn seek_subscription(
        &self,
        request: Request<v1::SeekSubscriptionRequest>,
    ) -> Result<Response<v1::SeekSubscriptionResponse>, Status> {
        self.change(request).await
    }

    async fn redrive_dead_letters(
        &self,
        request: Request<v1::RedriveDeadLettersRequest>,
    ) -> Result<Response<v1::RedriveDeadLettersResponse>, Status> {
        self.change(request).await
    }

    async fn discard_dead_letters(
        &self,
        request: Request<v1::DiscardDeadLettersRequest>,
    ) -> Result<Response<v1::DiscardDeadLettersResponse>, Status> {
        self.change(request).await
    }

    async fn mark_subscription(
        &self,
        request: Request<v1::MarkSubscriptionRequest>,
    ) -> Result<Response<v1::MarkSubscriptionResponse>, Status> {
        self.change(request).await
    }

    async fn delete_mark(
        &self,
        request: Request<v1::DeleteMarkRequest>,
    ) -> Result<Response<v1::DeleteMarkResponse>, Status> {
        self.change(request).await
    }

    async fn cancel_scheduled(
        &self,
        request: Request<v1::CancelScheduledRequest>,
    ) -> Result<Response<v1::CancelScheduledResponse>, Status> {
        self.change(request).await
    }

    async fn list_producers(
        &self,
        request: Request<v1::ListProducersRequest>,
    ) -> Result<Response<v1::ListProducersResponse>, Status> {
        self.gateway.respond(self.fetch_producers(request.get_ref()).await)
    }

    async fn describe_producer(
        &self,
        request: Request<v1::DescribeProducerRequest>,
    ) -> Result<Response<v1::DescribeProducerResponse>, Status> {
        self.gateway.respond(self.fetch_producer(request.get_ref()).await)
    }

    async fn delete_producer(
        &self,
        request: Request<v1::DeleteProducerRequest>,
    ) -> Result<Response<v1::DeleteProducerResponse>, Status> {
        self.change(request).await
    }

    async fn bind(&self, request: Request<v1::BindRequest>) -> Result<Response<v1::BindResponse>, Status> {
        self.change(request).await
    }

    async fn unbind(
        &self,
        request: Request<v1::UnbindRequest>,
    ) -> Result<Response<v1::UnbindResponse>, Status> {
        self.change(request).await
    }

    async fn bind_topic(
        &self,
        request: Request<v1::BindTopicRequest>,
    ) -> Result<Response<v1::BindTopicResponse>, Status> {
        self.change(request).await
    }

    async fn unbind_topic(
        &self,
        request: Request<v1::UnbindTopicRequest>,
    ) -> Result<Response<v1::UnbindTopicResponse>, Status> {
        self.change(request).await
    }
}
