//! Reports the [events](MessageEvent) of a topic or a queue.

use crate::context::Context;
use crate::message::block_slice::BlockSlice;
use crate::message::event::{EventKind, MessageEvent, MessageRef, Place, TopicArrival};
use crate::vhost::{Block, Queue, ReadyRun, Topic};
use quorate_types::ClientLabel;

impl ReadyRun {
    pub(crate) fn first_message(&self) -> MessageRef {
        MessageRef { topic: self.topic, offset: self.offset }
    }
}

impl Queue {
    pub(crate) fn report(&self, run: &ReadyRun, kind: EventKind, ctx: &mut Context) {
        ctx.report(Place::Queue(self.id(), self.name().clone()), run.first_message(), run.count, kind);
    }
}

impl Topic {
    pub(crate) fn message_at(&self, offset: u64) -> MessageRef {
        MessageRef { topic: self.id(), offset }
    }

    pub(crate) fn report(&self, first: MessageRef, count: u64, kind: EventKind, ctx: &mut Context) {
        ctx.report(Place::Topic(self.id(), self.name().clone()), first, count, kind);
    }
}

/// Where the messages come from that a topic appends.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// A publish, whose fragment has this byte position.
    Client(u32),
    /// A queue or a topic that has kept them, and in which they begin here.
    Stored(MessageRef),
    /// The topic in which their routing began, and in which they begin here.
    Routing(MessageRef),
}

impl Source {
    /// Must be called before the topic assigns the offsets.
    pub(super) fn report_arrival(self, topic: &Topic, block: &Block, ctx: &mut Context) {
        let arrived = topic.message_at(topic.next_offset());
        let (first, kind, publisher) = match self {
            Self::Client(fragment) => {
                (arrived, EventKind::Published { fragment, is_duplicate: false }, ctx.publisher.clone())
            }
            Self::Stored(first) | Self::Routing(first) => {
                (first, EventKind::Forwarded(arrived), ClientLabel::default())
            }
        };

        let arrival = TopicArrival {
            slice: BlockSlice {
                index: block.index,
                start: block.start,
                bytes: block.bytes,
                offset: arrived.offset,
                count: block.count,
                timestamp: ctx.now,
                provenance: block.origin.as_ref().map(|origin| Box::new(origin.provenance.clone())),
            },
            publisher,
            continues_routing: matches!(self, Self::Routing(_)),
        };
        ctx.events.push(MessageEvent {
            first,
            count: block.count.into(),
            place: Place::Topic(topic.id(), topic.name().clone()),
            kind,
            arrival: Some(Box::new(arrival)),
        });
    }
}
