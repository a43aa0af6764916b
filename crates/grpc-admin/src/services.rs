//! Passes each administrative call to the broker, which checks its permissions.

use quorate_broker::Broker;
use quorate_grpc::service;
use quorate_wire::CLIENT_BYTES_MAX;
use quorate_wire::v1::access_server::{Access, AccessServer};
use quorate_wire::v1::admin_server::{Admin, AdminServer};
use quorate_wire::v1::cluster_server::{Cluster, ClusterServer};
use quorate_wire::v1::definitions_server::{Definitions, DefinitionsServer};
use quorate_wire::v1::quotas_server::{Quotas, QuotasServer};
use tonic::service::Routes;

/// The administrative services of a node.
pub fn routes(broker: &Broker) -> Routes {
    let services = Services { broker: broker.clone() };

    Routes::default()
        .add_service(AdminServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(AccessServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(ClusterServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(DefinitionsServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(QuotasServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
}

#[derive(Clone)]
struct Services {
    broker: Broker,
}

service! {
    impl Admin for Services {}

    create_namespace(CreateNamespaceRequest) -> CreateNamespaceResponse;
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse;
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse;
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse;
    create_topic(CreateTopicRequest) -> CreateTopicResponse;
    configure_topic(ConfigureTopicRequest) -> ConfigureTopicResponse;
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse | TopicNotFound;
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    create_subscription(CreateSubscriptionRequest) -> CreateSubscriptionResponse;
    configure_subscription(ConfigureSubscriptionRequest) -> ConfigureSubscriptionResponse;
    delete_subscription(DeleteSubscriptionRequest) -> DeleteSubscriptionResponse;
    describe_subscription(DescribeSubscriptionRequest) -> DescribeSubscriptionResponse | SubscriptionNotFound;
    list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse;
    purge_subscription(PurgeSubscriptionRequest) -> PurgeSubscriptionResponse;
    pause_subscription(PauseSubscriptionRequest) -> PauseSubscriptionResponse;
    resume_subscription(ResumeSubscriptionRequest) -> ResumeSubscriptionResponse;
    redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse;
    discard_dead_letters(DiscardDeadLettersRequest) -> DiscardDeadLettersResponse;
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse;
    seek_subscription(SeekSubscriptionRequest) -> SeekSubscriptionResponse;
    mark_subscription(MarkSubscriptionRequest) -> MarkSubscriptionResponse;
    delete_mark(DeleteMarkRequest) -> DeleteMarkResponse;
    list_producers(ListProducersRequest) -> ListProducersResponse;
    describe_producer(DescribeProducerRequest) -> DescribeProducerResponse | ProducerNotFound;
    delete_producer(DeleteProducerRequest) -> DeleteProducerResponse;
    bind(BindRequest) -> BindResponse;
    unbind(UnbindRequest) -> UnbindResponse;
    bind_topic(BindTopicRequest) -> BindTopicResponse;
    unbind_topic(UnbindTopicRequest) -> UnbindTopicResponse;
}

service! {
    impl Access for Services {}

    create_user(CreateUserRequest) -> CreateUserResponse;
    delete_user(DeleteUserRequest) -> DeleteUserResponse;
    list_users(ListUsersRequest) -> ListUsersResponse;
    put_role(PutRoleRequest) -> PutRoleResponse;
    delete_role(DeleteRoleRequest) -> DeleteRoleResponse;
    list_roles(ListRolesRequest) -> ListRolesResponse;
    update_user(UpdateUserRequest) -> UpdateUserResponse;
    who_am_i(WhoAmIRequest) -> WhoAmIResponse;
    renew_token(RenewTokenRequest) -> RenewTokenResponse;
}

service! {
    impl Cluster for Services {}

    status(StatusRequest) -> StatusResponse;
    stats(StatsRequest) -> StatsResponse;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    rebalance(RebalanceRequest) -> RebalanceResponse;
    drain(DrainRequest) -> DrainResponse;
    undrain(UndrainRequest) -> UndrainResponse;
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
    recover_group(RecoverGroupRequest) -> RecoverGroupResponse;
    list_connections(ListConnectionsRequest) -> ListConnectionsResponse;
    close_connection(CloseConnectionRequest) -> CloseConnectionResponse;
}

service! {
    impl Definitions for Services {}

    export_definitions(ExportDefinitionsRequest) -> ExportDefinitionsResponse;
    import_definitions(ImportDefinitionsRequest) -> ImportDefinitionsResponse;
}

service! {
    impl Quotas for Services {}

    put(PutQuotaRequest) -> PutQuotaResponse = put_quota;
    delete(DeleteQuotaRequest) -> DeleteQuotaResponse = delete_quota;
    list(ListQuotasRequest) -> ListQuotasResponse = list_quotas;
}
