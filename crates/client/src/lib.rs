//! The Rust client of Quorate.
//!
//! ```no_run
//! # async fn tour() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::{Client, ClientOptions, ConsumerOptions, Message, PublisherOptions};
//!
//! let client = Client::connect(&["127.0.0.1:7411", "127.0.0.1:7412"], ClientOptions::default()).await?;
//! client.create_topic("orders", Default::default()).await?;
//! client.create_queue("packing", Default::default(), &[("orders", "*.paid")]).await?;
//!
//! let publisher = client.publisher(PublisherOptions::default());
//! let receipt = publisher.publish("orders", Message::new("hello").routing_key("7.paid")).await?;
//! println!("stored at offset {}", receipt.offset);
//!
//! let mut consumer = client.consume("packing", ConsumerOptions::default()).await?;
//! while let Some(delivery) = consumer.next().await {
//!     let delivery = delivery?;
//!     println!("{:?}", delivery.message.payload);
//!     delivery.ack();
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Producer`] stores each message once even if the program is killed and restarted. A worker that acks a message
//! and publishes its results in one [`Commit`] publishes those results exactly once.
//!
//! A client knows several nodes and fails over when one of them fails. A [`Publisher`] then resends without creating
//! duplicates, and a [`Consumer`] attaches again automatically. `docs/clients/rust.md` has complete programs.

// A caller must be able to name every type that it receives or passes.
#![deny(unnameable_types)]

pub mod stats;
pub mod syntax;

mod admin;
mod backup;
mod changes;
mod channel;
mod client;
mod client_names;
mod cluster;
mod commit;
mod consumer;
mod credentials;
mod dead_letters;
mod definitions;
mod destination;
mod entropy;
mod error;
#[cfg(test)]
mod fuzz;
mod inspect;
mod links;
mod liveness;
mod login;
mod message;
mod message_content;
mod moving;
mod mqtt;
mod nodes;
mod options;
mod publisher;
mod quotas;
mod reader;
#[cfg(doctest)]
mod readme;
mod requester;
mod resumable_stream;
mod routing;
mod settings;
mod streams;
mod tail;
mod topic_contents;
pub mod trace;
mod transport;
mod users;
mod virtual_hosts;

pub use backup::{
    BackupError, BackupItem, BackupReader, BackupSource, BackupWriter, FormatError, LoadedRestore,
    RestoreError, RestoredVhost, VhostSummary,
};
pub use bytes::Bytes;
pub use client::Client;
pub use client_names::ClientNames;
pub use commit::Commit;
pub use consumer::{Attachment, Consumer, Delivery, SettleFuture};
pub use credentials::{Credentials, CredentialsError};
pub use dead_letters::RedriveResult;
pub use destination::Destination;
pub use entropy::OsEntropy;
pub use error::{CallError, ConnectError, ConsumeError, PublishError, RequestError, SettleError};
pub use inspect::{PeekOptions, PeekPage, PeekedMessage, PeekedState};
pub use message::{Message, Receipt};
pub use message_content::Death;
pub use moving::{Move, MoveOptions, MoveOutcome};
pub use options::{ClientOptions, ConsumerOptions, ProducerOptions, PublisherOptions, Start};
pub use publisher::{BatchConfirmation, CommitConfirmation, Confirmation, Producer, Publisher, Sequenced};
pub use quorate_topology::{self as topology, Backoff, Settings};
pub use quorate_types::message::Properties;
pub use quorate_types::{
    Entropy, GroupId, Kind, LogId, Millis, NodeId, Reason, Refusal, TraceParent, TraceParentError,
};
pub use quorate_wire::v1;
pub use quorate_wire::{
    AddressError, ChannelOptions, ClientFiles, ClientTls, Connect, InProcess, KeyFiles, TcpNet, TlsError,
    TlsNet, is_certificate_error, is_control, public_key_of,
};
pub use reader::{ReadFrom, ReadOptions, Reader, StoredMessage};
pub use routing::Headers;
pub use settings::ConfigureMode;
pub use tail::{Tail, TailEvent, TailedMessage};
pub use topic_contents::TopicContents;
