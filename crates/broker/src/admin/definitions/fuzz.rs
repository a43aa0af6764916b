//! Fuzz target for definitions files. See docs/development/fuzzing.md.

use super::fields::{Fields, decode_json};
use super::file::File;
use super::host_plan;
use super::steps::Report;
use super::unknown_names;
use super::wanted::Wanted;
use crate::admin::topology::listing::catalog::Catalog;
use crate::vhost::host_settings::HostSettings;
use futures::FutureExt;
use quorate_fuzz::run;
use serde_json::Value as Json;

const FILE: &str = r#"{
    "vhosts": [{"name": "/", "tags": "a,b", "default_queue_type": "quorum", "limits": {"max-queues": 5}}],
    "policies": [{"name": "p", "vhost": "/", "pattern": "^q", "priority": 1, "definition": {"max-length": 5, "key-ordered": true}}],
    "parameters": [{"component": "operator_policy", "name": "o", "vhost": "/", "value": {"pattern": "", "definition": {"expires": 9}}}],
    "exchanges": [{"name": "x", "vhost": "/", "type": "headers", "arguments": {"alternate-exchange": "amq.fanout"}}, {"name": "t", "vhost": "/", "type": "topic"}],
    "queues": [{"name": "q", "vhost": "/", "arguments": {"x-message-ttl": 7}, "settings": {"max-length": 3}}, {"name": "s", "vhost": "/", "arguments": {"x-queue-type": "stream"}}],
    "bindings": [{"source": "x", "destination": "q", "vhost": "/", "arguments": {"x-match": "any", "size": [1.5, null]}}],
    "quorate": {
        "queue_bindings": [{"topic": "t", "queue": "q", "headers": {"headers": [{"name": "a", "value": "b"}]}}]
    }
}"#;

/// Plans the import into an empty cluster, and returns the number of skipped objects.
fn plan(json: &Json) -> Option<usize> {
    let mut report = Report::default();
    unknown_names::report(Fields(json), &mut report);

    for (name, part) in File::new(json, None, &mut report).ok()?.virtual_hosts {
        let changes = host_plan::plan(name, &part, HostSettings::default().config(), &mut report);
        let settings = HostSettings::default().with(&changes.settings);

        let catalog = Catalog::default();
        Wanted::new(name, &catalog, &settings).add_all(&part, &mut report).now_or_never().unwrap();
    }

    Some(report.into_response(0).objects.len())
}

#[test]
fn fuzz_definitions() {
    assert_eq!(plan(&decode_json(FILE.as_bytes()).unwrap()), Some(0));

    run!(|source, seen| {
        seen.count_valid();
        let mut bytes = FILE.as_bytes().to_vec();
        source.damage(&mut bytes);

        assert!(Catalog::decode(&bytes).is_err());
        seen.count_damaged(decode_json(&bytes).ok().and_then(|json| plan(&json)).is_some());
    });
}
