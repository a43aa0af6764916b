//! The facts about bearer tokens that clients and nodes share.

/// The longest token. It has room for a few hundred groups in its claims.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// Metadata key of the ID by which `Access.RenewToken` finds the open streams of a client.
pub const RENEWAL_ID_KEY: &str = "quorate-renewal-id";
