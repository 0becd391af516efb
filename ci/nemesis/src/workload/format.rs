//! The formats in which test programs store their append-only list, and the scripts that drive SQLite, git and the
//! shell.

use crate::history::{Entry, Outcome, Seen};

/// The name of the file of [`Format::Lines`].
pub(super) const FILE: &str = "lines";
/// The shell command that makes all earlier changes on a write-back FUSE mount durable.
pub(super) const SYNC_DIRECTORY: &str = "sync .";
/// The SQLite command. It waits 30 s for a lock, because the lock of a failed holder is freed after 20 s.
const SQLITE: &str = "sqlite3 -bail -cmd '.timeout 30000' database";
const GIT: &str = "git -c user.name=nemesis -c user.email=nemesis@example.com -c maintenance.auto=false";

#[derive(Clone, Copy)]
pub(super) enum Format {
    /// A file with one line for each entry.
    Lines,
    Of(Tool),
}

#[derive(Clone, Copy)]
pub(super) enum Tool {
    /// A table with one row for each entry.
    Sqlite,
    /// A branch with one commit for each entry.
    Git,
    /// A file for each entry, made in order.
    Files,
}

impl Tool {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Sqlite => "mount: a run of SQLite",
            Self::Git => "mount: a run of git",
            Self::Files => "mount: a shell that makes or reads files",
        }
    }

    pub(super) fn create(self) -> String {
        match self {
            Self::Sqlite => format!("{SQLITE} 'create table entries (entry unique, filler)'"),
            Self::Git => format!("{GIT} init --quiet --template="),
            Self::Files => SYNC_DIRECTORY.to_owned(),
        }
    }

    pub(super) fn add(self, entry: Entry) -> String {
        match self {
            // The blob makes the database file grow, which exposes a stale cached file size.
            Self::Sqlite => {
                format!("{SQLITE} 'begin immediate; insert into entries values ({entry}, zeroblob(3000)); commit'")
            }
            Self::Git => format!("echo {entry} >{entry}; {GIT} add {entry}; {GIT} commit --quiet --message {entry}"),
            Self::Files => format!("echo {entry} >{entry}"),
        }
    }

    /// Returns a shell script that prints the entries, one per line.
    pub(super) fn list(self) -> String {
        match self {
            Self::Sqlite => format!("{SQLITE} 'select entry from entries order by rowid'"),
            Self::Git => format!("{GIT} log --all --reverse --format=%s"),
            // If a file has the wrong content, or an earlier file is missing, the script prints a line that fails to
            // parse.
            Self::Files => "names=$(ls -v); for name in $names; do case $name in other*) continue;; esac
                next=$((next + 1)); content=$(cat $name); [ $name.$content = $next.$next ] || echo wrong; echo $name; done"
                .to_owned(),
        }
    }

    /// Returns a shell script that runs the format's integrity check, and prints the entries if it passes.
    pub(super) fn verify_and_list(self) -> String {
        let verify = match self {
            Self::Sqlite => {
                format!("said=$({SQLITE} 'pragma integrity_check'); echo \"$said\" >&2; [ \"$said\" = ok ]")
            }
            Self::Git => format!("{GIT} fsck --strict >&2"),
            Self::Files => return self.list(),
        };
        format!("{verify}; {}", self.list())
    }
}

pub(super) fn line(entry: Entry) -> String {
    format!("{entry}\n")
}

/// Parses the text that a read returned into list entries, one per line. A malformed or incomplete line gives
/// `WrongBytes`.
pub(super) fn parse(text: &str) -> Outcome {
    let entries = text.split_inclusive('\n').map(|line| line.strip_suffix('\n')?.parse().ok());
    entries.collect::<Option<_>>().map_or(Outcome::Saw(Seen::WrongBytes), Outcome::Entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_cut_short_or_has_zeros_is_no_entry() {
        assert_eq!(parse(""), Outcome::Entries(Vec::new()));
        assert_eq!(parse(&(line(7) + &line(12))), Outcome::Entries(vec![7, 12]));
        for text in ["7\n1", "7\n\0\0\n", "7\n\n"] {
            assert_eq!(parse(text), Outcome::Saw(Seen::WrongBytes));
        }
    }
}
