//! Finds the target shard of a publish.
//!
//! The messages of a topic belong to its home shard. If the topic is spread, each message belongs to the
//! shard of its key instead, or to any shard if it has no key.

use super::request;
use bytes::Bytes;
use quorate_broker::{Broker, Client, OpenOptions, ShardClient, ShardLocation, Vhost, vhost_or_default};
use quorate_types::{Reason, Refusal, ShardPlace, Shards, TopicName};
use quorate_wire::{self as wire, v1};
use std::sync::Arc;

/// Whether `request` can use the shard of the previous request. In a virtual host with several shards, only a request whose
/// session was opened on that shard can.
pub(super) fn can_reuse(previous: &ShardClient, request: &v1::PublishRequest) -> bool {
    let ShardPlace { shard, shards } = previous.location().place;
    let is_same_shard = match request.session {
        0 => !shards.is_sharded() && request.shard.is_none_or(|named| named == shard),
        session => !shards.is_sharded() || previous.location().has_session(session),
    };

    is_same_shard && previous.is_serving() && previous.vhost().as_str() == vhost_or_default(&request.vhost)
}

/// Opens the shard of a request.
pub(super) async fn open(
    broker: &Broker,
    client: &Client,
    request: &v1::PublishRequest,
    options: OpenOptions,
) -> Result<Arc<ShardClient>, Refusal> {
    let vhost = broker.vhost(client, &request.vhost).await.map_err(|refusal| match refusal.reason {
        // The refused request does not use up its sequence number, and SESSION_NOT_FOUND is the only reason that
        // signals this. The client then tries to open a new session, which is refused with PERMISSION_DENIED.
        Reason::PermissionDenied if request.session != 0 => {
            Refusal::new(Reason::SessionNotFound, refusal.message)
        }
        _ => refusal,
    })?;

    let location = find_shard(&vhost, request).await?;
    vhost.open(location, options).await
}

/// Returns the target shard. The first of these that exists is used: the shard of the request's session, the shard that
/// the request names, the virtual host's only shard, the shard that all of the request's messages belong to.
///
/// # Errors
/// `WRONG_SHARD` if the request does not determine one shard. `CROSS_SHARD` if it is a commit
/// (an atomic request that can both publish and settle messages) whose messages belong to several shards.
async fn find_shard(vhost: &Vhost, request: &v1::PublishRequest) -> Result<ShardLocation, Refusal> {
    let vhost_shards = vhost.shards();
    if request.session != 0 {
        return vhost_shards.of_session(request.session);
    }
    if request.shard.is_some() || !vhost_shards.shards().is_sharded() {
        return vhost_shards.given_or_only(request.shard);
    }
    if request::settlement_count(request) > 0 {
        // The commit settles messages by their position in a queue. Each shard has its own positions, so refuse
        // the request because it names no shard.
        return vhost_shards.given_or_only(None);
    }
    let mut selector = ShardSelector::new(vhost_shards.shards(), request.commit.is_some());
    for (topic, messages) in topics(request)? {
        let is_spread = vhost.is_spread(&topic).await?;
        selector.add(topic.as_str(), is_spread, messages)?;
    }
    vhost_shards.by_number(selector.shard())
}

/// The topics of a request, with the messages to each.
fn topics(request: &v1::PublishRequest) -> Result<Vec<(TopicName, &[Bytes])>, Refusal> {
    if !request::has_publishes(request) {
        return Ok(Vec::new());
    }
    let named = |(topic, messages, _)| Ok((wire::topic(wire::topic_of_bytes(topic)?)?, messages));
    request::publishes(request).map(named).collect()
}

/// Finds the only shard that all messages of a request belong to.
struct ShardSelector {
    shards: Shards,
    is_commit: bool,
    required_shard: Option<u32>,
    /// Used if all messages may be on any shard. Derived from the topic, so that a retry goes to the same shard.
    fallback: Option<u32>,
}

impl ShardSelector {
    fn new(shards: Shards, is_commit: bool) -> Self {
        Self { shards, is_commit, required_shard: None, fallback: None }
    }

    fn add(&mut self, topic: &str, is_spread: bool, messages: &[Bytes]) -> Result<(), Refusal> {
        let home = self.shards.home_shard(topic);
        if !is_spread {
            return self.require(home, topic);
        }
        self.fallback.get_or_insert(home);
        for message in messages {
            if let Some(shard) = self.shards.shard_for_key(wire::message_view(message)?.key) {
                self.require(shard, topic)?;
            }
        }
        Ok(())
    }

    fn require(&mut self, shard: u32, topic: &str) -> Result<(), Refusal> {
        let first = *self.required_shard.get_or_insert(shard);
        if first == shard {
            return Ok(());
        }
        let (reason, what) = if self.is_commit {
            (Reason::CrossShard, "a commit must stay within one shard")
        } else {
            (Reason::WrongShard, "each request must go to a single shard")
        };
        let text = format!(
            "{what}, but this one has messages for shard {first} and for shard {shard} (topic {topic}); nothing was published"
        );
        Err(Refusal::new(reason, text))
    }

    fn shard(&self) -> u32 {
        self.required_shard.or(self.fallback).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    fn messages(keys: &[&'static str]) -> Vec<Bytes> {
        let message = |key: &&'static str| v1::Message { key: key.as_bytes().into(), ..Default::default() };
        keys.iter().map(|key| message(key).encode_to_vec().into()).collect()
    }

    /// With four shards, the home shard of topic `orders` is 1 and that of `invoices` is 2. Keys `k0` and `k4` belong
    /// to shard 3, and `k1` to shard 1.
    fn select(is_commit: bool, lists: &[(&str, bool, &[&'static str])]) -> Result<u32, Reason> {
        let mut selector = ShardSelector::new(Shards::new(4).unwrap(), is_commit);
        for (topic, spread, keys) in lists {
            selector.add(topic, *spread, &messages(keys)).map_err(|refusal| refusal.reason)?;
        }
        Ok(selector.shard())
    }

    #[test]
    fn all_messages_of_a_request_must_belong_to_one_shard() {
        assert_eq!(select(false, &[("orders", false, &["k0", "k1"])]), Ok(1));
        assert_eq!(select(false, &[("orders", true, &["k0", "", "k4"])]), Ok(3));
        assert_eq!(select(false, &[("orders", true, &["", ""])]), Ok(1));
        assert_eq!(select(false, &[("invoices", true, &[""]), ("orders", false, &[""])]), Ok(1));
        assert_eq!(select(false, &[("orders", true, &["k0", "k1"])]), Err(Reason::WrongShard));
        let both: [(&str, bool, &[&'static str]); 2] = [("orders", false, &[""]), ("invoices", false, &[""])];
        assert_eq!(select(false, &both), Err(Reason::WrongShard));
        assert_eq!(select(true, &both), Err(Reason::CrossShard));
    }
}
