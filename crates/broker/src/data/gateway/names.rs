//! Resolves virtual hosts and topics to shards, and shards to their Raft groups.
//!
//! A topic lives on its home shard, unless it is spread over all shards of its virtual host.

use super::Gateway;
use crate::data::session::group_of;
use quorate_consensus::Group;
use quorate_machine::{OpError, VhostView};
use quorate_types::{GroupId, Reason, Refusal, ShardPlace, Shards, TopicName, VhostName};
use quorate_wire as wire;
use quorate_wire::peer::query_request::Target;

/// One shard of a virtual host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLocation {
    /// The shard's Raft group.
    pub group: GroupId,
    /// The shard's number, and the number of shards in the virtual host.
    pub place: ShardPlace,
}

impl ShardLocation {
    /// Whether a client's session ID belongs to this shard.
    pub fn has_session(&self, session: u64) -> bool {
        group_of(session) == self.group
    }
}

/// A virtual host and the Raft groups of its shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VhostShards {
    name: VhostName,
    groups: Vec<GroupId>,
    shards: Shards,
}

impl VhostShards {
    pub(crate) fn from_view(view: VhostView) -> Result<Self, Refusal> {
        let VhostView { name, groups, .. } = view;
        let shards = u32::try_from(groups.len()).ok().and_then(|count| Shards::new(count).ok());
        let shards = shards.ok_or_else(|| {
            let text = format!(
                "virtual host {name} has a shard count that this version does not support: try another node"
            );
            Refusal::new(Reason::NotReady, text)
        })?;
        Ok(Self { name, groups, shards })
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> Shards {
        self.shards
    }

    /// Returns all shards, ordered by number.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = ShardLocation> {
        let places = self.shards.numbers().map(|shard| ShardPlace { shard, shards: self.shards });
        places.zip(&self.groups).map(|(place, group)| ShardLocation { group: *group, place })
    }

    /// Returns all shards, with the topic's home shard first.
    pub(crate) fn home_first(&self, topic: &TopicName) -> Vec<ShardLocation> {
        let mut locations: Vec<ShardLocation> = self.all().collect();
        let home = self.shards.home_shard(topic.as_str());
        locations.sort_by_key(|at| at.place.shard != home);
        locations
    }

    /// Returns the shard with the given number.
    ///
    /// # Errors
    /// `WRONG_SHARD` if no shard has that number.
    pub fn by_number(&self, shard: u32) -> Result<ShardLocation, Refusal> {
        self.all().find(|at| at.place.shard == shard).ok_or_else(|| {
            let text = format!("there is no shard {shard}: {}", self.describe());
            Refusal::new(Reason::WrongShard, text)
        })
    }

    /// Returns the given shard. If none is given, returns the virtual host's only shard.
    ///
    /// # Errors
    /// `WRONG_SHARD` if the shard does not exist, or if none is given and the virtual host has several.
    pub fn given_or_only(&self, shard: Option<u32>) -> Result<ShardLocation, Refusal> {
        match shard {
            Some(shard) => self.by_number(shard),
            None if self.shards.is_sharded() => {
                let text = format!("a shard must be specified: {}", self.describe());
                Err(Refusal::new(Reason::WrongShard, text))
            }
            None => self.by_number(0),
        }
    }

    /// Returns the shard that is stored in `group`.
    pub(crate) fn by_group(&self, group: GroupId) -> Option<ShardLocation> {
        self.all().find(|at| at.group == group)
    }

    /// The shard on which a client's session was opened. If the virtual host has no such shard, returns shard 0, which then
    /// refuses the session.
    pub fn of_session(&self, session: u64) -> Result<ShardLocation, Refusal> {
        self.by_group(group_of(session)).map_or_else(|| self.by_number(0), Ok)
    }

    fn describe(&self) -> String {
        let (name, count) = (&self.name, self.shards.count());
        format!("virtual host {name} has {count} shard(s), numbered 0 to {}", count - 1)
    }
}

impl Gateway {
    /// Returns the shards of a virtual host from the local replica of the system group, which may be stale. If the
    /// virtual host is unknown there or is being restored, the replica is brought up to date first.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `VHOST_NOT_FOUND`, `VHOST_RESTORING`, or a retryable refusal if the cluster is still
    /// forming or the replica cannot be brought up to date.
    pub(crate) async fn shards(&self, vhost: &str) -> Result<VhostShards, Refusal> {
        let name = wire::vhost(vhost)?;
        match find_vhost(&self.local_group(GroupId::SYSTEM)?.group, &name) {
            Some((view, false)) => VhostShards::from_view(view),
            // Boxed, here and below, because the compiler cannot compute the size of such deeply nested futures.
            _ => Box::pin(self.current_shards(vhost)).await,
        }
    }

    /// The first of these names that belongs to a virtual host.
    ///
    /// # Errors
    /// A retryable refusal if the local replica knows none, and cannot be brought up to date.
    pub(crate) async fn first_vhost<'a>(&self, names: &[&'a str]) -> Result<Option<&'a str>, Refusal> {
        let system = self.local_group(GroupId::SYSTEM)?.group;
        let find = || {
            names
                .iter()
                .copied()
                .find(|name| wire::vhost(name).is_ok_and(|name| find_vhost(&system, &name).is_some()))
        };

        if !names.is_empty() && find().is_none() {
            self.caught_up_replica(GroupId::SYSTEM, self.deadline()).await?;
        }
        Ok(find())
    }

    /// Like [`Self::shards`], but always brings the local replica up to date first.
    ///
    /// # Errors
    /// As `shards`.
    pub(crate) async fn current_shards(&self, vhost: &str) -> Result<VhostShards, Refusal> {
        VhostShards::from_view(self.vhost(vhost).await?)
    }

    /// Returns the given shard of a virtual host. If none is given, returns the virtual host's only shard.
    ///
    /// # Errors
    /// As [`Self::shards`]; `WRONG_SHARD` if the shard does not exist, or if the virtual host has several and none is
    /// given.
    pub(crate) async fn shard(&self, vhost: &str, shard: Option<u32>) -> Result<ShardLocation, Refusal> {
        self.shards(vhost).await?.given_or_only(shard)
    }

    /// Returns the given shard. If none is given, returns the topic's home shard, even if the topic does not exist yet.
    ///
    /// # Errors
    /// `WRONG_SHARD` if the shard does not exist, or if the topic is spread and no shard is given; otherwise as
    /// [`Self::is_spread`].
    pub(crate) async fn shard_of_topic(
        &self,
        shards: &VhostShards,
        shard: Option<u32>,
        topic: &TopicName,
    ) -> Result<ShardLocation, Refusal> {
        if shard.is_some() || !shards.shards().is_sharded() {
            return shards.given_or_only(shard);
        }
        if Box::pin(self.is_spread(shards, topic)).await? {
            let text = format!(
                "topic {topic} is spread over all shards, so a shard must be specified: {}",
                shards.describe()
            );
            return Err(Refusal::new(Reason::WrongShard, text));
        }
        shards.by_number(shards.shards().home_shard(topic.as_str()))
    }

    /// Returns whether a topic is spread over all shards of its virtual host. If the local replica does not know the
    /// topic, it is brought up to date first. Returns false if the topic does not exist.
    ///
    /// # Errors
    /// A retryable refusal if no up-to-date replica of the topic's home shard answers.
    pub(crate) async fn is_spread(&self, shards: &VhostShards, topic: &TopicName) -> Result<bool, Refusal> {
        let home = shards.by_number(shards.shards().home_shard(topic.as_str()))?.group;
        if self.remote_node(home).is_some() {
            let response = self.query(home, Target::Topic(topic.to_string()), self.deadline()).await?;
            return Ok(response.spread.unwrap_or(false));
        }

        let spread = |group: &Group| group.read(|m| m.shard().and_then(|shard| shard.is_spread(topic)));
        if let Some(spread) = spread(&self.local_group(home)?.group) {
            return Ok(spread);
        }
        let replica = self.caught_up_replica(home, self.deadline()).await?;
        Ok(spread(&replica).unwrap_or(false))
    }

    /// Reads a virtual host from group 0. The result reflects every operation that was confirmed before the call.
    ///
    /// # Errors
    /// As [`Self::shards`].
    pub(crate) async fn vhost(&self, vhost: &str) -> Result<VhostView, Refusal> {
        match self.vhost_including_restoring(vhost).await? {
            (view, false) => Ok(view),
            (_, true) => Err(OpError::VhostRestoring.into()),
        }
    }

    /// Like [`Self::vhost`], but also returns a virtual host that is being restored. The flag is true in that case.
    ///
    /// # Errors
    /// As [`Self::shards`], except for `VHOST_RESTORING`.
    pub(crate) async fn vhost_including_restoring(&self, vhost: &str) -> Result<(VhostView, bool), Refusal> {
        let name = wire::vhost(vhost)?;
        let replica = self.caught_up_replica(GroupId::SYSTEM, self.deadline()).await?;
        find_vhost(&replica, &name).ok_or_else(|| {
            // Even `/` does not exist until the cluster has formed.
            if replica.read(|machine| machine.system().is_some_and(|system| !system.nodes().is_empty())) {
                OpError::VhostNotFound(name).into()
            } else {
                Refusal::new(Reason::NotReady, "the cluster is forming")
            }
        })
    }
}

/// Looks up a virtual host in the local replica. The flag is true if the virtual host is being restored.
fn find_vhost(system: &Group, name: &VhostName) -> Option<(VhostView, bool)> {
    system.read(|machine| {
        let system = machine.system()?;
        let view = system.vhost(name)?;
        let is_restoring = system.is_restoring(view.id);
        Some((view, is_restoring))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::VhostId;

    fn vhost(groups: &[u64]) -> Result<VhostShards, Refusal> {
        VhostShards::from_view(VhostView {
            id: VhostId::new(1),
            name: wire::vhost("shop").unwrap(),
            groups: groups.iter().copied().map(GroupId::new).collect(),
            revision: 1,
            replicas: None,
        })
    }

    #[test]
    fn shard_must_be_specified_only_if_there_are_several() {
        let (given_or_only, several) = (vhost(&[7]).unwrap(), vhost(&[7, 9, 8]).unwrap());
        let group =
            |found: Result<ShardLocation, Refusal>| found.map(|at| at.group.get()).map_err(|r| r.reason);
        assert_eq!([None, Some(0)].map(|shard| group(given_or_only.given_or_only(shard))), [Ok(7), Ok(7)]);
        assert_eq!(group(given_or_only.given_or_only(Some(1))), Err(Reason::WrongShard));
        assert_eq!([Some(1), Some(2)].map(|shard| group(several.given_or_only(shard))), [Ok(9), Ok(8)]);
        assert_eq!([None, Some(3)].map(|s| group(several.given_or_only(s))), [Err(Reason::WrongShard); 2]);
        assert_eq!(several.by_group(GroupId::new(9)).map(|at| at.place.shard), Some(1));
        assert_eq!(vhost(&[]).map_err(|r| r.reason), Err(Reason::NotReady));
    }

    #[test]
    fn the_home_of_a_topic_comes_first() {
        let several = vhost(&[7, 9, 8]).unwrap();
        let topic = wire::topic("orders").unwrap();
        let order = several.home_first(&topic);
        assert_eq!((order.len(), order[0].place.is_home_of("orders")), (3, true));
    }
}
