//! Reports the [events](crate::MessageEvent) of a topic or a queue.

use crate::context::Context;
use crate::message::event::{EventKind, MessageRef, Place};
use crate::vhost::{Queue, ReadyRun, Topic};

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
    /// Another topic, in which they begin here.
    Topic(MessageRef),
}

impl Source {
    /// Must be called before the topic assigns the offsets.
    pub(super) fn report_arrival(self, topic: &Topic, count: u64, ctx: &mut Context) {
        let arrived = topic.message_at(topic.next_offset());

        match self {
            Self::Client(fragment) => {
                topic.report(arrived, count, EventKind::Published { fragment, is_duplicate: false }, ctx)
            }
            Self::Topic(first) => topic.report(first, count, EventKind::Forwarded(arrived), ctx),
        }
    }
}
