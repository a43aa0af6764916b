//! Reads what an attach asks for: its source or target (§3.5), its filters, and its settings.

use crate::address::{Address, parse_source};
use crate::codec::{Attach, Descriptor, Field, Source, Target, Value, settle_mode};
use crate::fault::{Fault, INVALID_FIELD, NOT_IMPLEMENTED};
use quorate_amqp::ConsumeRequest;
use quorate_amqp::topology::{QueueDeclaration, StreamStart};
use quorate_topology::{Declaration, REPLY_ADDRESS_PREFIX, Settings};
use quorate_types::{Entropy, Millis, QueueName};

pub(super) const MANAGEMENT_ADDRESS: &str = "/management";

/// The distribution modes (§3.5.7). A message that a link has received with `copy` stays available to other links.
pub(super) const MOVE: &str = "move";
pub(super) const COPY: &str = "copy";

/// The capabilities with which a dynamic source asks for a temporary queue, and for direct replies.
pub(super) const TEMPORARY_CAPABILITY: &str = "temporary-queue";
pub(super) const VOLATILE_CAPABILITY: &str = "rabbitmq:volatile-queue";

/// The start of the name of a temporary queue, as in RabbitMQ.
const TEMPORARY_PREFIX: &str = "amq.dyn-";

/// The session remembers the name of a management link.
const MANAGEMENT_NAME_BYTES_MAX: usize = 512;

const OFFSET_FILTER: &str = "rabbitmq:stream-offset-spec";

/// The codes and names of the filters that select messages by their content.
const CONTENT_FILTERS: [(u64, &str); 5] = [
    (0x120, "amqp:sql-filter"),
    (0x173, "amqp:properties-filter"),
    (0x174, "amqp:application-properties-filter"),
    (0x468c_0000_0004, "apache.org:selector-filter:string"),
    (0x468c_0000_0002, "apache.org:legacy-amqp-headers-binding:map"),
];

/// The server's end of a link.
pub(super) enum Node {
    Management,
    /// A target without an address.
    Anonymous,
    Target(Address),
    Source(QueueName),
    /// A source that must keep its messages, which only a stream does.
    Copies(QueueName),
    /// A new queue for direct replies.
    Replies(QueueDeclaration),
    /// A new queue that ends with its link.
    Temporary(QueueDeclaration),
}

/// Clients also fill in their own terminus, which means nothing to the server.
pub(super) fn node_of(attach: &Attach<'_>, entropy: &dyn Entropy) -> Result<Node, Fault> {
    if attach.incomplete_unsettled || attach.unsettled.entries().next().is_some() {
        return Err(Fault::new(
            NOT_IMPLEMENTED,
            "links cannot be resumed: attach a new link, and send the unsettled messages again",
        ));
    }
    if attach.rcv_settle_mode == Some(settle_mode::SECOND)
        && attach.snd_settle_mode != Some(settle_mode::SETTLED)
    {
        return Err(Fault::new(
            NOT_IMPLEMENTED,
            "the rcv-settle-mode 'second' is not supported: use 'first'",
        ));
    }

    let node = if attach.is_receiver { source_node(attach, entropy)? } else { target_node(attach)? };
    if matches!(node, Node::Management)
        && (attach.properties.get("paired") != Value::Bool(true)
            || attach.name.len() > MANAGEMENT_NAME_BYTES_MAX)
    {
        return Err(Fault::new(
            INVALID_FIELD,
            format_args!(
                "a management link needs the property 'paired' set to true, and a name of at most {MANAGEMENT_NAME_BYTES_MAX} bytes"
            ),
        ));
    }
    Ok(node)
}

pub(super) fn source_of<'a>(attach: &Attach<'a>) -> Result<Source<'a>, Fault> {
    Source::from_value(attach.source)
        .map_err(|_| Fault::new(INVALID_FIELD, "the link needs a source with the address /queues/QUEUE"))
}

pub(super) fn target_of<'a>(attach: &Attach<'a>) -> Result<Target<'a>, Fault> {
    Target::from_value(attach.target).map_err(|_| match attach.target {
        Value::Described(target) if target.descriptor.is(0x30, "amqp:coordinator:list") => {
            Fault::new(NOT_IMPLEMENTED, "transactions are not supported over AMQP 1.0: use AMQP 0-9-1")
        }
        _ => Fault::new(INVALID_FIELD, "the link needs a target, whose address may be null"),
    })
}

pub(super) fn wants_copies(source: &Source<'_>) -> bool {
    source.distribution_mode.as_str() == Some(COPY)
}

pub(super) fn cannot_copy() -> Fault {
    Fault::new(
        NOT_IMPLEMENTED,
        "only a stream supports the distribution mode 'copy': look into a queue with `quorate queue peek` or the dashboard",
    )
}

/// The consumer has no credit until the client's first flow.
pub(super) fn consume_request(attach: &Attach<'_>, queue: QueueName) -> Result<ConsumeRequest, Fault> {
    let priority =
        attach.properties.get("rabbitmq:priority").as_integer().and_then(|number| number.try_into().ok());
    let stream_start =
        offset_filter(&source_of(attach)?).map(|(_, filter)| parse_offset(filter)).transpose()?;

    Ok(ConsumeRequest {
        queue,
        credit: 0,
        priority: priority.unwrap_or(0),
        exclusive: false,
        // Link credit limits a consumer even if its messages are sent settled.
        no_ack: false,
        has_prefetch: true,
        ack_timeout: None,
        stream_start: stream_start.unwrap_or_default(),
        link: None,
    })
}

/// The key and the value of the filter that says where the consumer of a stream starts. Some clients name it only in the key.
pub(super) fn offset_filter<'a>(source: &Source<'a>) -> Option<(Value<'a>, Value<'a>)> {
    source.filter.entries().find(|(key, value)| match value {
        Value::Described(filter) => filter.descriptor == Descriptor::Name(OFFSET_FILTER.as_bytes()),
        _ => key.as_str() == Some(OFFSET_FILTER),
    })
}

fn parse_offset(filter: Value<'_>) -> Result<StreamStart, Fault> {
    let start = match if let Value::Described(described) = filter { described.value() } else { filter } {
        Value::Timestamp(millis) => Some(StreamStart::Time(Millis::new(millis.try_into().unwrap_or(0)))),
        Value::String(text) | Value::Symbol(text) => StreamStart::from_text(text),
        // RabbitMQ ignores a negative offset, which its client for Python can send.
        other => {
            other.as_integer().map(|offset| offset.try_into().map_or(StreamStart::Next, StreamStart::Offset))
        }
    };

    start.ok_or_else(|| {
        Fault::new(
            INVALID_FIELD,
            "a stream offset is first, last, next, a number, a timestamp, or an age such as 7D",
        )
    })
}

fn source_node(attach: &Attach<'_>, entropy: &dyn Entropy) -> Result<Node, Fault> {
    let source = source_of(attach)?;

    // A consumer that receives what it has excluded would process the wrong messages.
    let selects_content = |filter| matches!(filter, Value::Described(filter) if CONTENT_FILTERS.iter().any(|(code, name)| filter.descriptor.is(*code, name)));
    if source.filter.entries().any(|(_, filter)| selects_content(filter)) {
        return Err(Fault::new(
            NOT_IMPLEMENTED,
            "filters on properties and SQL filters are not supported: bind a queue to a headers exchange",
        ));
    }

    let is_presettled = attach.snd_settle_mode == Some(settle_mode::SETTLED);
    match source.address.unwrap_or_default() {
        address if wants_copies(&source) && (source.dynamic || address == MANAGEMENT_ADDRESS) => {
            Err(cannot_copy())
        }
        address if wants_copies(&source) => parse_source(address).map(Node::Copies),
        MANAGEMENT_ADDRESS => Ok(Node::Management),
        address if !source.dynamic => parse_source(address).map(Node::Source),
        _ if source.capabilities.has_symbol(VOLATILE_CAPABILITY) && is_presettled => Ok(Node::Replies(
            QueueDeclaration::internal(REPLY_ADDRESS_PREFIX, Declaration::for_replies(), entropy)?,
        )),
        _ if source.capabilities.has_symbol(TEMPORARY_CAPABILITY) => {
            let declaration = Declaration::new(&Settings::new().durable(false).auto_delete(true));
            Ok(Node::Temporary(QueueDeclaration::internal(TEMPORARY_PREFIX, declaration, entropy)?))
        }
        _ => Err(Fault::new(
            NOT_IMPLEMENTED,
            "a dynamic source needs the capability temporary-queue, or rabbitmq:volatile-queue and the snd-settle-mode 'settled'",
        )),
    }
}

fn target_node(attach: &Attach<'_>) -> Result<Node, Fault> {
    let target = target_of(attach)?;

    match target.address.unwrap_or_default() {
        _ if target.dynamic => Err(Fault::new(
            NOT_IMPLEMENTED,
            "dynamic targets are not supported: use a dynamic source, or declare a queue",
        )),
        "" => Ok(Node::Anonymous),
        MANAGEMENT_ADDRESS => Ok(Node::Management),
        address => Address::parse(address).map(Node::Target),
    }
}
