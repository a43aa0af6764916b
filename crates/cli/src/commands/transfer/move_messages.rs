//! `quorate move`: moves messages from a queue to another queue or to a topic, exactly once.

use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use clap::Args;
use indicatif::ProgressBar;
use quorate_client::syntax::Command;
use quorate_client::{Destination, Move, MoveOptions, MoveOutcome};
use std::time::Duration;
use tokio::time::timeout;

/// The command stops a move after this long without progress. Replacing a failed node takes less.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
The cluster moves the messages that are ready now, exactly once and oldest first, even if a node crashes. A message keeps its
payload, key, headers and AMQP properties. The move stops if the destination would not store a message.

Ctrl-C stops the move. If this command is killed, the move continues as a link: see `quorate link list`.

As in RabbitMQ, messages reach a queue through the default exchange, with the name of the queue as their routing key.
A move to a topic keeps the routing key.

To return dead letters to the queues in which they failed, use `quorate redrive`.

Examples:
  quorate move emails_error emails                   count the messages
  quorate move emails_error emails --yes             move all of them
  quorate move emails_error emails --count 10        move the oldest 10
  quorate move failed --topic orders --yes           republish them to all queues of orders";

/// The arguments of `quorate move`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct MoveArgs {
    /// Queue to take messages from.
    queue: String,
    /// Queue or topic to move the messages to.
    to: String,
    /// The destination is a topic instead of a queue.
    #[arg(long = "topic")]
    is_topic: bool,
    /// Stop after this many messages.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Move all ready messages, instead of only counting them.
    #[arg(long)]
    yes: bool,
    /// Maximum number of messages in progress.
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    credit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(crate) fn run(args: MoveArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: MoveArgs, output: Output) -> Result<(), Failure> {
    let client = args.client.connect().await?;
    let name = args.to.clone();
    let to = if args.is_topic { Destination::Topic(name) } else { Destination::Queue(name) };

    if !args.yes
        && args.count.is_none()
        && let ready @ 1.. = client.preview_move(&args.queue, Some(&to)).await?
    {
        let text = format!("this would move {}: add --yes to move them", args.describe(ready));
        return Err(Failure::Usage(text));
    }

    // A signal must not cancel the request, because the link may exist without an answer.
    let signals = Signals::catch()?;
    let count = if args.yes { args.count } else { args.count.or(Some(0)) };
    let mut moving = client.start_move(&args.queue, &to, MoveOptions { count, credit: args.credit }).await?;

    let bar = output.bar(moving.count(), "moving");
    let result = signals.cancel_on_signal(follow(&mut moving, &bar)).await.unwrap_or(Ok(()));
    signals.exit_on_next();
    bar.finish_and_clear();

    let describe = Command::new("link describe").argument(&moving.key().name).vhost(args.client.vhost());
    let planned = moving.count();
    let outcome = moving
        .finish()
        .await
        .inspect_err(|_| output.note(format!("the move may continue: run `{describe}`")))?;
    let MoveOutcome { moved, unknown, .. } = outcome;

    let mut text = format!("moved {}", args.describe(moved));
    if unknown > 0 {
        text += &format!("; {unknown} more may be moved, and each of them is in exactly one of the two");
    }
    output.result(text, &outcome)?;
    if outcome.refusal.is_none() && moved + unknown < planned {
        output.note(format!(
            "the move has ended early, and has not taken {} of {planned}",
            planned - moved - unknown
        ));
    }

    outcome.refusal.map_or(result, |refusal| Err(Failure::Refused(refusal)))
}

/// Shows the progress until the move ends.
async fn follow(moving: &mut Move, bar: &ProgressBar) -> Result<(), Failure> {
    let stalled = |_| Failure::WaitTimedOut {
        after: STALL_TIMEOUT,
        waited_for: "the queue delivers no more messages".to_owned(),
    };

    while let Some(moved) = timeout(STALL_TIMEOUT, moving.progress()).await.map_err(stalled)?? {
        bar.set_position(moved);
    }
    Ok(())
}

impl MoveArgs {
    fn describe(&self, messages: u64) -> String {
        format!("{} from {} to {}", counted(messages, "message"), self.queue, self.to)
    }
}
