//! The calls for virtual hosts, topics, queues, bindings and producers.
//!
//! A change becomes an operation of a virtual host, and [`crate::Rules`] says what that requires.

use super::calls;
use crate::admin::topology::{changes, listing, queries, vhosts};
use crate::net::audit_object;
use quorate_auth::Requirement::{AnyInVhost, AnyOnName, OnName};
use quorate_types::Permission::Configure;
use quorate_wire::v1;

calls! {
    |admin, request|

    // The list leaves out the virtual hosts in which the caller has no permission.
    list_vhosts(v1::ListVhostsRequest) -> v1::ListVhostsResponse {
        needs: [],
        audit: None,
        handler: vhosts::fetch_vhosts(admin.gateway(), request, admin.caller()),
    }

    describe_vhost(v1::DescribeVhostRequest) -> v1::DescribeVhostResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: vhosts::fetch_vhost(admin.gateway(), request),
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

    describe_queue(v1::DescribeQueueRequest) -> v1::Queue {
        needs: [AnyOnName(&request.vhost, &request.queue)],
        audit: None,
        handler: queries::fetch_queue(admin.gateway(), admin.link_admin(), request, admin.caller()),
    }

    list_queues(v1::ListQueuesRequest) -> v1::ListQueuesResponse {
        needs: [AnyInVhost(&request.vhost)],
        audit: None,
        handler: listing::fetch_queues(admin.gateway(), admin.link_admin(), request, admin.caller(), admin.cluster().local.wall_clock()),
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
        handler: changes::change(admin.gateway(), admin.parts(), &admin.client, request),
    }
}

/// Defines calls that become one operation. Each names its object in the audit log, which leaves out a dry run.
macro_rules! changes {
    (|$request:ident| $($method:ident($message:ty) -> $response:ty: $object:expr $(, unless $is_dry_run:expr)?;)*) => {
        calls! {
            |admin, $request|
            $($method($message) -> $response {
                needs: [AnyInVhost(&$request.vhost)],
                audit: audit_name(&$request.vhost, $object)$(.filter(|_| !$is_dry_run))?,
                handler: changes::change(admin.gateway(), admin.parts(), &admin.client, $request),
            })*
        }
    };
}

changes! {
    |request|
    create_topic(v1::CreateTopicRequest) -> v1::CreateTopicResponse: &request.topic;
    configure_topic(v1::ConfigureTopicRequest) -> v1::ConfigureTopicResponse: &request.topic, unless request.dry_run;
    delete_topic(v1::DeleteTopicRequest) -> v1::DeleteTopicResponse: &request.topic;
    create_queue(v1::CreateQueueRequest) -> v1::CreateQueueResponse: &request.queue;
    configure_queue(v1::ConfigureQueueRequest) -> v1::ConfigureQueueResponse: &request.queue, unless request.dry_run;
    delete_queue(v1::DeleteQueueRequest) -> v1::DeleteQueueResponse: &request.queue;
    purge_queue(v1::PurgeQueueRequest) -> v1::PurgeQueueResponse: &request.queue;
    pause_queue(v1::PauseQueueRequest) -> v1::PauseQueueResponse: &request.queue;
    resume_queue(v1::ResumeQueueRequest) -> v1::ResumeQueueResponse: &request.queue;
    redrive_dead_letters(v1::RedriveDeadLettersRequest) -> v1::RedriveDeadLettersResponse: &request.queue;
    discard_dead_letters(v1::DiscardDeadLettersRequest) -> v1::DiscardDeadLettersResponse: &request.queue;
    cancel_scheduled(v1::CancelScheduledRequest) -> v1::CancelScheduledResponse: &request.topic;
    seek_queue(v1::SeekQueueRequest) -> v1::SeekQueueResponse: &request.queue;
    bind(v1::BindRequest) -> v1::BindResponse: binding_names(request.binding.as_ref()).1;
    unbind(v1::UnbindRequest) -> v1::UnbindResponse: binding_names(request.binding.as_ref()).1;
    bind_topic(v1::BindTopicRequest) -> v1::BindTopicResponse: topic_binding_names(request.binding.as_ref()).0;
    unbind_topic(v1::UnbindTopicRequest) -> v1::UnbindTopicResponse: topic_binding_names(request.binding.as_ref()).0;
}

fn binding_names(binding: Option<&v1::Binding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.topic, &binding.queue))
}

fn topic_binding_names(binding: Option<&v1::TopicBinding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.from, &binding.to))
}

pub(super) fn audit_name(vhost: &str, name: &str) -> Option<String> {
    Some(audit_object(vhost, name))
}
