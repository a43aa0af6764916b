//! Limits of the protocol itself. The limits that a virtual host enforces are in [`quorate_types::Limits`].

use std::time::Duration;

/// Maximum size of a gRPC message on the client services, in both directions. It has room for the largest
/// valid publish (18 MiB), and for any page of a listing.
pub const CLIENT_BYTES_MAX: usize = 20 << 20;

/// Maximum size of a gRPC message between nodes. Fits an append with the largest entry, or one snapshot chunk, with
/// ample headroom.
pub const PEER_BYTES_MAX: usize = 64 << 20;

/// Maximum number of headers of a message. 1 MiB could otherwise hold half a million headers.
pub const HEADERS_MAX: usize = 1_000;

/// Maximum total number of elements in the repeated fields of one request. The largest valid publish has 10,000
/// messages, each in its own list for a topic, and 10,000 settlements, each in its own list for a consumer. The lists
/// count as elements too.
pub(crate) const ELEMENTS_MAX: usize = 40_000;

/// Maximum number of concurrent streams on a connection between nodes. A node needs one for each group that the other
/// node leads, and one for each forwarded call. At the limit, even heartbeats would have to wait.
pub const PEER_STREAMS_MAX: u32 = 1 << 20;

/// Maximum number of concurrent streams on a client connection. tonic sets no limit by default. HTTP/2 servers commonly
/// allow 100 to 1,000, and a client library shares one connection among all its publishers and consumers.
pub const CONCURRENT_STREAMS_MAX: u32 = 1_000;

/// The HTTP/2 flow control window of one stream. It allows two full log entries of 4 MiB in flight. The default
/// of 64 KiB would stall the pipeline on every round trip.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// The HTTP/2 flow control window of a connection. It allows two streams to run at full speed at the same time.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Servers and the client library send a ping after this long without incoming data. Idle connections then cost almost
/// nothing.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Servers and the client library close a connection whose ping is not answered within this time, which is long enough
/// for intercontinental links.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that `bytes` need on the slowest supported link between nodes, which carries 1 MB/s. Timeouts grow by this
/// time. Otherwise a large message would be sent again and again.
pub const fn slow_transfer_time(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}
