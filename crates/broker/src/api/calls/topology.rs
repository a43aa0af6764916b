//! The calls for virtual hosts, topics, queues, bindings and producers.

use super::calls;
use crate::admin::topology::{changes, listing, queries, vhosts};
use crate::auth::Requirement::{self, AnyInVhost, AnyOnName, OnAllNames, OnName};
use crate::auth::vhost_or_default;
use quorate_topology::{ValueKind, table};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::{Configure, Consume, Publish};
use quorate_wire::v1;
use std::collections::BTreeMap;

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
        needs: settings(&request.vhost, &request.topic, &request.settings),
        audit: audit_name(&request.vhost, &request.topic),
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    configure_topic(v1::ConfigureTopicRequest) -> v1::ConfigureTopicResponse {
        needs: settings(&request.vhost, &request.topic, &request.settings),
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
        handler: changes::change(admin.gateway(), request, admin.caller()),
    }

    configure_queue(v1::ConfigureQueueRequest) -> v1::ConfigureQueueResponse {
        needs: settings(&request.vhost, &request.queue, &request.settings),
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

/// Permissions to create or configure an object. An alternate or dead-letter topic receives its messages, so setting one needs the
/// same permissions as [`bind_topic`].
fn settings<'a>(
    vhost: &'a str,
    name: &'a str,
    settings: &'a BTreeMap<String, String>,
) -> Vec<Requirement<'a>> {
    let mut needs = vec![OnName(Configure, vhost, name)];
    for target in table::ALL
        .iter()
        .filter(|setting| setting.kind == ValueKind::Topic)
        .filter_map(|setting| settings.get(setting.key))
    {
        needs.push(OnName(Consume, vhost, name));
        needs.push(OnName(Publish, vhost, if target.is_empty() { DEFAULT_EXCHANGE } else { target }));
    }
    needs
}

/// Permissions to create a queue, which consumes its bound topics.
fn queue(request: &v1::CreateQueueRequest) -> Vec<Requirement<'_>> {
    let mut needs = settings(&request.vhost, &request.queue, &request.settings);
    needs.extend(request.bindings.iter().map(|binding| OnName(Consume, &request.vhost, &binding.topic)));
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
    use quorate_topology::Settings;

    #[test]
    fn alternate_topic_needs_consume_and_publish_permissions() {
        let alternate = Settings::new().alternate_exchange("copy").to_texts();
        let configures = OnName(Configure, "shop", "payments");
        assert_eq!(settings("shop", "payments", &BTreeMap::new()), [configures]);
        let forwarding = [configures, OnName(Consume, "shop", "payments"), OnName(Publish, "shop", "copy")];
        assert_eq!(settings("shop", "payments", &alternate), forwarding);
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
