//! Parsers of the values of flags: sizes, durations and counts.

pub(crate) use citius_client::parse_size;
use std::time::Duration;

/// Parses a duration such as 500ms, 30s, 5m or 1h, and refuses zero.
pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("nothing can be done in no time".to_owned()),
        timeout => Ok(timeout),
    }
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().map_err(|_| "expected a duration such as 500ms, 30s or 5m".to_owned())?;
    let millis = match unit.trim() {
        "ms" => 1,
        "s" | "" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(format!("unknown unit {unit:?}: use ms, s, m, h or d")),
    };
    number
        .checked_mul(millis)
        .filter(|&millis| millis <= 1000 * 3600 * 24 * 366)
        .map(Duration::from_millis)
        .ok_or_else(|| "must not be longer than a year".to_owned())
}

/// Parses a number of lines. `+N` is refused rather than read as N, because in tail(1) it means "from line N on".
pub(super) fn parse_count(text: &str) -> Result<u64, String> {
    match text.strip_prefix('+') {
        Some(_) => Err("printing from a line on is not supported; give the number of lines to print".to_owned()),
        None => text.parse().map_err(|_| "expected a number of lines, such as 10".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_counts_refuse_line_numbers() {
        assert_eq!(parse_count("29"), Ok(29));
        assert!(parse_count("+29").unwrap_err().contains("not supported"));
        assert!(parse_count("-1").is_err());
    }

    #[test]
    fn parses_sizes_and_durations() {
        assert_eq!(parse_size("512"), Ok(512));
        assert_eq!(parse_size("1.5GiB"), Ok(3 << 29));
        assert_eq!(parse_size("2 mb"), Ok(2_000_000));
        assert!(parse_size("x").is_err() && parse_size("1q").is_err() && parse_size("99999999TiB").is_err());
        assert_eq!(parse_duration("1500ms"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2"), Ok(Duration::from_secs(2)));
        assert!(
            parse_duration("s").is_err() && parse_duration("1w").is_err() && parse_duration("99999999999h").is_err()
        );
    }
}
