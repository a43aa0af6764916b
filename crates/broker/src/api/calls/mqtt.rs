//! The calls for MQTT sessions and retained messages.

use super::calls;
use super::topology::audit_name;
use crate::admin::mqtt::{retained, sessions};
use quorate_auth::Requirement::{AllRoutingKeys, AnyInVhost, AnyOnName, OnName};
use quorate_types::Permission::Consume;
use quorate_types::mqtt::{ClientId, TOPIC};
use quorate_wire::v1;

calls! {
    |admin, request|

    list_mqtt_sessions(v1::ListMqttSessionsRequest) -> v1::ListMqttSessionsResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: sessions::list(admin.gateway(), request, admin.caller()),
    }

    describe_mqtt_session(v1::DescribeMqttSessionRequest) -> v1::DescribeMqttSessionResponse {
        needs: [AnyOnName(&request.vhost, &queue_of(&request.client_id))],
        audit: None,
        handler: sessions::describe(admin.gateway(), request, admin.caller()),
    }

    delete_mqtt_session(v1::DeleteMqttSessionRequest) -> v1::DeleteMqttSessionResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: audit_name(&request.vhost, &request.client_id),
        handler: sessions::delete(admin.gateway(), request, admin.caller()),
    }

    list_retained_messages(v1::ListRetainedMessagesRequest) -> v1::ListRetainedMessagesResponse {
        needs: [OnName(Consume, &request.vhost, TOPIC), AllRoutingKeys(Consume, &request.vhost, TOPIC)],
        audit: None,
        handler: retained::list(admin.gateway(), request, admin.admission()),
    }

    delete_retained_messages(v1::DeleteRetainedMessagesRequest) -> v1::DeleteRetainedMessagesResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: audit_name(&request.vhost, &request.filter),
        handler: retained::delete(admin.gateway(), request, admin.caller()),
    }
}

/// Empty for an invalid client ID, which the handler refuses.
fn queue_of(client_id: &str) -> String {
    ClientId::parse(client_id).map(|id| id.queue_name().to_string()).unwrap_or_default()
}
