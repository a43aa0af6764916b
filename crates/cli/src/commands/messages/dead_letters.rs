//! `quorate redrive` and `quorate discard`: redeliver or delete dead letters.
//!
//! A dead letter is a message that a queue no longer delivers, for example because it was rejected. Each dead
//! letter has a number within its queue, and the cluster selects only by ranges of these numbers. With `--reason`,
//! `--topic`, `--routing-key`, `--limit` or `--dry-run`, the commands therefore peek at the dead letters and select them
//! locally.

use crate::commands::time;
use crate::connect::clients::ClientArgs;
use crate::connect::peeker::Peeker;
use crate::output::failure::Failure;
use crate::output::{Output, counted};
use clap::Args;
use quorate_client::{Client, PeekOptions, PeekedMessage, PeekedState, RedriveResult, v1};
use quorate_types::{Filter, Millis, Reason};
use serde::Serialize;

/// Maximum number of ranges that [`Client::redrive`] and the related methods accept in one call.
const RANGES_MAX: usize = 10_000;

const REDRIVE_EXAMPLES: &str = "\
A message that has used its last attempt stays in its queue as a dead letter. With keep-rejected, so does a
rejected one. A redrive appends it to the queue exactly once. Other queues do not receive it.

Examples:
  quorate queue peek packing --state dead            show the dead letters
  quorate redrive packing --yes                      deliver all of them again
  quorate redrive packing --reason max_attempts --dry-run
  quorate redrive packing --routing-key '*.paid' --limit 10
  quorate redrive packing --number 17 --number 20-29
  quorate redrive failed --yes                       failed is bound to the dead-letter topic of packing";

const DISCARD_EXAMPLES: &str = "\
Examples:
  quorate discard packing --reason rejected --dry-run     show what would be deleted
  quorate discard packing --number 17 --yes
  quorate discard packing --yes                           delete all dead letters
  quorate discard failed --yes                            failed is bound to the dead-letter topic of packing";

#[derive(Args, Debug)]
#[command(after_help = REDRIVE_EXAMPLES)]
pub(crate) struct RedriveArgs {
    #[command(flatten)]
    selection: Selection,
    /// Return messages from a dead-letter topic to their original queues.
    ///
    /// This is the default if QUEUE holds only the dead letters of other queues.
    #[arg(long)]
    to_origin: bool,
    /// Deliver the dead letters again, instead of only counting them.
    ///
    /// Not needed with --number or --limit.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

#[derive(Args, Debug)]
#[command(after_help = DISCARD_EXAMPLES)]
pub(crate) struct DiscardArgs {
    #[command(flatten)]
    selection: Selection,
    /// Delete the dead letters that arrived from a dead-letter topic.
    ///
    /// This is the default if QUEUE holds only the dead letters of other queues. Unacked messages are not deleted.
    #[arg(long)]
    queued: bool,
    /// Delete the dead letters, instead of only counting them.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

/// The options that select dead letters.
#[derive(Args, Debug)]
struct Selection {
    /// Queue that holds the dead letters.
    queue: String,
    /// Only these dead letters, such as 17 or 20-29; may be repeated.
    ///
    /// For the dead letters of other queues, the numbers are positions.
    #[arg(long, value_name = "N", value_parser = parse_range)]
    number: Vec<(u64, u64)>,
    /// Only dead letters with this reason.
    #[arg(long, value_parser = ["rejected", "max_attempts", "expired", "backlog_full"])]
    reason: Option<String>,
    /// Only messages from this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only messages whose routing key matches this filter.
    #[arg(long, value_name = "FILTER", value_parser = Filter::parse)]
    routing_key: Option<Filter>,
    /// At most N messages, oldest first.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Show the selected messages without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Parses a number (`17`) or an inclusive range (`20-29`).
fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
    match (number(first)?, number(last)?) {
        (first, last) if first <= last => Ok((first, last)),
        (first, last) => Err(format!("the range {first}-{last} ends before it begins")),
    }
}

impl Selection {
    /// Whether the command has to look at the messages, which needs the permission `consume`.
    fn needs_messages(&self) -> bool {
        self.dry_run
            || self.limit.is_some()
            || (&self.reason, &self.topic, &self.routing_key) != (&None, &None, &None)
    }

    fn matches(&self, dead_letter: &PeekedMessage) -> bool {
        let Some((reason, _)) = dead_letter_cause(dead_letter) else { return false };
        let in_range = |(first, last): &(u64, u64)| (*first..=*last).contains(&dead_letter.position);
        (self.number.is_empty() || self.number.iter().any(in_range))
            && self.reason.as_ref().is_none_or(|wanted| *wanted == reason)
            && self.topic.as_ref().is_none_or(|wanted| *wanted == dead_letter.topic)
            && self
                .routing_key
                .as_ref()
                .is_none_or(|filter| filter.matches(&dead_letter.stored.message.routing_key))
    }

    /// Counts the selected dead letters.
    async fn count(&self, action: Action, output: Output) -> Result<u64, Failure> {
        let client = self.client.connect().await?;
        let selected = self.select(action, &client, output).await?;
        let count = selected.iter().map(|range| range.last - range.first + 1).sum();

        if count == 0 {
            self.check_topic_exists(&client).await?;
        }
        Ok(count)
    }

    /// Reports a mistyped `--topic`. Call this only if nothing was selected, because dead letters can outlive their topic.
    async fn check_topic_exists(&self, client: &Client) -> Result<(), Failure> {
        let Some(topic) = &self.topic else { return Ok(()) };

        match client.describe_topic(topic).await {
            Err(error) if error.refusal().reason == Reason::TopicNotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns the numbers of the selected dead letters. In a dry run, also prints each of them.
    async fn select(
        &self,
        action: Action,
        client: &Client,
        output: Output,
    ) -> Result<Vec<v1::DeadLetterRange>, Failure> {
        let (mut selected, mut count) = (Vec::new(), 0);
        let limit = self.limit.unwrap_or(u64::MAX);
        let position = self.number.iter().map(|(first, _)| *first).min().unwrap_or(0);
        let last = self.number.iter().map(|(_, last)| *last).max().unwrap_or(u64::MAX);
        // `Peeker` ignores `limit`. The page size `u64::MAX` requests the largest pages.
        let options = PeekOptions { position, limit: 0, states: action.states(), linearizable: true };
        let mut peeker = Peeker::new(client.clone(), &self.queue, options, u64::MAX);
        while count < limit
            && let Some(dead_letter) = peeker.next().await?.filter(|next| next.position <= last)
        {
            if self.matches(&dead_letter) {
                count += 1;
                selected.push((dead_letter.position, dead_letter.position));
                if self.dry_run {
                    print_dead_letter(&dead_letter, output)?;
                }
            }
        }
        Ok(merge_ranges(selected))
    }
}

/// Sorts inclusive ranges, and merges adjacent and overlapping ones.
fn merge_ranges(mut ranges: Vec<(u64, u64)>) -> Vec<v1::DeadLetterRange> {
    ranges.sort_unstable();
    let mut merged: Vec<v1::DeadLetterRange> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some(range) if first <= range.last.saturating_add(1) => range.last = range.last.max(last),
            _ => merged.push(v1::DeadLetterRange { first, last }),
        }
    }
    merged
}

/// A dead letter that a dry run has selected.
#[derive(Serialize)]
struct Selected<'a> {
    number: u64,
    topic: &'a str,
    offset: u64,
    reason: String,
    dead_lettered_at_ms: Millis,
    attempts: u32,
}

fn print_dead_letter(dead_letter: &PeekedMessage, output: Output) -> Result<(), Failure> {
    let Some((reason, dead_lettered_at)) = dead_letter_cause(dead_letter) else { return Ok(()) };
    let (number, topic, offset) = (dead_letter.position, &dead_letter.topic, dead_letter.stored.offset);
    let time = time::format_millis(dead_lettered_at.get());
    let text = format!("{number}  {topic}@{offset}  {reason} at {time}");
    let attempts = dead_letter.attempts;
    let document =
        Selected { number, topic, offset, reason, dead_lettered_at_ms: dead_lettered_at, attempts };

    // `Output::line` escapes the text on a terminal. The reason can come from a header, which any publisher can set.
    if output.is_json() { output.document(&document) } else { output.line(text) }
}

/// Returns why and when a message was dead-lettered. For a message from a dead-letter topic, reads both from its
/// headers. Returns `None` if the message is not a dead letter.
pub(super) fn dead_letter_cause(dead_letter: &PeekedMessage) -> Option<(String, Millis)> {
    if let PeekedState::Dead { reason, dead_lettered_at, .. } = &dead_letter.state {
        return Some((reason.clone(), *dead_lettered_at));
    }
    let header = |name: &str| {
        let entry = dead_letter.stored.message.headers.iter().rfind(|(n, _)| n == name);
        entry.and_then(|(_, value)| std::str::from_utf8(value).ok())
    };
    let dead_lettered_at =
        header("quorate-dead-letter-at-ms").and_then(|at| at.parse().ok()).map(Millis::new);
    Some((header("quorate-dead-letter-reason")?.to_owned(), dead_lettered_at?))
}

/// Whether a queue holds the dead letters of other queues, and keeps none of its own. The commands then work on those.
pub(super) async fn has_only_queued_dead_letters(client: &Client, queue: &str) -> Result<bool, Failure> {
    let health = client.describe_queue(queue).await?.stats().health.unwrap_or_default();

    Ok(health.kept_dead_letters == 0 && health.queued_dead_letters > 0)
}

/// The operation to apply to the selected dead letters.
#[derive(Clone, Copy)]
enum Action {
    Redrive,
    RedriveToOrigin,
    Discard,
    DiscardQueued,
}

impl Action {
    /// Returns the states of the messages that this action applies to.
    fn states(self) -> Vec<v1::PeekState> {
        match self {
            Self::Redrive | Self::Discard => vec![v1::PeekState::Dead],
            Self::RedriveToOrigin | Self::DiscardQueued => vec![v1::PeekState::Ready, v1::PeekState::Delayed],
        }
    }

    async fn run(
        self,
        client: &Client,
        queue: &str,
        ranges: &[v1::DeadLetterRange],
    ) -> Result<RedriveResult, Failure> {
        let discarded = |messages| RedriveResult { messages, is_full: false };
        Ok(match self {
            Self::Redrive => client.redrive(queue, ranges).await?,
            Self::RedriveToOrigin => client.redrive_to_origin(queue, ranges).await?,
            Self::Discard => discarded(client.discard(queue, ranges).await?),
            Self::DiscardQueued => discarded(client.discard_queued(queue, ranges).await?),
        })
    }
}

pub(crate) async fn redrive(args: RedriveArgs, output: Output) -> Result<(), Failure> {
    let name = &args.selection.queue;
    let to_origin =
        args.to_origin || has_only_queued_dead_letters(&args.selection.client.connect().await?, name).await?;
    let action = if to_origin { Action::RedriveToOrigin } else { Action::Redrive };

    let selection = &args.selection;
    if !args.yes && !selection.dry_run && selection.number.is_empty() && selection.limit.is_none() {
        let count = selection.count(action, output).await?;
        if count > 0 {
            let selected = counted(count, "dead letter");
            return Err(Failure::Usage(format!(
                "this would deliver {selected} of {name} again: add --yes to deliver them"
            )));
        }
    }

    let result = apply_to_selection(&args.selection, action, output).await?;
    let Some(RedriveResult { messages, is_full }) = result else { return Ok(()) };
    let amount = counted(messages, "dead letter");
    let mut text = if to_origin {
        format!("returned {amount} from {name} to the original queues")
    } else {
        format!("requeued {amount} in {name}")
    };
    if is_full {
        text += "; the rest did not fit because a backlog is full: retry after consumers have settled some messages";
    }
    if messages == 0 && to_origin {
        text += "; a message stays if its queue was deleted, or if it has expired there and that queue has no consumer";
    } else if messages == 0 {
        text += "; if this queue is bound to a dead-letter topic, use --to-origin to redrive its messages";
    }
    output.result(text, &RedriveResult { messages, is_full })
}

pub(crate) async fn discard(args: DiscardArgs, output: Output) -> Result<(), Failure> {
    let name = &args.selection.queue;
    let queued =
        args.queued || has_only_queued_dead_letters(&args.selection.client.connect().await?, name).await?;
    let action = if queued { Action::DiscardQueued } else { Action::Discard };
    if !args.yes && !args.selection.dry_run {
        let selected = counted(args.selection.count(action, output).await?, "dead letter");
        return Err(Failure::Usage(format!(
            "this would delete {selected} from {name}: add --yes to delete them"
        )));
    }

    let result = apply_to_selection(&args.selection, action, output).await?;
    let Some(RedriveResult { messages, .. }) = result else { return Ok(()) };
    let mut text = format!("deleted {} from {name}", counted(messages, "dead letter"));
    if messages == 0 && !queued {
        text += "; if this queue is bound to a dead-letter topic, use --queued to delete its messages";
    }
    output.result(text, &v1::DiscardDeadLettersResponse { messages, remaining: None })
}

/// Applies `action` to the selected dead letters. Returns `None` for a dry run.
async fn apply_to_selection(
    selection: &Selection,
    action: Action,
    output: Output,
) -> Result<Option<RedriveResult>, Failure> {
    let client = selection.client.connect().await?;
    if selection.number.is_empty() && !selection.needs_messages() {
        // An empty list of ranges selects all dead letters.
        return action.run(&client, &selection.queue, &[]).await.map(Some);
    }

    let selected = if selection.needs_messages() {
        selection.select(action, &client, output).await?
    } else {
        merge_ranges(selection.number.clone())
    };
    if selected.is_empty() {
        selection.check_topic_exists(&client).await?;
    }
    if selection.dry_run {
        return Ok(None);
    }

    let mut result = RedriveResult::default();
    for part in selected.chunks(RANGES_MAX) {
        let part = action.run(&client, &selection.queue, part).await?;
        result.messages += part.messages;
        result.is_full |= part.is_full;
    }
    Ok(Some(result))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_number_and_range_are_parsed() {
        assert_eq!((parse_range("17"), parse_range("20-29")), (Ok((17, 17)), Ok((20, 29))));
        assert!(["", "a", "3-", "9-8"].iter().all(|text| parse_range(text).is_err()));
    }

    #[test]
    fn consecutive_numbers_are_merged_into_a_range() {
        let ranges = merge_ranges(vec![(9, 9), (3, 4), (4, 4), (5, 5)]);
        let range = |first, last| v1::DeadLetterRange { first, last };
        assert_eq!(ranges, [range(3, 5), range(9, 9)]);
    }
}
