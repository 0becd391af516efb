//! Records the calls that clients made in one directory, with their results.

use std::fmt;

use citius_client::WriteType;

/// The file names used in each test directory. Few names make clients collide, and keep the checker's search small.
pub(crate) const NAMES: [&str; 4] = ["a", "b", "c", "_SUCCESS"];
/// The index of `_SUCCESS`, the marker file that tells other programs that a job's output is complete.
pub(crate) const SUCCESS: Name = 3;

/// An index into [`NAMES`].
pub(crate) type Name = usize;
/// Identifies the content of one write. It is unique within a history.
pub(crate) type ContentId = u8;
/// Identifies a line, a row or a commit that a program adds. It is unique within a history.
pub(crate) type Entry = u32;

/// The precondition of an S3 PUT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    None,
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match`, with the ETag of this content.
    Is(ContentId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Create, write and close.
    Write {
        name: Name,
        content: ContentId,
        write_type: WriteType,
        overwrite: bool,
    },
    Rename {
        from: Name,
        to: Name,
        overwrite: bool,
    },
    Delete(Name),
    /// `rm -r` of the directory.
    DeleteTree,
    Read(Name),
    Stat(Name),
    List,
    /// A read through Citius after all faults have ended and the backlog is persisted.
    FinalRead(Name),
    /// A read directly from the under-store, after all faults have ended and the backlog is persisted.
    FinalStoreRead(Name),
    /// A read directly from the under-store during the run, when some files may not be uploaded yet.
    StoreRead(Name),
    /// Another program creates the file directly in the under-store, unless one is there.
    StoreCreate {
        name: Name,
        content: ContentId,
    },
    /// A final read of a file whose name no client chose. Citius generates such names to keep a file that has lost a
    /// write conflict.
    FinalReadOfOther,

    /// A put through an S3 endpoint, or the completion of a multipart upload.
    Put {
        name: Name,
        content: ContentId,
        condition: Condition,
        is_multipart: bool,
    },
    /// The start or the abort of a multipart upload, or the upload of a part.
    UploadStep,
    DeleteObject(Name),
    Get(Name),
    Head(Name),

    /// A system call on a FUSE mount, or a whole run of a tool such as git. The string labels its row in the results
    /// table.
    SystemCall(&'static str),
    /// A program appends an entry (a line, row or commit) to the list that all programs in a test directory share. The
    /// operation covers all system calls up to the one that makes the entry visible.
    Add {
        entry: Entry,
        /// The index at which the program expects its entry: the length of the list that it read under a lock, or 0
        /// after an exclusive create. `None` if it appends without knowing the length.
        position: Option<usize>,
        write_type: WriteType,
    },
    /// A program reads all entries that `Add` operations have appended. The operation covers all system calls from the
    /// open or the lock onwards.
    ReadEntries,
    /// A read of all appended entries through a FUSE mount, at the end of the run.
    FinalEntries,
    /// A read of all appended entries directly from the under-store, at the end of the run.
    FinalStoreEntries,
}

impl Operation {
    pub(crate) fn is_change(self) -> bool {
        matches!(
            self,
            Self::Write { .. }
                | Self::Rename { .. }
                | Self::Delete(_)
                | Self::DeleteTree
                | Self::Put { .. }
                | Self::DeleteObject(_)
                | Self::Add { .. }
        )
    }

    pub(crate) fn is_final(self) -> bool {
        matches!(
            self,
            Self::FinalRead(_)
                | Self::FinalStoreRead(_)
                | Self::FinalReadOfOther
                | Self::FinalEntries
                | Self::FinalStoreEntries
        )
    }

    /// The label under which the results table counts this operation. It is `None` for the harness's own operations,
    /// and for those whose system calls are counted individually.
    pub(crate) fn label(self) -> Option<&'static str> {
        match self {
            Self::Write { write_type: WriteType::CacheThrough, .. } => Some("write, `cache-through`"),
            Self::Write { write_type: WriteType::Through, .. } => Some("write, `through`"),
            Self::Write { write_type: WriteType::AsyncThrough, .. } => Some("write, `async-through`"),
            Self::Write { write_type: WriteType::MustCache, .. } => Some("write, `must-cache`"),
            Self::Rename { .. } => Some("rename"),
            Self::Delete(_) => Some("delete"),
            Self::DeleteTree => Some("delete a directory"),
            Self::Read(_) => Some("read"),
            Self::Stat(_) => Some("stat"),
            Self::List => Some("list"),
            Self::Put { is_multipart: true, .. } => Some("S3: complete an upload"),
            Self::Put { condition: Condition::None, .. } => Some("S3: put"),
            Self::Put { condition: Condition::Absent, .. } => Some("S3: put, `If-None-Match`"),
            Self::Put { condition: Condition::Is(_), .. } => Some("S3: put, `If-Match`"),
            Self::UploadStep => Some("S3: other requests of an upload"),
            Self::DeleteObject(_) => Some("S3: delete"),
            Self::Get(_) => Some("S3: get"),
            Self::Head(_) => Some("S3: head"),
            Self::SystemCall(label) => Some(label),
            _ => None,
        }
    }
}

/// The state of a name, as a client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Absent,
    File(ContentId),
    /// Citius reports the file's data as lost. The content id is `None` after a failed open, which does not reveal it.
    Lost(Option<ContentId>),
    /// The file's length or content matches none of the writes.
    WrongBytes,
    /// The file's mode or time differs from the one that it was written with.
    WrongAttributes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The change is acknowledged.
    Done,
    Saw(Seen),
    Listed([Seen; NAMES.len()]),
    Entries(Vec<Entry>),
    /// Refused because the target exists, or is not the version that a condition names.
    Exists,
    /// Refused because the source does not exist.
    Missing,
    /// Failed with this error, and certainly without an effect.
    Refused(String),
    /// Failed with this error. The change may have happened, or may still happen.
    Unknown(String),
    /// A system call has not returned.
    Hung,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client: &'static str,
    pub(crate) operation: Operation,
    pub(crate) outcome: Outcome,
    /// Microseconds since the start of the run.
    pub(crate) began_us: u64,
    pub(crate) ended_us: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) directory: String,
    /// Whether the under-store renames by a copy and a delete, so that readers can see both names.
    pub(crate) renames_by_copy: bool,
    pub(crate) calls: Vec<Call>,
}

impl Call {
    /// Whether this call is a successful write that had to reach the under-store before it was acknowledged. Such a
    /// write proves that a master, a worker and the store are all working.
    pub(crate) fn is_persisted_write(&self) -> bool {
        let is_persisted = match self.operation {
            Operation::Write { write_type, .. } | Operation::Add { write_type, .. } => {
                write_type.is_persisted_at_close()
            }
            Operation::Put { .. } => true,
            _ => false,
        };
        is_persisted && self.outcome == Outcome::Done
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [began, ended] = [self.began_us, self.ended_us].map(|us| us as f64 / 1e6);
        write!(f, "{began:11.6} {ended:11.6} {} {:?} -> {:?}", self.client, self.operation, self.outcome)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, with the names {NAMES:?}:", self.directory)?;
        let mut calls: Vec<_> = self.calls.iter().collect();
        calls.sort_by_key(|call| call.began_us);
        calls.iter().try_for_each(|call| writeln!(f, "  {call}"))
    }
}
