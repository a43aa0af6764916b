//! The framing of backup files. Each frame's checksum also covers the checksum of the previous frame, so a missing,
//! repeated or reordered frame causes a checksum mismatch.
//!
//! ```text
//! frame = [body length u32][kind u8][body][crc u32: CRC-32C of the previous crc, length, kind and body]
//! ```
//! All numbers are little-endian. For the first frame, the previous crc is 0.

use super::error::FormatError;
use bytes::Bytes;
use std::io::ErrorKind;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Maximum size of a frame's body. A backup part fits in one gRPC message, which has the same limit.
pub(super) const BODY_BYTES_MAX: usize = quorate_wire::CLIENT_BYTES_MAX;
const HEAD_BYTES: usize = 5;

fn checksum(previous_crc: u32, head: &[u8], body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&previous_crc.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, head), body)
}

/// Writes frames.
pub(super) struct FrameWriter<W> {
    out: W,
    crc: u32,
    pub(super) frames: u64,
    pub(super) bytes: u64,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub(super) async fn begin(mut out: W, magic: &[u8]) -> Result<Self, FormatError> {
        out.write_all(magic).await?;
        Ok(Self { out, crc: 0, frames: 0, bytes: magic.len() as u64 })
    }

    pub(super) async fn write_frame(&mut self, kind: u8, body: &[u8]) -> Result<(), FormatError> {
        let too_large = || FormatError::Damaged { frame: self.frames, what: "too large to write" };
        let len =
            u32::try_from(body.len()).ok().filter(|_| body.len() <= BODY_BYTES_MAX).ok_or_else(too_large)?;
        let mut head = [0; HEAD_BYTES];
        head[..4].copy_from_slice(&len.to_le_bytes());
        head[4] = kind;
        self.crc = checksum(self.crc, &head, body);
        self.out.write_all(&head).await?;
        self.out.write_all(body).await?;
        self.out.write_all(&self.crc.to_le_bytes()).await?;
        self.frames += 1;
        self.bytes += (HEAD_BYTES + body.len() + 4) as u64;
        Ok(())
    }

    pub(super) async fn flush(mut self) -> Result<W, FormatError> {
        self.out.flush().await?;
        Ok(self.out)
    }
}

/// Reads frames.
pub(super) struct FrameReader<R> {
    input: R,
    crc: u32,
    pub(super) frames: u64,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) async fn begin(mut input: R, magic: &[u8]) -> Result<Self, FormatError> {
        let mut file_magic = vec![0; magic.len()];
        match input.read_exact(&mut file_magic).await {
            Ok(_) if file_magic == magic => Ok(Self { input, crc: 0, frames: 0 }),
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error.into()),
            _ => Err(FormatError::NotABackup),
        }
    }

    /// Reads the next frame, and returns its kind and body.
    pub(super) async fn next(&mut self) -> Result<(u8, Bytes), FormatError> {
        let mut head = [0; HEAD_BYTES];
        self.fill(&mut head).await?;
        let [l0, l1, l2, l3, kind] = head;
        let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if len > BODY_BYTES_MAX {
            return Err(self.damaged("length exceeds the maximum"));
        }
        let mut body = vec![0; len];
        self.fill(&mut body).await?;
        let mut crc = [0; 4];
        self.fill(&mut crc).await?;
        self.crc = checksum(self.crc, &head, &body);
        if self.crc.to_le_bytes() != crc {
            return Err(self.damaged("checksum mismatch"));
        }
        self.frames += 1;
        Ok((kind, body.into()))
    }

    /// Whether the input has ended. Consumes one byte if it has not.
    pub(super) async fn is_at_eof(&mut self) -> Result<bool, FormatError> {
        Ok(self.input.read(&mut [0; 1]).await? == 0)
    }

    pub(super) fn damaged(&self, what: &'static str) -> FormatError {
        FormatError::Damaged { frame: self.frames, what }
    }

    async fn fill(&mut self, bytes: &mut [u8]) -> Result<(), FormatError> {
        match self.input.read_exact(bytes).await {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                Err(FormatError::Truncated { frames: self.frames })
            }
            Err(error) => Err(error.into()),
        }
    }
}
