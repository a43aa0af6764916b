//! Compiles the Rust code in the guides and the client documentation as documentation tests.

#[doc = include_str!("../../../docs/clients/rust.md")]
struct RustClient;

#[doc = include_str!("../../../docs/guides/delayed-and-expiring-messages.md")]
struct DelayedAndExpiringMessages;

#[doc = include_str!("../../../docs/guides/exactly-once.md")]
struct ExactlyOnce;

#[doc = include_str!("../../../docs/guides/request-and-reply.md")]
struct RequestAndReply;

#[doc = include_str!("../../../docs/guides/retries-and-dead-letters.md")]
struct RetriesAndDeadLetters;

#[doc = include_str!("../../../docs/guides/work-queues.md")]
struct WorkQueues;
