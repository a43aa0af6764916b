//! Validates the format of a publish's messages and checks them against the limits.

use super::Encoder;
use super::request::{self, TopicPublish};
use bytes::Bytes;
use quorate_broker::amqp_properties;
use quorate_broker::{PUBLISH_BYTES_MAX, publish_options};
use quorate_machine::{PublishView, RunView, Runs, block};
use quorate_types::{Reason, Refusal};
use quorate_wire as wire;
use quorate_wire::HEADERS_MAX;

impl Encoder<'_> {
    /// Checks the whole request against the limits for the number and the size of its messages.
    pub(super) fn check_limits(&self) -> Result<(), Refusal> {
        // A topic without messages takes work, too, so it counts as one message.
        let count = request::publishes(self.request).map(|(_, messages, _)| messages.len().max(1));
        let (count, count_max) = (count.sum::<usize>(), self.limits.machine.publish_messages_max);
        if count > count_max as usize {
            let text =
                format!("the publish has {count} messages; the limit is {count_max}: send several publishes");
            return Err(Refusal::new(Reason::LimitReached, text));
        }
        let bytes = request::all_messages(self.request).map(Bytes::len);
        let bytes: usize = bytes.sum();
        if bytes > PUBLISH_BYTES_MAX {
            let text = format!(
                "the publish has {bytes} bytes; the limit is {PUBLISH_BYTES_MAX}: send several publishes"
            );
            return Err(Refusal::new(Reason::MessageTooLarge, text));
        }
        Ok(())
    }

    /// Validates the messages for one topic. `index` is the topic's position in the request. `runs` must be empty, and
    /// is filled with the routing data: one run for each sequence of messages with the same routing key and options.
    pub(super) fn check_publish<'a, 'request: 'a>(
        &self,
        index: usize,
        (topic, messages, mandatory): TopicPublish<'request>,
        runs: &'a mut Vec<RunView<'request>>,
    ) -> Result<PublishView<'a>, Refusal> {
        let topic = wire::topic_of_bytes(topic)?;
        if let Some(refusal) = self.denied.get(&index) {
            return Err(refusal.clone());
        }
        if messages.is_empty() {
            return Err(Refusal::invalid("the publish has no messages: send at least one"));
        }
        let (mut message_bytes_max, mut bytes) = (0, 0);
        for (index, message) in messages.iter().enumerate() {
            message_bytes_max = self.check_message_size(index, message)?.max(message_bytes_max);
            bytes += message.len();
            add_to_runs(message, runs).map_err(|refusal| {
                Refusal::new(refusal.reason, format!("message {index} of the publish: {}", refusal.message))
            })?;
        }
        let fragment_bytes = u32::try_from(block::fragment_bytes(messages.len(), bytes)).unwrap_or(u32::MAX);
        let runs = Runs::Listed(runs);
        Ok(PublishView {
            topic,
            runs,
            fragment_bytes,
            message_bytes_max,
            create_topic: self.limits.auto_create_topics,
            mandatory,
            allow_partial: false,
        })
    }

    fn check_message_size(&self, index: usize, message: &Bytes) -> Result<u32, Refusal> {
        let (size, max) = (message.len(), self.limits.machine.message_bytes_max);
        u32::try_from(size).ok().filter(|size| *size <= max).ok_or_else(|| {
            let text = format!(
                "message {index} of the publish has {size} bytes as encoded; the limit is {max}: split it, or store the payload elsewhere"
            );
            Refusal::new(Reason::MessageTooLarge, text)
        })
    }
}

fn add_to_runs<'a>(message: &'a Bytes, runs: &mut Vec<RunView<'a>>) -> Result<(), Refusal> {
    let view = wire::message_view(message)?;
    if view.header_count > HEADERS_MAX {
        let text = format!("it has {} headers; the limit is {HEADERS_MAX}", view.header_count);
        return Err(Refusal::new(Reason::LimitReached, text));
    }
    amqp_properties::validate(view.amqp_properties)?;
    if !view.amqp10.is_empty() {
        return Err(Refusal::invalid("its field 12 is reserved for messages from AMQP 1.0: leave it out"));
    }

    let options = publish_options(message, &view);
    match runs.last_mut() {
        Some(run) if run.routing_key == view.routing_key && run.options == options => run.count += 1,
        _ => {
            wire::check_routing_key(view.routing_key)?;
            runs.push(RunView { routing_key: view.routing_key, count: 1, options });
        }
    }
    Ok(())
}
