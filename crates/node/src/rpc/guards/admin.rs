//! `quorate.v1.Admin`.

use super::guarded;
use crate::auth::Need::{self, AnyOf, AnySomewhere, Of, Throughout};
use crate::auth::namespace_or_default;
use quorate_types::Permission::{Administer, Configure, Consume, Publish};
use quorate_wire::v1::{self, admin_server::Admin};

/// A topic with these settings: what no binding selects goes on to another one, as with [`bind_topic`].
fn topic<'a>(namespace: &'a str, topic: &'a str, config: Option<&'a v1::TopicConfig>) -> Vec<Need<'a>> {
    let alternate = config.map(|config| config.alternate_topic.as_str()).filter(|name| !name.is_empty());
    let passes =
        alternate.map(|alternate| [Of(Consume, namespace, topic), Of(Publish, namespace, alternate)]);
    [Of(Configure, namespace, topic)].into_iter().chain(passes.into_iter().flatten()).collect()
}

/// A subscription gets what its topics have, and dead letters go to another one.
fn subscription(m: &v1::CreateSubscriptionRequest) -> Vec<Need<'_>> {
    let letters =
        m.config.as_ref().map(|config| config.dead_letter_topic.as_str()).filter(|name| !name.is_empty());
    let letters = letters.map(|topic| Of(Publish, &m.namespace, topic));
    let reads = m.bindings.iter().map(|binding| Of(Consume, &m.namespace, &binding.topic));
    [Of(Configure, &m.namespace, &m.subscription)].into_iter().chain(letters).chain(reads).collect()
}

/// A new dead-letter topic receives messages of the subscription, so the caller must be allowed to consume them.
fn configure_subscription(m: &v1::ConfigureSubscriptionRequest) -> Vec<Need<'_>> {
    let mut needs = vec![Of(Configure, &m.namespace, &m.subscription)];
    if let Some(config) = m.config.as_ref().filter(|config| !config.dead_letter_topic.is_empty()) {
        needs.extend([
            Of(Consume, &m.namespace, &m.subscription),
            Of(Publish, &m.namespace, &config.dead_letter_topic),
        ]);
    }
    needs
}

/// Messages can return to any subscription of the namespace, and only the shard knows to which ones.
fn redrive(m: &v1::RedriveDeadLettersRequest) -> Need<'_> {
    if m.to_origin {
        Throughout(Configure, &m.namespace)
    } else {
        Of(Configure, &m.namespace, &m.subscription)
    }
}

fn bound(binding: Option<&v1::Binding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.topic, &binding.subscription))
}

fn passed(binding: Option<&v1::TopicBinding>) -> (&str, &str) {
    binding.map_or(("", ""), |binding| (&binding.from, &binding.to))
}

fn bind(m: &v1::BindRequest) -> [Need<'_>; 2] {
    let (topic, subscription) = bound(m.binding.as_ref());
    [Of(Configure, &m.namespace, subscription), Of(Consume, &m.namespace, topic)]
}

fn bind_topic(m: &v1::BindTopicRequest) -> [Need<'_>; 3] {
    let (from, to) = passed(m.binding.as_ref());
    [Of(Configure, &m.namespace, from), Of(Consume, &m.namespace, from), Of(Publish, &m.namespace, to)]
}

fn on(namespace: &str, name: &str) -> Option<String> {
    Some(format!("{}/{name}", namespace_or_default(namespace)))
}

guarded! {
    Admin for dyn Admin; {}
    create_namespace(CreateNamespaceRequest) -> CreateNamespaceResponse: |m| [Throughout(Administer, &m.namespace)], Some(m.namespace.clone());
    delete_namespace(DeleteNamespaceRequest) -> DeleteNamespaceResponse: |m| [Throughout(Administer, &m.namespace)], Some(m.namespace.clone());
    // Names alone: whoever is let in may know them.
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse: |_m| [], None;
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse: |m| [AnySomewhere(&m.namespace)], None;
    create_topic(CreateTopicRequest) -> CreateTopicResponse: |m| topic(&m.namespace, &m.topic, m.config.as_ref()), on(&m.namespace, &m.topic);
    configure_topic(ConfigureTopicRequest) -> ConfigureTopicResponse: |m| topic(&m.namespace, &m.topic, m.config.as_ref()), on(&m.namespace, &m.topic);
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse: |m| [Of(Configure, &m.namespace, &m.topic)], on(&m.namespace, &m.topic);
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse: |m| [AnyOf(&m.namespace, &m.topic)], None;
    list_topics(ListTopicsRequest) -> ListTopicsResponse: |m| [AnySomewhere(&m.namespace)], None;
    create_subscription(CreateSubscriptionRequest) -> CreateSubscriptionResponse: |m| subscription(m), on(&m.namespace, &m.subscription);
    configure_subscription(ConfigureSubscriptionRequest) -> ConfigureSubscriptionResponse: |m| configure_subscription(m), on(&m.namespace, &m.subscription);
    delete_subscription(DeleteSubscriptionRequest) -> DeleteSubscriptionResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    describe_subscription(DescribeSubscriptionRequest) -> DescribeSubscriptionResponse: |m| [AnyOf(&m.namespace, &m.subscription)], None;
    list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse: |m| [AnySomewhere(&m.namespace)], None;
    purge_subscription(PurgeSubscriptionRequest) -> PurgeSubscriptionResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse: |m| [redrive(m)], on(&m.namespace, &m.subscription);
    discard_dead_letters(DiscardDeadLettersRequest) -> DiscardDeadLettersResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse: |m| [Of(Configure, &m.namespace, &m.topic)], on(&m.namespace, &m.topic);
    seek_subscription(SeekSubscriptionRequest) -> SeekSubscriptionResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    mark_subscription(MarkSubscriptionRequest) -> MarkSubscriptionResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    delete_mark(DeleteMarkRequest) -> DeleteMarkResponse: |m| [Of(Configure, &m.namespace, &m.subscription)], on(&m.namespace, &m.subscription);
    list_producers(ListProducersRequest) -> ListProducersResponse: |m| [AnySomewhere(&m.namespace)], None;
    describe_producer(DescribeProducerRequest) -> DescribeProducerResponse: |m| [AnySomewhere(&m.namespace)], None;
    delete_producer(DeleteProducerRequest) -> DeleteProducerResponse: |m| [Of(Configure, &m.namespace, &m.producer)], on(&m.namespace, &m.producer);
    bind(BindRequest) -> BindResponse: |m| bind(m), on(&m.namespace, bound(m.binding.as_ref()).1);
    unbind(UnbindRequest) -> UnbindResponse: |m| [Of(Configure, &m.namespace, bound(m.binding.as_ref()).1)], on(&m.namespace, bound(m.binding.as_ref()).1);
    bind_topic(BindTopicRequest) -> BindTopicResponse: |m| bind_topic(m), on(&m.namespace, passed(m.binding.as_ref()).0);
    unbind_topic(UnbindTopicRequest) -> UnbindTopicResponse: |m| [Of(Configure, &m.namespace, passed(m.binding.as_ref()).0)], on(&m.namespace, passed(m.binding.as_ref()).0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_a_topic_pass_on_what_it_gets_must_be_allowed_to_read_it() {
        let config = |to: &str| v1::TopicConfig { alternate_topic: to.to_owned(), ..Default::default() };
        let configures = Of(Configure, "shop", "payments");
        assert_eq!(topic("shop", "payments", Some(&config(""))), [configures]);
        let passes = [configures, Of(Consume, "shop", "payments"), Of(Publish, "shop", "copy")];
        assert_eq!(topic("shop", "payments", Some(&config("copy"))), passes);
    }

    #[test]
    fn redrive_to_origin_needs_permission_for_the_whole_namespace() {
        let request = |to_origin| v1::RedriveDeadLettersRequest {
            namespace: "shop".to_owned(),
            subscription: "failed".to_owned(),
            to_origin,
            ..Default::default()
        };
        assert_eq!(redrive(&request(false)), Of(Configure, "shop", "failed"));
        assert_eq!(redrive(&request(true)), Throughout(Configure, "shop"));
    }
}
