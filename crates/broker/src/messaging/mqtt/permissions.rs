//! The permissions of MQTT clients. As in RabbitMQ, they apply to `amq.topic` and to the queue of the session.

use crate::auth::Requirement;
use crate::messaging::ShardClient;
use quorate_types::mqtt::{ClientId, Connect, TOPIC, TopicFilter, TopicPath};
use quorate_types::{Permission, Refusal};

impl ShardClient {
    /// A client that only publishes, and leaves no session behind, needs no permission for a queue.
    pub(super) fn check_mqtt_connect(&self, connect: &Connect) -> Result<(), Refusal> {
        if connect.expiry_secs > 0 {
            self.check_mqtt_queue(&connect.client_id)?;
        }

        connect.will.as_ref().map_or(Ok(()), |will| self.check_mqtt_publish(&will.message.topic))
    }

    pub(super) fn check_mqtt_publish(&self, topic: &TopicPath) -> Result<(), Refusal> {
        self.check_routing_keys(TOPIC, topic.routing_key().as_str())
    }

    pub(super) fn check_mqtt_subscribe(
        &self,
        client_id: &ClientId,
        filter: &TopicFilter,
    ) -> Result<(), Refusal> {
        self.check_mqtt_queue(client_id)?;
        self.check_filter(TOPIC, &filter.binding())
    }

    fn check_mqtt_queue(&self, client_id: &ClientId) -> Result<(), Refusal> {
        let queue = client_id.queue_name();
        let configure = Requirement::OnName(Permission::Configure, self.vhost.as_str(), queue.as_str());

        self.authorize("create_queue", queue.as_str(), configure)?;
        self.check_consume(&queue)
    }
}
