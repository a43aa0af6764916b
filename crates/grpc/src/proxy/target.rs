//! Finds the virtual host and shard that a call targets, by decoding a few fields of its first message.

use prost::Message;
use quorate_broker::CallTarget;
use quorate_wire::raw_messages::PublishHead;
use quorate_wire::v1;

/// The fields that have the same numbers in most requests.
#[derive(Clone, PartialEq, Message)]
struct CommonFields {
    #[prost(string, tag = "1")]
    vhost: String,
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
    vhost: String,
    #[prost(uint32, tag = "2")]
    shard: u32,
}

type TargetParser = fn(&[u8]) -> Option<CallTarget>;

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
        ("Admin", "CreateVhost" | "DeleteVhost" | "ListVhosts" | "DescribeVhost") => None,
        ("Backup", "ExportShard" | "RestorePart") => Some(parse_backup),
        ("Backup", "BeginRestore") => None,
        ("Publisher" | "Reader" | "Admin" | "Backup" | "Mqtt", _) => Some(parse_common),
        _ => None,
    }
}

fn parse_common(message: &[u8]) -> Option<CallTarget> {
    let CommonFields { vhost, shard } = CommonFields::decode(message).ok()?;
    Some(CallTarget { vhost, shard, ..CallTarget::default() })
}

fn parse_with_topic(message: &[u8]) -> Option<CallTarget> {
    let TopicField { topic } = TopicField::decode(message).ok()?;

    Some(CallTarget { topic, ..parse_common(message)? })
}

fn parse_backup(message: &[u8]) -> Option<CallTarget> {
    let BackupFields { vhost, shard } = BackupFields::decode(message).ok()?;
    Some(CallTarget { vhost, shard: Some(shard), ..CallTarget::default() })
}

fn parse_publish(message: &[u8]) -> Option<CallTarget> {
    let PublishHead { vhost, shard, session, topic, .. } = PublishHead::decode(message).ok()?;
    let merged = MergedMessages::decode(message).ok().and_then(|messages| messages.merged);

    Some(CallTarget { vhost, shard, session, topic, key: merged.unwrap_or_default().key })
}

fn parse_close_session(message: &[u8]) -> Option<CallTarget> {
    let v1::CloseSessionRequest { vhost, session, .. } = v1::CloseSessionRequest::decode(message).ok()?;
    Some(CallTarget { vhost, shard: None, session, ..CallTarget::default() })
}

fn parse_consume(message: &[u8]) -> Option<CallTarget> {
    let CommonFields { vhost, shard } = ConsumeFields::decode(message).ok()?.attach?;
    Some(CallTarget { vhost, shard, ..CallTarget::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_target(path: &str, message: &impl Message) -> Option<CallTarget> {
        parser_for(path)?(&message.encode_to_vec())
    }

    fn target(vhost: &str, shard: Option<u32>, session: u64) -> Option<CallTarget> {
        Some(CallTarget { vhost: vhost.to_owned(), shard, session, ..CallTarget::default() })
    }

    #[test]
    fn target_is_parsed_from_every_vhost_call() {
        let (vhost, shard) = ("shop".to_owned(), Some(3));
        let topic = v1::CreateTopicRequest { vhost: vhost.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Admin/CreateTopic", &topic), target("shop", shard, 0));
        let read = v1::ReadRequest { vhost: vhost.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Reader/Read", &read), target("shop", shard, 0));
        let open = v1::OpenSessionRequest { vhost: vhost.clone(), shard, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/OpenSession", &open), target("shop", shard, 0));
        let publish = v1::PublishRequest { vhost: vhost.clone(), session: 7, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/PublishStream", &publish), target("shop", None, 7));
        let close = v1::CloseSessionRequest { vhost: vhost.clone(), session: 7, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Publisher/CloseSession", &close), target("shop", None, 7));
        let copy = v1::ExportShardRequest { vhost: vhost.clone(), shard: 3, from_replica: false };
        assert_eq!(parse_target("/quorate.v1.Backup/ExportShard", &copy), target("shop", shard, 0));
        let part = v1::RestorePartRequest { vhost: vhost.clone(), shard: 3, ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Backup/RestorePart", &part), target("shop", shard, 0));
        let end = v1::EndRestoreRequest { vhost: vhost.clone(), ..Default::default() };
        assert_eq!(parse_target("/quorate.v1.Backup/EndRestore", &end), target("shop", None, 0));
        let attach = v1::Attach { vhost, shard, ..Default::default() };
        let consume = v1::ConsumeRequest { request: Some(v1::consume_request::Request::Attach(attach)) };
        assert_eq!(parse_target("/quorate.v1.Consumer/Consume", &consume), target("shop", shard, 0));
    }

    #[test]
    fn calls_that_any_node_serves_have_no_parser() {
        for path in
            ["/quorate.v1.Cluster/Status", "/quorate.v1.Admin/CreateVhost", "/grpc.health.v1.Health/Check"]
        {
            assert!(parser_for(path).is_none(), "{path}");
        }
        assert_eq!(parser_for("/quorate.v1.Reader/Read").and_then(|named| named(b"\x0a\x09short")), None);
    }
}
