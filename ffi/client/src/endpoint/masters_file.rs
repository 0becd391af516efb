//! Keeps the addresses of masters in a file, for the later clients of a server and for its next start.
//!
//! ```text
//! node1:7700                          the masters that the server was given
//! node1:7700,node2:7700,node3:7700    the masters that it knew last
//! ```
//!
//! A server that is given other masters ignores the file, because it may be meant to change clusters.

use crate::endpoint::read_text;
use citius_wire::is_address;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The file of a server. Each of its clients may replace it.
#[derive(Clone, Debug)]
pub(crate) struct MastersFile {
    path: PathBuf,
    given: String,
    /// Sorted, so that a change of the leader costs no write.
    known: Vec<String>,
}

impl MastersFile {
    /// A file that is missing or damaged has only the given masters.
    pub(crate) fn read(path: &Path, given: &str) -> Self {
        let text = read_text(path).unwrap_or_default();
        let learnt = text.strip_prefix(&format!("{given}\n")).unwrap_or_default().trim_end();
        let known = given.split(',').chain(learnt.split(',').filter(|text| is_address(text))).map(str::to_owned);
        Self { path: path.to_owned(), given: given.to_owned(), known: sorted(known.collect()) }
    }

    pub(crate) fn known(&self) -> &[String] {
        &self.known
    }

    /// Replaces the file if `known` differs from what this client has read or written last.
    pub(crate) fn update(&mut self, known: Vec<String>) -> io::Result<()> {
        let known = sorted(known);
        if known == self.known {
            return Ok(());
        }
        let name = self.path.file_name().unwrap_or_default();
        let mut new = tempfile::NamedTempFile::with_prefix_in(name, self.path.parent().unwrap_or(&self.path))?;
        new.write_all(format!("{}\n{}\n", self.given, known.join(",")).as_bytes())?;
        new.persist(&self.path)?;
        self.known = known;
        Ok(())
    }
}

fn sorted(mut addresses: Vec<String>) -> Vec<String> {
    addresses.sort();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_with_the_same_given_masters_finds_the_learnt_ones() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("masters");
        let mut file = MastersFile::read(&path, "a:1");
        file.update(vec!["a:1".into()]).unwrap();
        assert!(!path.exists(), "nothing was learnt");
        file.update(vec!["c:1".into(), "a:1".into(), "b:1".into()]).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "a:1\na:1,b:1,c:1\n");
        assert_eq!(MastersFile::read(&path, "a:1").known(), ["a:1", "b:1", "c:1"]);
        assert_eq!(MastersFile::read(&path, "x:1").known(), ["x:1"]);
        std::fs::write(&path, "a:1\nb:1,c").unwrap();
        assert_eq!(MastersFile::read(&path, "a:1").known(), ["a:1", "b:1"]);
    }
}
