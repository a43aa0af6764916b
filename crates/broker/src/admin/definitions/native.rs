//! The objects of the section `quorate`. They have the fields of the gRPC API.

use super::fields::Fields;
use crate::admin::topology::convert::{binding_to_proto, topic_binding_to_proto};
use crate::admin::topology::parse::{parse_selector, parse_topic_selector};
use quorate_machine::{BindingView, Quota, QuotaTarget, TopicBindingView};
use quorate_topology::Route;
use quorate_types::{Refusal, TopicName};
use quorate_wire::{self as wire, v1};
use serde_json::{Value as Json, json};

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
