//! The objects of the section `quorate`. They have the fields of the gRPC API.

use super::fields::Fields;
use crate::admin::topology::annotations::{AnnotationMap, RESERVED_PREFIX};
use crate::admin::topology::convert::{binding_to_proto, topic_binding_to_proto};
use crate::admin::topology::listing::catalog::{QueueEntry, TopicEntry};
use crate::admin::topology::parse::{parse_selector, parse_topic_selector};
use crate::admin::topology::settings::{
    parse_queue_config, parse_topic_config, queue_config_to_proto, topic_config_to_proto,
};
use crate::data::host_settings::NewObject;
use quorate_amqp::topology::Route;
use quorate_machine::{
    Annotations, BindingView, QueueConfig, Quota, QuotaTarget, TopicBindingView, TopicConfig,
};
use quorate_types::{Refusal, TopicName};
use quorate_wire::{self as wire, v1};
use serde_json::{Value as Json, json};

/// The annotations that do not store an AMQP declaration or policy.
pub(super) fn user_annotations(annotations: &Annotations) -> AnnotationMap {
    let own = annotations.iter().filter(|(key, _)| !key.starts_with(RESERVED_PREFIX));

    own.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(super) fn topic_json(name: &str, topic: &TopicEntry) -> Json {
    let settings = v1::TopicConfig {
        annotations: user_annotations(&topic.annotations),
        ..topic_config_to_proto(&topic.config)
    };

    json!({ "name": name, "settings": settings })
}

pub(super) fn queue_json(name: &str, entry: &QueueEntry) -> Json {
    let settings = v1::QueueConfig {
        annotations: user_annotations(&entry.annotations),
        ..queue_config_to_proto(&entry.config)
    };

    json!({ "name": name, "settings": settings })
}

/// Returns the name of the binding's list, and the binding.
pub(super) fn binding_json(source: &TopicName, route: &Route) -> (&'static str, Json) {
    match route.clone() {
        Route::ToQueue(queue, selector) => {
            let binding = binding_to_proto(&BindingView { topic: source.clone(), queue, selector });
            ("queue_bindings", json!(binding))
        }
        Route::ToTopic(to, selector) => {
            let binding = topic_binding_to_proto(&TopicBindingView { from: source.clone(), to, selector });
            ("topic_bindings", json!(binding))
        }
    }
}

pub(super) fn quota_json(target: &QuotaTarget, quota: &Quota) -> Json {
    let mut json = json!(quota);
    match target {
        QuotaTarget::Vhost(name) => json["vhost"] = json!(name),
        QuotaTarget::User(name) => json["user"] = json!(name),
    }

    json
}

pub(super) fn parse_topic(fields: Fields<'_>) -> Result<NewObject<TopicConfig>, Refusal> {
    let settings: v1::TopicConfig = fields.nested("settings").deserialize()?;

    Ok(NewObject {
        annotations: parse_annotations(&settings.annotations)?,
        config: parse_topic_config(Some(settings))?,
    })
}

pub(super) fn parse_queue(fields: Fields<'_>) -> Result<NewObject<QueueConfig>, Refusal> {
    let settings: v1::QueueConfig = fields.nested("settings").deserialize()?;

    Ok(NewObject {
        annotations: parse_annotations(&settings.annotations)?,
        config: parse_queue_config(Some(settings))?,
    })
}

pub(super) fn parse_queue_binding(fields: Fields<'_>) -> Result<(TopicName, Route), Refusal> {
    let binding: v1::Binding = fields.deserialize()?;
    let route = Route::ToQueue(wire::queue(&binding.queue)?, parse_selector(&binding)?);

    Ok((wire::topic(&binding.topic)?, route))
}

pub(super) fn parse_topic_binding(fields: Fields<'_>) -> Result<(TopicName, Route), Refusal> {
    let binding: v1::TopicBinding = fields.deserialize()?;
    let route = Route::ToTopic(wire::topic(&binding.to)?, parse_topic_selector(&binding)?);

    Ok((wire::topic(&binding.from)?, route))
}

pub(super) fn parse_quota(fields: Fields<'_>) -> Result<(QuotaTarget, Quota), Refusal> {
    let target = match fields.optional_text("user")? {
        Some(user) => QuotaTarget::User(user.to_owned()),
        None => QuotaTarget::Vhost(wire::vhost(fields.text("vhost")?)?),
    };

    Ok((target, fields.deserialize()?))
}

fn parse_annotations(map: &AnnotationMap) -> Result<Annotations, Refusal> {
    if map.keys().any(|key| key.starts_with(RESERVED_PREFIX)) {
        return Err(Refusal::invalid(format!(
            "the key of an annotation must not begin with {RESERVED_PREFIX}"
        )));
    }

    Ok(map.iter().collect())
}
