//! Listings in name order for systems that list in any order, and recursive deletion for systems without it.
//!
//! A directory may have more names than fit into memory. Each pass over it keeps the first names after the last one
//! that was returned, up to [`BUFFERED_BYTES_MAX`]. Most directories need one pass; one with fifty million names needs
//! some hundred. A name that exists during the whole listing is returned exactly once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};

use super::{
    Inner,
    call::IDEMPOTENT_CHANGE,
    protocol::{Node, NodeKind},
    version::to_stat,
};
use citius_understore::{
    Entry, Error, PAGE_ENTRIES_MAX, Page, Pages, Refusal, Result, StorePath, check_component, is_reserved,
};

/// Memory for the names and attributes of one pass: some 400,000 names.
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// Memory for an entry besides its name and its tag.
const ENTRY_BYTES: usize = 128;
/// Concurrent deletions in one directory.
const DELETIONS_IN_FLIGHT_MAX: usize = 8;
/// Names of a directory that a recursive deletion lists before it deletes them.
const DELETE_BATCH_MAX: usize = 1000;
/// The maximum number of consecutive rounds in which a recursive deletion may list the same names before it gives up.
/// It pauses after each such round.
const DELETE_IDLE_ROUNDS_MAX: usize = 10;
const DELETE_IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// A listed name, and whether it is a lossy rendering of a name that is not UTF-8. The flag keeps such a name apart
/// from another file whose name equals the rendering.
type NameKey = (String, bool);
type ListedNode = Result<Node, &'static str>;

/// The first names after a given one, up to a memory limit.
struct NameBuffer {
    after: String,
    bytes_max: usize,
    entries: BTreeMap<NameKey, ListedNode>,
    bytes: usize,
    /// Whether later names were dropped.
    is_truncated: bool,
}

impl NameBuffer {
    fn new(after: String, bytes_max: usize) -> Self {
        Self { after, bytes_max, entries: BTreeMap::new(), bytes: 0, is_truncated: false }
    }

    fn insert(&mut self, key: NameKey, found: ListedNode) {
        if key.0 <= self.after {
            return;
        }
        if self.is_truncated && self.entries.last_key_value().is_some_and(|(last, _)| key > *last) {
            return;
        }
        let name_bytes = key.0.len();
        self.bytes += entry_bytes(name_bytes, &found);
        if let Some(twice) = self.entries.insert(key, found) {
            self.bytes -= entry_bytes(name_bytes, &twice);
        }
        while self.bytes > self.bytes_max && self.entries.len() > 1 {
            let (key, found) = self.entries.pop_last().expect("there are several");
            self.bytes -= entry_bytes(key.0.len(), &found);
            self.is_truncated = true;
        }
    }
}

fn entry_bytes(name_bytes: usize, found: &ListedNode) -> usize {
    ENTRY_BYTES + name_bytes + found.as_ref().map_or(0, |node| node.tag.len())
}

/// The state of a listing.
struct PageReader {
    inner: Arc<Inner>,
    dir: StorePath,
    buffer: NameBuffer,
    /// Whether the next page needs another pass over the directory.
    needs_pass: bool,
}

/// The pages of a directory. The first request is sent when the first page is polled.
pub(super) fn pages(inner: Arc<Inner>, dir: &StorePath, after: String) -> Pages {
    pages_within(inner, dir, after, BUFFERED_BYTES_MAX)
}

fn pages_within(inner: Arc<Inner>, dir: &StorePath, after: String, bytes_max: usize) -> Pages {
    let reader = PageReader { inner, dir: dir.clone(), buffer: NameBuffer::new(after, bytes_max), needs_pass: true };
    stream::try_unfold(reader, |mut reader| async move {
        let page = reader.page().await?;
        Ok((page != Page::default()).then_some((page, reader)))
    })
    .boxed()
}

impl PageReader {
    async fn page(&mut self) -> Result<Page> {
        let mut page = Page::default();
        while page.entries.len() + page.refused.len() < PAGE_ENTRIES_MAX {
            if self.needs_pass {
                self.scan().await?;
            }
            let Some(((name, _), found)) = self.buffer.entries.pop_first() else { break };
            match found.and_then(|node| to_stat(&name, &node).map_err(|_| refusal_reason(&node))) {
                Ok(stat) => page.entries.push(Entry { name: name.clone(), stat }),
                Err(reason) => page.refused.push(Refusal { name: name.clone(), reason }),
            }
            self.needs_pass = self.buffer.is_truncated && self.buffer.entries.is_empty();
            if self.needs_pass {
                self.buffer = NameBuffer::new(name, self.buffer.bytes_max);
            }
        }
        Ok(page)
    }

    /// Makes one pass over all names.
    async fn scan(&mut self) -> Result<()> {
        self.needs_pass = false;
        let dir = self.inner.user_path(&self.dir)?;
        let mut names = self.inner.list_names(dir);
        while let Some((name, node)) = names.try_next().await? {
            let (key, found) = match name {
                Ok(name) if is_reserved(&name) => continue,
                Ok(name) => {
                    let reason = check_component(&name).err().or_else(|| {
                        // Refuse a name whose whole path is too long, because clients could not access it.
                        self.dir.join(&name).is_err().then_some("the path is too long")
                    });
                    ((name, false), reason.map_or(Ok(node), Err))
                }
                Err(lossy) => ((lossy, true), Err("the name is not UTF-8")),
            };
            self.buffer.insert(key, found);
        }
        Ok(())
    }
}

fn refusal_reason(node: &Node) -> &'static str {
    match node.kind {
        NodeKind::Other(what) => what,
        NodeKind::File | NodeKind::Dir => "it cannot be converted",
    }
}

impl Inner {
    pub(super) async fn is_empty(&self, dir: &str) -> Result<bool> {
        Ok(self.list_names(dir).try_next().await?.is_none())
    }

    /// Deletes a directory with everything below it, the deepest first. Names that appear meanwhile are deleted too, so
    /// a failed call can simply be repeated.
    pub(super) async fn delete_recursively(&self, dir: &str) -> Result<()> {
        let mut stack = vec![dir.to_owned()];
        let mut previous_paths = BTreeSet::new();
        let mut idle_rounds = 0;
        while let Some(top) = stack.last().cloned() {
            let batch: Vec<_> = match self.list_names(&top).take(DELETE_BATCH_MAX).try_collect().await {
                // Another client deleted it meanwhile.
                Err(Error::NotFound { .. }) if stack.len() > 1 => {
                    stack.pop();
                    continue;
                }
                other => other?,
            };
            if batch.is_empty() {
                match self.call(IDEMPOTENT_CHANGE, &top, || self.protocol.delete_dir(&top)).await {
                    Ok(()) | Err(Error::NotFound { .. }) => stack.pop(),
                    // A file was created since the directory was listed.
                    Err(Error::NotEmpty { .. }) if idle_rounds < DELETE_IDLE_ROUNDS_MAX => {
                        idle_rounds += 1;
                        continue;
                    }
                    Err(other) => return Err(other),
                };
                continue;
            }
            let mut files = Vec::new();
            let mut dirs = Vec::new();
            for (name, node) in batch {
                let name = name.map_err(|lossy| Error::InvalidName {
                    path: format!("{top}/{lossy}"),
                    reason: "its name is not UTF-8; delete it with the store's own tools".into(),
                })?;
                if node.kind == NodeKind::Dir { &mut dirs } else { &mut files }.push(format!("{top}/{name}"));
            }
            // The server may still list deleted names for a moment, but not forever.
            let paths: BTreeSet<_> = files.iter().chain(&dirs).cloned().collect();
            if paths == previous_paths {
                idle_rounds += 1;
                if idle_rounds > DELETE_IDLE_ROUNDS_MAX {
                    return Err(Error::NotEmpty { path: top });
                }
                tokio::time::sleep(DELETE_IDLE_INTERVAL).await;
            }
            previous_paths = paths;
            let deletions = files.into_iter().map(|path| async move {
                match self.call(IDEMPOTENT_CHANGE, &path, || self.protocol.delete_file(&path)).await {
                    Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                    Err(other) => Err(other),
                }
            });
            stream::iter(deletions).buffer_unordered(DELETIONS_IN_FLIGHT_MAX).try_collect::<Vec<()>>().await?;
            stack.extend(dirs);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file() -> ListedNode {
        Ok(Node { kind: NodeKind::File, len: 0, mtime_ns: 0, tag: String::new(), mode: None })
    }

    /// All names after `after`, in as many passes as necessary, and the largest number of names in memory.
    fn passes(names: &[String], after: &str, entries_max: usize) -> (Vec<String>, usize) {
        let mut out = Vec::new();
        let mut most = 0;
        let mut after = after.to_owned();
        loop {
            let mut buffer = NameBuffer::new(after, entries_max * (ENTRY_BYTES + 4));
            for name in names {
                buffer.insert((name.clone(), false), file());
                most = most.max(buffer.entries.len());
            }
            out.extend(buffer.entries.into_keys().map(|(name, _)| name));
            match out.last() {
                Some(last) if buffer.is_truncated => after = last.clone(),
                _ => return (out, most),
            }
        }
    }

    proptest! {
        #[test]
        fn passes_return_all_names_in_order(
            names in prop::collection::vec("[a-c\u{e9}]{1,2}", 0..60),
            after in "[a-c]{0,2}",
            entries_max in 1_usize..20,
        ) {
            let expected: BTreeSet<String> = names.iter().filter(|name| **name > after).cloned().collect();
            let (out, most) = passes(&names, &after, entries_max);
            prop_assert_eq!(out, expected.into_iter().collect::<Vec<_>>());
            prop_assert!(most <= entries_max + 1, "{} entries", most);
        }
    }

    #[test]
    fn lossy_name_does_not_hide_a_real_one() {
        let mut buffer = NameBuffer::new(String::new(), 1 << 20);
        buffer.insert(("a\u{fffd}".into(), true), Err("the name is not UTF-8"));
        buffer.insert(("a\u{fffd}".into(), false), file());
        assert_eq!(buffer.entries.len(), 2);
    }
}
