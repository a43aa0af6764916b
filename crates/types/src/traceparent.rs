//! The `traceparent` header, which carries the trace context of a message (W3C Trace Context, level 1).

use std::fmt;
use std::str::FromStr;
use thiserror::Error;

/// The trace that a message belongs to, and the span that published the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceParent {
    trace: [u8; 16],
    span: [u8; 8],
    sampled: bool,
}

/// The value is not a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "invalid traceparent: expected 00-TRACE-SPAN-FLAGS with 2, 32, 16 and 2 lower-case hexadecimal digits, and non-zero ids"
)]
pub struct TraceParentError;

impl TraceParent {
    /// The name of the header.
    pub const HEADER: &'static str = "traceparent";
    /// Length of a version 00 header. Later versions may be longer.
    const BYTES: usize = 55;

    /// Starts a new trace with ids made from the given random bits. An id of 0 is invalid, so it is replaced by 1.
    pub fn new_root(trace: [u64; 2], span: u64, sampled: bool) -> Self {
        let trace = (u128::from(trace[0]) << 64) | u128::from(trace[1]);
        Self { trace: trace.max(1).to_be_bytes(), span: span.max(1).to_be_bytes(), sampled }
    }

    /// Returns the trace id.
    pub fn trace(&self) -> [u8; 16] {
        self.trace
    }

    /// Returns the id of the parent span: the span that published the message.
    pub fn span(&self) -> [u8; 8] {
        self.span
    }

    /// Returns whether the originator of the trace wants it recorded.
    pub fn is_sampled(&self) -> bool {
        self.sampled
    }

    /// Parses the value of a header.
    ///
    /// # Errors
    /// [`TraceParentError`] if the value is malformed or an id is 0.
    pub fn parse(value: &[u8]) -> Result<Self, TraceParentError> {
        let (base_fields, extension) = value.split_at_checked(Self::BYTES).ok_or(TraceParentError)?;
        let mut parts = base_fields.split(|byte| *byte == b'-');
        let mut part = || parts.next().ok_or(TraceParentError);
        let version: [u8; 1] = hex(part()?)?;
        let (trace, span, flags) = (hex(part()?)?, hex(part()?)?, hex::<1>(part()?)?);
        // Later versions may add fields after a dash. Version 255 is invalid.
        let is_supported = match version {
            [0] => extension.is_empty(),
            [255] => false,
            _ => extension.first().is_none_or(|byte| *byte == b'-'),
        };
        if !is_supported || trace == [0; 16] || span == [0; 8] {
            return Err(TraceParentError);
        }
        Ok(Self { trace, span, sampled: flags[0] & 1 == 1 })
    }
}

fn hex<const N: usize>(digits: &[u8]) -> Result<[u8; N], TraceParentError> {
    if digits.len() != 2 * N {
        return Err(TraceParentError);
    }
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Ok(byte - b'0'),
        b'a'..=b'f' => Ok(byte - b'a' + 10),
        _ => Err(TraceParentError),
    };
    let mut bytes = [0; N];
    for (byte, &[high, low]) in bytes.iter_mut().zip(digits.as_chunks().0) {
        *byte = digit(high)? << 4 | digit(low)?;
    }
    Ok(bytes)
}

impl FromStr for TraceParent {
    type Err = TraceParentError;

    fn from_str(text: &str) -> Result<Self, TraceParentError> {
        Self::parse(text.as_bytes())
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace, span) = (u128::from_be_bytes(self.trace), u64::from_be_bytes(self.span));
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", u8::from(self.sampled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_round_trips() {
        let one: TraceParent = ONE.parse().unwrap();
        assert_eq!((one.to_string().as_str(), one.is_sampled()), (ONE, true));
        assert_eq!(one.span(), 0x00f0_67aa_0ba9_02b7_u64.to_be_bytes());
        let begun = TraceParent::new_root([0, 0], 0, false);
        assert_eq!(begun.to_string(), "00-00000000000000000000000000000001-0000000000000001-00");
        assert_eq!(begun.to_string().parse(), Ok(begun));
    }

    #[test]
    fn only_later_versions_may_have_extra_fields() {
        let later = format!("{}-what-comes", ONE.replacen("00", "cc", 1));
        assert_eq!(TraceParent::parse(later.as_bytes()), ONE.parse());
        assert_eq!(TraceParent::parse(format!("{ONE}-more").as_bytes()), Err(TraceParentError));
        assert_eq!(TraceParent::parse(later.replacen("01-", "01", 1).as_bytes()), Err(TraceParentError));
    }

    #[test]
    fn malformed_traceparent_is_refused() {
        for bad in [
            "",
            "00",
            &ONE[1..],
            &ONE.replacen("00", "ff", 1),
            &ONE.to_uppercase(),
            &ONE.replace("00f067aa0ba902b7", "0000000000000000"),
            &ONE.replace("4bf92f3577b34da6a3ce929d0e0e4736", "00000000000000000000000000000000"),
            &ONE.replace('-', "_"),
        ] {
            assert_eq!(bad.parse::<TraceParent>(), Err(TraceParentError), "{bad}");
        }
    }
}
