//! Finds the namespace and shard that a call targets, by decoding a few fields of its first message.

use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::data::session::group_of;
use prost::Message;
use quorate_types::GroupId;
use quorate_wire::raw_messages::PublishHead;
use quorate_wire::{self as wire, v1};

/// The namespace that a call targets, and the shard or session if the call names one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    namespace: String,
    shard: Option<u32>,
    /// The client's session, which belongs to one group. 0 means no session.
    session: u64,
    /// The topic, if it can determine the shard. Otherwise empty.
    topic: String,
    /// The key of one message of a publish. All keys of a valid publish belong to the same shard.
    key: Vec<u8>,
}

/// The fields that have the same numbers in most requests.
#[derive(Clone, PartialEq, Message)]
struct CommonFields {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(uint32, optional, tag = "14")]
    shard: Option<u32>,
}

/// The topic of a request that reads from it, or opens a session for it.
#[derive(Clone, PartialEq, Message)]
struct TopicField {
    #[prost(string, tag = "2")]
    topic: String,
}

/// The messages of a publish. The field is not declared as repeated, so they are merged into one, which has the last key.
#[derive(Clone, PartialEq, Message)]
struct MergedMessages {
    #[prost(message, optional, tag = "5")]
    merged: Option<KeyField>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyField {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

/// The first request of a consumer.
#[derive(Clone, PartialEq, Message)]
struct ConsumeFields {
    #[prost(message, optional, tag = "1")]
    attach: Option<CommonFields>,
}

/// The fields of backup requests, which always name one shard.
#[derive(Clone, PartialEq, Message)]
struct BackupFields {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(uint32, tag = "2")]
    shard: u32,
}

type TargetParser = fn(&[u8]) -> Option<Target>;

/// The function that parses the first message of calls to `path`. `None` for calls that are never proxied.
pub(super) fn parser_for(path: &str) -> Option<TargetParser> {
    let (service, method) = path.strip_prefix("/quorate.v1.")?.split_once('/')?;
    match (service, method) {
        ("Publisher", "Publish" | "PublishStream") => Some(parse_publish),
        ("Publisher", "CloseSession") => Some(parse_close_session),
        ("Publisher", "OpenSession" | "OpenProducer") | ("Reader", "Read" | "Trace") => {
            Some(parse_with_topic)
        }
        ("Consumer", "Consume") => Some(parse_consume),
        // These use the system group, of which every node has a replica.
        ("Admin", "CreateNamespace" | "DeleteNamespace" | "ListNamespaces" | "DescribeNamespace") => None,
        ("Backup", "ExportShard" | "RestorePart") => Some(parse_backup),
        ("Backup", "BeginRestore") => None,
        ("Publisher" | "Reader" | "Admin" | "Backup", _) => Some(parse_common),
        _ => None,
    }
}

fn parse_common(message: &[u8]) -> Option<Target> {
    let CommonFields { namespace, shard } = CommonFields::decode(message).ok()?;
    Some(Target { namespace, shard, ..Target::default() })
}

fn parse_with_topic(message: &[u8]) -> Option<Target> {
    let TopicField { topic } = TopicField::decode(message).ok()?;

    Some(Target { topic, ..parse_common(message)? })
}

fn parse_backup(message: &[u8]) -> Option<Target> {
    let BackupFields { namespace, shard } = BackupFields::decode(message).ok()?;
    Some(Target { namespace, shard: Some(shard), ..Target::default() })
}

fn parse_publish(message: &[u8]) -> Option<Target> {
    let PublishHead { namespace, shard, session, topic, .. } = PublishHead::decode(message).ok()?;
    let merged = MergedMessages::decode(message).ok().and_then(|messages| messages.merged);

    Some(Target { namespace, shard, session, topic, key: merged.unwrap_or_default().key })
}

fn parse_close_session(message: &[u8]) -> Option<Target> {
    let v1::CloseSessionRequest { namespace, session, .. } = v1::CloseSessionRequest::decode(message).ok()?;
    Some(Target { namespace, shard: None, session, ..Target::default() })
}

fn parse_consume(message: &[u8]) -> Option<Target> {
    let CommonFields { namespace, shard } = ConsumeFields::decode(message).ok()?.attach?;
    Some(Target { namespace, shard, ..Target::default() })
}

impl Target {
    /// The groups that the call may need. `None` if the target is unknown, in which case this node serves the call and
    /// reports the error.
    pub(super) fn groups(&self, state: &ClusterState) -> Option<Vec<GroupId>> {
        let name = wire::namespace(&self.namespace).ok()?;
        let groups = state.read(|system| system.namespace(&name))??.groups;
        if self.session != 0 {
            return Some(vec![group_of(self.session)]).filter(|of| groups.contains(&of[0]));
        }
        match self.shard {
            Some(shard) => groups.get(shard as usize).map(|group| vec![*group]),
            None => Some(groups),
        }
    }

    /// The group to which the topic or key belongs. `None` if the call names a shard or a session, or no topic.
    pub(super) async fn group_of_topic(&self, gateway: &Gateway) -> Option<GroupId> {
        if self.session != 0 || self.shard.is_some() {
            return None;
        }

        let topic = wire::topic(&self.topic).ok()?;
        let namespace = gateway.shards(&self.namespace).await.ok()?;

        let mut shard = namespace.shards().home_shard(topic.as_str());
        if let Some(of_key) = namespace.shards().shard_for_key(&self.key).filter(|of_key| *of_key != shard)
            && gateway.is_spread(&namespace, &topic).await.ok()?
        {
            shard = of_key;
        }

        Some(namespace.by_number(shard).ok()?.group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_target(path: &str, message: &impl Message) -> Option<Target> {
        parser_for(path)?(&message.encode_to_vec())
    }

    fn target(namespace: &str, shard: Option<u32>, session: u64) -> Option<Target> {
        Some(Target { namespace: namespace.to_owned(), shard, session, ..Target::default() })
    }

    #[test]
    fn target_is_parsed_from_every_namespace_call() {
        let (namespace, shard) = ("shop".to_owned(), Some(3));
        let topic = v1::CreateTopicRequest { namespace: namespace.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Admin/CreateTopic", &topic), target("shop", shard, 0));
        let read = v1::ReadRequest { namespace: namespace.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Reader/Read", &read), target("shop", shard, 0));
        let open = v1::OpenSessionRequest { namespace: namespace.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/OpenSession", &open), target("shop", shard, 0));
        let publish = v1::PublishRequest { namespace: namespace.clone(), session: 7, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/PublishStream", &publish), target("shop", None, 7));
        let close =
            v1::CloseSessionRequest { namespace: namespace.clone(), session: 7, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/CloseSession", &close), target("shop", None, 7));
        let copy = v1::ExportShardRequest { namespace: namespace.clone(), shard: 3, from_replica: false };
        assert_eq!(parse_target("/quorate.v1.Backup/ExportShard", &copy), target("shop", shard, 0));
        let part = v1::RestorePartRequest { namespace: namespace.clone(), shard: 3, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Backup/RestorePart", &part), target("shop", shard, 0));
        let end = v1::EndRestoreRequest { namespace: namespace.clone(), ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Backup/EndRestore", &end), target("shop", None, 0));
        let attach = v1::Attach { namespace, shard, ..Default::default() };
        let consume = v1::ConsumeRequest { request: Some(v1::consume_request::Request::Attach(attach)) };
        assert_eq!(parse_target("/quorate.v1.Consumer/Consume", &consume), target("shop", shard, 0));
    }

    #[test]
    fn calls_that_any_node_serves_have_no_parser() {
        for path in [
            "/quorate.v1.Cluster/Status",
            "/quorate.v1.Requests/OpenInbox",
            "/quorate.v1.Admin/CreateNamespace",
            "/grpc.health.v1.Health/Check",
        ] {
            assert!(parser_for(path).is_none(), "{path}");
        }
        assert_eq!(parser_for("/quorate.v1.Reader/Read").and_then(|named| named(b"\x0a\x09short")), None);
    }
}
