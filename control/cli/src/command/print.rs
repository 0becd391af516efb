//! `citius cat`, `head` and `tail`: print files to standard output.

use super::pattern::{Matches, expand};
use crate::args::{CatArgs, GlobalArgs, HeadTailArgs};
use crate::error::CliError;
use crate::output::escape_unprintable;
use citius_client::{Client, File};
use std::io::{self, Write};

/// Size of a read: large enough that reads of several blocks overlap, small enough that output starts at once.
const CHUNK_BYTES: usize = 4 << 20;
/// Size of a read in the search for line ends.
const SEARCH_BYTES: usize = 64 << 10;

/// Prints whole files.
pub(crate) fn cat(client: &Client, global: &GlobalArgs, args: &CatArgs) -> Result<(), CliError> {
    super::for_each(&expand(client, global, &args.paths, Matches::All)?, |path| print(&client.open(path)?, 0, u64::MAX))
}

/// Prints the beginnings of files.
pub(crate) fn head(client: &Client, global: &GlobalArgs, args: &HeadTailArgs) -> Result<(), CliError> {
    with_headings(client, global, &args.paths, |file| {
        let end = match args.bytes {
            Some(bytes) => bytes,
            None => end_of_lines(file, args.lines)?,
        };
        print(file, 0, end)
    })
}

/// Prints the ends of files.
pub(crate) fn tail(client: &Client, global: &GlobalArgs, args: &HeadTailArgs) -> Result<(), CliError> {
    with_headings(client, global, &args.paths, |file| {
        // Fixes the version of the file. If the file was replaced since the master last checked it, the client switches
        // to the new version only until it has returned a byte or the length.
        file.read_at(&mut [0], 0)?;
        let start = match args.bytes {
            Some(bytes) => file.len().saturating_sub(bytes),
            None => start_of_last_lines(file, args.lines)?,
        };
        print(file, start, u64::MAX)
    })
}

/// Prints a part of each file. Several files get headings as in head(1), unless --quiet is given.
fn with_headings(
    client: &Client,
    global: &GlobalArgs,
    paths: &[String],
    print_part: impl Fn(&File) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let paths = expand(client, global, paths, Matches::All)?;
    let mut separator = "";
    super::for_each(&paths, |path| {
        let file = client.open(path)?;
        if paths.len() > 1 && !global.quiet {
            writeln!(io::stdout(), "{separator}==> {} <==", escape_unprintable(path))?;
            separator = "\n";
        }
        print_part(&file)
    })
}

/// Prints the bytes between two offsets, at most to the end of the file.
fn print(file: &File, start: u64, end: u64) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    let mut buffer = vec![0; CHUNK_BYTES.min((end - start) as usize)];
    let mut at = start;
    while at < end {
        let wanted = buffer.len().min((end - at) as usize);
        let count = file.read_at(&mut buffer[..wanted], at)?;
        out.write_all(&buffer[..count])?;
        at += count as u64;
        if count < wanted {
            break;
        }
    }
    out.flush()?;
    Ok(())
}

/// Returns the end offset of the first `lines` lines.
fn end_of_lines(file: &File, lines: u64) -> Result<u64, CliError> {
    let mut buffer = vec![0; SEARCH_BYTES];
    let mut at = 0;
    let mut seen = 0;
    while seen < lines {
        let count = file.read_at(&mut buffer, at)?;
        for (i, byte) in buffer[..count].iter().enumerate() {
            if *byte == b'\n' {
                seen += 1;
                if seen == lines {
                    return Ok(at + i as u64 + 1);
                }
            }
        }
        at += count as u64;
        if count < buffer.len() {
            break;
        }
    }
    Ok(at)
}

/// Returns the start offset of the last `lines` lines. A newline at the end of the file belongs to the last line.
fn start_of_last_lines(file: &File, lines: u64) -> Result<u64, CliError> {
    let mut buffer = vec![0; SEARCH_BYTES];
    let mut end = file.len();
    let mut seen = 0;
    if lines == 0 {
        return Ok(end);
    }
    while end > 0 {
        let start = end.saturating_sub(SEARCH_BYTES as u64);
        let count = (end - start) as usize;
        file.read_exact_at(&mut buffer[..count], start)?;
        for i in (0..count).rev() {
            let at = start + i as u64;
            if buffer[i] == b'\n' && at + 1 != file.len() {
                seen += 1;
                if seen == lines {
                    return Ok(at + 1);
                }
            }
        }
        end = start;
    }
    Ok(0)
}
