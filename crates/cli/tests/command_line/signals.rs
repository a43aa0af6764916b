//! Signals stop a command whose output is read slowly, or not at all.

use crate::dev::Dev;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MESSAGES: usize = 400;
/// Large enough that a pipe holds only a few messages, and small enough that the client prefetches many.
const MESSAGE_BYTES: usize = 8 << 10;
/// The time that a slow reader needs for one message.
const READ_TIME: Duration = Duration::from_millis(20);

fn dev_with_backlog() -> Dev {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create packing orders");
    let lines = ("x".repeat(MESSAGE_BYTES) + "\n").repeat(MESSAGES);
    dev.run(&format!("publish orders --lines --file {}", crate::write_file(dev.dir(), "lines", &lines)));
    dev
}

/// Starts a command and reads its first line, which shows that the command is handling signals.
fn start(dev: &Dev, line: &str) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut child = dev.command(line).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    (child, lines)
}

#[tokio::test]
async fn first_signal_stops_consume_after_the_current_message() {
    let dev = dev_with_backlog();
    for (line, acks) in [("consume packing --raw --no-ack", false), ("consume packing --raw", true)] {
        let (mut child, lines) = start(&dev, line);
        let mut printed = 1;
        for line in lines {
            assert_eq!(line.unwrap().len(), MESSAGE_BYTES);
            printed += 1;
            if printed == 20 {
                kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
            }
            sleep(READ_TIME).await;
        }
        assert_eq!(child.wait().unwrap().code(), Some(0), "{line}");
        assert!(printed < 80, "{line} printed {printed} messages");
        let acked = if acks { printed } else { 0 };
        assert_eq!(dev.counters("packing")["acked"], acked, "{line} printed {printed} messages");
    }
}

#[tokio::test]
async fn second_signal_exits_while_a_write_is_blocked() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create large files");
    // The write of this message cannot finish, because the test reads only its first line.
    let content = format!("first line\n{}", "x".repeat(900 << 10));
    dev.run(&format!("publish files --file {}", crate::write_file(dev.dir(), "large", &content)));
    for line in ["consume large --raw --no-ack", "consume large --raw"] {
        let (mut child, _unread) = start(&dev, line);
        let interrupt = async {
            while child.try_wait().unwrap().is_none() {
                kill_process(Pid::from_child(&child), Signal::INT).unwrap();
                sleep(READ_TIME).await;
            }
        };
        if timeout(Duration::from_secs(20), interrupt).await.is_err() {
            child.kill().unwrap();
        }
        assert_eq!(child.wait().unwrap().code(), Some(130), "{line}");
    }
}

#[tokio::test]
async fn interrupted_move_counts_every_message_that_it_moved() {
    let dev = Dev::start(&["--nodes=1"]);
    // With one message in each commit, commits are in flight whenever the signal arrives.
    dev.run("queue create loop t");
    dev.run(&format!(
        "publish t --lines --file {}",
        crate::write_file(dev.dir(), "lines", &"x\n".repeat(50_000))
    ));
    let acked = || dev.counters("loop")["acked"].as_u64().unwrap();

    let child = dev.command("move loop --topic t --yes --credit 1").stdout(Stdio::piped()).spawn().unwrap();
    let started = timeout(Duration::from_secs(60), async {
        while acked() == 0 {
            sleep(READ_TIME).await;
        }
    })
    .await;
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();

    let printed = crate::stdout(&child.wait_with_output().unwrap());
    assert!(started.is_ok() && printed.starts_with(&format!("moved {} message", acked())), "{printed}");
}

/// After a hangup, the terminal of a node also refuses its log, as this closed pipe does.
#[test]
fn node_survives_a_hangup_and_the_loss_of_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut serve = crate::command(&[
        "serve",
        "--exit-with-parent",
        "--listen-client=127.0.0.1:0",
        "--listen-peer=127.0.0.1:0",
    ]);
    serve
        .args(["http", "dashboard", "amqp", "mqtt", "management"].map(|port| format!("--listen-{port}=off")));
    serve.arg("--data-dir").arg(dir.path());
    let mut node = serve.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines().map(Result::unwrap);

    assert!(log.any(|line| line.contains("listening")));
    kill_process(Pid::from_child(&node), Signal::HUP).unwrap();
    assert!(log.any(|line| line.contains("ignoring SIGHUP")), "the node has exited");

    // The wait closes standard input, and the node logs that it stops.
    drop(log);
    assert_eq!(node.wait().unwrap().code(), Some(0));
}
