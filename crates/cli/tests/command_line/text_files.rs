//! A file from Windows gives the same result as a clean one, and a file in another encoding is refused by name.

use crate::dev::Dev;
use crate::{quorate, stderr, stdout};
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;

/// The text with CRLF: without a mark, and with the mark of UTF-8, UTF-16LE and UTF-16BE.
fn saved_on_windows(text: &str) -> [Vec<u8>; 4] {
    let text = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{text}");
    let little_endian = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big_endian = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();

    [text.into_bytes(), marked.into_bytes(), little_endian, big_endian]
}

/// Replaces the one input file of a directory, and returns its path.
fn save(dir: &Path, bytes: impl AsRef<[u8]>) -> String {
    let path = dir.join("saved");
    std::fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

fn run_with_stdin(dev: &Dev, line: &str, file: &str) {
    let output = dev.command(line).stdin(File::open(file).unwrap()).output().unwrap();
    assert!(output.status.success(), "{line}: {}", stderr(&output));
}

/// Takes the messages of the queue `packing`, each with a line feed.
fn take_payloads(dev: &Dev, count: u64) -> Vec<u8> {
    let counters = dev.counters("packing");
    assert_eq!(counters["routed"], counters["acked"].as_u64().unwrap() + count);

    dev.command(&format!("consume packing --raw --count {count}")).output().unwrap().stdout
}

#[test]
fn lines_are_published_without_mark_and_line_end() {
    let dev = Dev::prepare(&["queue create packing orders"]);
    let text = "one book\n\ngrüne 🌱 \n";

    for bytes in saved_on_windows(text) {
        let file = save(dev.dir(), bytes);
        dev.run(&format!("publish orders --lines --file {file}"));
        run_with_stdin(&dev, "publish orders", &file);

        assert_eq!(take_payloads(&dev, 6), text.repeat(2).as_bytes());
    }
}

#[test]
fn lines_without_a_mark_and_whole_files_keep_their_bytes() {
    let dev = Dev::prepare(&["queue create packing orders"]);

    dev.run(&format!("publish orders --lines --file {}", save(dev.dir(), b"gr\xfcn\r\r\na\rb\0\nlast\r")));
    assert_eq!(take_payloads(&dev, 3), b"gr\xfcn\r\na\rb\0\nlast\r\n");

    for bytes in saved_on_windows("one\ntwo\n") {
        dev.run(&format!("publish orders --file {}", save(dev.dir(), &bytes)));
        assert_eq!(take_payloads(&dev, 1), [&bytes[..], b"\n"].concat());
    }
}

#[test]
fn json_lines_definitions_and_links_are_read_from_windows_files() {
    let dev = Dev::prepare(&["queue create packing orders"]);

    for (number, bytes) in saved_on_windows("{\"payload\": \"grün\"}\n\n").iter().enumerate() {
        dev.run(&format!("import orders --producer p{number} --file {}", save(dev.dir(), bytes)));
        assert_eq!(take_payloads(&dev, 1), "grün\n".as_bytes());
    }
    for bytes in saved_on_windows("{\"queues\":\n[{\"vhost\": \"/\", \"name\": \"grün\"}]}\n") {
        let plan = dev.json(&format!("definitions import --dry-run {}", save(dev.dir(), bytes)));
        assert_eq!(plan["objects"][0]["name"], "grün");
    }
    for bytes in saved_on_windows("{\"src-queue\": \"packing\",\n\"dest-queue\": \"sent\"}\n") {
        run_with_stdin(&dev, "link create copy --paused --file -", &save(dev.dir(), bytes));
    }
}

#[test]
fn invalid_utf8_is_refused_by_name() {
    let dev = Dev::prepare(&["topic create orders"]);
    let file = save(dev.dir(), b"{\"payload\": \"gr\xfcn\"}\n");

    for command in [
        "import orders --producer p --file",
        "definitions import",
        "link create copy --file",
        "user add ann --new-password-file",
        "topic list --user ann --password-file",
        "topic list --token-file",
        "topic list --ca",
        "serve --print-config --config",
    ] {
        dev.assert_refused(&format!("{command} {file}"), "not valid UTF-8: save the file as UTF-8");
    }
}

#[test]
fn password_from_a_windows_file_is_the_typed_one() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);
    let log_in =
        |user: &str, file: &str| dev.run(&format!("user whoami --user {user} --password-file {file}"));

    for (number, bytes) in saved_on_windows("grüne Pflanze\n").iter().enumerate() {
        let file = save(dev.dir(), bytes);
        dev.run(&format!("user add file{number} --new-password-file {file}"));
        run_with_stdin(&dev, &format!("user add pipe{number}"), &file);
        log_in("file0", &file);

        let typed = save(dev.dir(), "grüne Pflanze");
        log_in(&format!("file{number}"), &typed);
        log_in(&format!("pipe{number}"), &typed);
    }

    for text in ["correct-horse \n", "\ncorrect-horse\n", "correct-horse\n\n"] {
        dev.assert_refused(
            &format!("user add ann --new-password-file {}", save(dev.dir(), text)),
            "white space",
        );
    }
}

#[test]
fn refusal_names_the_flaw_of_a_file() {
    let dev = Dev::start(&["--nodes=1", "--auth"]);

    for (command, text, flaw) in [
        ("user whoami --password-file", "correct-horse \n", "white space"),
        ("user whoami --password-file", "\r\n", "is empty"),
        ("link create copy --file", "{\"src-queue\": \"a\",\n}", "trailing comma at line 2"),
    ] {
        dev.assert_refused(&format!("{command} {}", save(dev.dir(), text)), flaw);
    }
}

#[test]
fn keys_tokens_and_settings_are_read_from_windows_files() {
    let dir = tempfile::tempdir().unwrap();
    let [key, jwks] = ["key", "jwks"].map(|name| dir.path().join(name).display().to_string());
    assert!(quorate(&["token", "keys", "--key-file", &key, "--jwks-file", &jwks], &[]).status.success());

    for bytes in saved_on_windows(&std::fs::read_to_string(key).unwrap()) {
        let key = save(dir.path(), bytes);
        let created = quorate(
            &["token", "create", "--issuer=i", "--audience=a", "--subject=ann", "--key-file", &key],
            &[],
        );
        assert!(created.status.success(), "{}", stderr(&created));

        for bytes in saved_on_windows(&stdout(&created)) {
            assert!(stdout(&quorate(&["token", "show", &save(dir.path(), bytes)], &[])).contains("ann"));
        }
    }
    for bytes in saved_on_windows("node = 7\n") {
        let printed = quorate(&["serve", "--print-config", "--config", &save(dir.path(), bytes)], &[]);
        assert!(stdout(&printed).contains("node = 7\n"), "{}", stderr(&printed));
    }
}

#[test]
fn plan_of_an_import_names_each_unknown_field_and_tag_once() {
    let dev = Dev::prepare(&["queue create packing orders"]);
    let binding =
        |key| json!({ "vhost": "/", "source": "orders", "destination": "packing", "routingKey": key });
    let limit = json!({ "pattern": "x", "apply_to": "queues", "definition": { "max-length": 1 } });
    let file = json!({
        "rabbit_version": "4.2.0",
        "Queues": { "name": "lost" },
        "users": [{ "name": "ann", "password": "secret", "tags": "Management,monitoring" }],
        "bindings": [binding("a"), binding("b")],
        "parameters": [{ "vhost": "/", "component": "operator_policy", "name": "limit", "value": limit }],
    });

    let plan = dev.json(&format!("definitions import --dry-run {}", save(dev.dir(), file.to_string())));

    let skipped =
        Vec::from_iter(plan["objects"].as_array().unwrap().iter().filter(|line| line["action"] == "skip"));
    let names = Value::from_iter(skipped.iter().map(|line| line["name"].clone()));
    assert_eq!(names, json!(["Queues", "apply_to of parameters", "routingKey of bindings", "Management"]));
    assert!(skipped[2]["detail"].as_str().unwrap().ends_with("and 1 more"), "{plan}");
}
