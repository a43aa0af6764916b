//! The network layer: the protobuf APIs of `proto/`, conversions between them and [`quorate_types`], and the two traits
//! through which every connection is opened ([`Connect`]) or accepted ([`Listen`]).
//!
//! User messages are passed around as encoded bytes ([`raw_messages`]). A client encodes them once. A node validates
//! them without decoding them ([`MessageView`]), then stores and delivers the same bytes. Only [`add_headers`]
//! changes a message on delivery: it appends the decoded AMQP headers, and the origin of a forwarded message or a dead letter.

pub mod framed;
pub mod peer;
pub mod raw_messages;
pub mod text_file;
pub mod unbuffered_stream;
pub mod v1;
pub mod vectored_body;

mod activity;
mod binding;
mod buffered_socket;
mod change;
mod client_name;
mod closed_port;
mod codec;
mod decode_limits;
mod dial;
#[cfg(test)]
mod fuzz;
mod headers;
mod in_process;
mod json;
mod known_addresses;
mod limits;
mod links;
mod log_limit;
mod net;
mod parse;
mod peer_convert;
mod ping;
mod queue;
mod quorum;
mod removals;
mod settings;
mod status;
mod tcp;
mod tls;
mod token;
mod vectored_message;
mod view;

pub use activity::{Activity, ActivityCounts, ChannelTraffic, ChannelUse};
pub use buffered_socket::BufferedSocket;
pub use change::ChangeRequest;
pub use client_name::{CLIENT_NAME_BYTES_MAX, CLIENT_NAME_KEY, is_control, sanitize_client_name};
pub use closed_port::closes_its_port;
pub use dial::{Dial, node_channel};
pub use headers::{add_headers, remove_amqp10, replace_header, replace_routing_key};
pub use in_process::InProcess;
pub use known_addresses::KnownAddresses;
pub use limits::{
    CLIENT_BYTES_MAX, CONCURRENT_STREAMS_MAX, CONNECTION_WINDOW_BYTES, HEADERS_MAX, KEEP_ALIVE_INTERVAL,
    KEEP_ALIVE_TIMEOUT, PEER_BYTES_MAX, PEER_STREAMS_MAX, STREAM_WINDOW_BYTES, slow_transfer_time,
};
pub use links::local_uri;
pub use log_limit::LogLimit;
pub use net::{
    APPEND_MARKER, AddressError, ChannelOptions, Connect, Connection, ConnectionInfo, EXIT_WATCH_MARKER,
    HELLO_MARKER, Io, Listen, Listener, PeerUse, RELAY_MARKER, ReadMeter, Socket, Traffic, channel, open,
    server,
};
pub use parse::{
    check_routing_key, filter, message_view, producer, queue, routing_key, topic, topic_of_bytes, vhost,
};
pub use peer_convert::{forward_error, member, refusal_of_forward, voter};
pub use ping::ping;
pub use quorate_types::message::own_headers as headers;
pub use status::{
    REASON_KEY, RETRY_AFTER_KEY, code_of, error_of, refusal_of, refusal_of_error, status_of, with_retry_after,
};
pub use tcp::TcpNet;
pub use tls::{
    CertifiedNames, ClientFiles, ClientTls, ExternalTls, KeyFiles, PeerTls, ServerFiles, ServerTls, TlsError,
    TlsNet, is_certificate_error, public_key_of,
};
pub use token::{RENEWAL_ID_KEY, TOKEN_BYTES_MAX};
pub use vectored_message::VectoredForward;
pub use view::{MessageError, MessageView};
