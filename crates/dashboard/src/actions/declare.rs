//! Creates queues and exchanges as an AMQP client does, so that an application can declare them afterwards.

use super::Done;
use super::create::require_some_name;
use super::dialog::{Dialog, Field, Input};
use crate::pages::Tab;
use crate::view::{Command, Sentence, shorten};
use crate::visit::{Failure, Visit};
use quorate_client::syntax::{format_arguments, parse_arguments};
use quorate_client::v1;

/// The choice that leaves the type of a queue to its virtual host.
const DEFAULT_TYPE: &str = "default";

const EXCHANGE_TYPES: [&str; 8] = [
    "direct",
    "fanout",
    "topic",
    "headers",
    "x-consistent-hash",
    "x-modulus-hash",
    "x-delayed-message",
    "x-message-deduplication",
];

/// The fields that both forms have.
struct Common {
    transient: bool,
    auto_delete: bool,
    /// A JSON object.
    arguments: String,
}

pub(super) async fn queue_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;

    let consequence = Sentence::from("An AMQP application can then declare it with the same values. ")
        .link("Create a queue for gRPC clients", visit.link("/actions/create-queue"))
        .text(" instead.");
    let queue_type = Field::new(visit, "type", "Type", DEFAULT_TYPE)
        .choice(&[DEFAULT_TYPE, "classic", "quorum", "stream"])
        .hint("Every type is replicated. The virtual host decides the default.");
    let dialog = Dialog::new(visit, Tab::Queues, "Create")
        .asking("Create a queue", consequence)
        .field(Field::new(visit, "name", "Name", ""))
        .field(queue_type)
        .command(visit.command("queue create", "NAME").option("type", "quorum"));

    let examples = "x-message-ttl=60000, x-max-length=1000 or x-dead-letter-exchange=failed";
    Ok(with_common_fields(dialog, visit, "consumer", examples))
}

pub(super) async fn queue(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name().trim();
    let common = Common::of(visit)?;
    let queue_type = visit.params.given("type").filter(|choice| *choice != DEFAULT_TYPE);

    let request = v1::DeclareQueueRequest {
        queue: name.to_owned(),
        queue_type: queue_type.unwrap_or_default().to_owned(),
        transient: common.transient,
        auto_delete: common.auto_delete,
        arguments: common.arguments.clone(),
        ..Default::default()
    };
    visit.client.declare_queue(request).await?;

    // An argument can have made it a stream too.
    let next = match visit.client.find_stream(name).await {
        Some(stream) => visit.link_to("/topic", &stream.name),
        None => visit.link_to("/queue", name),
    };

    let command = visit.command("queue create", name).options("type", queue_type);
    Ok(Done::new(next, format!("The queue {} is ready.", shorten(name)))
        .with_command(&common.add_to(command)))
}

pub(super) async fn exchange_dialog(visit: &Visit) -> Result<Dialog, Failure> {
    require_some_name(visit)?;

    let internal = Field::new(visit, "internal", "Internal", "no")
        .choice(&["no", "yes"])
        .hint("An internal exchange accepts messages only from other exchanges.");
    let dialog = Dialog::new(visit, Tab::Topics, "Create")
        .asking("Create an exchange", "An AMQP application can then declare it with the same values.")
        .field(Field::new(visit, "name", "Name", ""))
        .field(Field::new(visit, "type", "Type", "direct").choice(&EXCHANGE_TYPES))
        .field(internal)
        .command(visit.command("exchange create", "NAME").option("type", "fanout"));

    Ok(with_common_fields(dialog, visit, "binding", "alternate-exchange=unrouted"))
}

pub(super) async fn exchange(visit: &Visit) -> Result<Done, Failure> {
    let name = visit.name().trim();
    let common = Common::of(visit)?;
    let exchange_type = visit.params.given("type").unwrap_or("direct");
    let internal = visit.params.get("internal") == "yes";

    let request = v1::DeclareExchangeRequest {
        exchange: name.to_owned(),
        exchange_type: exchange_type.to_owned(),
        transient: common.transient,
        auto_delete: common.auto_delete,
        internal,
        arguments: common.arguments.clone(),
        ..Default::default()
    };
    visit.client.declare_exchange(request).await?;

    let command =
        visit.command("exchange create", name).option("type", exchange_type).flag("internal", internal);
    Ok(Done::new(visit.link_to("/topic", name), format!("The exchange {} is ready.", shorten(name)))
        .with_command(&common.add_to(command)))
}

/// `user` is what keeps an auto-delete object alive.
fn with_common_fields(dialog: Dialog, visit: &Visit, user: &str, examples: &str) -> Dialog {
    let auto_delete = Field::new(visit, "auto-delete", "Auto delete", "no")
        .choice(&["no", "yes"])
        .hint(format!("Deletes it when its last {user} is removed."));
    let arguments = Field::new(visit, "arguments", "Arguments", "")
        .input(Input::Lines)
        .hint(format!("One on each line, such as {examples}."));

    dialog
        .field(Field::new(visit, "durable", "Durable", "yes").choice(&["yes", "no"]))
        .field(auto_delete)
        .field(arguments)
}

impl Common {
    fn of(visit: &Visit) -> Result<Self, Failure> {
        Ok(Self {
            transient: visit.params.get("durable") == "no",
            auto_delete: visit.params.get("auto-delete") == "yes",
            arguments: parse_arguments(visit.params.get("arguments").lines()).map_err(Failure::invalid)?,
        })
    }

    fn add_to(&self, command: Command) -> Command {
        command
            .flag("transient", self.transient)
            .flag("auto-delete", self.auto_delete)
            .options("argument", format_arguments(&self.arguments))
    }
}
