//! `--tier` and `--eviction`.

use crate::Program;
use crate::args::{expand_home, parse_size};
use crate::error::CliError;
use crate::output::human_bytes;
use citius_client::MEMORY_TIER;
use citius_engine::cache::policy::Eviction;
use citius_engine::tier::disk::{DeviceConfig, TierConfig};

const DEVICE_BYTES_MIN: u64 = 16 << 20;

/// A policy for one tier, or for all.
#[derive(Clone, Debug)]
pub(crate) struct EvictionArg {
    tier: Option<String>,
    eviction: Eviction,
}

/// Parses `NAME=DIR:SIZE[,DIR:SIZE...]`.
pub(crate) fn parse_tier(text: &str) -> Result<TierConfig, String> {
    let expected = || "expected NAME=DIR:SIZE[,DIR:SIZE...], such as ssd=/nvme0:200GiB,/nvme1:200GiB".to_owned();
    let (name, devices) = text.split_once('=').ok_or_else(expected)?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
        return Err("the name of a tier consists of letters, digits, - and _".to_owned());
    }
    if name == MEMORY_TIER || name == "memory" {
        return Err("the size of the memory tier is set with --memory".to_owned());
    }
    let parse_device = |text: &str| {
        let (path, size) = text.rsplit_once(':').ok_or_else(expected)?;
        let path = expand_home(path.as_ref());
        if path.to_string_lossy().starts_with('~') {
            return Err(format!("cannot expand {}: write the whole path", path.display()));
        }
        let capacity_bytes = parse_size(size)?;
        if capacity_bytes < DEVICE_BYTES_MIN {
            return Err(format!(
                "{} is too small: the minimum is {}",
                human_bytes(capacity_bytes),
                human_bytes(DEVICE_BYTES_MIN)
            ));
        }
        Ok(DeviceConfig { path: std::path::absolute(path).map_err(|_| expected())?, capacity_bytes, faults: None })
    };
    let devices = devices.split(',').map(parse_device).collect::<Result<_, _>>()?;
    Ok(TierConfig { name: name.to_owned(), eviction: Eviction::default(), devices })
}

/// Parses `[TIER=]POLICY`.
pub(crate) fn parse_eviction(text: &str) -> Result<EvictionArg, String> {
    let (tier, policy) = text.split_once('=').map_or((None, text), |(tier, policy)| (Some(tier.to_owned()), policy));
    Ok(EvictionArg { tier, eviction: Program::running().eviction(policy)? })
}

/// The policy of the memory, and the disk tiers with theirs.
pub(super) fn resolve(
    tiers: &[TierConfig],
    evictions: &[EvictionArg],
) -> Result<(Eviction, Vec<TierConfig>), CliError> {
    let mut names = vec![MEMORY_TIER];
    for TierConfig { name, .. } in tiers {
        if names.contains(&name.as_str()) {
            return Err(CliError::usage(format!(
                "--tier {name} is given twice: separate the folders of one tier by commas"
            )));
        }
        names.push(name);
    }
    if let Some(unknown) = evictions.iter().filter_map(|arg| arg.tier.as_deref()).find(|name| !names.contains(name)) {
        return Err(CliError::usage(format!(
            "--eviction names the tier {unknown:?}, but the tiers are: {}",
            names.join(", ")
        )));
    }
    let last_for =
        |tier: Option<&str>| evictions.iter().rfind(|arg| arg.tier.as_deref() == tier).map(|arg| arg.eviction);
    let eviction_of = |name: &str| last_for(Some(name)).or(last_for(None)).unwrap_or_default();
    Ok((
        eviction_of(MEMORY_TIER),
        tiers.iter().map(|tier| TierConfig { eviction: eviction_of(&tier.name), ..tier.clone() }).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_for_one_tier_wins_over_the_one_for_all() {
        let tiers = ["ssd=/a:b:1GiB,/c:2GiB", "hdd=/d:1TiB"].map(|text| parse_tier(text).unwrap());
        assert_eq!((tiers[0].devices[0].path.to_str(), tiers[0].devices[1].capacity_bytes), (Some("/a:b"), 2 << 30));
        let evictions = ["hdd=lrfu", "lru"].map(|text| parse_eviction(text).unwrap());
        let (memory, resolved) = resolve(&tiers, &evictions).unwrap();
        assert_eq!(
            [memory, resolved[0].eviction, resolved[1].eviction],
            [Eviction::LRU, Eviction::LRU, Eviction::LRFU]
        );
        assert!(resolve(&tiers[..1], &evictions).is_err(), "there is no hdd");
        assert!(resolve(&[tiers[0].clone(), tiers[0].clone()], &[]).is_err());
    }

    #[test]
    fn refuses_incomplete_tiers() {
        for text in
            ["ssd", "ssd=/a", "=/a:1GiB", "ssd=:1GiB", "ssd=/a:200", "memory=/a:1GiB", "ssd=/a:1GiB,", "a b=/a:1GiB"]
        {
            assert!(parse_tier(text).is_err(), "{text}");
        }
    }
}
