//! `quorate mqtt`: shows and deletes the sessions and retained messages of MQTT clients.

use crate::commands::time::format_seconds;
use crate::connect::clients::ClientArgs;
use crate::output::failure::Failure;
use crate::output::{Column, Output, counted, table_of};
use clap::{Args, Subcommand};
use quorate_client::trace::format_session_losses;
use quorate_client::{Client, v1};
use quorate_types::units::format_duration_ms;
use std::cmp::Reverse;

const EXAMPLES: &str = "\
Examples:
  quorate mqtt sessions --absent --largest-first      which sleeping devices have a backlog?
  quorate mqtt session sensor-17
  quorate mqtt delete-session sensor-17
  quorate mqtt retained 'sensors/+/status'
  quorate mqtt delete-retained sensors/17/status
  quorate mqtt delete-retained 'sensors/17/#' --yes";

/// A table shows this much of a payload.
const PAYLOAD_CHARS_MAX: usize = 60;

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = ClientArgs::add_to)]
pub(crate) enum MqttCommand {
    /// List the sessions.
    Sessions(SessionsArgs),
    /// Show a session with its subscriptions.
    Session {
        /// Client ID of the session.
        client_id: String,
    },
    /// Delete a session with its messages.
    ///
    /// A connected client is disconnected, and its will is published.
    DeleteSession {
        /// Client ID of the session.
        client_id: String,
    },
    /// List the retained messages, with the start of each payload.
    Retained {
        /// MQTT topic filter [default: all messages].
        filter: Option<String>,
    },
    /// Delete retained messages, without informing subscribers.
    DeleteRetained {
        /// MQTT topic name or filter.
        filter: String,
        /// Allow a filter with wildcards.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct SessionsArgs {
    /// List only the sessions whose client ID contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// List only the sessions of connected clients.
    #[arg(long)]
    connected: bool,
    /// List only the sessions of clients that are not connected.
    #[arg(long, conflicts_with = "connected")]
    absent: bool,
    /// List the sessions with the most messages first.
    #[arg(long)]
    largest_first: bool,
}

pub(crate) async fn run(command: MqttCommand, args: ClientArgs, output: Output) -> Result<(), Failure> {
    let client = args.connect().await?;

    match command {
        MqttCommand::Sessions(selection) => {
            output.list(&list_sessions(&client, selection).await?, SESSION_COLUMNS)
        }
        MqttCommand::Session { client_id } => {
            show_session(client.describe_mqtt_session(&client_id).await?, output)
        }
        MqttCommand::DeleteSession { client_id } => {
            client.delete_mqtt_session(&client_id).await?;
            let text = format!("deleted the session of {client_id}");
            output.result(text, &v1::DeleteMqttSessionRequest { vhost: client.vhost_name(), client_id })
        }
        MqttCommand::Retained { filter } => {
            output.list(&list_retained(&client, filter.unwrap_or_default()).await?, RETAINED_COLUMNS)
        }
        MqttCommand::DeleteRetained { filter, yes } => {
            if filter.contains(['+', '#']) && !yes {
                let text = "nothing was deleted, because the filter has wildcards: check it with `quorate mqtt retained`, and add --yes";
                return Err(Failure::Usage(text.to_owned()));
            }

            let messages = client.delete_retained_messages(&filter).await?;
            output.result(
                format!("deleted {}", counted(messages, "retained message")),
                &v1::DeleteRetainedMessagesResponse { messages },
            )
        }
    }
}

/// Pages by client ID and sorts afterwards, because the sizes change between two pages.
async fn list_sessions(client: &Client, selection: SessionsArgs) -> Result<Vec<v1::MqttSession>, Failure> {
    let mut request = v1::ListMqttSessionsRequest {
        client_id_contains: selection.contains.unwrap_or_default(),
        is_connected: (selection.connected || selection.absent).then_some(selection.connected),
        ..Default::default()
    };
    let mut sessions = Vec::new();

    loop {
        let page = client.mqtt_sessions(request.clone()).await?;
        sessions.extend(page.sessions);

        let Some(last) = sessions.last().filter(|_| page.has_more) else { break };
        request.after.clone_from(&last.client_id);
    }

    if selection.largest_first {
        sessions.sort_by_key(|session| Reverse(session.waiting + session.unacked));
    }
    Ok(sessions)
}

async fn list_retained(client: &Client, filter: String) -> Result<Vec<v1::RetainedMessage>, Failure> {
    let mut request = v1::ListRetainedMessagesRequest { filter, ..Default::default() };
    let mut messages = Vec::new();

    loop {
        let page = client.retained_messages(request.clone()).await?;
        messages.extend(page.messages);

        let Some(last) = messages.last().filter(|_| page.has_more) else { return Ok(messages) };
        request.after.clone_from(&last.topic_name);
    }
}

fn show_session(details: v1::DescribeMqttSessionResponse, output: Output) -> Result<(), Failure> {
    let session = details.session.clone().unwrap_or_default();
    let columns: &[Column<v1::MqttSubscription>] =
        &[("FILTER", |one| one.filter.clone()), ("QOS", |one| one.qos.to_string())];

    let text = format!(
        "{}\n\nmissed: {}\nwill: {}\nqueue: {}\n\n{}",
        table_of(SESSION_COLUMNS, [&session]),
        format_session_losses(&session),
        session.will_topic.as_deref().unwrap_or("none"),
        session.queue,
        table_of(columns, &details.subscriptions)
    );
    output.result(text, &details)
}

const SESSION_COLUMNS: &[Column<v1::MqttSession>] = &[
    ("CLIENT ID", |session| session.client_id.clone()),
    ("USER", |session| session.user.clone()),
    ("STATE", |session| session.node.map_or("absent".to_owned(), |node| format!("on node {node}"))),
    ("SINCE", |session| format_seconds(session.since_ms)),
    ("EXPIRY", |session| session.expiry_ms.map_or("never".to_owned(), format_duration_ms)),
    ("FILTERS", |session| session.subscriptions.to_string()),
    ("WAITING", |session| session.waiting.to_string()),
    ("UNACKED", |session| session.unacked.to_string()),
];

const RETAINED_COLUMNS: &[Column<v1::RetainedMessage>] = &[
    ("TOPIC NAME", |message| message.topic_name.clone()),
    ("STORED", |message| format_seconds(message.stored_ms)),
    ("EXPIRES", |message| message.expires_ms.map_or("never".to_owned(), format_seconds)),
    ("BYTES", |message| message.payload_bytes.to_string()),
    ("PAYLOAD", |message| {
        let text = String::from_utf8_lossy(&message.payload);
        text.chars()
            .take(PAYLOAD_CHARS_MAX)
            .map(|character| if character.is_control() { ' ' } else { character })
            .collect()
    }),
];
