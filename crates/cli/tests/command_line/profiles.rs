//! Profiles, and the protection of credentials.

use crate::{quorate, stderr, stdout, write_file};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;
use tempfile::TempDir;

const PROFILES: &str = r#"
[remote]
nodes = ["192.0.2.1:7411"]
user = "ann"
password_file = "secret"

[mesh]
nodes = ["0.0.0.0:9"]
token_file = "secret"
insecure = true

[local]
nodes = ["127.0.0.1:9"]
"#;

/// A profiles file next to a file `secret`.
struct Files {
    _dir: TempDir,
    profiles: String,
    secret: String,
}

impl Files {
    fn new(profiles: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [profiles, secret] = [("profiles.toml", profiles), ("secret", "hunter2")].map(|(name, text)| {
            let path = write_file(dir.path(), name, text);
            std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            path
        });
        Self { _dir: dir, profiles, secret }
    }

    fn run(&self, command: &str, environment: &[(&str, &str)]) -> Output {
        let own = [("QUORATE_PROFILES_FILE", self.profiles.as_str()), ("QUORATE_TIMEOUT", "100ms")];
        quorate(&command.split(' ').collect::<Vec<_>>(), &[&own, environment].concat())
    }

    /// Runs a command that must fail with this exit status, and with `text` in its error.
    #[track_caller]
    fn fails(&self, command: &str, environment: &[(&str, &str)], (exit, text): (i32, &str)) {
        let output = self.run(command, environment);
        let error = stderr(&output);
        assert_eq!(output.status.code(), Some(exit), "{command}: {error}");
        assert!(error.contains(text) && !error.contains("hunter2"), "{command}: {error}");
    }
}

#[test]
fn credentials_are_not_sent_to_other_machines_without_tls_or_insecure() {
    let files = Files::new("");
    for login in ["--user ann --password-file", "--token-file"] {
        // 0.0.0.0 is not a loopback address, but connecting to it stays on this machine.
        let options = format!("--nodes 0.0.0.0:9 {login} {}", files.secret);
        for command in ["topic list", "bench", "prove"] {
            files.fails(&format!("{command} {options}"), &[], (2, "INSECURE"));
        }
        files.fails(&format!("topic list {options} --insecure"), &[], (3, "UNAVAILABLE"));
    }
    let add = format!("user add ann --nodes 0.0.0.0:9 --new-password-file {}", files.secret);
    files.fails(&add, &[], (2, "INSECURE"));
}

#[test]
fn profile_supplies_addresses_and_credentials_and_typed_options_override_it() {
    let files = Files::new(PROFILES);
    files.fails("topic list --profile remote", &[], (2, "token to 192.0.2.1:7411 in plain text"));
    files.fails("topic list", &[("QUORATE_PROFILE", "local")], (3, "(tried 127.0.0.1:9)"));
    files.fails("publish --profile local -- orders -1", &[], (3, "(tried 127.0.0.1:9)"));
    files.fails("topic list --profile remote --nodes 127.0.0.1:1", &[], (3, "(tried 127.0.0.1:1)"));
    files.fails("topic list --profile remote --token-file missing", &[], (6, "cannot read missing"));
    files.fails("topic list --profile mesh", &[], (3, "(tried 0.0.0.0:9)"));
    files.fails("topic list --profile mesh --nodes 192.0.2.1:1", &[], (2, "INSECURE"));
    files.fails("bench --profile remote", &[], (2, "INSECURE"));
    files.fails("topic list --profile remoet", &[], (2, "did you mean `remote`?"));
    assert!(stdout(&files.run("profile list", &[])).contains("user ann"));
}

#[test]
fn variables_for_another_cluster_do_not_mix_with_a_profile() {
    let files = Files::new(PROFILES);
    let other =
        [("QUORATE_NODES", "127.0.0.1:1"), ("QUORATE_INSECURE", "true"), ("QUORATE_TOKEN_FILE", "missing")];
    files.fails("topic list --profile local", &other, (3, "(tried 127.0.0.1:9)"));
    files.fails("topic list --profile remote", &other, (2, "INSECURE"));
    let exported = [("QUORATE_PROFILE", "local")];
    files.fails("topic list --nodes 127.0.0.1:1", &exported, (2, "not in the profile `local`"));
    files.fails("topic list --nodes 127.0.0.1:9", &exported, (3, "(tried 127.0.0.1:9)"));
}

#[test]
fn secret_in_the_profiles_file_is_refused_without_being_printed() {
    for text in ["[a]\npassword = \"hunter2\"", "[a]\npassword = hunter2", "\npassword = \"hunter2\""] {
        Files::new(text).fails("topic list --profile a", &[], (2, "line 2"));
    }
}

#[test]
fn unsafe_file_permissions_are_reported() {
    let files = Files::new(PROFILES);
    std::fs::set_permissions(&files.secret, Permissions::from_mode(0o644)).unwrap();
    files.fails("topic list --profile mesh", &[], (3, "all users of this machine can read"));
    std::fs::set_permissions(&files.profiles, Permissions::from_mode(0o666)).unwrap();
    files.fails("topic list --profile local", &[], (2, "chmod 600"));
    assert!(files.run("topic list --profile local --help", &[]).status.success());
}
