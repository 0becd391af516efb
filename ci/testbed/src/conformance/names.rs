//! Names: unusual and missing ones, and their order in listings.

use citius_understore::Operation;
use futures::{StreamExt, stream};

use super::*;

pub(super) async fn missing_paths(fixture: &Fixture) -> PointResult {
    let token = fixture.put(&fixture.path("f"), &body(1, 1)).await?;
    for name in ["none", "none/below", "f/below"] {
        ensure_err!(fixture.store.stat(&fixture.path(name)).await, Error::NotFound { .. });
    }
    ensure_err!(fixture.read(&fixture.path("none"), &token, 0..1).await, Error::NotFound { .. });
    ensure_err!(
        fixture.store.rename(&fixture.path("none"), &fixture.path("b"), &Condition::Any).await,
        Error::NotFound { .. }
    );
    Ok(())
}

pub(super) async fn root_is_a_directory(fixture: &Fixture) -> PointResult {
    ensure!(!fixture.store.stat(&StorePath::root()).await?.is_file(), "the root is a file");
    ensure!(!fixture.store.stat(&fixture.dir).await?.is_file(), "a directory is a file");
    let listed = fixture.names(&StorePath::root()).await?;
    ensure!(listed.contains(&format!("{}/", fixture.dir)), "the root lists {listed:?}");
    ensure!(fixture.store.delete_dir(&StorePath::root(), Depth::Recursive).await.is_err(), "the root was deleted");
    Ok(())
}

/// Names that have broken stores, clients or encodings before.
const UNUSUAL_NAMES: &[&str] = &[
    " leading and trailing ",
    "%2F",
    "%2e%2e",
    "-dash",
    "...",
    "..two dots",
    ".hidden",
    "100%",
    "a%231",
    "a#1",
    "a+b c",
    "a&b=c;d,e",
    "brackets[]{}<>",
    "colon:pipe|star*",
    "dots...",
    "nfc-\u{e9}",
    "nfd-e\u{301}",
    "question?mark",
    "quotes'\"`",
    "tilde~caret^at@dollar$",
    "trailing.",
    "漢字",
    "😀",
];

/// Directories that are handled concurrently. More would overload a small server.
const CONCURRENCY: usize = 4;

/// Splits the unusual names into those that the store supports and those that it must reject.
fn unusual_names(fixture: &Fixture) -> (Vec<&'static str>, Vec<&'static str>) {
    let capabilities = fixture.store.capabilities();
    UNUSUAL_NAMES.iter().partition(|name| capabilities.check_name(&fixture.path(name)).is_ok())
}

pub(super) async fn odd_names(fixture: &Fixture) -> PointResult {
    let (odd, none) = unusual_names(fixture);
    for name in none {
        ensure_err!(fixture.put(&fixture.path(name), &body(100, 1)).await, Error::InvalidName { .. });
        ensure_err!(fixture.store.stat(&fixture.path(name)).await, Error::InvalidName { .. });
    }
    for (seed, name) in odd.iter().enumerate() {
        fixture.put(&fixture.path(name), &body(100, seed as u64)).await?;
    }
    let mut expected: Vec<String> = odd.iter().map(|name| (*name).to_owned()).collect();
    expected.sort();
    let files = fixture.names(&fixture.dir).await?;
    // A client that would request another file for such a name must reject it.
    let is_blank_refused = fixture.store.stat(&fixture.path(odd[0])).await.is_err();
    expected.retain(|name| name != odd[0] || !is_blank_refused);
    ensure!(files == expected, "listed {files:?}");
    for (seed, name) in odd.iter().enumerate().skip(usize::from(is_blank_refused)) {
        ensure!(fixture.get(&fixture.path(name)).await? == body(100, seed as u64), "{name:?} has other content");
    }
    if is_blank_refused {
        return Err(NotPassed::Skip("names that end in white space are refused; all others hold"));
    }
    // Renames files to and from unusual names.
    fixture.store.mkdir(&fixture.path("to")).await?;
    for (seed, name) in odd.iter().enumerate() {
        let to = fixture.path(&format!("to/{name}"));
        fixture.store.rename(&fixture.path(name), &to, &Condition::MustNotExist).await?;
        ensure!(fixture.get(&to).await? == body(100, seed as u64), "{name:?} has other content after its rename");
    }
    ensure!(fixture.names(&fixture.dir).await? == ["to/"], "renamed files are still at their old names");
    let moved = fixture.names(&fixture.path("to")).await?;
    ensure!(moved == expected, "after the rename, the listing is {moved:?}");
    for name in &odd {
        fixture.store.delete_file(&fixture.path(&format!("to/{name}"))).await?;
    }
    let left = fixture.names(&fixture.path("to")).await?;
    ensure!(left.is_empty(), "remaining entries: {left:?}");
    Ok(())
}

pub(super) async fn odd_names_of_directories(fixture: &Fixture) -> PointResult {
    let (odd, none) = unusual_names(fixture);
    for name in none {
        ensure_err!(fixture.store.mkdir(&fixture.path(name)).await, Error::InvalidName { .. });
        ensure_err!(fixture.names(&fixture.path(name)).await, Error::InvalidName { .. });
        ensure_err!(fixture.put(&fixture.path(&format!("{name}/f")), &body(1, 1)).await, Error::InvalidName { .. });
    }
    let filled: Vec<_> = odd.iter().zip(0..).map(|(name, seed)| fill_directory(fixture, name, seed)).collect();
    stream::iter(filled).buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
    let mut expected: Vec<&str> = odd.clone();
    expected.sort_unstable();
    let expected: Vec<String> = expected.into_iter().map(|name| format!("{name}/")).collect();
    let listed = fixture.names(&fixture.dir).await?;
    ensure!(listed == expected, "listed {listed:?}");
    fixture.store.mkdir(&fixture.path("to")).await?;
    let moved: Vec<_> = odd.iter().zip(0..).map(|(name, seed)| move_directory(fixture, name, seed)).collect();
    stream::iter(moved).buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
    let listed = fixture.names(&fixture.dir).await?;
    ensure!(listed == ["to/"], "renamed directories are still at their old names: {listed:?}");
    let listed = fixture.names(&fixture.path("to")).await?;
    ensure!(listed == expected, "after the rename, the listing is {listed:?}");
    let deleted: Vec<_> = odd.iter().map(|name| delete_directory(fixture, name)).collect();
    stream::iter(deleted).buffer_unordered(CONCURRENCY).try_collect::<Vec<()>>().await?;
    let left = fixture.names(&fixture.path("to")).await?;
    ensure!(left.is_empty(), "remaining entries: {left:?}");
    if !fixture.store.capabilities().real_directories {
        implied_directories(fixture, &odd, &expected).await?;
    }
    Ok(())
}

/// Checks directories without a marker, which exist only as common prefixes of keys.
async fn implied_directories(fixture: &Fixture, odd: &[&str], expected: &[String]) -> PointResult {
    for (seed, name) in odd.iter().enumerate() {
        fixture.put(&fixture.path(&format!("implied/{name}/f")), &body(70, seed as u64)).await?;
    }
    let listed = fixture.names(&fixture.path("implied")).await?;
    ensure!(listed == expected, "directories without markers are listed as {listed:?}");
    for (seed, name) in odd.iter().enumerate() {
        let dir = fixture.path(&format!("implied/{name}"));
        ensure!(!fixture.store.stat(&dir).await?.is_file(), "{name:?} is a file");
        let listed = fixture.names(&dir).await?;
        ensure!(listed == ["f"], "{name:?} lists {listed:?}");
        let got = fixture.get(&fixture.path(&format!("implied/{name}/f"))).await?;
        ensure!(got == body(70, seed as u64), "the file in {name:?} has other content");
        fixture.store.delete_dir(&dir, Depth::Recursive).await?;
        ensure_err!(fixture.store.stat(&dir).await, Error::NotFound { .. });
    }
    Ok(())
}

/// Creates a directory with one file and a subdirectory of the same name, which has its own file.
async fn fill_directory(fixture: &Fixture, name: &str, seed: u64) -> PointResult {
    for dir in [name.to_owned(), format!("{name}/{name}")] {
        fixture.store.mkdir(&fixture.path(&dir)).await?;
    }
    fixture.put(&fixture.path(&format!("{name}/f")), &body(50, seed)).await?;
    fixture.put(&fixture.path(&format!("{name}/{name}/f")), &body(60, seed)).await?;
    directory_is_whole(fixture, name, name, seed).await
}

/// Compares the directory at `path` with what `fill_directory` created.
async fn directory_is_whole(fixture: &Fixture, path: &str, name: &str, seed: u64) -> PointResult {
    for dir in [path.to_owned(), format!("{path}/{name}")] {
        ensure!(!fixture.store.stat(&fixture.path(&dir)).await?.is_file(), "{dir:?} is a file");
    }
    let mut expected = [format!("{name}/"), "f".to_owned()];
    expected.sort_by(|a, b| a.trim_end_matches('/').cmp(b.trim_end_matches('/')));
    let listed = fixture.names(&fixture.path(path)).await?;
    ensure!(listed == expected, "{path:?} lists {listed:?}");
    let listed = fixture.names(&fixture.path(&format!("{path}/{name}"))).await?;
    ensure!(listed == ["f"], "the subdirectory of {path:?} lists {listed:?}");
    ensure!(
        fixture.get(&fixture.path(&format!("{path}/f"))).await? == body(50, seed),
        "the file in {path:?} has other content"
    );
    let inner = fixture.get(&fixture.path(&format!("{path}/{name}/f"))).await?;
    ensure!(inner == body(60, seed), "the file in the subdirectory of {path:?} has other content");
    Ok(())
}

/// Renames a file within the directory and back, then the directory with all its content.
async fn move_directory(fixture: &Fixture, name: &str, seed: u64) -> PointResult {
    let from = fixture.path(name);
    let to = format!("to/{name}");
    let file = fixture.path(&format!("{name}/f"));
    let other = fixture.path(&format!("{name}/{name}/g"));
    fixture.store.rename(&file, &other, &Condition::MustNotExist).await?;
    ensure_err!(fixture.store.stat(&file).await, Error::NotFound { .. });
    ensure!(fixture.get(&other).await? == body(50, seed), "the file in {name:?} has other content");
    fixture.store.rename(&other, &file, &Condition::MustNotExist).await?;
    fixture.store.rename(&from, &fixture.path(&to), &Condition::MustNotExist).await?;
    ensure_err!(fixture.store.stat(&from).await, Error::NotFound { .. });
    directory_is_whole(fixture, &to, name, seed).await
}

/// Deletes the renamed directory: the subdirectory with its content, the file, and the empty directory itself.
async fn delete_directory(fixture: &Fixture, name: &str) -> PointResult {
    let dir = fixture.path(&format!("to/{name}"));
    ensure_err!(fixture.store.delete_dir(&dir, Depth::Empty).await, Error::NotEmpty { .. });
    fixture.store.delete_dir(&fixture.path(&format!("to/{name}/{name}")), Depth::Recursive).await?;
    let listed = fixture.names(&dir).await?;
    ensure!(listed == ["f"], "{name:?} still lists {listed:?}");
    fixture.store.delete_file(&fixture.path(&format!("to/{name}/f"))).await?;
    fixture.store.delete_dir(&dir, Depth::Empty).await?;
    ensure_err!(fixture.store.stat(&dir).await, Error::NotFound { .. });
    Ok(())
}

pub(super) async fn backslashes_in_names(fixture: &Fixture) -> PointResult {
    let written = fixture.put(&fixture.path("back\\slash"), &body(10, 1)).await;
    if fixture.store.capabilities().refused_characters.contains('\\') && written.is_err() {
        ensure_err!(written, Error::InvalidName { .. });
        return Err(NotPassed::Skip("the server takes a backslash for a slash"));
    }
    written?;
    let listed = fixture.names(&fixture.dir).await?;
    // A server that Citius does not recognize, such as SeaweedFS behind a proxy.
    if listed == ["back/"] {
        return Err(NotPassed::Skip("the server takes a backslash for a slash"));
    }
    ensure!(listed == ["back\\slash"], "listed {listed:?}");
    ensure!(fixture.get(&fixture.path("back\\slash")).await? == body(10, 1), "the file has other content");
    Ok(())
}

pub(super) async fn names_of_the_greatest_length(fixture: &Fixture) -> PointResult {
    let name = "n".repeat(citius_understore::COMPONENT_BYTES_MAX);
    fixture.put(&fixture.path(&name), &body(10, 1)).await?;
    ensure!(fixture.names(&fixture.dir).await? == [name.clone()], "the entry is not listed as it was written");
    ensure!(fixture.get(&fixture.path(&name)).await? == body(10, 1), "the file has other content");
    fixture.store.delete_file(&fixture.path(&name)).await?;
    // The marker of an empty directory may need a name that is longer than the directory's.
    let is_marked = match fixture.store.mkdir(&fixture.path(&name)).await {
        Err(Error::InvalidName { .. } | Error::NameTooLong { .. })
            if !fixture.store.capabilities().real_directories =>
        {
            false
        }
        made => made.map(|()| true)?,
    };
    fixture.put(&fixture.path(&format!("{name}/f")), &body(10, 2)).await?;
    let listed = fixture.names(&fixture.dir).await?;
    if listed.is_empty() {
        // No recursive delete would find this file.
        fixture.store.delete_file(&fixture.path(&format!("{name}/f"))).await?;
        return Err(NotPassed::Fail("a directory with the name of a deleted file is not listed".to_owned()));
    }
    ensure!(listed == [format!("{name}/")], "the listing has another directory name than was created");
    ensure!(fixture.names(&fixture.path(&name)).await? == ["f"], "the directory does not list its file");
    ensure!(
        fixture.get(&fixture.path(&format!("{name}/f"))).await? == body(10, 2),
        "the file in the directory has other content"
    );
    if !is_marked {
        return Err(NotPassed::Skip(
            "empty directories of the longest names are refused; files and full directories hold",
        ));
    }
    Ok(())
}

/// Bytes of a path that every store supports, minus the mounted prefix of object keys.
const LONG_PATH_BYTES: usize = 1024;

/// A path of `bytes` bytes, counted from the mount, whose last name repeats one letter. No component comes near its own
/// limit.
fn path_of(fixture: &Fixture, bytes: usize, letter: &str) -> StorePath {
    let mut text = fixture.dir.to_string();
    while bytes - text.len() > 220 {
        text.push('/');
        text.push_str(&"d".repeat(100));
    }
    text.push('/');
    text.push_str(&letter.repeat(bytes - text.len()));
    StorePath::parse(&text).expect("the path is valid")
}

/// Uses the longest path that the store declares, which on object stores depends on the mounted prefix. One more byte
/// must be rejected by an error and never truncated.
pub(super) async fn paths_of_the_greatest_length(fixture: &Fixture) -> PointResult {
    let store = &fixture.store;
    let bytes_max = fixture.store.capabilities().path_bytes_max;
    let bytes = bytes_max.min(LONG_PATH_BYTES);
    let longest = path_of(fixture, bytes, "l");
    let moved = path_of(fixture, bytes, "m");
    let dir = path_of(fixture, bytes, "n");
    let parent = longest.parent().expect("the path has a parent");
    if store.capabilities().real_directories {
        for (at, _) in parent.as_str().match_indices('/').skip_while(|(at, _)| *at <= fixture.dir.as_str().len()) {
            store.mkdir(&StorePath::parse(&parent.as_str()[..at])?).await?;
        }
        store.mkdir(&parent).await?;
    }
    fixture.put(&longest, &body(10, 1)).await?;
    ensure!(fixture.names(&parent).await? == [longest.name()], "the entry is not listed as it was written");
    ensure!(fixture.get(&longest).await? == body(10, 1), "the file has other content");
    store.rename(&longest, &moved, &Condition::MustNotExist).await?;
    ensure_err!(store.stat(&longest).await, Error::NotFound { .. });
    ensure_err!(fixture.names(&longest).await, Error::NotFound { .. });
    ensure_err!(fixture.names(&moved).await, Error::NotADirectory { .. });
    ensure!(fixture.get(&moved).await? == body(10, 1), "the renamed file has other content");
    // Large files may need additional object names, derived from the key.
    match fixture.put(&longest, &body(LARGE_BYTES, 2)).await {
        Ok(_) => ensure!(fixture.get(&longest).await? == body(LARGE_BYTES, 2), "the large file has other content"),
        Err(Error::InvalidName { .. } | Error::NameTooLong { .. }) => {
            ensure_err!(store.stat(&longest).await, Error::NotFound { .. })
        }
        Err(other) => return Err(other.into()),
    }
    // The key of a directory's marker is one slash longer.
    match store.mkdir(&dir).await {
        Ok(()) => {
            ensure!(fixture.names(&dir).await?.is_empty(), "a new directory has entries");
            store.delete_dir(&dir, Depth::Empty).await?;
        }
        Err(Error::InvalidName { .. } | Error::NameTooLong { .. }) => {}
        Err(other) => return Err(other.into()),
    }
    ensure_err!(store.stat(&dir).await, Error::NotFound { .. });
    if bytes == bytes_max {
        longer_paths_are_refused(fixture, &moved, bytes).await?;
    }
    store.delete_dir(&fixture.dir, Depth::Recursive).await?;
    ensure_err!(store.stat(&moved).await, Error::NotFound { .. });
    Ok(())
}

/// Longer paths must be rejected, and a rename that would produce one must change nothing.
async fn longer_paths_are_refused(fixture: &Fixture, existing: &StorePath, bytes: usize) -> PointResult {
    let store = &fixture.store;
    let long = path_of(fixture, bytes + 1, "l");
    ensure_err!(store.stat(&long).await, Error::NameTooLong { .. });
    ensure_err!(fixture.names(&long).await, Error::NameTooLong { .. });
    ensure_err!(fixture.put(&long, &body(1, 1)).await, Error::NameTooLong { .. });
    ensure_err!(store.mkdir(&long).await, Error::NameTooLong { .. });
    ensure_err!(store.rename(existing, &long, &Condition::MustNotExist).await, Error::NameTooLong { .. });
    let first = &existing.as_str()[..fixture.dir.as_str().len() + 1 + 100];
    let from = StorePath::parse(first)?;
    let to = StorePath::parse(&format!("{first}d"))?;
    ensure_err!(store.rename(&from, &to, &Condition::MustNotExist).await, Error::NameTooLong { .. });
    ensure!(fixture.get(existing).await? == body(10, 1), "the rejected rename changed the content");
    Ok(())
}

pub(super) async fn control_characters(fixture: &Fixture) -> PointResult {
    let path = fixture.path("a\nb\x01c");
    if fixture.store.capabilities().control_characters {
        fixture.put(&path, &body(10, 1)).await?;
        ensure!(fixture.get(&path).await? == body(10, 1), "the file has other content");
        ensure!(fixture.names(&fixture.dir).await? == ["a\nb\x01c"], "the entry is not listed as it was written");
    } else {
        ensure_err!(fixture.put(&path, &body(10, 1)).await, Error::InvalidName { .. });
        ensure_err!(fixture.store.stat(&path).await, Error::InvalidName { .. });
    }
    Ok(())
}

pub(super) async fn listing_is_in_name_order(fixture: &Fixture) -> PointResult {
    let dir = fixture.path("d");
    fixture.store.mkdir(&dir).await?;
    fixture.store.mkdir(&fixture.path("d/a")).await?;
    fixture.store.mkdir(&fixture.path("d/b!")).await?;
    for name in ["a-b", "a.txt", "a/inner", "a/z", "a0", "B", "b", "ab", "b!/x", "ü", "z-1"] {
        fixture.put(&fixture.path(&format!("d/{name}")), &body(3, 1)).await?;
    }
    let listed = fixture.names(&dir).await?;
    let expected = ["B", "a/", "a-b", "a.txt", "a0", "ab", "b", "b!/", "z-1", "ü"];
    ensure!(listed == expected, "listed {listed:?}");
    let inner = fixture.names(&fixture.path("d/a")).await?;
    ensure!(inner == ["inner", "z"], "listed {inner:?}");
    for after in ["", "B", "C", "a", "a-", "a-b", "a/", "b", "b!", "z-1", "ü", "ýz"] {
        let found = fixture.names_after(&dir, after).await?;
        let behind: Vec<_> = expected.into_iter().filter(|name| name.trim_end_matches('/') > after).collect();
        ensure!(found == behind, "the listing after {after:?} is {found:?}");
    }
    fixture.check_listing(&dir).await
}

pub(super) async fn listing_is_paged(fixture: &Fixture) -> PointResult {
    const COUNT: usize = 2 * PAGE_ENTRIES_MAX + 37;
    let content = body(1, 1);
    // A directory whose name sorts before all these files, so that the listing must find it before it returns them.
    let names: Vec<String> = (0..COUNT).map(|number| format!("part-{number:05}")).collect();
    let paths: Vec<StorePath> = names.iter().map(|name| fixture.path(name)).collect();
    for batch in paths.chunks(16) {
        futures::future::try_join_all(batch.iter().map(|path| fixture.put(path, &content))).await?;
    }
    fixture.store.mkdir(&fixture.path("part")).await?;
    let pages = fixture.pages(&fixture.dir).await?;
    ensure!(pages.len() > 2, "{} pages", pages.len());
    ensure!(
        pages.iter().all(|page| page.entries.len() + page.refused.len() <= PAGE_ENTRIES_MAX),
        "a page has too many entries"
    );
    ensure!(pages.iter().all(|page| page.refused.is_empty()), "a listing refused names");
    let listed: Vec<&str> = pages.iter().flat_map(|page| &page.entries).map(|entry| entry.name.as_str()).collect();
    let expected: Vec<&str> = std::iter::once("part").chain(names.iter().map(String::as_str)).collect();
    ensure!(listed == expected, "{} names instead of {}, or out of order", listed.len(), expected.len());
    let last = fixture.names_after(&fixture.dir, &names[COUNT - 3]).await?;
    ensure!(last == names[COUNT - 2..], "listed {last:?}");
    fixture.store.delete_dir(&fixture.dir, Depth::Recursive).await?;
    Ok(())
}

/// A listing that starts after a name must not request the names before it.
pub(super) async fn listing_begins_where_it_is_asked(fixture: &Fixture) -> PointResult {
    const COUNT: usize = PAGE_ENTRIES_MAX + 2;
    let content = body(1, 1);
    let names: Vec<String> = (0..COUNT).map(|number| format!("part-{number:05}")).collect();
    let paths: Vec<StorePath> = names.iter().map(|name| fixture.path(name)).collect();
    for batch in paths.chunks(16) {
        futures::future::try_join_all(batch.iter().map(|path| fixture.put(path, &content))).await?;
    }
    // The renewal of a token counts as a stat, and can come at any time.
    let without_stats = || {
        let totals = fixture.store.traffic().totals();
        totals.requests() - totals.latencies[Operation::Stat as usize].count()
    };
    let before = without_stats();
    let last = fixture.names_after(&fixture.dir, &names[COUNT - 2]).await?;
    let requests = without_stats().saturating_sub(before);
    ensure!(last == names[COUNT - 1..], "listed {last:?}");
    fixture.store.delete_dir(&fixture.dir, Depth::Recursive).await?;
    if requests > 1 {
        return Err(NotPassed::Skip("the server begins every listing at its first name"));
    }
    Ok(())
}

pub(super) async fn listing_of_nothing_and_of_a_file(fixture: &Fixture) -> PointResult {
    ensure!(fixture.names(&fixture.dir).await?.is_empty(), "an empty directory has entries");
    fixture.put(&fixture.path("f"), &body(1, 1)).await?;
    ensure_err!(fixture.names(&fixture.path("f")).await, Error::NotADirectory { .. });
    ensure_err!(fixture.names(&fixture.path("none")).await, Error::NotFound { .. });
    ensure!(fixture.names_after(&fixture.dir, "z").await?.is_empty(), "a listing after the last name has entries");
    ensure_err!(fixture.names_after(&fixture.path("f"), "z").await, Error::NotADirectory { .. });
    ensure_err!(fixture.names_after(&fixture.path("none"), "z").await, Error::NotFound { .. });
    Ok(())
}
