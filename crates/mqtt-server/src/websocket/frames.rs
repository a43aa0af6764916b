//! Removes the framing from a client's bytes (RFC 6455 §5).

use std::io::Cursor;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The longest header, which has a length of eight bytes and a mask.
const HEADER_BYTES_MAX: usize = 14;

/// The longest payload of a control frame.
const CONTROL_BYTES_MAX: u64 = 125;

/// Reads frames that arrive in any pieces.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    /// The start of an incomplete header.
    header: Vec<u8>,
    frame: Option<Frame>,
    /// Whether the last data frame has announced a continuation.
    is_within_message: bool,
    /// The payload of the newest complete ping. Older ones need no answer.
    pub(super) ping: Option<Vec<u8>>,
    /// Set after a close frame or an error. It is the code for the server's close frame.
    pub(super) end: Option<CloseCode>,
}

/// A frame whose payload is incomplete.
#[derive(Debug)]
struct Frame {
    opcode: OpCode,
    /// Rotated, so that the first byte belongs to the next byte of the payload.
    mask: [u8; 4],
    bytes_left: u64,
    control_payload: Vec<u8>,
}

impl FrameReader {
    /// Moves the payloads of data frames to the start of `bytes`, and returns their length.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> usize {
        let mut read = 0;
        let mut written = 0;

        while self.end.is_none() {
            let Some(mut frame) = self.frame.take().or_else(|| self.read_header(bytes, &mut read)) else {
                break;
            };

            let count = usize::try_from(frame.bytes_left).unwrap_or(usize::MAX).min(bytes.len() - read);
            let payload = read..read + count;
            frame.unmask(&mut bytes[payload.clone()]);
            read += count;

            if matches!(frame.opcode, OpCode::Data(_)) {
                bytes.copy_within(payload, written);
                written += count;
            } else {
                frame.control_payload.extend_from_slice(&bytes[payload]);
            }

            match frame.opcode {
                _ if frame.bytes_left > 0 => {
                    self.frame = Some(frame);
                    break;
                }
                OpCode::Control(Control::Ping) => self.ping = Some(frame.control_payload),
                OpCode::Control(Control::Close) => self.end = Some(CloseCode::Normal),
                _ => {}
            }
        }
        written
    }

    /// Advances `read` past the header. Returns `None` if the header is incomplete or invalid.
    fn read_header(&mut self, bytes: &[u8], read: &mut usize) -> Option<Frame> {
        let known = self.header.len();
        self.header.extend(bytes[*read..].iter().take(HEADER_BYTES_MAX - known));

        let mut cursor = Cursor::new(&self.header);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| CloseCode::Protocol).transpose()?;
        let length = usize::try_from(cursor.position()).unwrap_or(HEADER_BYTES_MAX);

        *read += length.saturating_sub(known);
        self.header.clear();

        let frame = parsed.and_then(|(header, bytes_left)| self.check(&header, bytes_left));
        frame.inspect_err(|code| self.end = Some(*code)).ok()
    }

    fn check(&mut self, header: &FrameHeader, bytes_left: u64) -> Result<Frame, CloseCode> {
        let is_valid = match header.opcode {
            OpCode::Data(Data::Text) => return Err(CloseCode::Unsupported),
            OpCode::Data(data) => {
                let is_expected = (data == Data::Continue) == self.is_within_message;
                self.is_within_message = !header.is_final;
                is_expected
            }
            OpCode::Control(_) => header.is_final && bytes_left <= CONTROL_BYTES_MAX,
        };
        let has_extension = header.rsv1 || header.rsv2 || header.rsv3;

        let mask = header.mask.filter(|_| is_valid && !has_extension).ok_or(CloseCode::Protocol)?;
        Ok(Frame { opcode: header.opcode, mask, bytes_left, control_payload: Vec::new() })
    }
}

impl Frame {
    fn unmask(&mut self, payload: &mut [u8]) {
        for (index, byte) in payload.iter_mut().enumerate() {
            *byte ^= self.mask[index % 4];
        }

        self.mask.rotate_left(payload.len() % 4);
        self.bytes_left -= payload.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_fuzz::{Source, peak_bytes, run};
    use tungstenite::protocol::frame::Frame as WholeFrame;

    /// Appends a frame as tungstenite's client encodes it.
    fn append(mut frame: WholeFrame, mask: Option<[u8; 4]>, bytes: &mut Vec<u8>) {
        frame.header_mut().mask = mask;
        frame.format(bytes).unwrap();
    }

    fn read_in_pieces(source: &mut Source<'_>, bytes: &mut [u8]) -> (FrameReader, Vec<u8>) {
        let mut reader = FrameReader::default();
        let mut data = Vec::new();

        for piece in bytes.chunks_mut(1 + source.below(40)) {
            let (length, peak) = peak_bytes(|| reader.decode(piece));
            assert!(peak <= 512, "{peak} bytes");
            data.extend_from_slice(&piece[..length]);
        }
        (reader, data)
    }

    #[test]
    fn fuzz_frames() {
        run!(|source, stats| {
            let mut bytes = Vec::new();
            let mut data = Vec::new();
            let mut ping = None;
            let mut opcode = Data::Binary;

            for _ in 0..=source.below(6) {
                let mask = Some(std::array::from_fn(|_| source.byte()));
                if source.one_in(4) {
                    append(WholeFrame::ping(ping.insert(source.bytes(125)).clone()), mask, &mut bytes);
                    continue;
                }

                let payload = source.bytes(200);
                let is_final = source.boolean();
                data.extend_from_slice(&payload);
                append(WholeFrame::message(payload, OpCode::Data(opcode), is_final), mask, &mut bytes);
                opcode = if is_final { Data::Binary } else { Data::Continue };
            }

            let (reader, received) = read_in_pieces(source, &mut bytes.clone());
            assert_eq!((received, reader.ping, reader.end), (data, ping, None));
            stats.count_valid();

            source.damage(&mut bytes);
            stats.count_damaged(read_in_pieces(source, &mut bytes).0.end.is_none());
        });
    }

    #[test]
    fn invalid_frame_ends_the_input_after_the_earlier_payloads() {
        let data = |opcode| WholeFrame::message(&b"bad"[..], OpCode::Data(opcode), true);
        let cases = [
            (data(Data::Text), Some([1; 4]), CloseCode::Unsupported),
            (data(Data::Binary), None, CloseCode::Protocol),
            (data(Data::Continue), Some([1; 4]), CloseCode::Protocol),
            (WholeFrame::ping(vec![0; 126]), Some([1; 4]), CloseCode::Protocol),
        ];

        for (frame, mask, code) in cases {
            let mut bytes = Vec::new();
            append(
                WholeFrame::message(&b"good"[..], OpCode::Data(Data::Binary), true),
                Some([2; 4]),
                &mut bytes,
            );
            append(frame, mask, &mut bytes);

            let mut reader = FrameReader::default();
            let length = reader.decode(&mut bytes);
            assert_eq!((&bytes[..length], reader.end), (&b"good"[..], Some(code)));
        }
    }
}
