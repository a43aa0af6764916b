//! The options that `quorate subscription create` and `configure` share, and the implementation of `configure`.

use super::backlog::WHEN_FULL;
use crate::commands::annotations::AnnotationArgs;
use crate::commands::choices::one_of;
use crate::commands::configure::{Confirmation, OrNone, or_none, set_if_given, suggest_yes};
use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax;
use quorate_client::{Client, SubscriptionSettings, v1};
use quorate_types::Filter;
use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

/// The settings that can be changed after creation.
#[derive(Args, Debug, Default, PartialEq)]
pub(super) struct Settings {
    /// Redeliver a message that is not settled in time, or `none` [initially: 30m].
    #[arg(long, value_name = "DURATION", value_parser = or_none(humantime::parse_duration))]
    lease_timeout: Option<OrNone<Duration>>,
    /// Failed attempts until a message becomes a dead letter [initially: none].
    #[arg(long, value_name = "N", value_parser = or_none(str::parse::<NonZeroU32>))]
    max_attempts: Option<OrNone<NonZeroU32>>,
    /// After a crash in the last attempt, retry each message alone [initially: true].
    ///
    /// The queue waits until a consumer holds no other message. With false, all messages that the crashed consumer held in
    /// their last attempt become dead letters.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    isolate_last_attempt: Option<bool>,
    /// Delay after a nack or a lease timeout [initially: exponential:100ms:1m].
    ///
    /// One of none, fixed:DELAY, linear:STEP:MAX and exponential:FIRST:MAX.
    #[arg(long, value_name = "BACKOFF", value_parser = syntax::parse_backoff)]
    backoff: Option<v1::Backoff>,
    /// Existing topic for dead letters; `none` keeps them in the subscription.
    #[arg(long, value_name = "TOPIC", value_parser = or_none(str::parse::<String>))]
    dead_letter_topic: Option<OrNone<String>>,
    /// New subject of messages in the dead-letter topic; `none` keeps theirs.
    #[arg(long, value_name = "SUBJECT", value_parser = or_none(str::parse::<String>))]
    dead_letter_subject: Option<OrNone<String>>,
    /// Expire messages that wait longer, or `none` [initially: none].
    #[arg(long, value_name = "DURATION", value_parser = or_none(humantime::parse_duration))]
    ttl: Option<OrNone<Duration>>,
    /// Treat expired messages as dead letters instead of dropping them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dead_letter_expired: Option<bool>,
    /// Delete a dead letter after this time [initially: 7d].
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    dead_letter_age: Option<Duration>,
    /// Maximum number of dead letters; 0 drops failed messages [initially: 100000].
    #[arg(long, value_name = "N")]
    dead_letter_messages_max: Option<u64>,
    /// Maximum size of all dead letters [initially: 1GiB].
    #[arg(long, value_name = "SIZE", value_parser = syntax::parse_size)]
    dead_letter_bytes_max: Option<u64>,
    /// Maximum number of unsettled messages [initially: none].
    #[arg(long, value_name = "N", value_parser = or_none(str::parse::<NonZeroU64>))]
    backlog_messages_max: Option<OrNone<NonZeroU64>>,
    /// Maximum size of all unsettled messages, such as 500MB [initially: none].
    #[arg(long, value_name = "SIZE", value_parser = or_none(syntax::parse_size))]
    backlog_bytes_max: Option<OrNone<u64>>,
    /// Count only waiting messages towards these limits.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    backlog_excludes_leased: Option<bool>,
    /// Action when the backlog reaches its limit [initially: reject-publish].
    #[arg(long, value_parser = one_of(WHEN_FULL))]
    when_full: Option<v1::WhenFull>,
    /// Delete the subscription when its last consumer leaves.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    delete_when_unused: Option<bool>,
    /// Delete the subscription after this time without consumers [initially: none].
    #[arg(long, value_name = "DURATION", value_parser = or_none(humantime::parse_duration))]
    expires_after: Option<OrNone<Duration>>,
    #[command(flatten)]
    annotations: AnnotationArgs,
}

impl From<Settings> for SubscriptionSettings {
    fn from(args: Settings) -> Self {
        let mut settings = Self::default();
        set_if_given(&mut settings, args.lease_timeout.map(OrNone::get), Self::lease_timeout);
        if let Some(OrNone(value)) = args.max_attempts {
            settings.max_attempts(value.map(NonZeroU32::get));
        }
        set_if_given(&mut settings, args.isolate_last_attempt, Self::isolate_last_attempt);
        set_if_given(&mut settings, args.backoff, Self::backoff);
        if let Some(OrNone(value)) = args.dead_letter_topic {
            settings.dead_letter_topic(value.as_deref());
        }
        if let Some(OrNone(value)) = args.dead_letter_subject {
            settings.dead_letter_subject(value.as_deref());
        }
        set_if_given(&mut settings, args.ttl.map(OrNone::get), Self::ttl);
        set_if_given(&mut settings, args.dead_letter_expired, Self::dead_letter_expired);
        set_if_given(&mut settings, args.dead_letter_age, Self::dead_letter_age);
        set_if_given(&mut settings, args.dead_letter_messages_max, Self::dead_letter_messages_max);
        set_if_given(&mut settings, args.dead_letter_bytes_max, Self::dead_letter_bytes_max);
        if let Some(OrNone(value)) = args.backlog_messages_max {
            settings.backlog_messages_max(value.map(NonZeroU64::get));
        }
        set_if_given(&mut settings, args.backlog_bytes_max.map(OrNone::get), Self::backlog_bytes_max);
        set_if_given(&mut settings, args.backlog_excludes_leased, Self::backlog_excludes_leased);
        set_if_given(&mut settings, args.when_full, Self::when_full);
        set_if_given(&mut settings, args.delete_when_unused, Self::delete_when_unused);
        set_if_given(&mut settings, args.expires_after.map(OrNone::get), Self::expires_after);
        args.annotations.apply(&mut settings, Self::annotation);
        settings
    }
}

#[derive(Args, Debug)]
pub(crate) struct ConfigureArgs {
    /// Name of the subscription.
    subscription: String,
    #[command(flatten)]
    settings: Settings,
    /// Replace the subject filters for --topic; may be repeated.
    ///
    /// Messages that are already in the subscription stay, and so do bindings that select by headers.
    #[arg(long, requires = "topic", conflicts_with = "dry_run", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// The topic whose filters are replaced.
    #[arg(long, requires = "filter")]
    topic: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl ConfigureArgs {
    /// Returns true if no option asks for a change.
    pub(super) fn is_empty(&self) -> bool {
        self.settings == Settings::default() && self.topic.is_none()
    }
}

pub(super) async fn configure(client: &Client, args: ConfigureArgs, output: Output) -> Result<(), Failure> {
    let ConfigureArgs { subscription, settings, filter, topic, confirmation } = args;
    let deleted = client.configure_subscription(&subscription, &settings.into(), confirmation.mode()).await;
    let deleted = deleted.map_err(suggest_yes)?;
    if let Some(topic) = topic {
        replace_filters(client, &topic, &subscription, &filter).await?;
    }
    confirmation.report(("subscription", &subscription), deleted, output)
}

/// Adds the new filters before it removes the old ones, so that a message that matches both is never missed.
async fn replace_filters(
    client: &Client,
    topic: &str,
    subscription: &str,
    filters: &[Filter],
) -> Result<(), Failure> {
    // Fail early for a mistyped topic. With `auto_create_topics`, binding to that name would create a topic.
    client.describe_topic(topic).await?;
    let filters: Vec<String> = filters.iter().map(ToString::to_string).collect();
    for filter in &filters {
        client.bind(topic, subscription, filter).await?;
    }
    for old in client.describe_subscription(subscription).await?.bindings {
        let is_kept = old.filter_kind() == v1::FilterKind::Pattern && filters.contains(&old.filter);
        if old.topic == topic && old.headers.is_none() && !is_kept {
            client.remove_binding(old).await?;
        }
    }
    Ok(())
}
