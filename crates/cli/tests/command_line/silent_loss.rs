//! No command loses messages in silence: it keeps them, asks for `--yes`, or fails.

use crate::dev::Dev;
use std::thread::sleep;
use std::time::Duration;

/// Longer than the time to live that the tests use.
const AFTER_EXPIRY: Duration = Duration::from_millis(2_100);

#[test]
fn seek_after_a_change_of_the_filter_keeps_redriven_messages_and_asks_about_the_others() {
    let dev = Dev::prepare(&[
        "queue create s t old",
        "publish t failed --routing-key old",
        "consume s --reject --yes --count 1",
        "redrive s --yes",
        "publish t waiting --routing-key old",
        "queue configure s --topic t --filter new",
    ]);

    dev.assert_refused("queue seek s earliest", "1 unsettled message");
    dev.run("queue seek s earliest --yes");
    assert!(dev.run("queue peek s --state dead").contains("failed"));
    dev.assert_refused("discard s", "1 dead letter");
}

#[test]
fn reject_asks_before_it_can_delete_a_message() {
    let dev = Dev::prepare(&[
        "queue create dropping t --type classic",
        "queue create keeping t --type classic --keep-rejected",
        "publish t first",
        "publish t second",
    ]);

    for name in ["dropping", "keeping"] {
        dev.assert_refused(&format!("consume {name} --reject --count 2"), "--yes");
        assert_eq!(dev.counters(name)["ready"], 2, "{name}");
        dev.run(&format!("consume {name} --reject --count 2 --yes"));
    }
    assert_eq!([&dev.counters("keeping")["dead"], &dev.counters("dropping")["dropped"]], [2, 2]);
}

#[test]
fn seek_asks_before_its_replay_overflows_the_backlog() {
    let dev = Dev::prepare(&[
        "topic create t --retention-age 1d",
        "queue create s t --max-length 1 --overflow drop-head",
        "publish t failed",
        "consume s --reject --yes --count 1",
        "publish t done",
        "consume s --count 1",
    ]);

    dev.assert_refused("queue seek s earliest", "--yes");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the node runs on the real clock")]
fn time_to_live_follows_the_original_in_a_replay_and_an_export() {
    let dev = Dev::prepare(&[
        "queue create s t",
        "publish t failed --ttl 2s",
        "consume s --reject --yes --count 1",
        "queue create other u",
        "publish u waiting",
        "queue configure other --message-ttl 2s",
    ]);
    assert!(dev.run("export t").contains(r#""ttl_ms":2000"#));
    sleep(AFTER_EXPIRY);

    // The first seek replays a dead letter, and the second a redriven message.
    for _ in 0..2 {
        dev.run("queue seek s earliest");
        let exported = dev.run("export --queue s");
        assert!(exported.contains("failed") && !exported.contains("ttl_ms"), "{exported}");
    }
    dev.assert_refused("queue seek other earliest", "1 unsettled message");
}

#[test]
fn cancelled_message_is_not_exported_and_takes_no_key_with_it() {
    let dev = Dev::prepare(&[
        "topic create t --retention-age 1d",
        "queue create s t",
        "publish t cancelled --delay 1h",
        "publish t kept",
        "topic cancel t 0",
        "topic create prices --compact",
        "queue create cache prices",
        "publish prices 20 --key book --delay 1h",
    ]);

    let exported = dev.run("export t");
    assert!(exported.contains("kept") && !exported.contains("cancelled"), "{exported}");
    dev.assert_refused("topic cancel prices 0", "compacted");
}

#[test]
fn message_that_no_header_filter_matches_is_not_reported_as_stored() {
    let dev = Dev::prepare(&["topic create t", "queue create s", "queue bind s t --header a=1"]);
    let lines = crate::write_file(dev.dir(), "lines", "{\"payload\":\"x\"}\n");

    dev.assert_refused("publish t x", "UNROUTABLE");
    dev.assert_refused(&format!("import t --producer p --file {lines}"), "UNROUTABLE");
    dev.run("publish t x --header a=1");
}

#[test]
fn publish_with_the_name_of_a_queue_suggests_the_option() {
    let dev = Dev::prepare(&["topic create t", "queue create s", "queue bind s t --header a=1"]);
    dev.run("queue create jobs");

    dev.assert_refused("publish jobs hello", "add --queue");
}
