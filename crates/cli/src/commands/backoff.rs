//! Parses and formats a subscription's redelivery backoff: `fixed:5s`, `linear:1s:1m`, `exponential:1s:10m`.

use super::time;
use quorate_client::v1::{Backoff, ExponentialBackoff, LinearBackoff, backoff::Kind};

/// Parses the value of `--backoff`.
///
/// # Errors
/// A message for the user if the text is not a valid backoff.
pub(super) fn parse(text: &str) -> Result<Backoff, String> {
    let ms = |text: &str| {
        let duration = humantime::parse_duration(text).map_err(|e| format!("{text:?}: {e}"))?;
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
pub(super) fn format_backoff(backoff: Option<&Backoff>) -> String {
    let duration = |ms: u64| time::format_duration(ms).replace(' ', "");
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
        for text in ["none", "fixed:5s", "linear:1s500ms:1m", "exponential:1s:1day"] {
            assert_eq!(format_backoff(Some(&parse(text).unwrap())), text);
        }
        assert_eq!(format_backoff(None), "none");
    }

    #[test]
    fn invalid_backoff_is_rejected() {
        for text in ["", "5s", "fixed", "fixed:5", "linear:1s", "exponential:1s:2s:3s", "cubic:1s:2s"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
