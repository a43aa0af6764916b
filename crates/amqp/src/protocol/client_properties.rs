//! The facts that a client states about itself in the handshake.

use std::collections::BTreeMap;

/// Enough for the product, version, platform and copyright of a library.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// Bounds the memory for many tiny properties.
const TEXTS_MAX: usize = 16;

/// The client's name and capabilities.
#[derive(Debug, Default)]
pub struct ClientProperties {
    /// The name that the application has given its connection.
    pub connection_name: Option<String>,
    /// The properties that are strings, such as `product` and `version`. At most 1 KiB in total.
    pub texts: BTreeMap<String, String>,
    /// The capabilities of a client of AMQP 0-9-1.
    pub(crate) understands_login_failure: bool,
    pub(crate) understands_blocked: bool,
    pub(crate) understands_cancel: bool,
}

impl ClientProperties {
    /// Takes the names and values of the properties that are strings. Leaves out properties that exceed the limits.
    pub fn new<'a>(connection_name: Option<&[u8]>, texts: impl Iterator<Item = [&'a [u8]; 2]>) -> Self {
        let mut room = TEXT_BYTES_MAX;
        let texts = texts.filter_map(|property| {
            let [name, text] = property.map(String::from_utf8_lossy);
            room = room.checked_sub(name.len() + text.len())?;
            Some((name.into_owned(), text.into_owned()))
        });

        Self {
            connection_name: connection_name.map(|name| String::from_utf8_lossy(name).into_owned()),
            texts: texts.take(TEXTS_MAX).collect(),
            ..Self::default()
        }
    }
}
