//! Fuzz targets for the files that users supply: import lines, configuration and profiles. See docs/development/fuzzing.md.

use crate::config::rabbitmq::syntax::{self, Setting};
use crate::config::{RawSettings, Settings};
use crate::connect::profiles::{self, Profile};
use crate::output::json_line::{self, LineError};
use bytes::Bytes;
use quorate_client::{Message, StoredMessage};
use quorate_fuzz::{Codec, Source, Target, run};
use quorate_types::Millis;
use std::collections::BTreeMap;
use std::time::Duration;

fn bytes(source: &mut Source<'_>) -> Bytes {
    if source.boolean() { source.text().into() } else { source.bytes(20).into() }
}

fn message(source: &mut Source<'_>) -> Message {
    Message {
        routing_key: source.text(),
        key: bytes(source),
        headers: (0..source.below(3)).map(|_| (source.text(), bytes(source))).collect(),
        payload: bytes(source),
        message_id: source.text(),
        ttl: Duration::from_millis(source.number()),
        deliver_at: Millis::new(source.number()),
        delay: Duration::from_millis(source.number()),
        priority: source.byte(),
        amqp_properties: bytes(source),
    }
}

/// A line of `quorate import` round-trips, or is rejected.
#[test]
fn fuzz_line() {
    // An import turns a delay into a delivery time.
    const STORED_AT: Millis = Millis::new(0);
    let codec = Codec::<Message, LineError> {
        encode: |message| {
            let stored = StoredMessage { offset: 0, timestamp: STORED_AT, message: message.clone() };
            json_line::encode("", stored).unwrap()
        },
        decode: |line| json_line::decode(line).map(|message| message.copy_of_stored(STORED_AT)),
    };
    let target = Target::new(&codec).with_memory_limit(16 << 10, 64);
    run!(|source, stats| {
        let message = message(source).copy_of_stored(STORED_AT);
        target.check(source, stats, &message);
    });
}

/// A configuration file round-trips, and its settings either resolve to a stable configuration or are rejected.
#[test]
fn fuzz_config() {
    let codec = Codec::<RawSettings, toml::de::Error> {
        encode: |typed| toml::to_string(typed).unwrap().into_bytes(),
        decode: |bytes| toml::from_str(&String::from_utf8_lossy(bytes)),
    };
    let target = Target::new(&codec);
    run!(|source, stats| {
        // A file with many random settings nearly always has an invalid one. Each zero leaves out one setting.
        let choices = [vec![0; source.below(80)], source.bytes(24)].concat();
        let Ok(typed) = Source::new(&choices).any_human_readable::<RawSettings>() else { return };
        // TOML cannot represent integers of 2^63 and above.
        if toml::to_string(&typed).is_ok() {
            target.check(source, stats, &typed);
        }
        if let Ok(settings) = Settings::resolve(typed) {
            let again = Settings::resolve(settings.effective.clone()).unwrap();
            assert_eq!(again.effective, settings.effective);
        }
    });
}

/// A quoted value of `rabbitmq.conf` round-trips, and no text makes a reader of RabbitMQ's configuration panic.
#[test]
fn fuzz_rabbitmq_config() {
    run!(|source, stats| {
        let value = source.text().replace(['\'', '\r', '\n'], "");
        let conf = format!("# The user.\r\ndefault_pass = '{value}' # why\r\n");
        assert_eq!(syntax::parse_conf(&conf), Ok(vec![Setting { key: "default_pass".to_owned(), value }]));
        stats.count_valid();

        let mut bytes =
            (conf + r#"arguments = -rabbit load_definitions "$(A)" cluster_nodes {[a@b]}"#).into_bytes();
        source.damage(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);

        assert!(syntax::scan_erlang(&text).iter().all(|setting| text.contains(&setting.value)));
        assert_eq!(syntax::substitute(&text, |name| Some(format!("$({name})"))).unwrap(), text);
        stats.count_damaged(syntax::parse_conf(&text).is_ok());
    });
}

/// A profiles file round-trips, or is rejected.
#[test]
fn fuzz_profiles() {
    let codec = Codec::<BTreeMap<String, Profile>, String> {
        encode: |profiles| toml::to_string(profiles).unwrap().into_bytes(),
        decode: |bytes| profiles::parse(&String::from_utf8_lossy(bytes)),
    };
    let target = Target::new(&codec);
    run!(|source, stats| {
        let profile = Profile {
            nodes: vec![source.text()],
            user: source.boolean().then(|| source.text()),
            password_file: source.boolean().then(|| source.text().into()),
            insecure: source.boolean(),
            ..Profile::default()
        };
        let profiles = BTreeMap::from([(source.text(), profile)]);
        target.check(source, stats, &profiles);
    });
}
