//! Reads passwords and tokens from files or from the terminal, and writes new files for keys and passwords.
//!
//! Secrets are never passed as arguments, because arguments are visible in the process list and the shell's history.

use crate::output::failure::Failure;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_node::text_file;
use ring::rand::{SecureRandom, SystemRandom};
use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The permissions of a file that only its owner can read and write.
pub(crate) const PRIVATE: u32 = 0o600;

/// The name of standard input in errors.
const STDIN: &str = "standard input";

/// Random bytes in a password: 144 bits, which are 24 characters in base64.
const PASSWORD_BYTES: usize = 18;

/// Returns the content of a new password file.
pub(crate) fn random_password() -> std::io::Result<String> {
    Ok(format!("{}\n", URL_SAFE_NO_PAD.encode(random_bytes::<PASSWORD_BYTES>()?)))
}

/// Returns bytes that are random enough for a key.
pub(crate) fn random_bytes<const COUNT: usize>() -> std::io::Result<[u8; COUNT]> {
    let mut bytes = [0; COUNT];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| std::io::Error::other("no random numbers are available"))?;
    Ok(bytes)
}

/// Creates a file with the permissions `mode`. Fails if the file exists.
pub(crate) fn write_new(path: &Path, content: &str, mode: u32) -> std::io::Result<()> {
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(content.as_bytes())?;
    file.sync_all()
}

/// Reads a secret from a file, without the trailing line break that editors add.
pub(crate) fn from_file(path: &Path) -> Result<String, Failure> {
    let text = text_file::read(path).map_err(Failure::cannot_read(path))?;
    Ok(text_file::secret(&text).to_owned())
}

/// Reads a new password from `file`. Without a file, prompts twice if standard input is a terminal, and otherwise reads
/// the first line of standard input.
pub(crate) fn new_password(user: &str, file: Option<&Path>) -> Result<String, Failure> {
    if let Some(file) = file {
        return check_new_password(&text_file::read(file).map_err(Failure::cannot_read(file))?, file);
    }
    if !std::io::stdin().is_terminal() {
        return check_new_password(&read_redirected_line()?, Path::new(STDIN));
    }

    let first = prompt_without_echo(&format!("New password for {user}: "))?;
    if prompt_without_echo("Repeat the password: ")? == first {
        Ok(first)
    } else {
        Err(Failure::Usage("the passwords do not match".to_owned()))
    }
}

/// Reads an existing password as [`new_password`] does, but prompts only once.
pub(crate) fn password(question: &str, file: Option<&Path>) -> Result<String, Failure> {
    match file {
        Some(file) => from_file(file),
        None if std::io::stdin().is_terminal() => prompt_without_echo(question),
        None => Ok(text_file::secret(&read_redirected_line()?).to_owned()),
    }
}

/// Writes a question to standard error, and reads one line from the terminal.
pub(crate) fn prompt(question: &str) -> Result<String, Failure> {
    // A failure to write to standard error cannot be reported anywhere.
    let _ = write!(std::io::stderr(), "{question}").and_then(|()| std::io::stderr().flush());

    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(Failure::cannot_read(Path::new(STDIN)))?;
    Ok(text_file::secret(&answer).to_owned())
}

fn prompt_without_echo(question: &str) -> Result<String, Failure> {
    rpassword::prompt_password(question).map_err(Failure::cannot_read(Path::new("the terminal")))
}

fn check_new_password(text: &str, source: &Path) -> Result<String, Failure> {
    text_file::new_password(text).map(str::to_owned).map_err(Failure::cannot_read(source))
}

/// Returns the first line of a standard input that is a file or a pipe, with its line end.
fn read_redirected_line() -> Result<String, Failure> {
    let unreadable = Failure::cannot_read(Path::new(STDIN));
    let mut line = Vec::new();
    BufReader::new(text_file::reader(std::io::stdin())).read_until(b'\n', &mut line).map_err(unreadable)?;

    text_file::into_string(line).map_err(unreadable)
}
