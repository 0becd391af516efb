//! Questions to a cluster. All of them block, and return the errors of the client.

use crate::{Block, BlockCopy, BlockPage, Cluster, File, Master, Metadata, Mount, Pin, Quota, Writer};
use citius_client::{Client, EntryKind, Error, FileInfo, MEMORY_TIER, Persistence, Status};
use std::collections::BTreeMap;
use std::ops::Range;

/// The state of the cluster.
pub fn status(client: &Client) -> Result<Cluster, Error> {
    Ok(Cluster::new(client.cluster()?, masters(client)?))
}

/// All masters.
pub fn masters(client: &Client) -> Result<Vec<Master>, Error> {
    Ok(client.masters_health()?.into_iter().map(Master::from).collect())
}

/// Removes the master with this address or id.
pub fn remove_master(client: &Client, name: &str) -> Result<(), Error> {
    let found = client
        .masters()?
        .into_iter()
        .find(|master| master.address == name || u64::from_str_radix(name, 16) == Ok(master.id));
    let unknown =
        || Error::new(Status::NotFound, format!("no master has the address or id {name}: see `citius masters ls`"));
    client.remove_master(found.ok_or_else(unknown)?.id).map(drop)
}

/// All mounts.
pub fn mounts(client: &Client) -> Result<Vec<Mount>, Error> {
    Ok(client.mounts()?.into_iter().map(Mount::from).collect())
}

/// All pins, by path.
pub fn pins(client: &Client) -> Result<Vec<Pin>, Error> {
    let pins = client.cache_rules()?.into_iter().filter(|rule| rule.is_pinned);
    Ok(pins.map(|pin| Pin { path: pin.path, used_bytes: pin.used_bytes }).collect())
}

/// All quotas, by path.
pub fn quotas(client: &Client) -> Result<Vec<Quota>, Error> {
    let rules = client.cache_rules()?.into_iter();
    Ok(rules
        .filter_map(|rule| Some(Quota { quota_bytes: rule.quota_bytes?, path: rule.path, used_bytes: rule.used_bytes }))
        .collect())
}

/// The files that are being written at or below a path.
pub fn writers(client: &Client, path: &str) -> Result<Vec<Writer>, Error> {
    Ok(client.writers(path)?.into_iter().map(Writer::from).collect())
}

/// A file or directory, with its cached blocks.
pub fn file(client: &Client, path: &str) -> Result<File, Error> {
    let (info, copies) = locate(client, path)?;
    let mut tiers = BTreeMap::from([(MEMORY_TIER.to_owned(), 0)]);
    for (tier, bytes) in copies.iter().flat_map(|copy| &copy.tiers) {
        *tiers.entry(tier.clone()).or_default() += bytes;
    }
    let by_block = copies.chunk_by(|one, other| one.index == other.index);
    Ok(File {
        metadata: Metadata::new(&info.path, &info),
        mount: info.mount.0.into(),
        block_bytes: info.block_bytes,
        block_count: block_count(&info),
        cached_bytes: by_block.filter_map(|copies| copies.iter().map(|copy| copy.cached_bytes).max()).sum(),
        tiers,
        pinned_by: citius_jobs::pinned_by(&client.cache_rules()?, &info.path, &info).map(str::to_owned),
        writer: if info.kind == EntryKind::File { writers(client, &info.path)?.pop() } else { None },
        copies,
    })
}

/// The blocks of a file with an index in `page`, cached or not.
pub fn blocks(client: &Client, path: &str, page: Range<u32>) -> Result<BlockPage, Error> {
    let (info, copies) = locate(client, path)?;
    let total = block_count(&info);
    let blocks = page.take_while(|index| u64::from(*index) < total).map(|index| {
        let rest = &copies[copies.partition_point(|copy| copy.index < index)..];
        let copies = rest.iter().take_while(|copy| copy.index == index).cloned().collect();
        Block { index, length: citius_client::block_length(info.length, info.block_bytes, index), copies }
    });
    Ok(BlockPage { total, blocks: blocks.collect() })
}

/// The metadata of a path, and its cached blocks by index.
fn locate(client: &Client, path: &str) -> Result<(FileInfo, Vec<BlockCopy>), Error> {
    let info = client.stat(path)?;
    if info.kind == EntryKind::Directory || info.persistence == Persistence::Lost {
        return Ok((info, Vec::new()));
    }
    let file = match client.open(path) {
        // Metadata needs no right to read, but workers answer only those who have it.
        Err(error) if error.status() == Status::PermissionDenied => return Ok((info, Vec::new())),
        Err(_) if citius_client::is_link(&info) => return Ok((info, Vec::new())),
        opened => opened?,
    };
    let resident = file.resident()?;
    let opened = file.info();
    let mut copies: Vec<_> = resident.into_iter().map(|block| BlockCopy::new(&opened, block)).collect();
    copies.sort_by_key(|copy| copy.index);
    Ok((info, copies))
}

fn block_count(info: &FileInfo) -> u64 {
    if info.kind == EntryKind::File { citius_client::block_count(info.length, info.block_bytes) } else { 0 }
}
