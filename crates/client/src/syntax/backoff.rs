//! Parses and formats a queue's redelivery backoff: `fixed:5s`, `linear:1s:1m`, `exponential:1s:10m`.

use super::{format_duration_ms, parse_duration};
use quorate_wire::v1::{Backoff, ExponentialBackoff, LinearBackoff, backoff::Kind};

/// Parses `none`, `fixed:DELAY`, `linear:STEP:MAX` or `exponential:FIRST:MAX`.
pub fn parse_backoff(text: &str) -> Result<Backoff, String> {
    let ms = |text: &str| {
        let duration = parse_duration(text)?;
        u64::try_from(duration.as_millis()).map_err(|_| format!("{text:?} is too long"))
    };
    let kind = match text.split(':').collect::<Vec<_>>()[..] {
        ["none"] => Kind::FixedMs(0),
        ["fixed", delay] => Kind::FixedMs(ms(delay)?),
        ["linear", step, max] => Kind::Linear(LinearBackoff { step_ms: ms(step)?, max_ms: ms(max)? }),
        ["exponential", first, max] => {
            Kind::Exponential(ExponentialBackoff { first_ms: ms(first)?, max_ms: ms(max)? })
        }
        _ => return Err("expected none, fixed:DELAY, linear:STEP:MAX or exponential:FIRST:MAX".to_owned()),
    };
    Ok(Backoff { kind: Some(kind) })
}

/// Formats a backoff as it is typed on the command line, or as `none`.
pub fn format_backoff(backoff: Option<&Backoff>) -> String {
    let duration = |ms: u64| format_duration_ms(ms).replace(' ', "");
    match backoff.and_then(|backoff| backoff.kind.as_ref()) {
        None | Some(Kind::FixedMs(0)) => "none".to_owned(),
        Some(Kind::FixedMs(delay)) => format!("fixed:{}", duration(*delay)),
        Some(Kind::Linear(b)) => format!("linear:{}:{}", duration(b.step_ms), duration(b.max_ms)),
        Some(Kind::Exponential(b)) => format!("exponential:{}:{}", duration(b.first_ms), duration(b.max_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_backoff_round_trips() {
        for text in ["none", "fixed:5s", "linear:1s500ms:1m", "exponential:1s:1d"] {
            assert_eq!(format_backoff(Some(&parse_backoff(text).unwrap())), text);
        }
        assert_eq!(format_backoff(None), "none");
    }

    #[test]
    fn invalid_backoff_is_rejected() {
        for text in ["", "5s", "fixed", "fixed:5", "linear:1s", "exponential:1s:2s:3s", "cubic:1s:2s"] {
            assert!(parse_backoff(text).is_err(), "{text}");
        }
    }
}
