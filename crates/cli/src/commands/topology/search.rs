//! `quorate search`: finds a name in all virtual hosts.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output};
use clap::Args;
use quorate_client::syntax::format_object_kind;
use quorate_client::v1;

/// The most results that a node returns.
const RESULTS_MAX: u32 = 1_000;

const EXAMPLES: &str = "\
Examples:
  quorate search orders";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SearchArgs {
    /// Text that the names contain.
    text: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: SearchArgs, output: Output) -> Result<(), Failure> {
    let found = args.client.connect().await?.search(&args.text, RESULTS_MAX).await?;
    output.list(&found.results, COLUMNS)?;

    if found.has_more {
        output.note(format!("these are the first {RESULTS_MAX} names: search for a longer text"));
    }
    for vhost in &found.unavailable_vhosts {
        output.note(format!("warning: virtual host {} did not answer", vhost));
    }
    Ok(())
}

const COLUMNS: &[Column<v1::SearchResult>] = &[
    ("VHOST", |result| result.vhost.clone()),
    ("KIND", |result| format_object_kind(result.kind()).to_owned()),
    ("NAME", |result| result.name.clone()),
    ("MESSAGES", |result| result.messages.map_or_else(|| "-".to_owned(), |messages| messages.to_string())),
];
