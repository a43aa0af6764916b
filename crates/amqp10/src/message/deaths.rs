//! Converts the history of a dead letter between the header `x-death` and the annotation `x-opt-deaths`.

use super::tables::{string_or_binary, timestamp};
use crate::codec::{ArrayBuilder, Builder, Items, Value};
use quorate_amqp::codec::{self as amqp091, Array, Table};

pub(super) const DEATHS: &str = "x-opt-deaths";

/// The value of the annotation. The header has only one time for each death, so both times are the same.
pub(super) fn to_annotation(deaths: Array<'_>) -> ArrayBuilder {
    ArrayBuilder::maps(deaths.values().filter_map(|death| match death {
        amqp091::Value::Table(death) => Some(annotation_entry(death)),
        _ => None,
    }))
}

/// The value of the header, as a list. It has only the fields that the client has sent, so that few bytes cannot become many.
pub(super) fn to_header(deaths: Items<'_>) -> Builder {
    let mut list = Builder::default();

    for death in deaths.values() {
        let mut entry = Builder::default();
        if let Some(ttl) = death.get("ttl").as_integer() {
            entry.insert(Value::symbol("original-expiration"), ttl.to_string().as_str());
        }
        for (key, value) in death.entries() {
            match key.as_str() {
                Some("count" | "reason" | "queue" | "exchange" | "routing-keys") => entry.insert(key, value),
                Some("first-time") => entry.insert(Value::symbol("time"), value),
                _ => continue,
            };
        }

        if !entry.is_empty() {
            list.push(entry.map());
        }
    }
    list
}

fn annotation_entry(death: Table<'_>) -> Builder {
    let mut map = Builder::default();

    for entry in death.entries() {
        let key = Value::Symbol(entry.name);
        match (entry.name, entry.value) {
            (b"queue" | b"exchange", amqp091::Value::String(name)) => map.insert(key, string_or_binary(name)),
            (b"reason", amqp091::Value::String(reason)) if reason.is_ascii() => {
                map.insert(key, Value::Symbol(reason))
            }
            (b"count", amqp091::Value::Integer(count)) => map.insert(key, count.unsigned_abs()),
            (b"time", amqp091::Value::Timestamp(seconds)) => map
                .insert(Value::symbol("first-time"), timestamp(seconds))
                .insert(Value::symbol("last-time"), timestamp(seconds)),
            (b"original-expiration", amqp091::Value::String(text)) => {
                map.insert(Value::symbol("ttl"), parse_ttl(text))
            }
            (b"routing-keys", amqp091::Value::Array(keys)) => {
                let keys =
                    keys.values().filter_map(|key| key.to_text().filter(|text| str::from_utf8(text).is_ok()));
                map.insert(key, ArrayBuilder::strings(keys).array())
            }
            _ => continue,
        };
    }
    map
}

/// Reads the property `expiration`. A time of more than 49 days does not fit into the field `ttl`.
pub(super) fn parse_ttl(expiration: &[u8]) -> Option<u32> {
    str::from_utf8(expiration).ok()?.parse().ok()
}
