//! The fuzz target for definitions. No output may contain the password.

use super::{redact_json, summarize};
use crate::federation::retirement;
use quorate_fuzz::run;
use quorate_machine::{Link, LinkKey, LinkKind};
use serde_json::{Value as Json, json};

/// No mutation removes the `:` and the `@` around it, so it stays a password.
const LOGIN: &str = "anna:sesame@";

#[test]
fn fuzz_link_definition() {
    run!(|source, stats| {
        let mut address = b"host:5671/shop?heartbeat=5&cacertfile=ca.pem".to_vec();
        source.damage(&mut address);
        let mut others = br#"{"src-queue":"a","dest-exchange":"b","src-prefetch-count":5,"publish-properties":{"priority":1}}"#.to_vec();
        if source.boolean() {
            source.damage(&mut others);
        }

        let key = LinkKey::new(LinkKind::FederationUpstream, "u");
        let row = Link::new(key, Default::default(), None, String::from_utf8_lossy(&others).into());
        assert_eq!(retirement::names_in(&row), None);

        let mut json: Json =
            serde_json::from_slice(&others).ok().filter(Json::is_object).unwrap_or(json!({}));
        json["src-uri"] = format!("amqps://{LOGIN}{}", String::from_utf8_lossy(&address)).into();
        json["dest-uri"] = "amqp://".into();
        stats.count_valid();

        let result = summarize(LinkKind::Shovel, &json);
        let upstream = summarize(LinkKind::FederationUpstream, &json!({ "uri": json["src-uri"] }));
        stats.count_damaged(result.is_ok());
        redact_json(&mut json);

        let output = format!("{result:?} {upstream:?} {json}");
        assert!(!output.contains("sesame"), "{output}");
    });
}

#[test]
fn fuzz_webhook_url() {
    run!(|source, stats| {
        let mut address = b"host:8443/hook?tenant=7".to_vec();
        source.damage(&mut address);

        let url = format!("https://{LOGIN}{}", String::from_utf8_lossy(&address));
        let result =
            summarize(LinkKind::Shovel, &json!({ "src-uri": "amqp://", "src-queue": "a", "dest-uri": url }));
        stats.count_valid();
        stats.count_damaged(result.is_ok());

        assert!(!format!("{result:?}").contains("sesame"), "{result:?}");
    });
}
