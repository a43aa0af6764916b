//! Finds the virtual host that a call targets, by decoding one field of its first message.

use prost::Message;

/// The field that has the same number in all requests for a virtual host.
#[derive(Clone, PartialEq, Message)]
struct VhostField {
    #[prost(string, tag = "1")]
    vhost: String,
}

/// The first request of a consumer.
#[derive(Clone, PartialEq, Message)]
struct ConsumeFields {
    #[prost(message, optional, tag = "1")]
    attach: Option<VhostField>,
}

type TargetParser = fn(&[u8]) -> Option<String>;

/// The function that finds the virtual host in the first message of calls to `path`. `None` for calls that are never proxied.
pub(super) fn parser_for(path: &str) -> Option<TargetParser> {
    let (service, method) = path.strip_prefix("/quorate.v1.")?.split_once('/')?;
    match (service, method) {
        ("Consumer", "Consume") => Some(parse_consume),
        // These use the system group, of which every node has a replica.
        ("Admin", "CreateVhost" | "DeleteVhost" | "ListVhosts" | "DescribeVhost") => None,
        ("Publisher" | "Reader" | "Admin" | "Backup" | "Mqtt", _) => Some(parse_common),
        _ => None,
    }
}

fn parse_common(message: &[u8]) -> Option<String> {
    Some(VhostField::decode(message).ok()?.vhost)
}

fn parse_consume(message: &[u8]) -> Option<String> {
    Some(ConsumeFields::decode(message).ok()?.attach?.vhost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::v1;

    fn assert_targets_shop(method: &str, message: &impl Message) {
        let parse = parser_for(&format!("/quorate.v1.{method}")).unwrap();
        assert_eq!(parse(&message.encode_to_vec()).as_deref(), Some("shop"), "{method}");
    }

    #[test]
    fn target_is_parsed_from_every_vhost_call() {
        let vhost = "shop".to_owned();
        let topic = v1::CreateTopicRequest { vhost: vhost.clone(), ..Default::default() };
        assert_targets_shop("Admin/CreateTopic", &topic);
        let read = v1::ReadRequest { vhost: vhost.clone(), ..Default::default() };
        assert_targets_shop("Reader/Read", &read);
        let open = v1::OpenSessionRequest { vhost: vhost.clone(), ..Default::default() };
        assert_targets_shop("Publisher/OpenSession", &open);
        let publish = v1::PublishRequest { vhost: vhost.clone(), session: 7, ..Default::default() };
        assert_targets_shop("Publisher/PublishStream", &publish);
        let close = v1::CloseSessionRequest { vhost: vhost.clone(), session: 7 };
        assert_targets_shop("Publisher/CloseSession", &close);
        let copy = v1::ExportVhostRequest { vhost: vhost.clone(), from_replica: false };
        assert_targets_shop("Backup/ExportVhost", &copy);
        let part = v1::RestorePartRequest { vhost: vhost.clone(), ..Default::default() };
        assert_targets_shop("Backup/RestorePart", &part);
        let end = v1::EndRestoreRequest { vhost: vhost.clone(), ..Default::default() };
        assert_targets_shop("Backup/EndRestore", &end);
        let attach = v1::Attach { vhost, ..Default::default() };
        let consume = v1::ConsumeRequest { request: Some(v1::consume_request::Request::Attach(attach)) };
        assert_targets_shop("Consumer/Consume", &consume);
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
