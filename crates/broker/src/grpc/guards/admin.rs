//! Required permissions for the methods of `quorate.v1.Admin`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::guarded;
use crate::admin::topology::annotations::{AnnotationMap, changes_reserved_key};
use crate::admin::topology::{changes, listing, namespaces, queries};
use crate::auth::Requirement::{self, AnyInNamespace, AnyOnName, OnAllNames, OnName};
use crate::auth::namespace_or_default;
use quorate_types::Permission::{Administer, Configure, Consume, Publish};
use quorate_types::UserName;
use quorate_wire::v1;
use quorate_wire::v1::admin_server::Admin;

/// The permission to change the annotations of a request, if the permission to configure does not suffice.
fn annotations<'a>(
    namespace: &'a str,
    map: Option<&AnnotationMap>,
    mask: Option<&v1::FieldMask>,
) -> Option<Requirement<'a>> {
    changes_reserved_key(map, mask).then_some(OnAllNames(Administer, namespace))
}

/// Permissions to create or configure a topic. An alternate topic receives the messages that match no binding, so
/// setting one needs the same permissions as [`bind_topic`]. A topic that routes by name reaches every subscription
/// without a binding, so its creator must be allowed to publish to all names.
fn topic<'a>(
    namespace: &'a str,
    topic: &'a str,
    config: Option<&'a v1::TopicConfig>,
    mask: Option<&v1::FieldMask>,
) -> Vec<Requirement<'a>> {
    let alternate = config.map(|config| config.alternate_topic.as_str()).filter(|name| !name.is_empty());
    let forwarding =
        alternate.map(|alternate| [OnName(Consume, namespace, topic), OnName(Publish, namespace, alternate)]);
    let routes_by_name = config.is_some_and(|config| config.routing() == v1::Routing::Name);

    let mut needs = vec![OnName(Configure, namespace, topic)];
    needs.extend(forwarding.into_iter().flatten());
    needs.extend(routes_by_name.then_some(OnAllNames(Publish, namespace)));
    needs.extend(annotations(namespace, config.map(|config| &config.annotations), mask));
    needs
}

/// Permissions to create a subscription, which consumes its bound topics and publishes to its dead-letter topic.
fn subscription(request: &v1::CreateSubscriptionRequest) -> Vec<Requirement<'_>> {
    let namespace = &request.namespace;
    let mut needs = vec![OnName(Configure, namespace, &request.subscription)];
    if let Some(config) = request.config.as_ref().filter(|config| !config.dead_letter_topic.is_empty()) {
        needs.push(OnName(Publish, namespace, &config.dead_letter_topic));
    }
    needs.extend(request.bindings.iter().map(|binding| OnName(Consume, namespace, &binding.topic)));
    needs.extend(annotations(namespace, request.config.as_ref().map(|config| &config.annotations), None));
    needs
}

/// Permissions to configure a subscription. A new dead-letter topic receives messages of the subscription, so the
/// caller must be allowed to consume them.
fn configure_subscription(request: &v1::ConfigureSubscriptionRequest) -> Vec<Requirement<'_>> {
    let mut needs = vec![OnName(Configure, &request.namespace, &request.subscription)];
    if let Some(config) = request.config.as_ref().filter(|config| !config.dead_letter_topic.is_empty()) {
        needs.extend([
            OnName(Consume, &request.namespace, &request.subscription),
            OnName(Publish, &request.namespace, &config.dead_letter_topic),
        ]);
    }

    let map = request.config.as_ref().map(|config| &config.annotations);
    needs.extend(annotations(&request.namespace, map, request.update_mask.as_ref()));
    needs
}

/// A redrive to origin returns dead letters to the subscriptions in which they failed. These can be any subscriptions
/// of the namespace, and only the shard knows which ones.
fn redrive(request: &v1::RedriveDeadLettersRequest) -> Requirement<'_> {
    if request.to_origin {
        OnAllNames(Configure, &request.namespace)
    } else {
        OnName(Configure, &request.namespace, &request.subscription)
    }
}

fn binding_names(binding: Option<&v1::Binding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.topic, &binding.subscription))
}

fn topic_binding_names(binding: Option<&v1::TopicBinding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.from, &binding.to))
}

fn bind(request: &v1::BindRequest) -> [Requirement<'_>; 2] {
    let (topic, subscription) = binding_names(request.binding.as_ref());
    [OnName(Configure, &request.namespace, subscription), OnName(Consume, &request.namespace, topic)]
}

fn bind_topic(request: &v1::BindTopicRequest) -> [Requirement<'_>; 3] {
    let (namespace, (from, to)) = (&request.namespace, topic_binding_names(request.binding.as_ref()));
    [OnName(Configure, namespace, from), OnName(Consume, namespace, from), OnName(Publish, namespace, to)]
}

/// The name of the caller; `None` if authentication is disabled. For a proxied call, this is the original client.
fn user_name<R>(request: &tonic::Request<R>) -> Result<Option<UserName>, tonic::Status> {
    Ok(super::caller(request)?.user().and_then(|name| UserName::parse(name).ok()))
}

fn audit_name(namespace: &str, name: &str) -> Option<String> {
    Some(format!("{}/{name}", namespace_or_default(namespace)))
}

guarded! {
    Admin using gateway; {}
    create_namespace(CreateNamespaceRequest) -> CreateNamespaceResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone()) => namespaces::create_and_open_namespace;
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone()) => namespaces::close_and_delete_namespace;
    // Every authenticated caller may see the names, IDs and groups of all namespaces.
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse: |_m| [], None => namespaces::fetch_namespaces;
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse: |m| [AnyInNamespace(&m.namespace)], None => namespaces::fetch_namespace;
    create_topic(CreateTopicRequest) -> CreateTopicResponse: |m| topic(&m.namespace, &m.topic, m.config.as_ref(), None), audit_name(&m.namespace, &m.topic) => changes::change with user_name;
    configure_topic(ConfigureTopicRequest) -> ConfigureTopicResponse: |m| topic(&m.namespace, &m.topic, m.config.as_ref(), m.update_mask.as_ref()), audit_name(&m.namespace, &m.topic) => changes::change with user_name;
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse: |m| [OnName(Configure, &m.namespace, &m.topic)], audit_name(&m.namespace, &m.topic) => changes::delete_topic with super::caller;
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse: |m| [AnyOnName(&m.namespace, &m.topic)], None => queries::fetch_topic with super::caller;
    list_topics(ListTopicsRequest) -> ListTopicsResponse: |m| [AnyInNamespace(&m.namespace)], None => listing::fetch_topics with super::caller;
    create_subscription(CreateSubscriptionRequest) -> CreateSubscriptionResponse: |m| subscription(m), audit_name(&m.namespace, &m.subscription) => changes::create_subscription with user_name;
    configure_subscription(ConfigureSubscriptionRequest) -> ConfigureSubscriptionResponse: |m| configure_subscription(m), audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    delete_subscription(DeleteSubscriptionRequest) -> DeleteSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    describe_subscription(DescribeSubscriptionRequest) -> DescribeSubscriptionResponse: |m| [AnyOnName(&m.namespace, &m.subscription)], None => queries::fetch_subscription with super::caller;
    list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse: |m| [AnyInNamespace(&m.namespace)], None => listing::fetch_subscriptions with super::caller;
    purge_subscription(PurgeSubscriptionRequest) -> PurgeSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    pause_subscription(PauseSubscriptionRequest) -> PauseSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    resume_subscription(ResumeSubscriptionRequest) -> ResumeSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse: |m| [redrive(m)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    discard_dead_letters(DiscardDeadLettersRequest) -> DiscardDeadLettersResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse: |m| [OnName(Configure, &m.namespace, &m.topic)], audit_name(&m.namespace, &m.topic) => changes::change with user_name;
    seek_subscription(SeekSubscriptionRequest) -> SeekSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    mark_subscription(MarkSubscriptionRequest) -> MarkSubscriptionResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    delete_mark(DeleteMarkRequest) -> DeleteMarkResponse: |m| [OnName(Configure, &m.namespace, &m.subscription)], audit_name(&m.namespace, &m.subscription) => changes::change with user_name;
    list_producers(ListProducersRequest) -> ListProducersResponse: |m| [AnyInNamespace(&m.namespace)], None => queries::fetch_producers;
    describe_producer(DescribeProducerRequest) -> DescribeProducerResponse: |m| [AnyInNamespace(&m.namespace)], None => queries::fetch_producer;
    delete_producer(DeleteProducerRequest) -> DeleteProducerResponse: |m| [OnName(Configure, &m.namespace, &m.producer)], audit_name(&m.namespace, &m.producer) => changes::change with user_name;
    bind(BindRequest) -> BindResponse: |m| bind(m), audit_name(&m.namespace, binding_names(m.binding.as_ref()).1) => changes::change with user_name;
    unbind(UnbindRequest) -> UnbindResponse: |m| [OnName(Configure, &m.namespace, binding_names(m.binding.as_ref()).1)], audit_name(&m.namespace, binding_names(m.binding.as_ref()).1) => changes::change with user_name;
    bind_topic(BindTopicRequest) -> BindTopicResponse: |m| bind_topic(m), audit_name(&m.namespace, topic_binding_names(m.binding.as_ref()).0) => changes::change with user_name;
    unbind_topic(UnbindTopicRequest) -> UnbindTopicResponse: |m| [OnName(Configure, &m.namespace, topic_binding_names(m.binding.as_ref()).0)], audit_name(&m.namespace, topic_binding_names(m.binding.as_ref()).0) => changes::change with user_name;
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
            let config = Some(v1::SubscriptionConfig { annotations, ..Default::default() });
            let mask = v1::FieldMask { paths: vec![format!("annotations.{key}")] };

            let create = v1::CreateSubscriptionRequest { config: config.clone(), ..Default::default() };
            let set = v1::ConfigureSubscriptionRequest { config, ..Default::default() };
            let remove =
                v1::ConfigureSubscriptionRequest { update_mask: Some(mask.clone()), ..Default::default() };
            let all_needs = [
                topic("", "t", Some(&topic_config), None),
                topic("", "t", None, Some(&mask)),
                subscription(&create),
                configure_subscription(&set),
                configure_subscription(&remove),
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
    fn redrive_to_origin_needs_permission_for_the_whole_namespace() {
        let request = |to_origin| v1::RedriveDeadLettersRequest {
            namespace: "shop".to_owned(),
            subscription: "failed".to_owned(),
            to_origin,
            ..Default::default()
        };
        assert_eq!(redrive(&request(false)), OnName(Configure, "shop", "failed"));
        assert_eq!(redrive(&request(true)), OnAllNames(Configure, "shop"));
    }
}
