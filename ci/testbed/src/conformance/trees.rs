//! Creating, deleting and renaming files and directories.

use citius_understore::Seen;

use super::*;

pub(super) async fn mkdir_and_empty_directories(fixture: &Fixture) -> PointResult {
    fixture.store.mkdir(&fixture.path("d")).await?;
    ensure!(fixture.names(&fixture.dir).await? == ["d/"], "the entry is not listed");
    ensure!(!fixture.store.stat(&fixture.path("d")).await?.is_file(), "the directory is reported as a file");
    ensure!(fixture.names(&fixture.path("d")).await?.is_empty(), "the new directory is not empty");
    ensure_err!(fixture.store.mkdir(&fixture.path("d")).await, Error::AlreadyExists { .. });
    fixture.put(&fixture.path("f"), &body(1, 1)).await?;
    ensure_err!(fixture.store.mkdir(&fixture.path("f")).await, Error::AlreadyExists { .. });
    fixture.put(&fixture.path("d/f"), &body(1, 1)).await?;
    fixture.store.delete_file(&fixture.path("d/f")).await?;
    ensure!(fixture.names(&fixture.dir).await? == ["d/", "f"], "the directory vanished with its last file");
    if fixture.store.capabilities().real_directories { Ok(()) } else { emptied_prefixes_stay(fixture).await }
}

/// Other programs write files without making their directories.
async fn emptied_prefixes_stay(fixture: &Fixture) -> PointResult {
    let store = &fixture.store;
    let path = |name| fixture.path(name);
    for name in ["p/a/f", "p/b/f", "p/c/sub/f", "p/d/sub/f"] {
        fixture.put(&path(name), &body(1, 1)).await?;
    }
    store.delete_file(&path("p/a/f")).await?;
    store.rename(&path("p/b/f"), &path("moved"), &Condition::MustNotExist).await?;
    store.delete_dir(&path("p/c/sub"), Depth::Recursive).await?;
    store.rename(&path("p/d/sub"), &path("sub"), &Condition::MustNotExist).await?;
    let left = fixture.names(&path("p")).await?;
    ensure!(left == ["a/", "b/", "c/", "d/"], "directories vanished with their last entries: {left:?}");
    for name in ["p/a", "p/b", "p/c", "p/d"] {
        store.delete_dir(&path(name), Depth::Empty).await?;
    }
    for name in ["p/a", "p/b"] {
        ensure_err!(store.stat(&path(name)).await, Error::NotFound { .. });
    }
    Ok(())
}

pub(super) async fn delete_file(fixture: &Fixture) -> PointResult {
    fixture.put(&fixture.path("f"), &body(1, 1)).await?;
    fixture.put(&fixture.path("f2"), &body(1, 2)).await?;
    fixture.store.mkdir(&fixture.path("d")).await?;
    fixture.store.delete_file(&fixture.path("f")).await?;
    ensure_err!(fixture.store.delete_file(&fixture.path("f")).await, Error::NotFound { .. });
    ensure_err!(fixture.store.delete_file(&fixture.path("d")).await, Error::IsADirectory { .. });
    ensure!(fixture.names(&fixture.dir).await? == ["d/", "f2"], "another entry was deleted");
    Ok(())
}

pub(super) async fn delete_dir_only_if_empty(fixture: &Fixture) -> PointResult {
    fixture.store.mkdir(&fixture.path("d")).await?;
    fixture.put(&fixture.path("d/f"), &body(5, 1)).await?;
    ensure_err!(fixture.store.delete_dir(&fixture.path("d"), Depth::Empty).await, Error::NotEmpty { .. });
    ensure!(fixture.get(&fixture.path("d/f")).await? == body(5, 1), "the rejected deletion changed the content");
    ensure_err!(fixture.store.delete_dir(&fixture.path("d/f"), Depth::Empty).await, Error::NotADirectory { .. });
    ensure_err!(fixture.store.delete_dir(&fixture.path("none"), Depth::Empty).await, Error::NotFound { .. });
    fixture.store.delete_file(&fixture.path("d/f")).await?;
    fixture.store.delete_dir(&fixture.path("d"), Depth::Empty).await?;
    ensure!(fixture.names(&fixture.dir).await?.is_empty(), "the deleted directory is still listed");
    Ok(())
}

pub(super) async fn delete_dir_recursively(fixture: &Fixture) -> PointResult {
    for dir in ["d", "d/e", "d/e/g", "d/e/empty", "dd"] {
        fixture.store.mkdir(&fixture.path(dir)).await?;
    }
    for number in 0..40 {
        fixture.put(&fixture.path(&format!("d/e/g/{number}")), &body(1, 1)).await?;
    }
    for name in ["d/f", "d/e/f", "dd/f", "d.f"] {
        fixture.put(&fixture.path(name), &body(7, 7)).await?;
    }
    ensure_err!(fixture.store.delete_dir(&fixture.path("d.f"), Depth::Recursive).await, Error::NotADirectory { .. });
    fixture.store.delete_dir(&fixture.path("d"), Depth::Recursive).await?;
    let left = fixture.names(&fixture.dir).await?;
    ensure!(left == ["d.f", "dd/"], "remaining entries: {left:?}");
    ensure!(fixture.get(&fixture.path("dd/f")).await? == body(7, 7), "a directory with a similar name was changed");
    ensure_err!(fixture.store.delete_dir(&fixture.path("d"), Depth::Recursive).await, Error::NotFound { .. });
    Ok(())
}

pub(super) async fn rename_file(fixture: &Fixture) -> PointResult {
    for (seed, len) in [0, 1, LARGE_BYTES].into_iter().enumerate() {
        let from = fixture.path(&format!("from-{len}"));
        let to = fixture.path(&format!("to-{len}"));
        let content = body(len, seed as u64);
        fixture.put(&from, &content).await?;
        let stat = fixture.store.rename(&from, &to, &Condition::MustNotExist).await?;
        let now = fixture.store.stat(&to).await?;
        ensure!((&stat.token, stat.len) == (&now.token, now.len), "rename returned another stat: {stat:?}");
        ensure!(fixture.get(&to).await? == content, "the renamed file has other content");
        ensure_err!(fixture.store.stat(&from).await, Error::NotFound { .. });
    }
    Ok(())
}

pub(super) async fn rename_conditions(fixture: &Fixture) -> PointResult {
    let a = fixture.path("a");
    let b = fixture.path("b");
    fixture.put(&a, &body(10, 1)).await?;
    let old = fixture.put(&b, &body(10, 2)).await?;
    let now = fixture.put(&b, &body(10, 3)).await?;
    ensure_err!(fixture.store.rename(&a, &b, &Condition::MustNotExist).await, Error::AlreadyExists { .. });
    ensure_err!(fixture.store.rename(&a, &b, &Condition::Replaces(old.clone())).await, Error::Conflict { .. });
    ensure_err!(fixture.store.rename(&a, &fixture.path("c"), &Condition::Replaces(old)).await, Error::Conflict { .. });
    ensure!(
        fixture.get(&a).await? == body(10, 1) && fixture.get(&b).await? == body(10, 3),
        "a rejected rename changed a file"
    );
    fixture.store.rename(&a, &b, &Condition::Replaces(now)).await?;
    ensure!(fixture.get(&b).await? == body(10, 1), "the target has the wrong content");
    fixture.put(&a, &body(10, 4)).await?;
    fixture.store.rename(&a, &b, &Condition::Any).await?;
    ensure!(fixture.get(&b).await? == body(10, 4), "the target has the wrong content");
    fixture.store.mkdir(&fixture.path("d")).await?;
    ensure!(
        fixture.store.rename(&b, &fixture.path("d"), &Condition::Any).await.is_err(),
        "a file replaced a directory"
    );
    ensure!(fixture.names(&fixture.dir).await? == ["b", "d/"], "the directory has unexpected entries");
    Ok(())
}

pub(super) async fn rename_directory(fixture: &Fixture) -> PointResult {
    for dir in ["d", "d/e", "d/empty", "dx", "taken"] {
        fixture.store.mkdir(&fixture.path(dir)).await?;
    }
    for (seed, name) in ["d/f", "d/e/g", "dx/f"].iter().enumerate() {
        fixture.put(&fixture.path(name), &body(100, seed as u64)).await?;
    }
    fixture.put(&fixture.path("d/e/large"), &body(LARGE_BYTES, 3)).await?;
    fixture.put(&fixture.path("taken/t"), &body(1, 1)).await?;
    let d = fixture.path("d");
    let n = fixture.path("n");
    ensure_err!(
        fixture.store.rename(&d, &fixture.path("taken"), &Condition::MustNotExist).await,
        Error::AlreadyExists { .. }
    );
    let stat = fixture.store.rename(&d, &n, &Condition::MustNotExist).await?;
    ensure!(!stat.is_file(), "rename returned {stat:?}");
    let left = fixture.names(&fixture.dir).await?;
    ensure!(left == ["dx/", "n/", "taken/"], "remaining entries: {left:?}");
    ensure!(fixture.names(&n).await? == ["e/", "empty/", "f"], "the renamed directory is incomplete");
    ensure!(fixture.get(&fixture.path("n/f")).await? == body(100, 0), "n/f has other content");
    ensure!(fixture.get(&fixture.path("n/e/g")).await? == body(100, 1), "n/e/g has other content");
    ensure!(fixture.get(&fixture.path("n/e/large")).await? == body(LARGE_BYTES, 3), "n/e/large has other content");
    ensure!(fixture.get(&fixture.path("dx/f")).await? == body(100, 2), "a directory with a similar name was renamed");
    rename_requests_match_capability(fixture).await?;
    flat_listings_agree(fixture).await?;
    seen_paths_are_changed(fixture).await
}

async fn flat_listings_agree(fixture: &Fixture) -> PointResult {
    let store = &fixture.store;
    store.mkdir(&fixture.path("n/e-2")).await?;
    fixture.put(&fixture.path("n/e.tmp"), &body(0, 0)).await?;
    for path in ["d", "n", "n/e", "n/e.tmp", "n/em", "n/empty", "n/f", "n/e/large", "moved/1", "mo"]
        .map(|name| fixture.path(name))
    {
        let [listed, asked] = [store.stat_by_listing(&path).await, store.stat(&path).await]
            .map(|result| result.ok().map(|stat| (stat.kind, stat.token)));
        ensure!(listed == asked, "{path}: a listing shows {listed:?}, and a stat {asked:?}");
    }
    let Some(pages) = store.list_trees_from(&fixture.path("n")) else { return Ok(()) };
    let directories = pages.try_concat().await?;
    ensure!(directories.iter().any(|(dir, _)| *dir == fixture.path("taken")), "a sibling is missing: {directories:?}");
    for (dir, entries) in directories {
        let expected: Vec<_> = fixture.pages(&dir).await?.into_iter().flat_map(|page| page.entries).collect();
        ensure!(entries == expected, "{dir} is listed as {entries:?} with its siblings, and as {expected:?} alone");
    }
    Ok(())
}

async fn seen_paths_are_changed(fixture: &Fixture) -> PointResult {
    let store = &fixture.store;
    let [n, m, f, g] = ["n", "m", "m/f", "m/e/g"].map(|name| fixture.path(name));
    for file in store.rename_seen(&n, &m, &Seen::default(), &Condition::MustNotExist).await? {
        let now = store.stat(&fixture.path(&format!("m{}", file.suffix))).await?;
        ensure!(now.token == file.copy.token, "{file:?} has become {now:?}");
    }
    ensure_err!(store.rename_seen(&f, &n, &Seen::default(), &Condition::MustNotExist).await, Error::NotFound { .. });
    // As if another program had written the target since.
    let seen = Seen { source: Some(store.stat(&f).await?.token), target: None };
    ensure_err!(store.rename_seen(&f, &g, &seen, &Condition::MustNotExist).await, Error::AlreadyExists { .. });
    ensure!(fixture.get(&g).await? == body(100, 1), "a rejected rename changed its target");
    store.rename_seen(&f, &g, &seen, &Condition::Any).await?;
    ensure!(fixture.get(&g).await? == body(100, 0), "the target has the wrong content");
    store.delete_seen(&g, &Seen { source: Some(store.stat(&g).await?.token), target: None }, Depth::Empty).await?;
    ensure_err!(store.stat(&g).await, Error::NotFound { .. });
    Ok(())
}

/// An atomic rename needs as many requests for a directory of many files as for one of few. A store in memory needs
/// none.
async fn rename_requests_match_capability(fixture: &Fixture) -> PointResult {
    const FILES: u64 = 20;
    fixture.store.mkdir(&fixture.path("many")).await?;
    for number in 0..FILES {
        fixture.put(&fixture.path(&format!("many/{number}")), &body(1, number)).await?;
    }
    let before = fixture.store.traffic().totals().requests();
    fixture.store.rename(&fixture.path("many"), &fixture.path("moved"), &Condition::MustNotExist).await?;
    let requests = fixture.store.traffic().totals().requests() - before;
    match fixture.store.capabilities().native_rename {
        true => {
            ensure!(requests < FILES, "a rename declared to be one step took {requests} requests for {FILES} files")
        }
        false => ensure!(
            requests == 0 || requests > FILES,
            "a rename declared to copy {FILES} files took {requests} requests"
        ),
    }
    Ok(())
}

pub(super) async fn rename_into_itself(fixture: &Fixture) -> PointResult {
    fixture.store.mkdir(&fixture.path("d")).await?;
    fixture.put(&fixture.path("d/f"), &body(9, 9)).await?;
    let inside = fixture.store.rename(&fixture.path("d"), &fixture.path("d/e"), &Condition::MustNotExist).await;
    ensure!(inside.is_err(), "a directory was renamed into itself");
    fixture.store.rename(&fixture.path("d/f"), &fixture.path("d/f"), &Condition::Any).await?;
    ensure!(fixture.get(&fixture.path("d/f")).await? == body(9, 9), "renaming a file to itself lost it");
    Ok(())
}
