//! `quorate dev`, which also provides the cluster for other tests.

use crate::{command, quorate, stderr, stdout};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// The ports of one cluster are within this distance of its base port.
const BLOCK: u16 = 60;

/// A running `quorate dev`. Its nodes stop when it is dropped.
pub(crate) struct Dev {
    process: Child,
    dir: TempDir,
    base_port: u16,
    password_file: Option<String>,
}

impl Dev {
    pub(crate) fn start(options: &[&str]) -> Self {
        let (dir, base_port) = (tempfile::tempdir().unwrap(), free_base_port());
        let mut dev = command(&["dev", "--output=json", &format!("--base-port={base_port}")]);
        let mut process =
            dev.args(options).arg("--dir").arg(dir.path()).stdout(Stdio::piped()).spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        let mut dev = Self { process, dir, base_port, password_file: None };
        let ready: Value = serde_json::from_str(&ready).unwrap();
        assert_eq!(ready["dashboards"][0], format!("http://127.0.0.1:{}", base_port + 30));
        assert_eq!(ready["amqp"][0], format!("amqp://127.0.0.1:{}", base_port + 40));
        assert_eq!(ready["mqtt"][0], format!("mqtt://127.0.0.1:{}", base_port + 50));
        dev.password_file = ready["password_file"].as_str().map(str::to_owned);
        dev
    }

    /// Starts one node, and runs the commands.
    pub(crate) fn prepare(commands: &[&str]) -> Self {
        let dev = Self::start(&["--nodes=1"]);
        for command in commands {
            dev.run(command);
        }
        dev
    }

    /// A command for this cluster. `line` is split at spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.env("QUORATE_NODES", format!("127.0.0.1:{}", self.base_port));
        if let Some(file) = &self.password_file {
            command.env("QUORATE_USER", "admin").env("QUORATE_PASSWORD_FILE", file);
        }
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        stdout(&output)
    }

    /// Runs a command that must succeed, and returns the one JSON document that it prints.
    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --output json"))).unwrap()
    }

    /// The counters of a queue.
    #[track_caller]
    pub(crate) fn counters(&self, queue: &str) -> Value {
        self.json(&format!("queue describe {queue}"))["stats"]["counters"].take()
    }

    /// Runs a command that must fail with an error that contains `expected`.
    #[track_caller]
    pub(crate) fn assert_refused(&self, line: &str, expected: &str) {
        let output = self.command(line).output().unwrap();
        assert!(!output.status.success() && stderr(&output).contains(expected), "{line}: {output:?}");
    }

    pub(crate) fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // SIGTERM, so that the nodes have stopped before their directory is removed.
        let pid = rustix::process::Pid::from_child(&self.process);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = self.process.wait();
    }
}

/// Finds a free block of ports, below the ranges that `prove` and outgoing connections use.
fn free_base_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let block = (std::process::id() * 10 + NEXT.fetch_add(1, Ordering::Relaxed)) % 160;
        let base = 10_000 + u16::try_from(block).unwrap() * BLOCK;
        if (base..base + BLOCK).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return base;
        }
    }
}

#[test]
fn second_dev_reports_ports_or_directory_in_use() {
    let first = Dev::start(&["--nodes=1"]);
    let second = |dir: &std::path::Path, base: u16| {
        let output = quorate(
            &["dev", "--nodes=1", &format!("--dir={}", dir.display()), &format!("--base-port={base}")],
            &[],
        );
        assert_eq!((output.status.code(), stdout(&output).as_str()), (Some(4), ""), "{}", stderr(&output));
        stderr(&output).lines().last().unwrap().to_owned()
    };
    let (base, other) = (first.base_port, first.dir().join("other"));
    let error = second(&other, base);
    assert!(
        error.contains(&format!(
            "ports {base}, {}, {}, {}, {}, {} are already in use",
            base + 10,
            base + 20,
            base + 30,
            base + 40,
            base + 50
        )),
        "{error}"
    );
    assert!(!other.exists());
    let error = second(first.dir(), free_base_port());
    assert!(error.contains("node 1 exited: DATA_DIR_IN_USE"), "{error}");
}

#[test]
fn dev_with_auth_requires_a_login_and_tls_between_nodes() {
    let dev = Dev::start(&["--auth"]);
    assert!(dev.run("user whoami").contains("admin"));
    let anonymous = quorate(&["topic", "list", &format!("--nodes=127.0.0.1:{}", dev.base_port)], &[]);
    assert!(stderr(&anonymous).contains("UNAUTHENTICATED"), "{}", stderr(&anonymous));
    let password = std::fs::metadata(dev.password_file.as_ref().unwrap()).unwrap();
    assert_eq!(password.permissions().mode() & 0o777, 0o600);

    let mut peer = TcpStream::connect(("127.0.0.1", dev.base_port + 10)).unwrap();
    peer.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    peer.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut status = [0; 12];
    peer.read_exact(&mut status).unwrap();
    // A port with TLS refuses plain text with this status. A port without TLS would answer in HTTP/2.
    assert_eq!(&status, b"HTTP/1.1 400");
}

#[test]
fn dev_serve_and_bench_warn_once_of_a_build_that_is_not_optimised() {
    let dev = Dev::start(&["--nodes=1"]);
    let dir = format!("--dir={}", dev.dir().display());

    let outputs = [
        stderr(&quorate(&["dev", "--nodes=1", &dir, &format!("--base-port={}", free_base_port())], &[])),
        stderr(&quorate(&["serve", "--data-dir=/dev/null/data"], &[])),
        stderr(&dev.command("bench --duration=100ms --output=json").output().unwrap()),
    ];

    for output in outputs {
        assert_eq!(output.matches("not optimised").count(), usize::from(cfg!(debug_assertions)), "{output}");
    }
}
