//! A search reads the journal of one virtual host from old to new. It finds the messages with an ID or a routing key, and
//! follows them from topic to topic.

use crate::codec::{EVERY_BUCKET, Frame, Key, bucket_of, hash_id, hash_routing_key};
use crate::events::RecordedEvent;
use quorate_machine::{Cause, EventKind, MessageRef};
use quorate_types::{ConsumerId, GroupId, Millis, simulation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A search keeps the newest messages that it finds.
const STORIES_MAX: usize = 20;

/// After this many messages, a search only counts further ones, and then returns to the newest. It would decode everything otherwise.
const FOLLOWED_MAX: u64 = 200;

/// A longer story loses steps from its middle, first the routine ones. All stories together then fit into a response.
const STEPS_MAX: usize = 400;

/// Further gaps are merged into the first.
const GAPS_MAX: usize = 10;

/// Each name can take the reading of one file.
const CONSUMERS_MAX: usize = 100;

/// The messages that a search looks for.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Target {
    /// The hash of a message ID or a correlation ID. See [`Target::id`].
    Id([u8; 8]),
    /// The hash of a topic and of a routing key. See [`Target::routing_key`].
    RoutingKey([u8; 8]),
    /// One message of a topic.
    Message(MessageRef),
}

/// A log entry, with its log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The index of the entry.
    pub index: u64,
    /// Its time.
    pub at: Millis,
}

/// A time in which events can be missing, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// 0 if nothing earlier is known.
    pub from: Millis,
    /// The end.
    pub until: Millis,
}

/// The events of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Story {
    /// Oldest first.
    pub steps: Vec<Step>,
    /// Number of steps that were left out.
    pub omitted_steps: u64,
    /// The message in each topic that it has entered, oldest first.
    pub copies: Vec<MessageRef>,
}

/// An event of one message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The entry that caused it.
    pub position: Position,
    /// The message. If it was forwarded, this is the new copy.
    pub message: MessageRef,
    /// The name of the topic or queue in which it happened.
    pub place: String,
    /// Whether `place` is a queue.
    pub is_queue: bool,
    /// The event.
    pub kind: EventKind,
    /// The routing key of a publish, or the one that a queue has given to a dead letter.
    pub routing_key: Option<String>,
    /// The client of a publish. Empty for other events.
    pub publisher: String,
}

/// The state of a search. Any replica of its virtual host can continue it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Search {
    pub(crate) group: GroupId,
    pub(crate) timeline: u64,
    target: Target,
    /// Earlier messages and gaps are ignored.
    pub(crate) since: Millis,
    /// Messages that were published at this time or later are ignored.
    pub until: Option<Millis>,
    /// The first entry that was not read, with the time of the entry before it.
    pub next: Position,
    /// Counts the changes of `next`.
    pub moves: u64,
    /// The last entry to read.
    pub end: Position,
    /// The earliest entry after the current gap that any node has.
    after_gap: Option<Position>,
    /// Number of bytes that all nodes have read.
    pub read_bytes: u64,
    /// Oldest first.
    pub stories: VecDeque<Story>,
    /// Whether older stories were left out.
    pub has_more: bool,
    /// Oldest first.
    pub gaps: Vec<Gap>,
    /// The consumers of the stories, as far as their nodes have answered.
    pub consumer_names: BTreeMap<ConsumerId, String>,
    /// Each with an entry in which it occurs.
    pub(crate) unnamed_consumers: BTreeMap<ConsumerId, u64>,
    /// The buckets of all copies.
    buckets: BTreeSet<Key>,
    /// How often the hash of the target has occurred. `None` after the search has returned to the newest ones.
    matches: Option<u64>,
    /// The frame of each of the last few.
    last_matches: VecDeque<Position>,
}

impl Target {
    /// The messages with this message ID or correlation ID.
    pub fn id(id: &[u8]) -> Self {
        Self::Id(hash_id(id))
    }

    /// The messages that were published to this topic with this routing key.
    pub fn routing_key(topic: &str, routing_key: &str) -> Self {
        Self::RoutingKey(hash_routing_key(topic, routing_key.as_bytes()))
    }
}

impl Search {
    /// Starts at the first entry of a virtual host. Set [`Self::end`] next.
    pub fn new(group: GroupId, timeline: u64, target: Target, since: Millis) -> Self {
        let known = if let Target::Message(message) = target { Some(message) } else { None };

        Self {
            group,
            timeline,
            target,
            since,
            until: None,
            next: Position { index: 1, ..Position::default() },
            moves: 0,
            end: Position::default(),
            after_gap: None,
            read_bytes: 0,
            stories: known
                .map(|message| Story { copies: vec![message], ..Story::default() })
                .into_iter()
                .collect(),
            has_more: false,
            gaps: Vec::new(),
            consumer_names: BTreeMap::new(),
            unnamed_consumers: BTreeMap::new(),
            buckets: known.map(bucket_of).into_iter().collect(),
            matches: Some(0),
            last_matches: VecDeque::new(),
        }
    }

    /// Whether the search has read [`Self::end`].
    pub fn is_finished(&self) -> bool {
        self.next.index > self.end.index
    }

    /// Whether any event was found. Until then, `next` and `gaps` are the whole state.
    pub fn has_found(&self) -> bool {
        self.has_more || self.stories.iter().any(|story| !story.steps.is_empty())
    }

    /// Whether any node has entries after the current gap.
    pub fn knows_end_of_gap(&self) -> bool {
        self.after_gap.is_some()
    }

    /// Records a gap, and continues after it. Call this if no node could advance the search.
    pub fn skip_gap(&mut self) {
        let after = self.after_gap.take().unwrap_or(Position { index: self.end.index + 1, ..self.end });

        if after.at >= self.since && !simulation::bug_enabled("a gap in the journal is not reported") {
            self.add_gap(Gap { from: self.next.at, until: after.at });
        }
        self.move_to(after);
    }

    /// Records a gap, unless it is known.
    pub fn add_gap(&mut self, gap: Gap) {
        if !self.gaps.iter().any(|known| known.from <= gap.from && gap.until <= known.until) {
            self.gaps.push(gap);
        }
        if self.gaps.len() > GAPS_MAX {
            self.gaps[0].until = self.gaps.remove(1).until;
        }
    }

    /// Asks for the names of `holders`, and of the newest consumers in the stories.
    pub fn want_consumer_names(&mut self, holders: impl IntoIterator<Item = ConsumerId>) {
        let steps = self.stories.iter().flat_map(|story| &story.steps).rev();
        let earlier = steps.filter_map(|step| Some((step.kind.attempt().consumer?, step.position.index)));

        for (id, index) in holders.into_iter().map(|id| (id, self.end.index)).chain(earlier) {
            if self.unnamed_consumers.len() < CONSUMERS_MAX {
                self.unnamed_consumers.insert(id, index);
            }
        }
    }

    /// Whether a wanted name is still missing.
    pub fn lacks_consumer_names(&self) -> bool {
        !self.unnamed_consumers.is_empty()
    }

    /// Returns false if a gap precedes the frame.
    pub(crate) fn read_frame(&mut self, frame: &Frame<'_>) -> bool {
        if frame.first.index > self.next.index {
            self.after_gap = self.after_gap.into_iter().chain([frame.first]).min();
            return false;
        }
        if frame.last.index < self.next.index {
            return true;
        }

        let has_target = self.count_matches(frame);
        let has_copy = !self.buckets.is_empty()
            && frame.buckets.iter().any(|bucket| *bucket == EVERY_BUCKET || self.buckets.contains(bucket));
        if (has_target || has_copy) && !self.is_only_counting() {
            self.read_records(frame);
        }

        self.move_to(Position { index: frame.last.index.saturating_add(1), ..frame.last });
        self.next.index > frame.last.index
    }

    fn is_too_late(&self, position: Position) -> bool {
        self.until.is_some_and(|until| position.at >= until)
    }

    fn is_only_counting(&self) -> bool {
        self.matches > Some(FOLLOWED_MAX)
    }

    fn move_to(&mut self, next: Position) {
        self.next = next;
        self.moves = self.moves.wrapping_add(1);
        self.after_gap = None;

        if self.is_finished() && self.is_only_counting() {
            self.next = self.last_matches.front().copied().unwrap_or(next);
            self.matches = None;
            self.stories.clear();
        }
    }

    fn count_matches(&mut self, frame: &Frame<'_>) -> bool {
        let (Target::Id(wanted) | Target::RoutingKey(wanted)) = self.target else { return false };
        if frame.last.at < self.since || self.is_too_late(frame.first) {
            return false;
        }
        let count = frame.hashes.iter().filter(|hash| **hash == wanted).count();
        // The matches of a frame that is partly too late must not displace earlier ones.
        if self.is_too_late(frame.last) {
            return count > 0;
        }

        // A message can have the ID twice: as its own, and as its correlation ID.
        self.last_matches.extend(std::iter::repeat_n(self.next, count));
        self.last_matches.drain(..self.last_matches.len().saturating_sub(2 * STORIES_MAX));
        self.matches = self.matches.map(|matches| matches.saturating_add(count as u64));
        self.has_more |= self.is_only_counting();
        count > 0
    }

    fn read_records(&mut self, frame: &Frame<'_>) {
        frame.visit_events(|event| {
            if event.position.index < self.next.index || event.position.at < self.since {
                return;
            }
            self.stories.iter_mut().for_each(|story| story.follow(event));

            // One more than a search keeps shows that older messages exist.
            for message in event.messages_of(self.target, STORIES_MAX + 1) {
                self.begin_story(event.step_of(message));
            }
        });

        self.buckets = self.stories.iter().flat_map(|story| &story.copies).copied().map(bucket_of).collect();
    }

    fn begin_story(&mut self, step: Step) {
        if self.is_too_late(step.position) {
            return;
        }

        let is_stored = matches!(step.kind, EventKind::Published { is_duplicate: false, .. });
        // A duplicate is a step in the story of its original, if the search has found that too.
        if !is_stored && self.stories.iter().any(|story| story.copies.contains(&step.message)) {
            return;
        }

        self.stories.push_back(Story {
            copies: Vec::from_iter(is_stored.then_some(step.message)),
            steps: vec![step],
            omitted_steps: 0,
        });
        if self.stories.len() > STORIES_MAX {
            self.stories.pop_front();
            self.has_more = true;
        }
    }
}

impl Story {
    /// Adds a step for each copy among the messages of an event.
    fn follow(&mut self, event: &RecordedEvent<'_>) {
        let messages = event.first..event.first.after(event.count);

        for message in Vec::from_iter(self.copies.iter().copied().filter(|copy| messages.contains(copy))) {
            let step = event.step_of(message);

            match step.kind {
                EventKind::Forwarded(_) => self.copies.push(step.message),
                EventKind::Requeued(_) => self.remove_previous_attempt(&step),
                _ => {}
            }
            self.steps.push(step);
        }

        let middle = STEPS_MAX / 4..STEPS_MAX / 2;
        while self.steps.len() > STEPS_MAX {
            let inner = middle.start..self.steps.len() - middle.len() / 2;
            let mut omitted = self.steps.extract_if(inner, |step| step.is_routine()).count();

            if omitted == 0 {
                omitted = self.steps.drain(middle.clone()).len();
            }
            self.omitted_steps = self.omitted_steps.saturating_add(omitted as u64);
        }
        while self.copies.len() > STEPS_MAX {
            self.copies.drain(middle.clone());
        }
    }

    /// Of consecutive failed attempts, only the last stays. Its number tells how many there were.
    fn remove_previous_attempt(&mut self, step: &Step) {
        let previous =
            self.steps.iter().rposition(|other| other.message == step.message && other.place == step.place);

        if let Some(index) =
            previous.filter(|index| matches!(self.steps[*index].kind, EventKind::Requeued(_)))
        {
            self.steps.remove(index);
        }
    }
}

impl Step {
    /// Whether the step cannot explain a missing message.
    fn is_routine(&self) -> bool {
        match self.kind {
            EventKind::Removed(cause, _) => matches!(cause, Cause::Acked | Cause::Moved),
            EventKind::Enqueued | EventKind::Requeued(_) | EventKind::Published { .. } => true,
            _ => false,
        }
    }
}
