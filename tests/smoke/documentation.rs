//! Runs the `console` blocks of the README, the getting-started page and the guides, and checks their output.
//!
//! In such a block, a line that starts with `$ ` is a shell command, and the lines below it are its output. A command
//! must fail if its output starts with `error: `, and succeed otherwise. A command that ends with ` &` runs in the
//! background. `...` matches any text within a line, or any number of lines if it stands alone. Times, addresses and
//! the amount of white space are ignored.
//!
//! Pages share a virtual host, as they do for a reader who follows all of them, so each page needs its own names.

use crate::harness::{Cluster, WAIT_TIMEOUT, quorate};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;
use tokio::time::timeout;

const WILDCARD: &str = "...";

/// The client port of the first node of `quorate dev`.
const DEV_PORT: u16 = 7411;

/// The dashboard port of that node, which also serves the HTTP API.
const DEV_WEB_ADDRESS: &str = "127.0.0.1:7441";

/// A command and the output that its page shows.
#[derive(Debug, PartialEq)]
struct Example {
    command: String,
    output: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readme_and_getting_started_show_real_output() -> Result<()> {
    run_pages(3, &[root().join("README.md"), root().join("docs/getting-started.md")]).await
}

/// Uses one node, because the guides read state directly after changing it, and a follower can lag.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guides_show_real_output() -> Result<()> {
    let mut guides = Vec::new();
    for entry in std::fs::read_dir(root().join("docs/guides"))? {
        guides.push(entry?.path());
    }
    run_pages(1, &guides).await
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs the pages concurrently on a new cluster.
async fn run_pages(nodes: usize, pages: &[PathBuf]) -> Result<()> {
    let cluster = Cluster::start(nodes).await?;
    cluster.wait_converged().await?;
    try_join_all(pages.iter().map(|page| run_page(page, &cluster))).await?;
    cluster.finish().await
}

async fn run_page(page: &Path, cluster: &Cluster) -> Result<()> {
    let examples = examples(&std::fs::read_to_string(page)?);
    ensure!(!examples.is_empty(), "{} has no commands", page.display());
    // Dropping a child process kills it.
    let mut background = Vec::new();
    for Example { command, output: expected } in examples {
        if let Some(command) = command.strip_suffix(" &") {
            background.push(shell(&format!("exec {command}"), cluster)?.spawn()?);
            continue;
        }
        let place = format!("{}: `{command}`", page.display());
        let running = shell(&format!("exec 2>&1; {command}"), cluster)?.output();
        let output = timeout(WAIT_TIMEOUT, running).await.with_context(|| format!("{place} timed out"))??;
        let actual = String::from_utf8_lossy(&output.stdout);
        ensure!(
            output_matches(&expected, &actual),
            "{place} printed:\n{actual}\nThe page shows:\n{expected}"
        );
        let should_fail = expected.lines().any(|line| line.starts_with("error: "));
        ensure!(output.status.success() != should_fail, "{place} ended with {}", output.status);
    }
    Ok(())
}

/// Prepares a shell in which `quorate` is the binary under test and connects to the cluster.
fn shell(script: &str, cluster: &Cluster) -> Result<Command> {
    let addresses = cluster.addresses();
    let mut script =
        script.replace(DEV_WEB_ADDRESS, &format!("127.0.0.1:{}", cluster.nodes[0].ports.dashboard));
    for (port, address) in (DEV_PORT..).zip(&addresses) {
        script = script.replace(&format!("127.0.0.1:{port}"), address);
    }
    let directory = quorate().parent().context("the binary has no parent directory")?;
    let path = format!("{}:{}", directory.display(), std::env::var("PATH")?);
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env_clear().env("PATH", path).env("QUORATE_NODES", addresses.join(","));
    shell.stdin(Stdio::null()).kill_on_drop(true);
    Ok(shell)
}

fn examples(page: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    for block in page.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            if let Some(command) = line.strip_prefix("$ ") {
                examples.push(Example { command: command.to_owned(), output: String::new() });
            } else if let Some(example) = examples.last_mut() {
                example.output.push_str(line);
                example.output.push('\n');
            }
        }
    }
    examples
}

fn output_matches(expected: &str, actual: &str) -> bool {
    let normalize = |text: &str| text.lines().map(normalize_line).collect::<Vec<_>>();
    lines_match(&normalize(expected), &normalize(actual))
}

/// Replaces times and addresses with placeholders, and separates words by one space.
fn normalize_line(line: &str) -> String {
    let words = line.split_whitespace().map(|word| {
        if word.starts_with("127.0.0.1:") {
            "ADDRESS"
        } else if word.starts_with("20") && word.contains('T') && word.contains('Z') {
            "TIME"
        } else {
            word
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

fn lines_match(expected: &[String], actual: &[String]) -> bool {
    let Some((first, rest)) = expected.split_first() else { return actual.is_empty() };
    if first == WILDCARD {
        return (0..=actual.len()).any(|skipped| lines_match(rest, &actual[skipped..]));
    }
    actual.first().is_some_and(|line| line_matches(first, line)) && lines_match(rest, &actual[1..])
}

/// Supports one wildcard per line.
fn line_matches(expected: &str, actual: &str) -> bool {
    match expected.split_once(WILDCARD) {
        Some((start, end)) => actual.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => expected == actual,
    }
}

#[test]
fn examples_are_extracted_from_console_blocks() {
    let page = "```sh\n$ no\n```\n```console\n$ a\n$ b\none\ntwo\n```\n$ no\n```console\n$ c\n```\n";
    let example = |command: &str, output: &str| Example { command: command.into(), output: output.into() };
    assert_eq!(examples(page), [example("a", ""), example("b", "one\ntwo\n"), example("c", "")]);
}

#[test]
fn comparison_ignores_only_variable_output() {
    assert!(output_matches("at  2026-01-31T12:00:00Z 127.0.0.1:1", "at 2027-02-01T08:30:00Z 127.0.0.1:2"));
    assert!(output_matches("...\nc ... e\n...", "a\nb\nc d e"));
    assert!(!output_matches("ready 1", "ready 2"));
    assert!(!output_matches("a", "a\nb"));
    assert!(!output_matches("a\nb", "a"));
    assert!(!output_matches("a ...", "a b\nc"));
    assert!(!output_matches("...\nb\n...", "a\nc"));
}
