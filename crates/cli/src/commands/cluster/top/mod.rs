//! `quorate top`: samples the statistics of all nodes at an interval and shows the rates between samples.

mod rates;
mod screen;

use crate::connect::clients::ClientArgs;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::signals::Signals;
use clap::Args;
use quorate_client::stats::{ClusterSample, History};
use rates::Frame;
use screen::Screen;
use std::time::Duration;
use tokio::time::sleep;

const EXAMPLES: &str = "\
Examples:
  quorate top                              update every two seconds until Ctrl-C
  quorate top --once                       print once, for a script or a report
  quorate top --interval 10s --rows 30
  quorate top --output json                one document per line";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TopArgs {
    /// Time between updates, over which rates are measured.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quorate_client::syntax::parse_duration)]
    interval: Duration,
    /// Print one update and exit.
    #[arg(long)]
    once: bool,
    /// Number of topics (busiest first) and queues (problems first).
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    rows: usize,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn run(args: TopArgs, output: Output) -> Result<(), Failure> {
    // A signal is the normal way to end this command.
    Signals::catch()?.cancel_on_signal(show_updates(&args, output)).await.unwrap_or(Ok(()))
}

async fn show_updates(args: &TopArgs, output: Output) -> Result<(), Failure> {
    let client = args.client.connect().await?;
    let mut screen = Screen::new(output, args.once);
    let mut previous = ClusterSample::take(&client, &History::new(args.interval)).await?;
    loop {
        sleep(args.interval).await;
        let current = ClusterSample::take(&client, &previous.history).await?;
        screen.show(Frame::between(&previous, &current), args.rows)?;
        if args.once {
            return Ok(());
        }
        previous = current;
    }
}
