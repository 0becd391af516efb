//! The options for a mount's requests. They are the same for every system that is accessed over a network.
//!
//! docs/under-stores.md lists the options, and a test compares it with the table here.

use std::{collections::BTreeMap, time::Duration};

use crate::{Error, Result, Secret, did_you_mean, nearest};

/// Maximum of `max_concurrency`.
const CONCURRENCY_MAX: usize = 4096;
/// Maximum of `retries_max`.
const RETRIES_MAX: u32 = 100;
/// Maximum of every timeout option. A request is signed once for all its attempts, and signatures expire.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The requests that are sent a second time if they are slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hedging {
    /// None.
    Off,
    /// Parts of uploads, and large reads of objects.
    Large,
    /// Those, and all other reads.
    On,
}

/// Settings for the requests of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficSettings {
    /// Maximum number of concurrent requests. The limiter finds the best number below it.
    pub max_concurrency: usize,
    /// Maximum number of retries of one request.
    pub retries_max: u32,
    /// Time after the first attempt during which a retry can begin.
    pub retry_timeout: Duration,
    /// The requests that are sent a second time if they are slow.
    pub hedge: Hedging,
    /// Maximum bytes received per second; `None` means unlimited.
    pub read_bytes_per_second: Option<u64>,
    /// Maximum bytes sent per second; `None` means unlimited.
    pub write_bytes_per_second: Option<u64>,
    /// Timeout for making a connection.
    pub connect_timeout: Duration,
    /// Timeout for the start of an answer, and for pauses within it. A whole transfer has no timeout.
    pub request_timeout: Duration,
}

impl Default for TrafficSettings {
    fn default() -> Self {
        Self {
            max_concurrency: 256,
            retries_max: 5,
            retry_timeout: Duration::from_secs(35),
            hedge: Hedging::Large,
            read_bytes_per_second: None,
            write_bytes_per_second: None,
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(20),
        }
    }
}

impl TrafficSettings {
    /// How long the kernel tries to deliver data to an object store (`TCP_USER_TIMEOUT`), also for a process that is
    /// paused. This is half of the [lifetime of a request](crate::UnderStore::request_lifetime); the server has the
    /// other half.
    pub fn delivery_timeout(&self) -> Duration {
        self.request_timeout / 2
    }
}

/// An option: its name, and the function that parses and sets it.
struct Setting {
    name: &'static str,
    set: fn(&mut TrafficSettings, &str) -> Result<(), String>,
}

const SETTINGS: [Setting; 8] = [
    Setting {
        name: "max_concurrency",
        set: |settings, text| set(&mut settings.max_concurrency, number(text, 1, CONCURRENCY_MAX)),
    },
    Setting { name: "retries_max", set: |settings, text| set(&mut settings.retries_max, number(text, 0, RETRIES_MAX)) },
    Setting { name: "retry_timeout", set: |settings, text| set(&mut settings.retry_timeout, time(text)) },
    Setting { name: "hedge", set: |settings, text| set(&mut settings.hedge, hedging(text)) },
    Setting {
        name: "read_bytes_per_second",
        set: |settings, text| set(&mut settings.read_bytes_per_second, rate(text)),
    },
    Setting {
        name: "write_bytes_per_second",
        set: |settings, text| set(&mut settings.write_bytes_per_second, rate(text)),
    },
    Setting { name: "connect_timeout", set: |settings, text| set(&mut settings.connect_timeout, time(text)) },
    Setting { name: "request_timeout", set: |settings, text| set(&mut settings.request_timeout, time(text)) },
];

impl TrafficSettings {
    /// The names of the options.
    pub const NAMES: [&'static str; SETTINGS.len()] = {
        let mut names = [""; SETTINGS.len()];
        let mut i = 0;
        while i < names.len() {
            names[i] = SETTINGS[i].name;
            i += 1;
        }
        names
    };

    /// Parses the options in this table and returns the others. `uri` is for errors and must be redacted.
    pub fn split(options: &BTreeMap<String, Secret>, uri: &str) -> Result<(Self, BTreeMap<String, Secret>)> {
        let mut settings = Self::default();
        let mut others = BTreeMap::new();
        for (name, value) in options {
            let Some(setting) = SETTINGS.iter().find(|setting| setting.name.eq_ignore_ascii_case(name)) else {
                others.insert(name.clone(), value.clone());
                continue;
            };
            (setting.set)(&mut settings, value.expose().trim()).map_err(|reason| Error::InvalidOption {
                uri: uri.to_owned(),
                option: setting.name.to_owned(),
                reason,
            })?;
        }
        Ok((settings, others))
    }

    /// Creates the error for an option that is neither in this table nor in `known`. It suggests the most similar name.
    pub fn unknown_option(name: &str, known: &[&str], uri: &str) -> Error {
        let all: Vec<&str> = known.iter().copied().chain(Self::NAMES).collect();
        let advice = match nearest(name, &all) {
            Some(meant) => did_you_mean(meant),
            None => format!("the usual ones are {}", all.join(", ")),
        };
        Error::UnknownOption { uri: uri.to_owned(), option: name.to_owned(), advice }
    }
}

fn set<T>(field: &mut T, value: Result<T, String>) -> Result<(), String> {
    *field = value?;
    Ok(())
}

fn number<N: std::str::FromStr + PartialOrd + std::fmt::Display + Copy>(
    text: &str,
    min: N,
    max: N,
) -> Result<N, String> {
    let within = text.parse().ok().filter(|number| (&min..=&max).contains(&number));
    within.ok_or_else(|| format!("it is not a whole number from {min} to {max}"))
}

fn hedging(text: &str) -> Result<Hedging, String> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Ok(Hedging::On),
        "large" => Ok(Hedging::Large),
        "off" | "false" | "no" | "0" => Ok(Hedging::Off),
        _ => Err("it is not on, off or large".to_owned()),
    }
}

/// Parses a time such as `500ms`, `20s` or `2m`. A number without a unit is in seconds.
fn time(text: &str) -> Result<Duration, String> {
    let (digits, unit) = split_unit(text);
    let ms_each = match unit.to_ascii_lowercase().as_str() {
        "ms" | "millis" | "milliseconds" => 1,
        "" | "s" | "sec" | "secs" | "second" | "seconds" => 1000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hour" | "hours" => 3_600_000,
        _ => 0,
    };
    let time = digits.parse::<u64>().ok().and_then(|count| count.checked_mul(ms_each)).map(Duration::from_millis);
    time.filter(|time| !time.is_zero() && *time <= TIMEOUT_MAX).ok_or_else(|| {
        format!("it is not a time such as 500ms, 20s or 2m, more than zero and at most {} s", TIMEOUT_MAX.as_secs())
    })
}

/// Parses a rate such as `1000000`, `100MB` or `64MiB`. `0` and `off` mean unlimited.
fn rate(text: &str) -> Result<Option<u64>, String> {
    if text == "0" || text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let (digits, unit) = split_unit(text);
    let bytes_each: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" => 1000,
        "kib" => 1 << 10,
        "m" | "mb" => 1_000_000,
        "mib" => 1 << 20,
        "g" | "gb" => 1_000_000_000,
        "gib" => 1 << 30,
        _ => 0,
    };
    let bytes = digits.parse::<u64>().ok().and_then(|count| count.checked_mul(bytes_each));
    let bytes = bytes.filter(|bytes| *bytes >= RATE_MIN);
    bytes
        .map(Some)
        .ok_or_else(|| format!("it is not a rate such as 100MB or 64MiB, at least {RATE_MIN}, or off for no limit"))
}

/// The lowest bandwidth limit that can be set, in bytes per second. At this rate a 64 MiB block takes a minute, and
/// readers of a block give up after ten minutes.
const RATE_MIN: u64 = 1 << 20;

fn split_unit(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    (&text[..end], text[end..].trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MountSpec;

    fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, Secret> {
        MountSpec::with("", pairs).options
    }

    #[test]
    fn parses_its_options_and_returns_others() {
        let (settings, others) = TrafficSettings::split(
            &options(&[
                ("max_concurrency", "8"),
                ("Hedge", "on"),
                ("retry_timeout", "2m"),
                ("request_timeout", "1500 ms"),
                ("retries_max", "0"),
                ("read_bytes_per_second", "64MiB"),
                ("write_bytes_per_second", "off"),
                ("aws_region", "x"),
            ]),
            "s3://b",
        )
        .unwrap();
        let wanted = TrafficSettings {
            max_concurrency: 8,
            hedge: Hedging::On,
            retry_timeout: Duration::from_secs(120),
            request_timeout: Duration::from_millis(1500),
            retries_max: 0,
            read_bytes_per_second: Some(64 << 20),
            ..TrafficSettings::default()
        };
        assert_eq!(settings, wanted);
        assert_eq!(others.keys().collect::<Vec<_>>(), ["aws_region"]);
    }

    #[test]
    fn invalid_values_are_refused_with_a_valid_example() {
        let refused = [
            ("max_concurrency", "0", "1 to 4096"),
            ("max_concurrency", "4097", "1 to 4096"),
            ("retries_max", "-1", "0 to 100"),
            ("retry_timeout", "0s", "20s"),
            ("retry_timeout", "2 fortnights", "20s"),
            ("request_timeout", "11m", "600 s"),
            ("connect_timeout", "99999999999999999999h", "20s"),
            ("hedge", "maybe", "on, off or large"),
            ("read_bytes_per_second", "1", "1048576"),
            ("write_bytes_per_second", "99999999999999999GiB", "100MB"),
        ];
        for (name, value, advice) in refused {
            let error = TrafficSettings::split(&options(&[(name, value)]), "s3://b").unwrap_err();
            assert!(matches!(&error, Error::InvalidOption { option, .. } if option == name), "{name}={value}: {error}");
            assert!(error.to_string().contains(advice), "{name}={value}: {error}");
        }
    }

    #[test]
    fn suggests_the_option_that_was_meant() {
        let advice = |name| TrafficSettings::unknown_option(name, &["aws_region"], "s3://b").to_string();
        assert!(advice("max_concurency").contains("did you mean max_concurrency?"));
        assert!(advice("aws_regoin").contains("did you mean aws_region?"));
        assert!(advice("colour").contains("request_timeout"));
    }

    /// The document has a row for each option, with its default.
    #[test]
    fn documentation_lists_every_option() {
        let document = include_str!("../../../../../docs/under-stores.md");
        let defaults = ["256", "5", "35s", "large", "off", "off", "5s", "20s"];
        for (name, default) in TrafficSettings::NAMES.iter().zip(defaults) {
            let row = format!("| `{name}` | {default} |");
            assert!(document.contains(&row), "docs/under-stores.md lacks a row that begins with {row}");
            if default != "off" {
                let (parsed, _) = TrafficSettings::split(&options(&[(name, default)]), "s3://b").unwrap();
                assert_eq!(parsed, TrafficSettings::default(), "{name}");
            }
        }
    }
}
