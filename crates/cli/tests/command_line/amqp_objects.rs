//! The commands treat exchanges, streams and dead-letter queues as RabbitMQ's users expect.

use crate::dev::Dev;
use crate::stderr;
use serde_json::Value;

#[test]
fn binding_matches_as_the_type_of_its_exchange_says() {
    let dev = Dev::prepare(&[
        "exchange create direct --type direct",
        "exchange create headers --type headers",
        "queue create created direct #",
        "queue create bound",
        "queue bind bound direct #",
        "queue create configured direct old",
        "queue configure configured --topic direct --filter #",
        r#"queue bind bound headers --arguments {"format":"pdf"}"#,
    ]);

    dev.assert_refused("publish direct x --routing-key paid", "UNROUTABLE");
    assert!(dev.run("publish direct x --routing-key #").contains("routed to 3 queues"));
    dev.assert_refused("publish headers x --header format=txt", "UNROUTABLE");
    dev.run("publish headers x --header format=pdf");

    dev.run("queue unbind bound direct #");
    dev.run(r#"queue unbind bound headers --arguments {"format":"pdf"}"#);
}

#[test]
fn standard_exchange_has_its_type_before_an_amqp_client_has_connected() {
    let dev = Dev::prepare(&["queue create q --message-ttl 1h", "queue bind q amq.direct #"]);

    dev.assert_refused("publish amq.direct x --routing-key paid", "UNROUTABLE");
    dev.assert_refused("publish amq.fanout x", "UNROUTABLE");
    for kind in ["direct", "fanout"] {
        assert_eq!(dev.json(&format!("topic describe amq.{kind}"))["type"], kind);
    }
}

#[test]
fn only_the_type_decides_the_defaults_of_a_queue() {
    let dev = Dev::prepare(&[
        "topic create plain",
        "exchange create typed --type topic",
        "queue create a plain --max-length 2",
        "queue create b typed --argument x-max-length=2",
        "queue create c",
        "queue configure c --max-length 2",
    ]);

    for name in ["a", "b", "c"] {
        let publish = format!("publish {name} x --queue");
        dev.run(&publish);
        dev.run(&publish);
        dev.assert_refused(&publish, "BACKLOG_FULL");
        dev.run(&format!("consume {name} --reject --yes --count 1"));

        assert_eq!(dev.json(&format!("queue describe {name}"))["type"], "standard", "{name}");
        assert_eq!(dev.counters(name)["dead"], 1, "{name}");
    }

    let warning = stderr(&dev.command("definitions export").output().unwrap());
    assert!(warning.contains("3 queues and 0 topics"), "{warning}");
}

#[test]
fn setting_without_an_effect_is_pointed_out() {
    let dev = Dev::prepare(&[]);
    let note = stderr(
        &dev.command("queue create q --overflow drop-head --argument x-max-lenght=1").output().unwrap(),
    );

    assert!(note.contains("overflow is drop-head (No effect.") && note.contains("x-max-lenght"), "{note}");
    assert_eq!(dev.json("queue describe q")["no_effect"][0], "overflow");
    dev.assert_refused("queue configure q --max-age 1d", "does not allow the setting max-age");
}

#[test]
fn queue_is_declared_again_with_its_first_or_its_current_arguments() {
    let dev = Dev::prepare(&["queue create q --argument x-max-length=5", "queue configure q --max-length 9"]);

    dev.run("queue create q --argument x-max-length=5");
    dev.run("queue create q --argument x-max-length=9");
    dev.assert_refused("queue create q --argument x-max-length=7", "another value of max-length");
}

#[test]
fn commands_for_queues_find_a_stream() {
    let dev = Dev::prepare(&["queue create audit --type stream", "queue bind audit amq.fanout"]);

    assert!(dev.run("publish audit first --queue").contains("appended to the stream audit"));
    assert!(dev.run("publish amq.fanout second").contains("forwarded"));
    assert_eq!(dev.run("read audit --raw"), "first\nsecond\n");
    assert_eq!(dev.json("queue peek audit --contains sec")["payload"], "second");

    let listed = &dev.json("queue list")[0];
    assert_eq!([&listed["stats"]["name"], &listed["type"]], ["audit", "stream"]);
    assert_eq!(listed["stats"]["counters"]["ready"], 2);

    dev.assert_refused("queue purge audit", "`audit` is a stream");
    dev.assert_refused("queue delete audit", "2 retained messages");
    dev.run("queue delete audit --yes");
    dev.assert_refused("read audit", "does not exist");
}

#[test]
fn commands_for_dead_letters_work_on_a_dead_letter_queue() {
    let dev = Dev::prepare(&[
        "queue create dlq",
        "queue create work --argument x-dead-letter-exchange= --argument x-dead-letter-routing-key=dlq",
        "publish work a --queue",
        "publish work b --queue",
        "consume work --reject --yes --count 2",
    ]);
    let have_arrived = (0..500).any(|_| dev.counters("dlq")["ready"] == 2);
    assert!(have_arrived, "the dead letters did not arrive");

    assert_eq!(dev.run("queue peek dlq --state dead --output json").lines().count(), 2);
    dev.assert_refused("discard dlq", "2 dead letters");
    assert_eq!(dev.json("redrive dlq --limit 1")["messages"], 1);
    assert_eq!(dev.json("discard dlq --yes")["messages"], 1);
    assert_eq!(dev.run("consume work --count 1 --raw"), "a\n");
}

#[test]
fn connection_options_may_precede_the_command() {
    let dev = Dev::prepare(&[
        "vhost add shop",
        "-p shop queue create first",
        "queue --vhost=shop -o json create second",
    ]);

    assert_eq!(dev.json("-pshop --timeout 5s queue list").as_array().unwrap().len(), 2);
    assert_eq!(dev.json("queue list"), Value::Array(Vec::new()));
}

#[test]
fn last_administrator_is_not_removed_by_accident() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);

    for line in ["user delete admin", "user roles admin"] {
        dev.assert_refused(line, "last administrator");
    }

    dev.run("user add ann --no-password --tag administrator");
    dev.run("user tags ann");
    dev.run("user delete ann");
    dev.run("user delete admin --yes");
}
