//! The users, policies, topics, queues and bindings.

use super::{DEPOT, SAMPLES, SHOP};
use anyhow::{Result, ensure};
use quorate_client::{Client, v1};
use serde_json::{Value as Json, json};

pub const CLERK_PASSWORD: &str = "a-frozen-password";
/// The password of the example hash in RabbitMQ's documentation.
pub const IMPORTED_PASSWORD: &str = "test12";

/// The definitions file with which the nodes start.
pub const STARTUP: &str =
    r#"{"users": [{"name": "auditor", "password": "another-frozen-password", "tags": "monitoring"}]}"#;

/// The longest deduplication window, and the highest age of a dead letter.
const DECADE_MS: u64 = 10 * 365 * 24 * 60 * 60 * 1_000;
/// The longest retention.
const CENTURY_MS: u64 = 10 * DECADE_MS;

pub async fn import(admin: &Client) -> Result<()> {
    import_part(admin, &access()).await?;
    import_part(admin, &topology()).await?;

    let grant = v1::Grant {
        permissions: vec!["observe".to_owned()],
        vhost: DEPOT.to_owned(),
        name_filter: "#".to_owned(),
        name_regex: None,
    };
    admin.put_role("observer", vec![grant]).await?;
    admin.set_roles("clerk", &["observer".to_owned()]).await?;

    let scope = Some(v1::quota::Scope::User("clerk".to_owned()));
    Ok(admin.put_quota(v1::Quota { scope, messages_per_second: Some(500), ..Default::default() }).await?)
}

pub async fn import_part(admin: &Client, part: &Json) -> Result<()> {
    let request = v1::ImportDefinitionsRequest { file: part.to_string().into(), ..Default::default() };
    let report = admin.import_definitions(request).await?;

    ensure!(report.objects.iter().all(|object| object.action != "skip"), "{report:?}");
    Ok(())
}

fn access() -> Json {
    json!({
        "vhosts": [
            { "name": SHOP, "metadata": { "description": "The shop" }, "limits": { "max-queues": 1000 } },
            { "name": DEPOT },
        ],
        "users": [
            { "name": "clerk", "password": CLERK_PASSWORD, "tags": "management" },
            {
                "name": "imported",
                "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
                "hashing_algorithm": "rabbit_password_hashing_sha256",
                "tags": "",
            },
        ],
        "permissions": [{ "user": "clerk", "vhost": SHOP, "configure": "^$", "write": "^orders$", "read": ".*" }],
        "topic_permissions": [{ "user": "clerk", "vhost": SHOP, "exchange": "orders", "write": "^order", "read": ".*" }],
    })
}

fn topology() -> Json {
    json!({
        "policies": [{
            "vhost": SHOP, "name": "short", "pattern": "^latest$", "apply-to": "queues", "priority": 1,
            "definition": { "max-length": 2, "overflow": "drop-head" },
        }],
        "exchanges": [
            topic(SAMPLES, json!({ "retention-age": CENTURY_MS })),
            topic("orders", json!({ "retention-age": CENTURY_MS, "deduplication-window": DECADE_MS })),
            topic("prices", json!({ "compact": true })),
            topic("reminders", json!({ "retention-age": CENTURY_MS })),
            topic("ledger", json!({ "retention-age": CENTURY_MS })),
            topic("failures", json!({})),
            topic("parcels", json!({})),
        ],
        "queues": [
            queue("as-amqp", json!({ "type": "classic" })),
            queue("as-amqp10", json!({ "type": "classic" })),
            queue("as-http", json!({ "type": "classic" })),
            queue("packing", json!({ "type": "classic" })),
            queue("review", json!({ "type": "standard", "dead-letter-age": DECADE_MS })),
            queue("billing", json!({ "type": "quorum", "dead-letter-exchange": "failures" })),
            queue("failed", json!({ "type": "classic" })),
            queue("urgent", json!({ "type": "classic", "max-priority": 3 })),
            queue("latest", json!({ "type": "classic" })),
            queue("reminders", json!({ "type": "standard", "key-ordered": true })),
            queue("payments", json!({ "type": "standard", "deduplication-window": DECADE_MS })),
            queue("outbox", json!({ "type": "classic" })),
            queue("wills", json!({ "type": "classic" })),
        ],
        "bindings": [
            binding(SAMPLES, "as-amqp"),
            binding(SAMPLES, "as-amqp10"),
            binding(SAMPLES, "as-http"),
            binding("orders", "packing"),
            binding("orders", "billing"),
            binding("orders", "urgent"),
            binding("orders", "latest"),
            binding("ledger", "review"),
            binding("failures", "failed"),
            binding("reminders", "reminders"),
            binding("parcels", "outbox"),
        ],
    })
}

fn topic(name: &str, settings: Json) -> Json {
    json!({ "vhost": SHOP, "name": name, "type": "topic", "durable": true, "settings": settings })
}

fn queue(name: &str, settings: Json) -> Json {
    json!({ "vhost": SHOP, "name": name, "durable": true, "settings": settings })
}

fn binding(topic: &str, queue: &str) -> Json {
    json!({ "vhost": SHOP, "source": topic, "destination": queue, "destination_type": "queue", "routing_key": "#" })
}
