//! `quorate redrive` and `quorate discard`

use super::time;
use crate::args::ClientArgs;
use crate::clients::{connect, each_shard};
use crate::failure::Failure;
use crate::output::Output;
use clap::Args;
use quorate_client::{Client, PeekOptions, Peeked, PeekedState, Redriven, v1};
use quorate_types::{Filter, Millis};
use serde_json::json;

/// The most ranges of numbers that one request may have.
const RANGES_MAX: usize = 10_000;

const REDRIVE_EXAMPLES: &str = "\
A message that was rejected or has used its last attempt stays in its subscription as a dead letter. A
redrive appends it to the queue exactly once. Other subscriptions do not receive it.

Examples:
  quorate subscription peek packing --state dead     show the dead letters
  quorate redrive packing                            deliver all of them again
  quorate redrive packing --reason max_attempts --dry-run
  quorate redrive packing --subject '*.paid' --limit 10
  quorate redrive packing --number 17 --number 20-29
  quorate redrive failed --to-origin                 failed is bound to the dead-letter topic of packing";

const DISCARD_EXAMPLES: &str = "\
Examples:
  quorate discard packing --reason rejected --dry-run     show what would be deleted
  quorate discard packing --number 17
  quorate discard packing                                 delete all dead letters";

#[derive(Args, Debug)]
#[command(after_help = REDRIVE_EXAMPLES)]
pub(crate) struct RedriveArgs {
    #[command(flatten)]
    letters: Letters,
    /// Return messages from a dead-letter topic to their original subscriptions.
    ///
    /// SUBSCRIPTION is a subscription of the dead-letter topic.
    #[arg(long)]
    to_origin: bool,
}

#[derive(Args, Debug)]
#[command(after_help = DISCARD_EXAMPLES)]
pub(crate) struct DiscardArgs {
    #[command(flatten)]
    letters: Letters,
}

/// Which dead letters.
#[derive(Args, Debug)]
struct Letters {
    /// Subscription that holds the dead letters.
    subscription: String,
    /// Only these dead letters, such as 17 or 20-29; may be repeated.
    ///
    /// Requires --shard if the namespace has several shards. With --to-origin, the numbers are positions.
    #[arg(long, value_name = "N", value_parser = numbers)]
    number: Vec<(u64, u64)>,
    /// Only this reason: rejected, max_attempts, expired or backlog_full.
    #[arg(long)]
    reason: Option<String>,
    /// Only messages from this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only messages whose subject matches this filter.
    #[arg(long, value_name = "FILTER", value_parser = filter)]
    subject: Option<Filter>,
    /// At most N messages, oldest first.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Show the selected messages without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// `17` or `20-29`.
fn numbers(text: &str) -> Result<(u64, u64), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
    match (number(first)?, number(last)?) {
        (first, last) if first <= last => Ok((first, last)),
        (first, last) => Err(format!("the range {first}-{last} ends before it begins")),
    }
}

fn filter(text: &str) -> Result<Filter, String> {
    Filter::parse(text).map_err(|error| error.to_string())
}

impl Letters {
    fn are_all(&self) -> bool {
        self.number.is_empty()
            && self.limit.is_none()
            && (&self.reason, &self.topic, &self.subject) == (&None, &None, &None)
    }

    fn has(&self, letter: &Peeked) -> bool {
        let Some((reason, _)) = death(letter) else { return false };
        let in_range = |(first, last): &(u64, u64)| (*first..=*last).contains(&letter.position);
        (self.number.is_empty() || self.number.iter().any(in_range))
            && self.reason.as_ref().is_none_or(|wanted| *wanted == reason)
            && self.topic.as_ref().is_none_or(|wanted| *wanted == letter.topic)
            && self.subject.as_ref().is_none_or(|filter| filter.matches(&letter.stored.message.subject))
    }

    /// The numbers of the selected dead letters on one shard, at most `limit`. Shows each if this is a dry run.
    async fn select(
        &self,
        action: Action,
        (shard, client): (Option<u32>, &Client),
        limit: u64,
        output: Output,
    ) -> Result<Vec<v1::DeadLetterRange>, Failure> {
        let (mut selected, mut count) = (Vec::new(), 0);
        let mut next = Some(self.number.iter().map(|(first, _)| *first).min().unwrap_or(0));
        let last = self.number.iter().map(|(_, last)| *last).max().unwrap_or(u64::MAX);
        while let Some(position) = next.filter(|position| count < limit && *position <= last) {
            let states = action.states();
            let options = PeekOptions { position, limit: 1_000, states, linearizable: true };
            let page = client.peek(&self.subscription, options).await?;
            for letter in page.messages.iter().filter(|letter| self.has(letter)) {
                if count == limit {
                    break;
                }
                count += 1;
                add(&mut selected, letter.position);
                if self.dry_run {
                    show(shard, letter, output)?;
                }
            }
            next = page.next_position;
        }
        Ok(selected)
    }
}

/// Adds a number that is higher than all others.
fn add(ranges: &mut Vec<v1::DeadLetterRange>, number: u64) {
    match ranges.last_mut() {
        Some(range) if range.last + 1 == number => range.last = number,
        _ => ranges.push(v1::DeadLetterRange { first: number, last: number }),
    }
}

fn show(shard: Option<u32>, letter: &Peeked, output: Output) -> Result<(), Failure> {
    let Some((reason, died)) = death(letter) else { return Ok(()) };
    let on = shard.map(|shard| format!("{shard}/")).unwrap_or_default();
    let (number, topic, offset) = (letter.position, &letter.topic, letter.stored.offset);
    let text = format!("{on}{number}  {topic}@{offset}  {reason} at {}", time::millis(died.get()));
    let document = json!({
        "shard": shard.unwrap_or_default(),
        "number": number,
        "topic": topic,
        "offset": offset,
        "reason": reason,
        "died_ms": died.get(),
        "attempts": letter.attempts,
    });
    // The reason can come from a header, which any publisher can set.
    if output.is_json() { output.document(&document) } else { output.line(text) }
}

/// Why and when a message died: a dead letter of the subscription, or one that it has from a dead-letter topic.
fn death(letter: &Peeked) -> Option<(String, Millis)> {
    if let PeekedState::Dead { reason, died, .. } = &letter.state {
        return Some((reason.clone(), *died));
    }
    let header = |name: &str| {
        let found = letter.stored.message.headers.iter().rfind(|(n, _)| n == name);
        found.and_then(|(_, value)| std::str::from_utf8(value).ok())
    };
    let died = header("quorate-dead-letter-at-ms").and_then(|at| at.parse().ok()).map(Millis::new);
    Some((header("quorate-dead-letter-reason")?.to_owned(), died?))
}

/// What is done with dead letters.
#[derive(Clone, Copy)]
enum Action {
    Redrive,
    RedriveToOrigin,
    Discard,
}

impl Action {
    /// Where the messages are.
    fn states(self) -> Vec<v1::PeekState> {
        match self {
            Self::Redrive | Self::Discard => vec![v1::PeekState::Dead],
            Self::RedriveToOrigin => vec![v1::PeekState::Ready, v1::PeekState::Delayed],
        }
    }

    async fn run(
        self,
        client: &Client,
        subscription: &str,
        letters: &[v1::DeadLetterRange],
    ) -> Result<Redriven, Failure> {
        Ok(match self {
            Self::Redrive => client.redrive(subscription, letters).await?,
            Self::RedriveToOrigin => client.redrive_to_origin(subscription, letters).await?,
            Self::Discard => {
                Redriven { messages: client.discard(subscription, letters).await?, is_full: false }
            }
        })
    }
}

pub(crate) async fn redrive(args: RedriveArgs, output: Output) -> Result<(), Failure> {
    let name = &args.letters.subscription;
    let action = if args.to_origin { Action::RedriveToOrigin } else { Action::Redrive };
    let Some(Redriven { messages, is_full }) = act(&args.letters, action, output).await? else {
        return Ok(());
    };
    let mut text = match args.to_origin {
        false => format!("{messages} dead letters return to the queue of {name}"),
        true => format!("{messages} dead letters return from {name} to the subscriptions that gave them up"),
    };
    if is_full {
        text += "; others stay, because a backlog is full: redrive them when consumers have settled some messages";
    }
    if messages == 0 && !args.to_origin {
        text += "; if it is bound to a dead-letter topic, --to-origin returns the messages that wait in it";
    }
    output.result(text, &json!({ "subscription": name, "redriven": messages, "backlog_full": is_full }))
}

pub(crate) async fn discard(args: DiscardArgs, output: Output) -> Result<(), Failure> {
    let name = &args.letters.subscription;
    let Some(Redriven { messages, .. }) = act(&args.letters, Action::Discard, output).await? else {
        return Ok(());
    };
    let text = format!("{messages} dead letters of {name} are deleted");
    output.result(text, &json!({ "subscription": name, "discarded": messages }))
}

/// Does something with the selected dead letters, on all shards. `None`: it was a dry run.
async fn act(letters: &Letters, action: Action, output: Output) -> Result<Option<Redriven>, Failure> {
    let client = connect(&letters.client).await?;
    if letters.are_all() && !letters.dry_run {
        return action.run(&client, &letters.subscription, &[]).await.map(Some);
    }
    let (mut done, mut left) = (Redriven::default(), letters.limit.unwrap_or(u64::MAX));
    let shards = each_shard(&client).await?;
    if !letters.number.is_empty() && shards.len() > 1 {
        return Err(Failure::Usage(format!(
            "--number is ambiguous, because each of the {} shards of the namespace counts its own numbers: add --shard N",
            shards.len()
        )));
    }
    for (shard, client) in shards {
        let selected = letters.select(action, (shard, &client), left, output).await?;
        left -= selected.iter().map(|range| range.last - range.first + 1).sum::<u64>();
        for part in selected.chunks(RANGES_MAX).filter(|_| !letters.dry_run) {
            let part = action.run(&client, &letters.subscription, part).await?;
            done.messages += part.messages;
            done.is_full |= part.is_full;
        }
    }
    Ok(Some(done).filter(|_| !letters.dry_run))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_one_or_a_range() {
        assert_eq!((numbers("17"), numbers("20-29")), (Ok((17, 17)), Ok((20, 29))));
        assert!(["", "a", "3-", "9-8"].iter().all(|text| numbers(text).is_err()));
    }

    #[test]
    fn numbers_that_follow_each_other_are_one_range() {
        let mut ranges = Vec::new();
        [3, 4, 5, 9].into_iter().for_each(|number| add(&mut ranges, number));
        let range = |first, last| v1::DeadLetterRange { first, last };
        assert_eq!(ranges, [range(3, 5), range(9, 9)]);
    }
}
