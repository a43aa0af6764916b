//! Topic placement: which topics and messages belong on this shard of a virtual host.
//!
//! Forwarding and dead-lettering never cross shards, so each message is in one entry of one log. A shard
//! learns its number when it is opened and enforces placement itself. A client with a wrong shard count or a
//! node with a stale view therefore cannot store data where readers would not find it.

use super::{Shard, Topic};
use crate::op::publishes::PublishView;
use crate::op_error::{Entity, OpError, WrongShard};
use quorate_topology::TopicConfig;
use quorate_types::{ShardPlace, TopicId, TopicName};

impl Shard {
    /// This shard's number and the number of shards in its virtual host.
    pub fn place(&self) -> ShardPlace {
        self.place
    }

    /// Whether a topic is spread by key over all shards of the virtual host. `None` if the topic does not exist on this
    /// shard.
    pub fn is_spread(&self, name: &TopicName) -> Option<bool> {
        Some(self.find_topic(name.as_str())?.config.spread_by_key)
    }

    /// Sets the shard's number and the shard count. Refuses if an existing topic would then be misplaced. That
    /// indicates a mistake by the caller, because a shard's place never changes.
    pub(crate) fn set_place(&mut self, place: ShardPlace) -> Result<(), OpError> {
        let old_place = std::mem::replace(&mut self.place, place);
        let Some(topic) = self.find_misplaced_topic().and_then(|id| self.topic_name(id)).cloned() else {
            return Ok(());
        };
        self.place = old_place;
        Err(WrongShard::ExistingTopic { topic, shard: place.shard }.into())
    }

    /// Checks that a new topic belongs on this shard.
    pub(crate) fn check_home(&self, name: &TopicName, config: &TopicConfig) -> Result<(), OpError> {
        if config.spread_by_key || self.place.is_home_of(name.as_str()) {
            return Ok(());
        }
        Err(self.wrong_shard(name.as_str()).into())
    }

    /// Checks that the messages of a publish belong on this shard. In a topic that is spread by key, messages without a
    /// key belong on any shard.
    pub(crate) fn check_publish_shard(&self, publish: &PublishView<'_>) -> Result<(), WrongShard> {
        let (this_shard, shards) = (self.place.shard, self.place.shards);
        if !shards.is_sharded() {
            return Ok(());
        }
        let Some(topic) = self.find_topic(publish.topic) else {
            let is_home = self.place.is_home_of(publish.topic);
            return if is_home { Ok(()) } else { Err(self.wrong_shard(publish.topic)) };
        };
        let keys = publish.runs.into_iter().map(|run| run.options.key).filter(|key| key.is_some());
        let keys = keys.filter(|_| topic.config.spread_by_key);
        let mut homes = keys.map(|key| shards.shard_for_hash(key.low()));
        let Some(home) = homes.find(|home| *home != this_shard) else { return Ok(()) };
        Err(WrongShard::Key { topic: topic.name.clone(), shard: this_shard, home, shards: shards.count() })
    }

    /// Checks that the target `to` is spread by key, and so exists on every shard, if `from` is spread by key. `from`
    /// need not exist yet.
    pub(crate) fn check_target_on_same_shards(
        &self,
        (from, config): (&TopicName, &TopicConfig),
        to: TopicId,
    ) -> Result<(), OpError> {
        if config.spread_by_key { self.check_on_every_shard(to, Entity::Topic(from.clone())) } else { Ok(()) }
    }

    /// Looks up an alternate, forwarding or dead-letter target on this shard. `from` is the sender, for the error.
    /// A missing target whose home is another shard is reported as `TargetNotSpread`.
    pub(crate) fn target_topic(&self, name: &TopicName, from: Entity) -> Result<TopicId, OpError> {
        self.topic_id(name.as_str()).map_err(|error| match error {
            OpError::WrongShard(_) => OpError::TargetNotSpread { from, to: name.clone() },
            _ => error,
        })
    }

    /// Like [`Self::target_topic`], for a target that may be created later.
    pub(crate) fn optional_target_topic(
        &self,
        name: &TopicName,
        from: Entity,
    ) -> Result<Option<TopicId>, OpError> {
        match self.target_topic(name, from) {
            Err(OpError::TopicNotFound(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Checks that a topic to which `from` sends messages exists on every shard.
    pub(crate) fn check_on_every_shard(&self, to: TopicId, from: Entity) -> Result<(), OpError> {
        match self.topics.get(&to).filter(|to| self.place.shards.is_sharded() && !to.config.spread_by_key) {
            None => Ok(()),
            Some(to) => Err(OpError::TargetNotSpread { from, to: to.name.clone() }),
        }
    }

    /// The refusal for a topic that does not exist on this shard.
    pub(crate) fn topic_not_found(&self, name: &str) -> OpError {
        if self.place.is_home_of(name) {
            return OpError::TopicNotFound(name.to_owned());
        }
        self.wrong_shard(name).into()
    }

    fn wrong_shard(&self, name: &str) -> WrongShard {
        let (this_shard, shards) = (self.place.shard, self.place.shards);
        let (home, count) = (shards.home_shard(name), shards.count());
        WrongShard::Topic { topic: name.to_owned(), shard: this_shard, home, shards: count }
    }

    /// Finds a topic that does not belong on this shard, or that is spread by key and bound to a topic that is not.
    pub(super) fn find_misplaced_topic(&self) -> Option<TopicId> {
        if !self.place.shards.is_sharded() {
            return None;
        }
        let is_misplaced = |topic: &&Topic| {
            let is_single_shard =
                |id: TopicId| self.topics.get(&id).is_some_and(|to| !to.config.spread_by_key);
            let is_spread = topic.config.spread_by_key;
            let is_home = is_spread || self.place.is_home_of(topic.name.as_str());
            !is_home || (is_spread && topic.topic_bindings.keys().copied().any(is_single_shard))
        };
        self.live_topics().find(is_misplaced).map(|topic| topic.id)
    }
}
