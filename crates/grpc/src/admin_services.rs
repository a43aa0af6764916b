//! Passes each administrative call to the broker, which checks its permissions.

use crate::call::{RpcResult, client_of, service};
use quorate_broker::Broker;
use quorate_wire::v1::access_server::{Access, AccessServer};
use quorate_wire::v1::admin_server::{Admin, AdminServer};
use quorate_wire::v1::cluster_server::{Cluster, ClusterServer};
use quorate_wire::v1::definitions_server::{Definitions, DefinitionsServer};
use quorate_wire::v1::links_server::{Links, LinksServer};
use quorate_wire::v1::mqtt_server::{Mqtt, MqttServer};
use quorate_wire::v1::quotas_server::{Quotas, QuotasServer};
use quorate_wire::v1::virtual_hosts_server::{VirtualHosts, VirtualHostsServer};
use quorate_wire::v1::{
    RebuildRequest, RebuildResponse, RecoverRequest, RecoverResponse, StatusRequest, StatusResponse,
};
use quorate_wire::{CLIENT_BYTES_MAX, status_of};
use tonic::service::Routes;
use tonic::{Request, Response};

/// The administrative services of a node.
pub fn admin_routes(broker: &Broker) -> Routes {
    let services = Services { broker: broker.clone() };

    Routes::default()
        .add_service(AdminServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(AccessServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(crate::services::backup(broker))
        .add_service(ClusterServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(DefinitionsServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(LinksServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(MqttServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(QuotasServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(VirtualHostsServer::new(services).max_decoding_message_size(CLIENT_BYTES_MAX))
}

#[derive(Clone)]
struct Services {
    broker: Broker,
}

service! {
    impl Admin for Services {}

    create_vhost(CreateVhostRequest) -> CreateVhostResponse;
    delete_vhost(DeleteVhostRequest) -> DeleteVhostResponse;
    list_vhosts(ListVhostsRequest) -> ListVhostsResponse;
    describe_vhost(DescribeVhostRequest) -> DescribeVhostResponse;
    create_topic(CreateTopicRequest) -> CreateTopicResponse;
    configure_topic(ConfigureTopicRequest) -> ConfigureTopicResponse;
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse | TopicNotFound;
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    create_queue(CreateQueueRequest) -> CreateQueueResponse;
    configure_queue(ConfigureQueueRequest) -> ConfigureQueueResponse;
    delete_queue(DeleteQueueRequest) -> DeleteQueueResponse;
    describe_queue(DescribeQueueRequest) -> Queue | QueueNotFound;
    list_queues(ListQueuesRequest) -> ListQueuesResponse;
    purge_queue(PurgeQueueRequest) -> PurgeQueueResponse;
    pause_queue(PauseQueueRequest) -> PauseQueueResponse;
    resume_queue(ResumeQueueRequest) -> ResumeQueueResponse;
    redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse;
    discard_dead_letters(DiscardDeadLettersRequest) -> DiscardDeadLettersResponse;
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse;
    seek_queue(SeekQueueRequest) -> SeekQueueResponse;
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
    impl Cluster for Services {
        async fn status(&self, request: Request<StatusRequest>) -> RpcResult<StatusResponse> {
            let client = client_of(request.metadata(), request.extensions());
            self.broker.status(client).await.map(Response::new).map_err(|refusal| status_of(&refusal))
        }

        async fn recover(&self, request: Request<RecoverRequest>) -> RpcResult<RecoverResponse> {
            let client = client_of(request.metadata(), request.extensions());
            let response = self.broker.recover(&client, request.get_ref()).await;
            response.map(Response::new).map_err(|refusal| status_of(&refusal))
        }

        async fn rebuild(&self, request: Request<RebuildRequest>) -> RpcResult<RebuildResponse> {
            let client = client_of(request.metadata(), request.extensions());
            let response = self.broker.rebuild(&client, request.get_ref()).await;
            response.map(Response::new).map_err(|refusal| status_of(&refusal))
        }
    }

    stats(StatsRequest) -> StatsResponse;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    rebalance(RebalanceRequest) -> RebalanceResponse;
    drain(DrainRequest) -> DrainResponse;
    undrain(UndrainRequest) -> UndrainResponse;
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
    set_replicas(SetReplicasRequest) -> SetReplicasResponse;
    list_connections(ListConnectionsRequest) -> ListConnectionsResponse;
    close_connection(CloseConnectionRequest) -> CloseConnectionResponse;
}

service! {
    impl Definitions for Services {}

    export_definitions(ExportDefinitionsRequest) -> ExportDefinitionsResponse;
    import_definitions(ImportDefinitionsRequest) -> ImportDefinitionsResponse;
}

service! {
    impl Links for Services {}

    put_link(PutLinkRequest) -> PutLinkResponse = save_link;
    list_links(ListLinksRequest) -> ListLinksResponse;
    describe_link(DescribeLinkRequest) -> DescribeLinkResponse;
    control_link(ControlLinkRequest) -> ControlLinkResponse;
    delete_link(DeleteLinkRequest) -> DeleteLinkResponse = remove_link;
    start_move(StartMoveRequest) -> StartMoveResponse;
}

service! {
    impl Mqtt for Services {}

    list_mqtt_sessions(ListMqttSessionsRequest) -> ListMqttSessionsResponse;
    describe_mqtt_session(DescribeMqttSessionRequest) -> DescribeMqttSessionResponse | QueueNotFound;
    delete_mqtt_session(DeleteMqttSessionRequest) -> DeleteMqttSessionResponse;
    list_retained_messages(ListRetainedMessagesRequest) -> ListRetainedMessagesResponse;
    delete_retained_messages(DeleteRetainedMessagesRequest) -> DeleteRetainedMessagesResponse;
}

service! {
    impl Quotas for Services {}

    put(PutQuotaRequest) -> PutQuotaResponse = put_quota;
    delete(DeleteQuotaRequest) -> DeleteQuotaResponse = delete_quota;
    list(ListQuotasRequest) -> ListQuotasResponse = list_quotas;
}

service! {
    impl VirtualHosts for Services {}

    summarize_vhosts(SummarizeVhostsRequest) -> SummarizeVhostsResponse;
    search(SearchRequest) -> SearchResponse;
    get_vhost_settings(GetVhostSettingsRequest) -> GetVhostSettingsResponse;
    change_policy(ChangePolicyRequest) -> ChangePolicyResponse = edit_policy;
}
