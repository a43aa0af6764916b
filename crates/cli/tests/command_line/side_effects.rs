//! A command reports the state that it leaves, and a refused command changes nothing.

use crate::dev::Dev;
use crate::{stderr, write_file};
use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, symlink};
use std::process::Command;

#[test]
fn repeated_commands_describe_the_state_that_exists() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create s t");

    for line in ["queue create s t created", "queue create s"] {
        assert_eq!(dev.run(line), "queue s is ready and receives # from t, created from t\n");
    }
    assert!(dev.run("queue bind s t created").starts_with("kept the existing binding"));

    let add =
        format!("user add ann --new-password-file {}", write_file(dev.dir(), "secret", "the first password"));
    dev.run(&add);
    dev.run(&add);
    dev.assert_refused(&format!("{add} --role admin"), "USER_EXISTS");
    write_file(dev.dir(), "secret", "the second password");
    dev.assert_refused(&add, "USER_EXISTS");
}

#[test]
fn refused_commands_change_nothing() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create s --max-length 5");
    let state = || ["topic list", "queue list --output json"].map(|line| dev.run(line));
    let before = state();

    for (line, error) in [
        ("queue bind s new --start offset:5", "OFFSET_OUT_OF_RANGE"),
        ("queue bind s new --json-header a=b", "INVALID_ARGUMENT"),
        ("queue create other new --start offset:5", "OFFSET_OUT_OF_RANGE"),
        ("queue create s new --start offset:5 --max-length 5", "OFFSET_OUT_OF_RANGE"),
        ("queue configure s --delivery-limit 2 --topic new --filter a", "TOPIC_NOT_FOUND"),
        ("queue create other new orders.>", "'orders.*.#'"),
        ("queue bind s new orders/+/x", "'orders.*.x'"),
        ("redrive s --reason max-attempts", "max_attempts"),
        ("redrive s --topic new", "TOPIC_NOT_FOUND"),
    ] {
        dev.assert_refused(line, error);
    }
    assert_eq!(state(), before);

    let file = dev.dir().join("export");
    dev.assert_refused(&format!("export new --file {}", file.display()), "TOPIC_NOT_FOUND");
    assert!(!file.exists());
}

#[test]
fn refused_restore_keeps_the_empty_vhosts() {
    let dev = Dev::start(&["--nodes=1"]);
    let file = dev.dir().join("backup");
    for line in ["vhost add empty", "vhost add shop", "topic create t --vhost shop"] {
        dev.run(line);
    }
    dev.run("queue create s t --vhost shop");
    dev.run("publish t kept --vhost shop");
    dev.run(&format!("backup --all --file {}", file.display()));

    let before = dev.run("vhost list --output json");
    dev.assert_refused(&format!("restore --file {}", file.display()), "VHOST_NOT_EMPTY");
    assert_eq!(dev.run("vhost list --output json"), before);

    // A stream cannot be checked in advance, so the restore is undone.
    let mut restore = dev.command("restore /=copy empty shop");
    let refused = restore.stdin(File::open(&file).unwrap()).output().unwrap();
    assert!(stderr(&refused).contains("VHOST_NOT_EMPTY"), "{refused:?}");
    assert!(!dev.run("vhost list").contains("copy"));
    dev.run("topic create t --vhost empty");
}

#[test]
fn output_goes_through_links_and_pipes_and_overwrites_only_on_request() {
    let dev = Dev::start(&["--nodes=1"]);
    let [link, target, pipe] = ["link", "target", "pipe"].map(|name| dev.dir().join(name));
    symlink("target", &link).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

    for (command, start) in [("backup", "quorate backup"), ("definitions export", "{")] {
        let to_link = format!("{command} --file {}", link.display());
        fs::write(&target, "old").unwrap();
        dev.assert_refused(&to_link, "--overwrite");
        assert_eq!(fs::read(&target).unwrap(), b"old");

        dev.run(&format!("{to_link} --overwrite"));
        assert!(link.is_symlink() && fs::read(&target).unwrap().starts_with(start.as_bytes()));

        let path = pipe.clone();
        let reader = std::thread::spawn(move || fs::read(path).unwrap());
        dev.run(&format!("{command} --file {}", pipe.display()));
        assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
        assert!(reader.join().unwrap().starts_with(start.as_bytes()));
    }
}
