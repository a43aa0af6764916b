//! All methods of AMQP 0-9-1 and of RabbitMQ's extensions, with their arguments in encoded order (§4.2.4).
//!
//! The arguments have the names of the specification. An argument named `reserved…` is sent as zero or empty.

use super::Table;
use super::frame::{self, FrameKind};
use bytes::BytesMut;
use quorate_types::message::field::{LongString, Malformed, Reader, Writer};
use thiserror::Error;

/// The capability by which a server announces the methods of the class `link`.
pub(crate) const LINK_CAPABILITY: &str = "quorate.links";

/// The numbers that identify a method. The default, 0/0, stands for no method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MethodId {
    /// The number of the class, such as 50 for `queue`.
    pub class: u16,
    /// The number of the method within its class.
    pub method: u16,
}

impl MethodId {
    /// The `-ok` that answers this synchronous method. With one exception, its number follows that of the request.
    pub fn reply(self) -> Self {
        if self == ExchangeUnbind::ID {
            ExchangeUnbindOk::ID
        } else {
            Self { method: self.method + 1, ..self }
        }
    }
}

/// Why the payload of a frame is not a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MethodError {
    /// No method has this ID.
    #[error("unknown method {}/{}", .0.class, .0.method)]
    Unknown(MethodId),
    /// The arguments do not match the method.
    #[error("cannot decode the arguments of method {}/{}", .0.class, .0.method)]
    Malformed(MethodId),
}

/// Defines a struct for each method, and [`Method`] with one variant for each struct.
macro_rules! methods {
    ($($class:literal $method:literal $name:literal $type:ident $(<$life:lifetime>)? { $($field:ident: $field_type:ty),* })*) => {
        /// Any method, with borrowed arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method<'a> {
            $(#[doc = concat!("`", $name, "`")] $type($type $(<$life>)?),)*
        }

        impl<'a> Method<'a> {
            /// The numbers of the method.
            pub fn id(&self) -> MethodId {
                match self { $(Self::$type(_) => $type::ID,)* }
            }

            /// The name in the specification, such as `queue.declare`.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$type(_) => $name,)* }
            }

            /// Returns `None` if no method has this ID.
            fn read_arguments(id: MethodId, reader: &mut Reader<'a>) -> Result<Option<Self>, Malformed> {
                Ok(match id {
                    $($type::ID => Some(Self::$type($type { $($field: reader.read()?),* })),)*
                    _ => None,
                })
            }

            fn write_arguments(&self, writer: &mut Writer<'_>) {
                match self {
                    $(Self::$type($type { $($field),* }) => { $(writer.write($field);)* })*
                }
            }
        }

        $(
            #[doc = concat!("The arguments of `", $name, "`.")]
            #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
            pub struct $type $(<$life>)? {
                $(#[doc = concat!("The argument `", stringify!($field), "`.")] pub $field: $field_type,)*
            }

            impl $(<$life>)? $type $(<$life>)? {
                /// The numbers of this method.
                pub const ID: MethodId = MethodId { class: $class, method: $method };
            }

            impl<'a> From<$type $(<$life>)?> for Method<'a> {
                fn from(arguments: $type $(<$life>)?) -> Self {
                    Self::$type(arguments)
                }
            }
        )*
    };
}

methods! {
    10 10 "connection.start" ConnectionStart<'a> {
        version_major: u8, version_minor: u8, server_properties: Table<'a>, mechanisms: LongString<'a>,
        locales: LongString<'a>
    }
    10 11 "connection.start-ok" ConnectionStartOk<'a> {
        client_properties: Table<'a>, mechanism: &'a [u8], response: LongString<'a>, locale: &'a [u8]
    }
    10 20 "connection.secure" ConnectionSecure<'a> { challenge: LongString<'a> }
    10 21 "connection.secure-ok" ConnectionSecureOk<'a> { response: LongString<'a> }
    10 30 "connection.tune" ConnectionTune { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10 31 "connection.tune-ok" ConnectionTuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 }
    10 40 "connection.open" ConnectionOpen<'a> { virtual_host: &'a [u8], reserved_1: &'a [u8], reserved_2: bool }
    10 41 "connection.open-ok" ConnectionOpenOk<'a> { reserved: &'a [u8] }
    10 50 "connection.close" ConnectionClose<'a> { reply_code: u16, reply_text: &'a [u8], class_id: u16, method_id: u16 }
    10 51 "connection.close-ok" ConnectionCloseOk {}
    10 60 "connection.blocked" ConnectionBlocked<'a> { reason: &'a [u8] }
    10 61 "connection.unblocked" ConnectionUnblocked {}
    10 70 "connection.update-secret" ConnectionUpdateSecret<'a> { new_secret: LongString<'a>, reason: &'a [u8] }
    10 71 "connection.update-secret-ok" ConnectionUpdateSecretOk {}

    20 10 "channel.open" ChannelOpen<'a> { reserved: &'a [u8] }
    20 11 "channel.open-ok" ChannelOpenOk<'a> { reserved: LongString<'a> }
    20 20 "channel.flow" ChannelFlow { active: bool }
    20 21 "channel.flow-ok" ChannelFlowOk { active: bool }
    20 40 "channel.close" ChannelClose<'a> { reply_code: u16, reply_text: &'a [u8], class_id: u16, method_id: u16 }
    20 41 "channel.close-ok" ChannelCloseOk {}

    30 10 "access.request" AccessRequest<'a> {
        realm: &'a [u8], exclusive: bool, passive: bool, active: bool, write: bool, read: bool
    }
    30 11 "access.request-ok" AccessRequestOk { ticket: u16 }

    40 10 "exchange.declare" ExchangeDeclare<'a> {
        reserved: u16, exchange: &'a [u8], kind: &'a [u8], passive: bool, durable: bool, auto_delete: bool,
        internal: bool, no_wait: bool, arguments: Table<'a>
    }
    40 11 "exchange.declare-ok" ExchangeDeclareOk {}
    40 20 "exchange.delete" ExchangeDelete<'a> { reserved: u16, exchange: &'a [u8], if_unused: bool, no_wait: bool }
    40 21 "exchange.delete-ok" ExchangeDeleteOk {}
    40 30 "exchange.bind" ExchangeBind<'a> {
        reserved: u16, destination: &'a [u8], source: &'a [u8], routing_key: &'a [u8], no_wait: bool,
        arguments: Table<'a>
    }
    40 31 "exchange.bind-ok" ExchangeBindOk {}
    40 40 "exchange.unbind" ExchangeUnbind<'a> {
        reserved: u16, destination: &'a [u8], source: &'a [u8], routing_key: &'a [u8], no_wait: bool,
        arguments: Table<'a>
    }
    40 51 "exchange.unbind-ok" ExchangeUnbindOk {}

    50 10 "queue.declare" QueueDeclare<'a> {
        reserved: u16, queue: &'a [u8], passive: bool, durable: bool, exclusive: bool, auto_delete: bool,
        no_wait: bool, arguments: Table<'a>
    }
    50 11 "queue.declare-ok" QueueDeclareOk<'a> { queue: &'a [u8], message_count: u32, consumer_count: u32 }
    50 20 "queue.bind" QueueBind<'a> {
        reserved: u16, queue: &'a [u8], exchange: &'a [u8], routing_key: &'a [u8], no_wait: bool,
        arguments: Table<'a>
    }
    50 21 "queue.bind-ok" QueueBindOk {}
    50 30 "queue.purge" QueuePurge<'a> { reserved: u16, queue: &'a [u8], no_wait: bool }
    50 31 "queue.purge-ok" QueuePurgeOk { message_count: u32 }
    50 40 "queue.delete" QueueDelete<'a> { reserved: u16, queue: &'a [u8], if_unused: bool, if_empty: bool, no_wait: bool }
    50 41 "queue.delete-ok" QueueDeleteOk { message_count: u32 }
    50 50 "queue.unbind" QueueUnbind<'a> {
        reserved: u16, queue: &'a [u8], exchange: &'a [u8], routing_key: &'a [u8], arguments: Table<'a>
    }
    50 51 "queue.unbind-ok" QueueUnbindOk {}

    60 10 "basic.qos" BasicQos { prefetch_size: u32, prefetch_count: u16, global: bool }
    60 11 "basic.qos-ok" BasicQosOk {}
    60 20 "basic.consume" BasicConsume<'a> {
        reserved: u16, queue: &'a [u8], consumer_tag: &'a [u8], no_local: bool, no_ack: bool, exclusive: bool,
        no_wait: bool, arguments: Table<'a>
    }
    60 21 "basic.consume-ok" BasicConsumeOk<'a> { consumer_tag: &'a [u8] }
    60 30 "basic.cancel" BasicCancel<'a> { consumer_tag: &'a [u8], no_wait: bool }
    60 31 "basic.cancel-ok" BasicCancelOk<'a> { consumer_tag: &'a [u8] }
    60 40 "basic.publish" BasicPublish<'a> {
        reserved: u16, exchange: &'a [u8], routing_key: &'a [u8], mandatory: bool, immediate: bool
    }
    60 50 "basic.return" BasicReturn<'a> { reply_code: u16, reply_text: &'a [u8], exchange: &'a [u8], routing_key: &'a [u8] }
    60 60 "basic.deliver" BasicDeliver<'a> {
        consumer_tag: &'a [u8], delivery_tag: u64, redelivered: bool, exchange: &'a [u8], routing_key: &'a [u8]
    }
    60 70 "basic.get" BasicGet<'a> { reserved: u16, queue: &'a [u8], no_ack: bool }
    60 71 "basic.get-ok" BasicGetOk<'a> {
        delivery_tag: u64, redelivered: bool, exchange: &'a [u8], routing_key: &'a [u8], message_count: u32
    }
    60 72 "basic.get-empty" BasicGetEmpty<'a> { reserved: &'a [u8] }
    60 80 "basic.ack" BasicAck { delivery_tag: u64, multiple: bool }
    60 90 "basic.reject" BasicReject { delivery_tag: u64, requeue: bool }
    60 100 "basic.recover-async" BasicRecoverAsync { requeue: bool }
    60 110 "basic.recover" BasicRecover { requeue: bool }
    60 111 "basic.recover-ok" BasicRecoverOk {}
    60 120 "basic.nack" BasicNack { delivery_tag: u64, multiple: bool, requeue: bool }

    85 10 "confirm.select" ConfirmSelect { no_wait: bool }
    85 11 "confirm.select-ok" ConfirmSelectOk {}

    90 10 "tx.select" TxSelect {}
    90 11 "tx.select-ok" TxSelectOk {}
    90 20 "tx.commit" TxCommit {}
    90 21 "tx.commit-ok" TxCommitOk {}
    90 30 "tx.rollback" TxRollback {}
    90 31 "tx.rollback-ok" TxRollbackOk {}

    // Quorate's extension for links. `connection/channel/link.rs` describes it.
    20820 10 "link.select" LinkSelect<'a> { id: &'a [u8], must_store: bool, forbids_eviction: bool }
    20820 11 "link.select-ok" LinkSelectOk {}
    20820 20 "link.inspect" LinkInspect<'a> { queue: &'a [u8] }
    20820 21 "link.inspect-ok" LinkInspectOk<'a> { origin: &'a [u8], lowest_unsettled: u64, waiting: u64 }
    20820 30 "link.position" LinkPosition { first: u64 }
    20820 40 "link.address" LinkAddress<'a> { exchange: &'a [u8], routing_key: &'a [u8] }
    20820 50 "link.native" LinkNative {}
    20820 60 "link.skeleton" LinkSkeleton<'a> { skeleton: LongString<'a> }
}

impl<'a> Method<'a> {
    /// Decodes the payload of a method frame.
    ///
    /// # Errors
    /// The method is unknown, or its arguments are malformed.
    pub fn decode(payload: &'a [u8]) -> Result<Self, MethodError> {
        let mut reader = Reader::new(payload);
        let (Ok(class), Ok(method)) = (reader.read(), reader.read()) else {
            return Err(MethodError::Malformed(MethodId::default()));
        };
        let id = MethodId { class, method };

        match Self::read_arguments(id, &mut reader) {
            Ok(Some(method)) if reader.is_empty() => Ok(method),
            Ok(None) => Err(MethodError::Unknown(id)),
            Ok(Some(_)) | Err(Malformed) => Err(MethodError::Malformed(id)),
        }
    }

    /// Appends a method frame to `buffer`.
    pub fn encode(&self, channel: u16, buffer: &mut BytesMut) {
        frame::encode_with(FrameKind::Method, channel, buffer, |buffer| {
            let mut writer = Writer::new(buffer);
            let id = self.id();

            writer.write(&id.class);
            writer.write(&id.method);
            self.write_arguments(&mut writer);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DECLARE: &[u8] = b"\x00\x32\x00\x0A\x00\x00\x01q\x0A\x00\x00\x00\x00";

    #[test]
    fn consecutive_flags_share_one_byte() {
        let method = Method::from(QueueDeclare {
            queue: b"q",
            durable: true,
            auto_delete: true,
            ..Default::default()
        });
        assert_eq!(Method::decode(DECLARE), Ok(method));

        let mut frame = BytesMut::new();
        method.encode(3, &mut frame);
        assert_eq!(frame, [b"\x01\x00\x03\x00\x00\x00\x0D", DECLARE, b"\xCE"].concat());
    }

    #[test]
    fn missing_or_surplus_bytes_are_refused() {
        let malformed = Err(MethodError::Malformed(QueueDeclare::ID));

        assert_eq!(Method::decode(&DECLARE[..DECLARE.len() - 1]), malformed);
        assert_eq!(Method::decode(&[DECLARE, b"\x00"].concat()), malformed);
        assert_eq!(
            Method::decode(b"\x00\x32\x00\x63"),
            Err(MethodError::Unknown(MethodId { class: 50, method: 99 }))
        );
    }
}
