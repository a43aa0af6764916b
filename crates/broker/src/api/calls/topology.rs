//! The calls for virtual hosts, topics, queues, bindings and producers.

use super::calls;
use crate::admin::topology::annotations::{AnnotationMap, changes_reserved_key};
use crate::admin::topology::{changes, listing, queries, vhosts};
use crate::auth::Requirement::{self, AnyInVhost, AnyOnName, OnAllNames, OnName};
use crate::auth::vhost_or_default;
use quorate_types::Permission::{Administer, Configure, Consume, Publish};
use quorate_wire::v1;

calls! {
    |admin, request|

    // Every authenticated caller may see the names, IDs and groups of all virtual hosts.
    list_vhosts(v1::ListVhostsRequest) -> v1::ListVhostsResponse {
        needs: [],
        audit: None,
        handler: vhosts::fetch_vhosts(admin.gateway(), request),
    }

    describe_vhost(v1::DescribeVhostRequest) -> v1::DescribeVhostResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: vhosts::fetch_vhost(admin.gateway(), request),
    }

    create_topic(v1::CreateTopicRequest) -> v1::CreateTopicResponse {
        needs: topic(&request.vhost, &request.topic, request.config.as_ref(), None),
        audit: audit_name(&request.vhost, &request.topic),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    configure_topic(v1::ConfigureTopicRequest) -> v1::ConfigureTopicResponse {
        needs: topic(&request.vhost, &request.topic, request.config.as_ref(), request.update_mask.as_ref()),
        audit: audit_name(&request.vhost, &request.topic),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    delete_topic(v1::DeleteTopicRequest) -> v1::DeleteTopicResponse {
        needs: [OnName(Configure, &request.vhost, &request.topic)],
        audit: audit_name(&request.vhost, &request.topic),
        handler: changes::delete_topic(admin.gateway(), request, admin.caller()),
    }

    describe_topic(v1::DescribeTopicRequest) -> v1::DescribeTopicResponse {
        needs: [AnyOnName(&request.vhost, &request.topic)],
        audit: None,
        handler: queries::fetch_topic(admin.gateway(), request, admin.caller()),
    }

    list_topics(v1::ListTopicsRequest) -> v1::ListTopicsResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: listing::fetch_topics(admin.gateway(), request, admin.caller()),
    }

    create_queue(v1::CreateQueueRequest) -> v1::CreateQueueResponse {
        needs: queue(request),
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::create_queue(admin.gateway(), request, admin.caller()),
    }

    configure_queue(v1::ConfigureQueueRequest) -> v1::ConfigureQueueResponse {
        needs: configure_queue(request),
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    delete_queue(v1::DeleteQueueRequest) -> v1::DeleteQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    describe_queue(v1::DescribeQueueRequest) -> v1::DescribeQueueResponse {
        needs: [AnyOnName(&request.vhost, &request.queue)],
        audit: None,
        handler: queries::fetch_queue(admin.gateway(), request, admin.caller()),
    }

    list_queues(v1::ListQueuesRequest) -> v1::ListQueuesResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: listing::fetch_queues(admin.gateway(), request, admin.caller()),
    }

    purge_queue(v1::PurgeQueueRequest) -> v1::PurgeQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    pause_queue(v1::PauseQueueRequest) -> v1::PauseQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    resume_queue(v1::ResumeQueueRequest) -> v1::ResumeQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    redrive_dead_letters(v1::RedriveDeadLettersRequest) -> v1::RedriveDeadLettersResponse {
        needs: [redrive(request)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    discard_dead_letters(v1::DiscardDeadLettersRequest) -> v1::DiscardDeadLettersResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    cancel_scheduled(v1::CancelScheduledRequest) -> v1::CancelScheduledResponse {
        needs: [OnName(Configure, &request.vhost, &request.topic)],
        audit: audit_name(&request.vhost, &request.topic),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    seek_queue(v1::SeekQueueRequest) -> v1::SeekQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    mark_queue(v1::MarkQueueRequest) -> v1::MarkQueueResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    delete_mark(v1::DeleteMarkRequest) -> v1::DeleteMarkResponse {
        needs: [OnName(Configure, &request.vhost, &request.queue)],
        audit: audit_name(&request.vhost, &request.queue),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    list_producers(v1::ListProducersRequest) -> v1::ListProducersResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: queries::fetch_producers(admin.gateway(), request),
    }

    describe_producer(v1::DescribeProducerRequest) -> v1::DescribeProducerResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: queries::fetch_producer(admin.gateway(), request),
    }

    delete_producer(v1::DeleteProducerRequest) -> v1::DeleteProducerResponse {
        needs: [OnName(Configure, &request.vhost, &request.producer)],
        audit: audit_name(&request.vhost, &request.producer),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    bind(v1::BindRequest) -> v1::BindResponse {
        needs: bind(request),
        audit: audit_name(&request.vhost, binding_names(request.binding.as_ref()).1),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    unbind(v1::UnbindRequest) -> v1::UnbindResponse {
        needs: [OnName(Configure, &request.vhost, binding_names(request.binding.as_ref()).1)],
        audit: audit_name(&request.vhost, binding_names(request.binding.as_ref()).1),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    bind_topic(v1::BindTopicRequest) -> v1::BindTopicResponse {
        needs: bind_topic(request),
        audit: audit_name(&request.vhost, topic_binding_names(request.binding.as_ref()).0),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    unbind_topic(v1::UnbindTopicRequest) -> v1::UnbindTopicResponse {
        needs: [OnName(Configure, &request.vhost, topic_binding_names(request.binding.as_ref()).0)],
        audit: audit_name(&request.vhost, topic_binding_names(request.binding.as_ref()).0),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }
}

/// The permission to change the annotations of a request, if the permission to configure does not suffice.
fn annotations<'a>(
    vhost: &'a str,
    map: Option<&AnnotationMap>,
    mask: Option<&v1::FieldMask>,
) -> Option<Requirement<'a>> {
    changes_reserved_key(map, mask).then_some(OnAllNames(Administer, vhost))
}

/// Permissions to create or configure a topic. An alternate topic receives the messages that match no binding, so
/// setting one needs the same permissions as [`bind_topic`]. A topic that routes by name reaches every queue
/// without a binding, so its creator must be allowed to publish to all names.
fn topic<'a>(
    vhost: &'a str,
    topic: &'a str,
    config: Option<&'a v1::TopicConfig>,
    mask: Option<&v1::FieldMask>,
) -> Vec<Requirement<'a>> {
    let alternate = config.map(|config| config.alternate_topic.as_str()).filter(|name| !name.is_empty());
    let forwarding =
        alternate.map(|alternate| [OnName(Consume, vhost, topic), OnName(Publish, vhost, alternate)]);
    let routes_by_name = config.is_some_and(|config| config.routing() == v1::Routing::Name);

    let mut needs = vec![OnName(Configure, vhost, topic)];
    needs.extend(forwarding.into_iter().flatten());
    needs.extend(routes_by_name.then_some(OnAllNames(Publish, vhost)));
    needs.extend(annotations(vhost, config.map(|config| &config.annotations), mask));
    needs
}

/// Permissions to create a queue, which consumes its bound topics and publishes to its dead-letter topic.
fn queue(request: &v1::CreateQueueRequest) -> Vec<Requirement<'_>> {
    let vhost = &request.vhost;
    let mut needs = vec![OnName(Configure, vhost, &request.queue)];
    if let Some(config) = request.config.as_ref().filter(|config| !config.dead_letter_topic.is_empty()) {
        needs.push(OnName(Publish, vhost, &config.dead_letter_topic));
    }
    needs.extend(request.bindings.iter().map(|binding| OnName(Consume, vhost, &binding.topic)));
    needs.extend(annotations(vhost, request.config.as_ref().map(|config| &config.annotations), None));
    needs
}

/// Permissions to configure a queue. A new dead-letter topic receives messages of the queue, so the
/// caller must be allowed to consume them.
fn configure_queue(request: &v1::ConfigureQueueRequest) -> Vec<Requirement<'_>> {
    let mut needs = vec![OnName(Configure, &request.vhost, &request.queue)];
    if let Some(config) = request.config.as_ref().filter(|config| !config.dead_letter_topic.is_empty()) {
        needs.extend([
            OnName(Consume, &request.vhost, &request.queue),
            OnName(Publish, &request.vhost, &config.dead_letter_topic),
        ]);
    }

    let map = request.config.as_ref().map(|config| &config.annotations);
    needs.extend(annotations(&request.vhost, map, request.update_mask.as_ref()));
    needs
}

/// A redrive to origin returns dead letters to the queues in which they failed. These can be any queues
/// of the virtual host, and only the shard knows which ones.
fn redrive(request: &v1::RedriveDeadLettersRequest) -> Requirement<'_> {
    if request.to_origin {
        OnAllNames(Configure, &request.vhost)
    } else {
        OnName(Configure, &request.vhost, &request.queue)
    }
}

fn binding_names(binding: Option<&v1::Binding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.topic, &binding.queue))
}

fn topic_binding_names(binding: Option<&v1::TopicBinding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.from, &binding.to))
}

fn bind(request: &v1::BindRequest) -> [Requirement<'_>; 2] {
    let (topic, queue) = binding_names(request.binding.as_ref());
    [OnName(Configure, &request.vhost, queue), OnName(Consume, &request.vhost, topic)]
}

fn bind_topic(request: &v1::BindTopicRequest) -> [Requirement<'_>; 3] {
    let (vhost, (from, to)) = (&request.vhost, topic_binding_names(request.binding.as_ref()));
    [OnName(Configure, vhost, from), OnName(Consume, vhost, from), OnName(Publish, vhost, to)]
}

pub(super) fn audit_name(vhost: &str, name: &str) -> Option<String> {
    Some(format!("{}/{name}", vhost_or_default(vhost)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternate_topic_needs_consume_and_publish_permissions() {
        let config = |to: &str| v1::TopicConfig { alternate_topic: to.to_owned(), ..Default::default() };
        let configures = OnName(Configure, "shop", "payments");
        assert_eq!(topic("shop", "payments", Some(&config("")), None), [configures]);
        let forwarding = [configures, OnName(Consume, "shop", "payments"), OnName(Publish, "shop", "copy")];
        assert_eq!(topic("shop", "payments", Some(&config("copy")), None), forwarding);
    }

    #[test]
    fn only_an_administrator_may_set_or_remove_amqp_annotations() {
        let administer = OnAllNames(Administer, "");

        for (key, is_reserved) in [("amqp.type", true), ("amqp", false), ("owner", false)] {
            let annotations = AnnotationMap::from([(key.to_owned(), "direct".to_owned())]);
            let topic_config = v1::TopicConfig { annotations: annotations.clone(), ..Default::default() };
            let config = Some(v1::QueueConfig { annotations, ..Default::default() });
            let mask = v1::FieldMask { paths: vec![format!("annotations.{key}")] };

            let create = v1::CreateQueueRequest { config: config.clone(), ..Default::default() };
            let set = v1::ConfigureQueueRequest { config, ..Default::default() };
            let remove = v1::ConfigureQueueRequest { update_mask: Some(mask.clone()), ..Default::default() };
            let all_needs = [
                topic("", "t", Some(&topic_config), None),
                topic("", "t", None, Some(&mask)),
                queue(&create),
                configure_queue(&set),
                configure_queue(&remove),
            ];

            assert_eq!(all_needs.map(|needs| needs.contains(&administer)), [is_reserved; 5], "{key}");
        }
    }

    #[test]
    fn routing_by_name_needs_permission_to_publish_to_all_names() {
        let config = v1::TopicConfig { routing: v1::Routing::Name.into(), ..Default::default() };
        let needs = [OnName(Configure, "shop", "direct"), OnAllNames(Publish, "shop")];
        assert_eq!(topic("shop", "direct", Some(&config), None), needs);
    }

    #[test]
    fn redrive_to_origin_needs_permission_for_the_whole_vhost() {
        let request = |to_origin| v1::RedriveDeadLettersRequest {
            vhost: "shop".to_owned(),
            queue: "failed".to_owned(),
            to_origin,
            ..Default::default()
        };
        assert_eq!(redrive(&request(false)), OnName(Configure, "shop", "failed"));
        assert_eq!(redrive(&request(true)), OnAllNames(Configure, "shop"));
    }
}
