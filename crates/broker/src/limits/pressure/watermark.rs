//! A threshold with hysteresis: it trips at one level and resets at another, so that it does not flap.

/// The two levels differ by the threshold divided by this number.
const HYSTERESIS_DIVISOR: u64 = 16;

/// The level at which a watermark resets that has tripped below `min`.
pub(crate) fn reset_level_above(min: u64) -> u64 {
    min.saturating_add(min / HYSTERESIS_DIVISOR)
}

/// Tracks whether a level has crossed its threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Watermark {
    is_tripped: bool,
}

impl Watermark {
    pub(super) fn is_tripped(self) -> bool {
        self.is_tripped
    }

    /// Trips if `level` is below `min`. Once tripped, it resets only at a sixteenth above `min`.
    pub(super) fn check_min(&mut self, level: u64, min: u64) {
        let threshold = if self.is_tripped { reset_level_above(min) } else { min };
        self.is_tripped = level < threshold;
    }

    /// Trips if `level` is above `max`. Once tripped, it resets only at a sixteenth below `max`.
    pub(super) fn check_max(&mut self, level: u64, max: u64) {
        let threshold = if self.is_tripped { max - max / HYSTERESIS_DIVISOR } else { max };
        self.is_tripped = level > threshold;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_resets_only_past_the_hysteresis_margin() {
        let follow = |step: fn(&mut Watermark, u64), levels: &[u64]| -> Vec<bool> {
            let mut mark = Watermark::default();
            let mut at = |level: &u64| {
                step(&mut mark, *level);
                mark.is_tripped()
            };
            levels.iter().map(&mut at).collect()
        };
        let disk: fn(&mut Watermark, u64) = |mark, level| mark.check_min(level, 160);
        assert_eq!(follow(disk, &[160, 159, 160, 169, 170, 160]), [false, true, true, true, false, false]);
        let memory: fn(&mut Watermark, u64) = |mark, level| mark.check_max(level, 160);
        assert_eq!(follow(memory, &[160, 161, 160, 151, 150, 160]), [false, true, true, true, false, false]);
        let never: fn(&mut Watermark, u64) = |mark, level| mark.check_min(level, u64::MAX);
        assert_eq!(follow(never, &[u64::MAX - 1, u64::MAX]), [true, false]);
    }
}
