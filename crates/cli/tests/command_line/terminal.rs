//! Control characters are escaped on a terminal, and only there.

use crate::dev::Dev;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::process::Command;

/// Sets the window title, and contains a C1 control, DEL, a right-to-left override and a carriage return.
const HOSTILE: &str = "\x1b]0;owned\x07\u{9b}\x7f\u{202e}\r";

/// Runs a command on a pseudo-terminal and returns what it wrote.
///
/// The command writes to the master side, and the kernel echoes the bytes back. Opening the other side would need `unsafe`.
fn on_terminal(mut command: Command) -> String {
    let mut terminal = OpenOptions::new().read(true).write(true).open("/dev/ptmx").unwrap();
    let mut settings = tcgetattr(&terminal).unwrap();
    settings.make_raw();
    settings.local_modes = LocalModes::ECHO;
    tcsetattr(&terminal, OptionalActions::Now, &settings).unwrap();
    command.stdout(terminal.try_clone().unwrap()).stderr(terminal.try_clone().unwrap()).status().unwrap();
    // 0xff is not part of any UTF-8 text.
    terminal.write_all(&[0xff]).unwrap();
    let mut written = Vec::new();
    BufReader::new(terminal).read_until(0xff, &mut written).unwrap();
    String::from_utf8_lossy(&written).into_owned()
}

#[test]
fn control_characters_are_escaped_on_a_terminal_and_kept_in_a_pipe() {
    let dev = Dev::start(&["--nodes=1"]);
    dev.run("queue create packing orders");
    dev.run(&format!("publish orders {HOSTILE}\nforged --key {HOSTILE} --header name={HOSTILE}"));
    assert_eq!(dev.run("read orders --raw"), format!("{HOSTILE}\nforged\n"));
    assert!(dev.run("read orders").contains(&format!("key={HOSTILE}")));
    assert!(on_terminal(dev.command("read orders")).contains("\\r\\nforged"));
    for command in [
        "read orders",
        "read orders --raw",
        "read orders --output json",
        "export orders",
        "queue peek packing",
        "topic trace orders 0",
        "consume packing --count 1",
        &format!("topic list --ca {HOSTILE}"),
    ] {
        let shown = on_terminal(dev.command(command));
        assert!(shown.contains("\\u001b]0;owned\\u0007\\u009b\\u007f\\u202e\\r"), "{command:?}: {shown:?}");
        assert!(
            !shown.contains(['\x1b', '\x07', '\u{9b}', '\x7f', '\u{202e}', '\r']),
            "{command:?}: {shown:?}"
        );
    }
}
