//! `quorate completion`: prints a tab completion script for a shell.

use crate::output::Output;
use crate::output::failure::Failure;
use clap::{Args, Command};
use clap_complete::Shell;

const EXAMPLES: &str = "\
Examples:
  echo 'source <(quorate completion bash)' >> ~/.bashrc
  echo 'source <(quorate completion zsh)' >> ~/.zshrc        after compinit
  quorate completion fish > ~/.config/fish/completions/quorate.fish";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CompletionArgs {
    /// Shell to print the script for.
    shell: Shell,
}

/// `command` describes the whole command line.
pub(crate) fn run(args: &CompletionArgs, mut command: Command, output: Output) -> Result<(), Failure> {
    // clap_complete panics if a write fails, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "quorate", &mut script);
    output.bytes(&script)
}
