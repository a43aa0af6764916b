//! The backup file format: the kinds of frames and their order. The `frames` module encodes a single frame.
//!
//! ```text
//! file      = "quorate backup\r\n" header access? vhost* end
//! header    = frame of kind 1: JSON { format, cluster, created_ms, version }
//! access    = frame of kind 5: a definitions file with users, roles and quotas
//! vhost     = frame of kind 2: JSON { vhost }, then its parts, in order
//! part      = frame of kind 3: a protobuf message quorate.v1.BackupPart: header, rows, entries, rows, trailer
//! end       = frame of kind 4: JSON { vhosts: [{ vhost, term, index, content_hash, and counts }] }
//! ```
//! A file without an end frame is truncated, and no data may follow that frame. JSON fields can be added freely. A
//! change that an older version would misread needs a new format number.

use super::error::FormatError;
use super::frames::{BODY_BYTES_MAX, FrameReader, FrameWriter};
use bytes::Bytes;
use prost::Message as _;
use quorate_wire::v1::{self, backup_part::Part};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

const MAGIC: &[u8] = b"quorate backup\r\n";
const FORMAT: u32 = 3;

const HEADER: u8 = 1;
const VHOST: u8 = 2;
const PART: u8 = 3;
const END: u8 = 4;
const ACCESS: u8 = 5;

/// The first frame of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    format: u32,
    /// ID of the cluster that was backed up.
    cluster: String,
    created_ms: u64,
    /// Version of Quorate that wrote the backup.
    version: String,
}

/// The frame that precedes the parts of a virtual host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VhostHeader {
    vhost: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct End {
    vhosts: Vec<VhostSummary>,
}

/// A virtual host in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VhostSummary {
    /// Name of the virtual host.
    pub vhost: String,
    /// Term of the last log entry that the backup includes.
    pub term: u64,
    /// Index of the last log entry that the backup includes.
    pub index: u64,
    /// Hash of the content, in hexadecimal. Virtual hosts with the same content have the same hash.
    pub content_hash: String,
    /// Number of queues.
    pub queues: u64,
    /// Number of unsettled messages and dead letters in those queues.
    pub queued_messages: u64,
    /// Number of messages that topics and streams store. A message for several queues is stored once.
    pub stored_messages: u64,
}

impl VhostSummary {
    /// The summary of a virtual host before its first part.
    fn new(vhost: &str) -> Self {
        Self { vhost: vhost.to_owned(), ..Self::default() }
    }

    /// Copies the fields that a header or a trailer provides.
    fn record_part(&mut self, part: &v1::BackupPart) {
        match &part.part {
            Some(Part::Header(header)) => {
                self.term = header.term;
                self.index = header.index;
                self.queues = header.queues;
                self.queued_messages = header.queued_messages;
                self.stored_messages = header.stored_messages;
            }
            Some(Part::Trailer(trailer)) => self.content_hash = hex::encode(&trailer.content_hash),
            _ => {}
        }
    }
}

/// An item that [`BackupReader::next`] returns.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupItem {
    /// The start of a virtual host.
    Vhost {
        /// Name of the virtual host.
        vhost: String,
    },
    /// The next part of the current virtual host.
    Part(v1::BackupPart),
    /// The end of the backup, which is complete and intact.
    End(Vec<VhostSummary>),
}

/// Writes a backup. The backup is valid only after [`BackupWriter::end`] has returned.
pub struct BackupWriter<W> {
    frames: FrameWriter<W>,
    vhosts: Vec<VhostSummary>,
}

impl<W: AsyncWrite + Unpin> BackupWriter<W> {
    /// Starts a backup of `cluster` by writing the header.
    ///
    /// # Errors
    /// [`FormatError::Io`].
    pub async fn begin(out: W, cluster: &str, created_ms: u64) -> Result<Self, FormatError> {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let header = Header { format: FORMAT, cluster: cluster.to_owned(), created_ms, version };
        let mut writer = Self { frames: FrameWriter::begin(out, MAGIC).await?, vhosts: Vec::new() };
        writer.write_json(HEADER, &header).await?;
        Ok(writer)
    }

    /// Adds users, roles and quotas, as [`crate::Client::export_definitions`] returns them. Call it before the first virtual host.
    ///
    /// # Errors
    /// [`FormatError::Io`].
    pub async fn access(&mut self, definitions: &[u8]) -> Result<(), FormatError> {
        for part in definitions.chunks(BODY_BYTES_MAX) {
            self.frames.write_frame(ACCESS, part).await?;
        }
        Ok(())
    }

    /// Starts a virtual host. Its parts must follow in order.
    ///
    /// # Errors
    /// [`FormatError::Io`].
    pub async fn vhost(&mut self, vhost: &str) -> Result<(), FormatError> {
        let header = VhostHeader { vhost: vhost.to_owned() };
        self.vhosts.push(VhostSummary::new(vhost));
        self.write_json(VHOST, &header).await
    }

    /// Adds a part of the current virtual host.
    ///
    /// # Errors
    /// [`FormatError::Io`], or [`FormatError::Damaged`] if the encoded part exceeds 20 MiB.
    pub async fn part(&mut self, part: &v1::BackupPart) -> Result<(), FormatError> {
        if let Some(vhost) = self.vhosts.last_mut() {
            vhost.record_part(part);
        }
        self.frames.write_frame(PART, &part.encode_to_vec()).await
    }

    /// Number of bytes written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.frames.bytes
    }

    /// Finishes the backup. Returns its table of contents and the writer, which the caller must sync to make the backup
    /// durable.
    ///
    /// # Errors
    /// [`FormatError::Io`].
    pub async fn end(mut self) -> Result<(Vec<VhostSummary>, W), FormatError> {
        let end = End { vhosts: self.vhosts.clone() };
        self.write_json(END, &end).await?;
        Ok((end.vhosts, self.frames.flush().await?))
    }

    async fn write_json(&mut self, kind: u8, value: &impl Serialize) -> Result<(), FormatError> {
        let body = serde_json::to_vec(value).map_err(|error| FormatError::Io(error.into()))?;
        self.frames.write_frame(kind, &body).await
    }
}

/// Where a reader is in the sequence of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    BetweenVhosts,
    /// After the frame that names a virtual host.
    BeforeHeader,
    /// Between the header and the trailer of a virtual host.
    InContent,
}

/// Reads a backup. The backup is known to be intact only after [`BackupItem::End`] has been returned.
pub struct BackupReader<R> {
    frames: FrameReader<R>,
    header: Header,
    vhosts: Vec<VhostSummary>,
    position: Position,
    access: Option<Bytes>,
    /// The frame that follows `access`, until it is used.
    read_ahead: Option<(u8, Bytes)>,
}

impl<R: AsyncRead + Unpin> BackupReader<R> {
    /// Reads and checks the header.
    ///
    /// # Errors
    /// [`FormatError`] if the input is not a backup, has another format version, or its header cannot be read.
    pub async fn begin(input: R) -> Result<Self, FormatError> {
        let mut frames = FrameReader::begin(input, MAGIC).await?;
        let (kind, body) = frames.next().await?;
        let header = serde_json::from_slice::<Header>(&body).ok().filter(|_| kind == HEADER);
        let header = header.ok_or_else(|| frames.damaged("invalid header"))?;
        if header.format != FORMAT {
            return Err(FormatError::Version { found: header.format, known: FORMAT });
        }
        Ok(Self {
            frames,
            header,
            vhosts: Vec::new(),
            position: Position::BetweenVhosts,
            access: None,
            read_ahead: None,
        })
    }

    /// ID of the cluster that was backed up.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.header.cluster
    }

    /// When the backup was taken, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn created_ms(&self) -> u64 {
        self.header.created_ms
    }

    /// The definitions file with the users, roles and quotas, if the backup has one.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn access(&mut self) -> Result<Option<&Bytes>, FormatError> {
        if self.vhosts.is_empty() {
            self.read_ahead = Some(self.next_frame().await?);
        }
        Ok(self.access.as_ref())
    }

    async fn next_frame(&mut self) -> Result<(u8, Bytes), FormatError> {
        if let Some(frame) = self.read_ahead.take() {
            return Ok(frame);
        }
        let (mut kind, mut body) = self.frames.next().await?;

        let mut access = Vec::new();
        while kind == ACCESS && self.vhosts.is_empty() {
            access.push(body);
            (kind, body) = self.frames.next().await?;
        }
        if !access.is_empty() {
            self.access = Some(access.concat().into());
        }
        Ok((kind, body))
    }

    /// Reads the next item. Do not call it again after [`BackupItem::End`].
    ///
    /// # Errors
    /// [`FormatError`] if the backup is truncated or damaged.
    pub async fn next(&mut self) -> Result<BackupItem, FormatError> {
        let (kind, body) = self.next_frame().await?;

        match kind {
            VHOST if self.position == Position::BetweenVhosts => {
                let VhostHeader { vhost } = serde_json::from_slice(&body)
                    .map_err(|_| self.frames.damaged("invalid virtual host frame"))?;
                self.vhosts.push(VhostSummary::new(&vhost));
                self.position = Position::BeforeHeader;
                Ok(BackupItem::Vhost { vhost })
            }
            PART if self.position != Position::BetweenVhosts => self.part(body).map(BackupItem::Part),
            END if self.position == Position::BetweenVhosts => {
                let end: End =
                    serde_json::from_slice(&body).map_err(|_| self.frames.damaged("invalid end frame"))?;
                if end.vhosts != self.vhosts {
                    return Err(self.frames.damaged("the end frame does not match the content"));
                }
                if !self.frames.is_at_eof().await? {
                    return Err(self.frames.damaged("unexpected data after the end frame"));
                }
                Ok(BackupItem::End(end.vhosts))
            }
            _ => Err(self.frames.damaged("unexpected kind of frame")),
        }
    }

    fn part(&mut self, body: Bytes) -> Result<v1::BackupPart, FormatError> {
        let part = v1::BackupPart::decode(body).map_err(|_| self.frames.damaged("invalid part"))?;
        self.position = match (self.position, &part.part) {
            (Position::BeforeHeader, Some(Part::Header(_)))
            | (Position::InContent, Some(Part::Rows(_) | Part::Entries(_))) => Position::InContent,
            (Position::InContent, Some(Part::Trailer(_))) => Position::BetweenVhosts,
            _ => return Err(self.frames.damaged("the part is out of order")),
        };

        if let Some(vhost) = self.vhosts.last_mut() {
            vhost.record_part(&part);
        }
        Ok(part)
    }
}

#[cfg(test)]
#[path = "format_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "format_fuzz.rs"]
mod fuzz;
