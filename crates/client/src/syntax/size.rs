//! Parses sizes such as `10GB`.

use super::parse_size_or_zero;

/// Parses a positive size in bytes, such as `500`, `10kB` or `1GiB`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match parse_size_or_zero(text)? {
        0 => Err("the size must be at least 1".to_owned()),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_a_positive_whole_number_with_a_unit() {
        let read =
            ["500", "10 kB", "1gib", "0", "1.5GB", "many", "99999999TB"].map(|text| parse_size(text).ok());
        assert_eq!(read, [Some(500), Some(10_000), Some(1 << 30), None, None, None, None]);
        assert_eq!(parse_size_or_zero("0B"), Ok(0));
    }
}
