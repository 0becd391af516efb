//! Extracts the unpersisted files from workers' journals into plain files, without a running worker or master. This is
//! the last resort when the master's log, which has the names of these files, is lost.

use super::segment::{self, Record};
use super::{block_file, parse_name};
use citius_wire::{BlockId, FileKey};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A file that was copied out of journals.
#[derive(Debug)]
pub struct RescuedFile {
    /// The path of the extracted file. It is named after the file's internal key, since journals do not store names.
    pub path: PathBuf,
    /// The length of the extracted file in bytes.
    pub length: u64,
    /// Whether some block has no intact copy in any journal. The extracted file then ends before that block. Blocks
    /// that are missing at the end of a file cannot be noticed.
    pub has_gap: bool,
}

/// A block's own file, or the folder of the segment with its record.
type Location = (PathBuf, Option<Record>);

/// Reassembles files from the verified blocks in the `journals` directories, and writes them into the directory `to`,
/// named after their internal keys. This call blocks.
///
/// # Errors
/// If a journal cannot be listed, or a copy cannot be written. If a segment cannot be read, after the rest is copied.
pub fn rescue_journals(journals: &[PathBuf], to: &Path) -> io::Result<Vec<RescuedFile>> {
    let mut files: BTreeMap<FileKey, BTreeMap<u32, Vec<Location>>> = BTreeMap::new();
    // Also search one level down, because a journal folder has a subfolder for each worker id.
    let mut paths = list(journals)?;
    paths.extend(list(&paths.iter().filter(|path| path.is_dir()).cloned().collect::<Vec<_>>())?);
    let mut add = |block: BlockId, at| files.entry(block.file).or_default().entry(block.index).or_default().push(at);
    let mut scanned = Ok(());
    for path in &paths {
        let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
            continue;
        };
        if let Some(block) = parse_name(name) {
            add(block, (path.clone(), None));
        } else if let Some(number) = segment::parse_name(name)
            && let Err(error) = segment::scan(dir, number, |block, record| add(block, (dir.to_owned(), Some(record))))
            && error.kind() != io::ErrorKind::NotFound
        {
            let text = format!("all that is readable was copied, but {} may hold more: {error}", path.display());
            scanned = Err(io::Error::new(error.kind(), text));
        }
    }
    let rescue = |(file, blocks): (FileKey, BTreeMap<u32, Vec<Location>>)| {
        let mut rescued = RescuedFile { path: to.join(file.to_string()), length: 0, has_gap: false };
        let mut copy = File::options().write(true).create_new(true).mode(0o600).open(&rescued.path)?;
        for (index, locations) in (0..).zip(blocks.values()) {
            // `index` counts 0, 1, 2 and so on, and a read compares it with the index that is stored with the block. So
            // if a block is missing from the journals, the read of the next block fails, and the gap is noticed.
            let read = |(path, record): &Location| match record {
                Some(record) => segment::read(path, BlockId { file, index }, *record).ok(),
                None => block_file::read_whole(path, BlockId { file, index }).ok(),
            };
            let Some(bytes) = locations.iter().find_map(read) else {
                rescued.has_gap = true;
                break;
            };
            copy.write_all(&bytes)?;
            rescued.length += bytes.len() as u64;
        }
        copy.sync_all()?;
        Ok(rescued)
    };
    let rescued = files.into_iter().map(rescue).collect::<io::Result<_>>()?;
    super::sync_dir(to)?;
    scanned.map(|()| rescued)
}

fn list(folders: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let listings = folders.iter().map(std::fs::read_dir).collect::<io::Result<Vec<_>>>()?;
    listings.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::sector_crcs;

    #[test]
    fn blocks_are_joined_from_good_copies_up_to_the_first_gap() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let write = |journal: usize, key: u8, index: u32, bytes: &[u8], crcs_of: &[u8]| {
            let block = BlockId { file: FileKey([key; 16]), index };
            let path = dirs[journal].path().join(format!("{}-{index}", block.file));
            block_file::write(&path, block, bytes, &sector_crcs(crcs_of)).unwrap();
        };
        write(0, 1, 0, b"bad", b"one");
        write(1, 1, 0, b"one", b"one");
        write(0, 1, 1, b"two", b"two");
        write(0, 2, 0, b"one", b"one");
        write(1, 2, 2, b"end", b"end");
        let rescued = rescue_journals(&[0, 1].map(|index| dirs[index].path().to_owned()), dirs[2].path()).unwrap();
        let seen: Vec<_> =
            rescued.iter().map(|file| (std::fs::read_to_string(&file.path).unwrap(), file.has_gap)).collect();
        assert_eq!(seen, [("onetwo".to_owned(), false), ("one".to_owned(), true)]);
    }
}
