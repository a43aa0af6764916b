//! The leader of a scenario, which moves pending dead letters by the routing keys and options that were published.

use super::show;
use crate::common::{self, Driver, Step};
use quorate_machine::{Answer, Appended, Applied, Envelope, MessageOptions, Origin, Reply};
use quorate_types::TopicId;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Leader {
    /// While this is set, dead letters stay pending.
    pub(super) is_held: bool,
    /// The routing key and options of each message, by the name of its topic and its offset.
    published: BTreeMap<(String, u64), (String, MessageOptions)>,
}

impl Leader {
    /// Remembers the messages that an entry has stored.
    pub(super) fn record(&mut self, steps: &[Step], replies: &[Reply]) {
        for (step, reply) in steps.iter().zip(replies) {
            let outcomes: Vec<Option<&Appended>> = match reply {
                Ok(Answer::Published { outcomes, .. }) => {
                    outcomes.iter().map(|outcome| outcome.as_ref().ok()).collect()
                }
                Ok(Answer::Committed { appended, .. }) => appended.iter().map(Some).collect(),
                _ => continue,
            };

            for (publish, appended) in step.envelope.op.publishes().zip(outcomes) {
                let Some(appended) = appended else { continue };
                let messages = publish.runs.flat_map(|run| std::iter::repeat_n(run, run.count as usize));

                for (offset, run) in (appended.first_offset..).zip(messages) {
                    self.published.insert(
                        (publish.topic.to_owned(), offset),
                        (run.routing_key.to_owned(), run.options),
                    );
                }
            }
        }
    }

    /// Applies one entry for each queue with pending dead letters, and returns the output of these entries.
    pub(super) fn move_dead_letters(&self, driver: &mut Driver) -> Vec<String> {
        let mut output = Vec::new();
        while let Some(op) = driver.machine.vhost().and_then(common::measure) {
            let (_, effects) = driver.run_leader(op);
            output.push("leader measures messages".to_owned());
            output.extend(show::applied(&Applied { effects, ..Applied::default() }));
        }

        while !self.is_held
            && let Some(vhost) = driver.machine.vhost()
            && let Some(op) =
                common::move_dead_letters(vhost, u64::MAX, |topic, offset| self.read(driver, topic, offset))
        {
            let envelope = Envelope { origin: Origin::Unnumbered, op };
            let applied = driver.apply(&[Step { envelope, fragment: bytes::Bytes::new() }]);
            driver.check();

            output.push("leader moves dead letters".to_owned());
            output.extend(show::applied(&Applied { replies: Vec::new(), ..applied }));
        }

        output
    }

    fn read(&self, driver: &Driver, topic: TopicId, offset: u64) -> (String, MessageOptions) {
        let key = match driver.state().locate(topic, offset, 1).remove(0).provenance {
            Some(origin) => (origin.topic.to_string(), origin.offset),
            None => (driver.state().topic_name(topic).unwrap().to_string(), offset),
        };

        self.published[&key].clone()
    }
}
