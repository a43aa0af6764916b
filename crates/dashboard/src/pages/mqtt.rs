//! The sessions and retained messages of MQTT clients. The request parameter `name` is a client ID.

use super::{Page, Tab};
use crate::view::{
    Button, Command, Count, Fact, Pager, Url, Verdict, format_rough_duration, preview, shorten,
};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::trace::format_session_losses;
use quorate_client::v1;
use quorate_types::Permission::Configure;
use quorate_types::mqtt::TOPIC;

/// The values of the parameter `state`, each with the sessions that it selects.
const STATES: [(&str, Option<bool>); 3] = [("all", None), ("connected", Some(true)), ("absent", Some(false))];

/// The page of a session lists this many subscriptions. The command lists all.
const SUBSCRIPTIONS_SHOWN_MAX: usize = 200;

#[derive(Template)]
#[template(path = "pages/mqtt_sessions.html")]
struct Sessions<'a> {
    visit: &'a Visit,
    sessions: Vec<v1::MqttSession>,
    pager: Pager,
}

#[derive(Template)]
#[template(path = "pages/mqtt_session.html")]
struct Session {
    facts: Vec<Fact>,
    subscriptions: Vec<v1::MqttSubscription>,
    command: Command,
}

#[derive(Template)]
#[template(path = "pages/mqtt_retained.html")]
struct Retained<'a> {
    visit: &'a Visit,
    list: v1::ListRetainedMessagesResponse,
}

/// The links to both lists.
pub(super) fn buttons(visit: &Visit) -> Vec<Button> {
    let lists = [("MQTT sessions", "/mqtt-sessions"), ("Retained messages", "/mqtt-retained")];

    lists
        .into_iter()
        .filter(|(_, path)| *path != visit.url.path())
        .map(|(label, path)| Button::link(label, visit.link(path)))
        .collect()
}

pub(super) async fn sessions_page(visit: &Visit) -> Result<Page, Failure> {
    let params = &visit.params;
    let request = v1::ListMqttSessionsRequest {
        after: params.get("after").to_owned(),
        limit: Pager::ROWS,
        client_id_contains: params.get("contains").trim().to_owned(),
        is_connected: STATES
            .iter()
            .find(|(name, _)| *name == params.get("state"))
            .and_then(|(_, state)| *state),
        ignore_case: true,
        largest_first: true,
        ..Default::default()
    };
    let is_filtered = request.is_connected.is_some() || !request.client_id_contains.is_empty();
    let v1::ListMqttSessionsResponse { sessions, total, skipped, .. } =
        visit.client.mqtt_sessions(request).await?;

    let counted = total.counted(if is_filtered { "matching session" } else { "session" });
    let verdict = Verdict::new(
        Tab::Connections.link(visit).text(" / Which MQTT clients have a session?"),
        format!("The virtual host {} has {counted}.", shorten(&visit.vhost)),
        "A session keeps messages for its client until the client returns or the session expires.",
    );

    let names = sessions.iter().map(|session| session.client_id.as_str());
    let pager = Pager::new(visit.url.clone(), names, (skipped, total), "session");
    Page::new(Verdict { buttons: buttons(visit), ..verdict }, &Sessions { visit, sessions, pager })
}

pub(super) async fn session_page(visit: &Visit) -> Result<Page, Failure> {
    let v1::DescribeMqttSessionResponse { session, mut subscriptions } =
        visit.client.describe_mqtt_session(visit.name()).await?;
    let session = session.unwrap_or_default();
    subscriptions.truncate(SUBSCRIPTIONS_SHOWN_MAX);

    let name = shorten(&session.client_id);
    let question =
        Tab::Connections.link(visit).text(" / ").link("MQTT sessions", visit.link("/mqtt-sessions"));
    let mut verdict = Verdict::new(
        question.text(format!(" / {name}")),
        format!("{name} has been {}.", state(visit, &session)),
        format!(
            "Its session has {} and {}.",
            session.waiting.counted("waiting message"),
            session.unacked.counted("unacked message")
        ),
    );
    verdict.buttons.push(Button::link("See its messages", visit.link_to("/queue", &session.queue)));
    if visit.may(Configure, &session.queue) {
        verdict
            .buttons
            .push(Button::link("Delete", visit.link_to("/actions/delete-mqtt-session", &session.client_id)));
    }

    let facts = vec![
        Fact::new("User", if session.user.is_empty() { "none" } else { &session.user }),
        Fact::new("Ends", ending(&session)),
        Fact::new("Will", session.will_topic.as_deref().unwrap_or("none")),
        Fact::new("Missed messages", format_session_losses(&session)),
        Fact::new("Subscriptions", session.subscriptions.grouped()),
    ];
    Page::new(
        verdict,
        &Session { facts, subscriptions, command: visit.command("mqtt session", visit.name()) },
    )
}

pub(super) async fn retained_page(visit: &Visit) -> Result<Page, Failure> {
    let request = v1::ListRetainedMessagesRequest {
        after: visit.params.get("after").to_owned(),
        limit: Pager::ROWS,
        filter: visit.params.get("filter").to_owned(),
        ..Default::default()
    };
    let list = visit.client.retained_messages(request).await?;

    let counted = (list.messages.len() as u64).counted("retained message");
    let verdict = Verdict::new(
        Tab::Connections.link(visit).text(" / What does a new MQTT subscriber receive?"),
        format!("This page shows {counted}."),
        "Each topic name keeps the last message that was published with the retain flag.",
    );
    Ok(Page {
        is_live: false,
        ..Page::new(Verdict { buttons: buttons(visit), ..verdict }, &Retained { visit, list })?
    })
}

/// Such as "absent for 3 min".
fn state(visit: &Visit, session: &v1::MqttSession) -> String {
    let state = session.node.map_or("absent".to_owned(), |node| format!("connected to node {node}"));

    format!("{state} for {}", visit.now().age(session.since_ms))
}

fn ending(session: &v1::MqttSession) -> String {
    match session.expiry_ms {
        None => "never".to_owned(),
        Some(0) => "with its connection".to_owned(),
        Some(ms) => format!("after an absence of {}", format_rough_duration(ms)),
    }
}

impl Sessions<'_> {
    fn state(&self, session: &v1::MqttSession) -> String {
        state(self.visit, session)
    }

    fn command(&self) -> Command {
        let params = &self.visit.params;

        Command::new("mqtt sessions")
            .options("contains", params.given("contains"))
            .flag("connected", params.get("state") == "connected")
            .flag("absent", params.get("state") == "absent")
            .flag("largest-first", true)
            .vhost(&self.visit.vhost)
    }
}

impl Retained<'_> {
    fn payload(&self, message: &v1::RetainedMessage) -> String {
        preview(&message.payload)
    }

    fn delete_button(&self, message: &v1::RetainedMessage) -> Option<Button> {
        let url = self.visit.link_to("/actions/delete-retained", &message.topic_name);

        self.visit.may(Configure, TOPIC).then(|| Button::link("Delete", url).about(&message.topic_name))
    }

    fn next_page(&self) -> Option<Url> {
        let last = self.list.messages.last().filter(|_| self.list.has_more)?;

        Some(self.visit.url.clone().with("after", &last.topic_name))
    }

    fn command(&self) -> Command {
        let filter = self.visit.params.given("filter");

        filter.into_iter().fold(Command::new("mqtt retained"), Command::argument).vhost(&self.visit.vhost)
    }
}
