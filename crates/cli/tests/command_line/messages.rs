//! The text that commands print about messages and missing objects.

use crate::dev::Dev;
use crate::stderr;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[test]
fn missing_object_is_reported_with_existing_names_and_fitting_advice() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);
    for setup in [
        "queue create packing orders",
        "publish orders x --producer ingest",
        "vhost add shop",
        "role put clerk consume",
    ] {
        dev.run(setup);
    }
    for (command, ending) in [
        ("topic describe odrers", "TOPIC_NOT_FOUND: topic `odrers` does not exist; did you mean `orders`?"),
        ("read amq.topc", "topic `amq.topc` does not exist; did you mean `amq.topic`?"),
        ("topic delete nope", "topic `nope` does not exist; existing topics: `orders`"),
        ("read orders --vhost shop", "does not exist in virtual host `shop`; there are no topics"),
        ("consume pakcing", "queue `pakcing` does not exist; did you mean `packing`?"),
        ("consume nope", "`packing`; create it with `quorate queue create nope TOPIC`"),
        ("queue delete nope", "existing queues: `packing`"),
        ("producer show ingets", "producer `ingets` does not exist; did you mean `ingest`?"),
        ("topic list --vhost shpo", "virtual host `shpo` does not exist; did you mean `shop`?"),
        ("vhost delete nope", "existing virtual hosts: `/`, `shop`"),
        ("user delete admni", "user `admni` does not exist; did you mean `admin`?"),
        ("user add ann --no-password --role clrek", "role `clrek` does not exist; did you mean `clerk`?"),
        ("role delete nope", "existing roles: `admin`, `clerk`"),
    ] {
        let output = dev.command(command).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{command}: {}", stderr(&output));
        assert!(stderr(&output).trim_end().ends_with(ending), "{command}: {}", stderr(&output));
    }
}

#[test]
fn publish_to_a_mistyped_topic_that_is_created_automatically_suggests_the_right_one() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create packing orders");
    let output = dev.command("publish odrers book").output().unwrap();
    assert!(stderr(&output).contains("did you mean `orders`?"), "{}", stderr(&output));
}

#[test]
fn text_output_shows_key_and_dead_letter_reason() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create repair failed");
    dev.run("queue create packing orders --dead-letter-exchange failed");
    dev.run("publish orders book --routing-key paid --key c7");
    assert_eq!(dev.run("consume packing --reject --yes --count 1"), "orders@0  paid  key=c7  book\n");
    for command in ["read failed", "queue peek repair", "consume repair --count 1"] {
        let text = dev.run(command);
        assert!(text.contains("failed@0  paid  key=c7  dead-letter=rejected  book"), "{command}: {text}");
    }
    let trace = dev.run("topic trace orders 0");
    assert!(trace.contains("has no gaps") && !trace.contains("1970"), "{trace}");
}

#[test]
fn peek_without_messages_says_so_and_points_to_dead_letters() {
    let dev = Dev::start(&["--nodes=1"]);
    let note = |options: &str| {
        let output = dev.command(&format!("queue peek packing --linearizable{options}")).output().unwrap();
        assert!(output.status.success() && output.stdout.is_empty(), "{options}: {output:?}");
        stderr(&output)
    };
    dev.run("queue create packing orders");
    assert_eq!(note(""), "queue `packing` has no unsettled messages\n");
    assert_eq!(note(" --state dead"), "queue `packing` has no dead letters\n");
    dev.run("publish orders book");
    assert_eq!(
        note(" --state leased --state delayed"),
        "queue `packing` has no unacked or delayed messages\n"
    );
    assert_eq!(note(" --position 9"), "queue `packing` has no unsettled messages from position 9 on\n");
    let output = dev.command("queue peek packing --linearizable").output().unwrap();
    assert!(!output.stdout.is_empty() && output.stderr.is_empty(), "{output:?}");
    dev.run("consume packing --reject --yes --count 1");
    assert_eq!(
        note(""),
        "queue `packing` has no unsettled messages; show its dead letters with `--state dead`\n"
    );
    assert_eq!(note(" --output json"), "");
}

#[test]
fn pause_holds_messages_and_purge_and_discard_delete_only_selected_ones() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);
    dev.run("queue create repair failed");
    dev.run("queue create packing orders --dead-letter-exchange failed");
    dev.run("queue pause packing");
    let lines = crate::write_file(dev.dir(), "lines", "a\nb\nc\nd\n");
    dev.run(&format!("publish orders --lines --file {lines}"));
    let described = dev.run("queue describe packing");
    assert!(described.contains("paused         by admin at "), "{described}");
    assert!(described.contains("next position  4\n"), "{described}");
    let moved = dev.command("move packing --topic failed --yes").output().unwrap();
    assert!(stderr(&moved).contains("it is paused: resume it first"), "{}", stderr(&moved));

    dev.assert_refused("queue purge packing", "delete 4 messages from packing");
    assert_eq!(dev.run("queue purge packing --before-position 2 --yes"), "purged 2 messages from packing\n");
    dev.run("queue resume packing");
    assert!(!dev.run("queue describe packing").contains("paused"));
    dev.run("consume packing --reject --yes --count 2");
    assert_eq!(dev.run("discard repair --queued --number 0 --yes"), "deleted 1 dead letter from repair\n");
    assert_eq!(dev.run("consume repair --count 1 --raw"), "d\n");
}

#[test]
fn move_to_a_topic_asks_first_and_ends_although_its_messages_return() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create loop t");
    dev.run("queue create other t");
    dev.run(&format!("publish t --lines --file {}", crate::write_file(dev.dir(), "lines", "a\nb\nc\n")));

    dev.assert_refused("move loop --topic t", "would move 3 messages from loop to t");
    assert_eq!(dev.run("move loop --topic t --yes"), "moved 3 messages from loop to t\n");
    dev.assert_refused("queue purge loop", "delete 3 messages");
    dev.assert_refused("queue purge other", "delete 6 messages");
}

#[test]
fn move_refuses_an_internal_topic_and_takes_no_message_that_has_returned() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create urgent t --max-priority 5");
    dev.run("queue create copies t");
    dev.run("topic create inner --type fanout --internal");
    dev.run("publish t low");
    dev.run("publish t high --priority 5");
    dev.run("queue purge copies --yes");

    dev.assert_refused("move urgent --topic inner --yes", "it is internal");
    assert_eq!(dev.run("move urgent --topic t --yes --credit 1"), "moved 2 messages from urgent to t\n");
    assert_eq!(dev.run("consume copies --count 2 --raw"), "low\nhigh\n");
}

#[test]
fn refused_move_gives_the_reason_without_amqp_codes() {
    let dev =
        Dev::prepare(&["queue create a t", "queue create b --max-length 1", "publish t x", "publish t y"]);

    dev.assert_refused("move a b --yes", "error: BACKLOG_FULL: the backlog of queue b");
}

#[tokio::test]
async fn checkpoint_of_a_link_has_no_age() {
    let dev = Dev::prepare(&[
        "vhost create far",
        "link create x --src-queue a --dest-queue b --dest-uri amqp:///far",
    ]);

    let started = timeout(Duration::from_secs(60), async {
        loop {
            sleep(Duration::from_millis(200)).await;
            let listed = dev.run("queue list --vhost far --contains amq.link.");
            if listed.contains("keeps up") {
                break listed;
            }
        }
    });

    let listed = started.await.unwrap();
    assert!(!listed.contains(':'), "the column OLDEST has a time: {listed}");
}

#[test]
fn seek_returns_when_the_messages_are_ready() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("topic create orders --retention-age 1h");
    dev.run("queue create packing orders paid");
    let lines = crate::write_file(dev.dir(), "lines", &"x\n".repeat(30_000));
    dev.run(&format!("publish orders --routing-key paid --lines --file {lines}"));
    dev.run("queue purge packing --yes");
    dev.assert_refused("topic delete orders", "30000 retained messages");
    dev.run("queue seek packing earliest");
    for (line, count) in
        [("queue seek packing offset:10", "10 unsettled"), ("queue delete packing", "30000 unsettled")]
    {
        let error = stderr(&dev.command(line).output().unwrap());
        assert!(error.contains(count) && error.contains("--yes"), "{line}: {error}");
    }

    for (to, ready) in [("earliest", 30_000), ("offset:10", 29_990), ("latest", 0)] {
        let text = dev.run(&format!("queue seek packing {to} --yes"));
        assert!(text.ends_with(&format!("it now has {ready}\n")), "{to}: {text}");
        assert_eq!(dev.counters("packing")["ready"], ready, "{to}");
    }
}

#[test]
fn discarded_lines_are_not_counted_as_stored() {
    let dev = Dev::start(&["--nodes=1"]);
    let publish =
        format!("publish orders --lines --file {}", crate::write_file(dev.dir(), "lines", "a\nb\n"));
    let output = dev.command(&publish).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = crate::stdout(&output);
    assert!(text.starts_with("no messages stored; 2 discarded"), "{text}");
    dev.run("queue create packing orders");
    assert_eq!(dev.run(&publish), "2 messages stored, orders@2 to orders@3\n");
}

#[test]
fn export_reports_the_next_offset() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("vhost add shop");
    dev.run("topic create clicks --retention-age 1h --vhost shop");
    dev.run("publish clicks x --vhost shop");

    let export = format!("export clicks --vhost shop --file {}", dev.dir().join("export").display());
    assert_eq!(dev.run(&export), "exported 1 message; the next offset is 1\n");
}

#[test]
fn built_in_role_can_be_shown() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);
    assert_eq!(dev.run("role show admin"), "publish,consume,configure,administer,observe@*:#\n");
}

#[test]
fn backup_is_verified_and_a_dry_run_finds_a_damaged_file() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create packing orders");
    dev.run("publish orders book");

    let mut backup = dev.command("backup").output().unwrap().stdout;
    let file = dev.dir().join("backup");
    let dry_run = format!("restore --dry-run --file {}", file.display());
    std::fs::write(&file, &backup).unwrap();
    assert!(dev.run(&dry_run).starts_with("the backup can be restored"));

    let middle = backup.len() / 2;
    backup[middle] ^= 1;
    std::fs::write(&file, &backup).unwrap();
    assert!(!dev.command(&dry_run).output().unwrap().status.success());
}
