//! Writes from stage to settle: conditions, races, crashes and leftovers.

use super::*;

pub(super) async fn copy_within_the_store(fixture: &Fixture) -> PointResult {
    const NOT_NATIVE: NotPassed = NotPassed::Skip("the store does not copy these files by itself");
    let from = fixture.path("from");
    let to = fixture.path("to");
    if fixture.store.bucket().is_some() {
        copy_ranges(fixture, &from, &to).await?;
    }
    for len in [LARGE_BYTES, 2 << 20, 10, 0] {
        let first = fixture.put(&from, &body(len, 1)).await?;
        let copied = match copy(fixture, &from, &first, len, &to, &Condition::MustNotExist).await {
            Err(Error::NotSupported { .. }) => return Err(NOT_NATIVE),
            copied => copied?,
        };
        ensure!(fixture.store.stat(&to).await?.token == copied, "the target has another version ({len} bytes)");
        ensure!(fixture.get(&to).await? == body(len, 1), "the copy has other content ({len} bytes)");
        ensure_err!(
            copy(fixture, &from, &first, len, &to, &Condition::MustNotExist).await,
            Error::AlreadyExists { .. }
        );
        // The copy must be of the requested version, or fail.
        fixture.put(&from, &body(len + 1, 2)).await?;
        let late = copy(fixture, &from, &first, len, &to, &Condition::Replaces(copied.clone())).await;
        ensure_err!(late, Error::VersionChanged { .. });
        ensure!(fixture.store.stat(&to).await?.token == copied, "a failed copy changed its target ({len} bytes)");
        fixture.store.delete_file(&from).await?;
        ensure!(fixture.get(&to).await? == body(len, 1), "the copy vanished with its source ({len} bytes)");
        fixture.store.delete_file(&to).await?;
    }
    ensure!(fixture.names(&fixture.dir).await?.is_empty(), "the directory is not empty");
    // The adapter of an object store has read and written the bytes instead.
    if fixture.store.capabilities().native_copy { Ok(()) } else { Err(NOT_NATIVE) }
}

/// Ranges that are long, short, and behind other bytes, of a source that is there, and that was replaced.
async fn copy_ranges(fixture: &Fixture, from: &StorePath, to: &StorePath) -> PointResult {
    let content = body(LARGE_BYTES, 1);
    let token = fixture.put(from, &content).await?;
    let compose = async |pieces: &[Option<std::ops::Range<usize>>]| {
        let mut staged = fixture.store.stage(to, fresh_id(), None).await?;
        let mut expected = Vec::new();
        let composed = async {
            for piece in pieces.iter().cloned() {
                let bytes = piece.clone().map_or_else(|| body(100, 2), |range| content.slice(range));
                expected.extend_from_slice(&bytes);
                match piece.map(|range| range.start as u64..range.end as u64) {
                    Some(range) => staged.append_copy(from, &token, LARGE_BYTES as u64, range).await?,
                    None => staged.write(bytes).await?,
                }
            }
            staged.seal().await?;
            staged.publish(&Condition::Any).await
        };
        match composed.await {
            Ok(_) => Ok(expected),
            Err(error) => staged.abandon().await.and(Err(error)),
        }
    };
    let long = Some(7..LARGE_BYTES);
    for pieces in [&[long.clone(), Some(3..50), None, long.clone()][..], &[long.clone(), None], &[Some(1..9)]] {
        let expected = compose(pieces).await?;
        ensure!(fixture.get(to).await? == expected, "the file of {pieces:?} has other content");
    }
    fixture.put(from, &body(LARGE_BYTES + 1, 2)).await?;
    ensure_err!(compose(&[long, None]).await, Error::VersionChanged { .. });
    fixture.store.delete_file(from).await?;
    Ok(fixture.store.delete_file(to).await?)
}

/// Copies a version within the store. A failed copy is cleaned up.
async fn copy(
    fixture: &Fixture,
    from: &StorePath,
    token: &VersionToken,
    len: usize,
    to: &StorePath,
    condition: &Condition,
) -> Result<VersionToken> {
    let mut staged = fixture.store.stage(to, fresh_id(), None).await?;
    let copied = async {
        staged.copy(from, token, len as u64).await?;
        staged.seal().await?;
        staged.publish(condition).await
    };
    let copied = copied.await;
    if copied.is_err() {
        staged.abandon().await?;
    }
    copied
}

pub(super) async fn publish_only_if_absent(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path(&format!("f-{len}"));
        fixture.put_if(&path, &body(len, 1), &Condition::MustNotExist).await?;
        ensure_err!(fixture.put_if(&path, &body(len, 2), &Condition::MustNotExist).await, Error::AlreadyExists { .. });
        ensure!(fixture.get(&path).await? == body(len, 1), "the rejected write is visible ({len} bytes)");
    }
    fixture.store.mkdir(&fixture.path("d")).await?;
    Ok(())
}

pub(super) async fn publish_only_replacing(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path(&format!("f-{len}"));
        let first = fixture.put(&path, &body(len, 1)).await?;
        let second = fixture.put_if(&path, &body(len, 2), &Condition::Replaces(first.clone())).await?;
        ensure_err!(fixture.put_if(&path, &body(len, 3), &Condition::Replaces(first)).await, Error::Conflict { .. });
        ensure!(fixture.get(&path).await? == body(len, 2), "the rejected write is visible ({len} bytes)");
        fixture.store.delete_file(&path).await?;
        ensure_err!(fixture.put_if(&path, &body(len, 4), &Condition::Replaces(second)).await, Error::Conflict { .. });
        ensure_err!(fixture.store.stat(&path).await, Error::NotFound { .. });
    }
    Ok(())
}

pub(super) async fn publish_twice_is_once(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path(&format!("f-{len}"));
        let mut staged = fixture.store.stage(&path, fresh_id(), Some(len as u64)).await?;
        staged.write(body(len, 1)).await?;
        staged.seal().await?;
        let first = staged.publish(&Condition::MustNotExist).await?;
        let second = staged.publish(&Condition::MustNotExist).await?;
        ensure!(first == second, "publishing twice returned {first:?} and {second:?}");
        ensure!(fixture.get(&path).await? == body(len, 1), "the file has other content");
    }
    Ok(())
}

pub(super) async fn staged_is_invisible(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path("f");
        let mut staged = fixture.store.stage(&path, fresh_id(), Some(len as u64)).await?;
        staged.write(body(len, 1)).await?;
        staged.seal().await?;
        ensure_err!(fixture.store.stat(&path).await, Error::NotFound { .. });
        ensure!(fixture.names(&fixture.dir).await?.is_empty(), "a staged write is listed");
        let root = fixture.pages(&StorePath::root()).await?;
        let names: Vec<_> = root.iter().flat_map(|page| &page.entries).map(|entry| &entry.name).collect();
        ensure!(names.iter().all(|name| NAMES.contains(&name.as_str())), "the root lists {names:?}");
        ensure!(root.iter().all(|page| page.refused.is_empty()), "the root refuses names: {root:?}");
        staged.abandon().await?;
    }
    Ok(())
}

/// Seals a large write, and encodes and decodes its record as if another process had received it.
async fn sealed(
    fixture: &Fixture,
    path: &StorePath,
    seed: u64,
) -> PointResult<(Box<dyn citius_understore::Staged>, StagedRecord)> {
    let mut staged = fixture.store.stage(path, fresh_id(), Some(LARGE_BYTES as u64)).await?;
    staged.write(body(LARGE_BYTES, seed)).await?;
    let record = staged.seal().await?;
    ensure!(!matches!(record.body, StagedBody::Small { .. }), "{LARGE_BYTES} bytes were staged as a small put");
    let copied = StagedRecord::decode(&record.encode())?;
    ensure!(copied == record, "encoding and decoding changed the record");
    Ok((staged, copied))
}

pub(super) async fn settle_before_publishing(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let (mut staged, record) = sealed(fixture, &path, 1).await?;
    for _ in 0..2 {
        ensure!(fixture.store.settle(&record).await? == Settled::Absent, "settle did not return Absent");
    }
    ensure!(staged.publish(&Condition::Any).await.is_err(), "the write was published after it was settled");
    ensure!(
        fixture.store.publish(&record, &Condition::Any).await.is_err(),
        "the record was published after it was settled"
    );
    ensure_err!(fixture.store.stat(&path).await, Error::NotFound { .. });
    ensure!(fixture.names(&fixture.dir).await?.is_empty(), "the directory is not empty");
    Ok(())
}

pub(super) async fn settle_after_publishing(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path(&format!("f-{len}"));
        let mut staged = fixture.store.stage(&path, fresh_id(), None).await?;
        staged.write(body(len, 1)).await?;
        let record = staged.seal().await?;
        let token = staged.publish(&Condition::MustNotExist).await?;
        drop(staged);
        let record = record.not_published_since(0);
        for _ in 0..2 {
            let settled = fixture.store.settle(&record).await?;
            ensure!(settled == Settled::Published(token.clone()), "settle returned {settled:?} instead of {token:?}");
        }
        ensure!(fixture.get(&path).await? == body(len, 1), "settle changed the content");
    }
    Ok(())
}

pub(super) async fn settle_after_being_overwritten(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let (mut staged, record) = sealed(fixture, &path, 1).await?;
    staged.publish(&Condition::Any).await?;
    // The publisher is known to have finished, so `settle` need not wait until its deadline has passed.
    let record = record.not_published_since(0);
    fixture.put(&path, &body(LARGE_BYTES, 2)).await?;
    ensure!(fixture.store.settle(&record).await? == Settled::Absent, "settle mistook another write for this one");
    ensure!(fixture.get(&path).await? == body(LARGE_BYTES, 2), "settle changed another write");
    Ok(())
}

pub(super) async fn settle_what_was_only_begun(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let file_id = fresh_id();
    let mut staged = fixture.store.stage(&path, file_id, Some(LARGE_BYTES as u64)).await?;
    staged.write(body(LARGE_BYTES, 1)).await?;
    let begun = StagedRecord::decode(&staged.record().encode())?;
    // Simulates a crash: nothing is cleaned up.
    std::mem::forget(staged);
    ensure!(fixture.store.settle(&begun).await? == Settled::Absent, "settle did not return Absent");
    let named = StagedRecord::named(path.clone(), file_id);
    ensure!(
        fixture.store.settle(&named).await? == Settled::Absent,
        "settle did not return Absent for a record without details"
    );
    ensure!(fixture.names(&fixture.dir).await?.is_empty(), "the directory is not empty");
    let swept = fixture.store.sweep(&|remnant| belongs_to(remnant, &path, file_id)).await?;
    ensure!(swept.removed == 0, "the sweep found {} leftovers", swept.removed);
    Ok(())
}

pub(super) async fn abandon_leaves_nothing(fixture: &Fixture) -> PointResult {
    for len in [10, LARGE_BYTES] {
        let path = fixture.path("f");
        let file_id = fresh_id();
        let mut staged = fixture.store.stage(&path, file_id, Some(len as u64)).await?;
        staged.write(body(len, 1)).await?;
        staged.seal().await?;
        staged.abandon().await?;
        drop(staged);
        ensure!(fixture.names(&fixture.dir).await?.is_empty(), "the directory is not empty");
        let swept = fixture.store.sweep(&|remnant| belongs_to(remnant, &path, file_id)).await?;
        ensure!(swept.removed == 0, "the sweep found {} leftovers", swept.removed);
    }
    Ok(())
}

pub(super) async fn publish_by_another_process(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let (staged, record) = sealed(fixture, &path, 5).await?;
    std::mem::forget(staged);
    let token = fixture.store.publish(&record, &Condition::MustNotExist).await?;
    ensure!(fixture.store.stat(&path).await?.token == token, "the file has another version");
    ensure!(fixture.get(&path).await? == body(LARGE_BYTES, 5), "the file has other content");
    ensure!(
        fixture.store.publish(&record, &Condition::MustNotExist).await? == token,
        "publishing again returned another version"
    );
    modes_are_kept(fixture).await
}

/// A staged file appears with its mode, whoever publishes it, and hands that on to its next content.
async fn modes_are_kept(fixture: &Fixture) -> PointResult {
    let store = &fixture.store;
    if store.kept_attributes() == KeptAttributes::Nothing {
        return Ok(());
    }
    let file = fixture.path("f");
    let dir = fixture.path("d");
    let chmod = |mode| AttributeChange { attributes: Attributes::of_mode(Some(mode)), ..AttributeChange::default() };
    let mode_of = async |path| store.stat(path).await.map(|stat| stat.own.mode);
    let (mut staged, _) = sealed(fixture, &file, 6).await?;
    staged.set_attributes(&chmod(0o4750)).await?;
    let record = staged.seal().await?;
    let token = store.publish(&record, &Condition::Any).await?;
    ensure!(store.settle(&record).await? == Settled::Published(token), "the write is not recognized");
    ensure!(mode_of(&file).await? == Some(0o750), "a staged file has another mode");
    store.set_attributes(&file, &chmod(0o600)).await?;
    fixture.put(&file, &body(3, 7)).await?;
    ensure!(mode_of(&file).await? == Some(0o600), "new content has another mode");
    store.mkdir(&dir).await?;
    store.set_attributes(&dir, &chmod(0o710)).await?;
    ensure!(mode_of(&dir).await? == Some(0o710), "a directory has another mode");
    Ok(())
}

pub(super) async fn many_small_writes(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let content = body(LARGE_BYTES, 8);
    let mut staged = fixture.store.stage(&path, fresh_id(), None).await?;
    let mut at = 0;
    for step in (1..).map(|step: usize| step * 977 % 65_536 + 1) {
        let end = (at + step).min(content.len());
        staged.write(content.slice(at..end)).await?;
        at = end;
        if at == content.len() {
            break;
        }
    }
    staged.publish(&Condition::Any).await?;
    ensure!(fixture.get(&path).await? == content, "the file has other content");
    Ok(())
}

fn belongs_to(remnant: &OrphanedWrite, path: &StorePath, id: FileId) -> bool {
    match remnant {
        OrphanedWrite::Temp { file_id, .. } => *file_id == id,
        OrphanedWrite::Upload { path: at, .. } => at == path,
    }
}

pub(super) async fn sweep_takes_the_dead_only(fixture: &Fixture) -> PointResult {
    if fixture.store.capabilities().expires_uploads {
        return Err(NotPassed::Skip("the store drops by itself what was never published"));
    }
    let dead = fixture.path("dead");
    let live = fixture.path("live");
    let (staged, record) = sealed(fixture, &dead, 1).await?;
    std::mem::forget(staged);
    let (mut living, _) = sealed(fixture, &live, 2).await?;
    let id = record.file_id;
    let swept = fixture.store.sweep(&|remnant| belongs_to(remnant, &dead, id)).await?;
    if swept.seen == 0 {
        // No later sweep would find these uploads either.
        living.abandon().await?;
        fixture.store.settle(&record).await?;
        return Err(NotPassed::Skip("the server lists no uploads below a prefix"));
    }
    ensure!(swept.removed == 1, "{swept:?}");
    ensure!(swept.seen >= 2, "{swept:?}");
    let again = fixture.store.sweep(&|remnant| belongs_to(remnant, &dead, id)).await?;
    ensure!(again.removed == 0, "{again:?}");
    ensure!(fixture.store.publish(&record, &Condition::Any).await.is_err(), "a swept write was published");
    living.publish(&Condition::Any).await?;
    ensure!(fixture.get(&live).await? == body(LARGE_BYTES, 2), "the sweep damaged a live write");
    Ok(())
}

/// Races of small writes always; of large ones only if the store promises a single winner for them.
fn race_sizes(fixture: &Fixture) -> impl Iterator<Item = usize> {
    let large = fixture.store.capabilities().large_writes == ConditionalWrite::Atomic;
    [10].into_iter().chain(large.then_some(LARGE_BYTES))
}

/// Publishes several writes of one path at once and returns the seeds of those that succeeded.
async fn race(fixture: &Fixture, path: &StorePath, len: usize, condition: &Condition) -> PointResult<Vec<u64>> {
    let contestants = (1..=4_u64).map(|seed| async move {
        let won = fixture.put_if(path, &body(len, seed), condition).await;
        match won {
            Ok(_) => Ok(Some(seed)),
            Err(Error::AlreadyExists { .. } | Error::Conflict { .. }) => Ok(None),
            Err(other) => Err(NotPassed::from(other)),
        }
    });
    let mut winners = Vec::new();
    for result in join_all(contestants).await {
        winners.extend(result?);
    }
    Ok(winners)
}

pub(super) async fn one_creator_wins(fixture: &Fixture) -> PointResult {
    if fixture.store.capabilities().create_only != ConditionalWrite::Atomic {
        return Err(NotPassed::Skip("the store looks just before it creates"));
    }
    for len in race_sizes(fixture) {
        for round in 0..5 {
            let path = fixture.path(&format!("f-{len}-{round}"));
            let winners = race(fixture, &path, len, &Condition::MustNotExist).await?;
            ensure!(winners.len() == 1, "{} writers of {len} bytes created the same file", winners.len());
            ensure!(fixture.get(&path).await? == body(len, winners[0]), "the file does not have the winner's content");
        }
    }
    Ok(())
}

pub(super) async fn one_replacer_wins(fixture: &Fixture) -> PointResult {
    if fixture.store.capabilities().replace != ConditionalWrite::Atomic {
        return Err(NotPassed::Skip("the store compares just before it replaces"));
    }
    for len in race_sizes(fixture) {
        for round in 0..5 {
            let path = fixture.path(&format!("f-{len}-{round}"));
            let token = fixture.put(&path, &body(len, 99)).await?;
            let winners = race(fixture, &path, len, &Condition::Replaces(token)).await?;
            ensure!(winners.len() == 1, "{} writers of {len} bytes replaced the same version", winners.len());
            ensure!(fixture.get(&path).await? == body(len, winners[0]), "the file does not have the winner's content");
        }
    }
    Ok(())
}

pub(super) async fn writes_of_one_path_leave_one_whole_body(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    for len in [1000, LARGE_BYTES] {
        let writers = (0..4_u64).map(|seed| {
            let path = &path;
            async move {
                match fixture.put(path, &body(len, seed)).await {
                    // Replaced at once by another writer: the file was complete while it was visible.
                    Ok(_) | Err(Error::Conflict { .. }) => Ok(()),
                    Err(other) => Err(NotPassed::from(other)),
                }
            }
        });
        for result in join_all(writers).await {
            result?;
        }
        let found = fixture.get(&path).await?;
        ensure!((0..4).any(|seed| found == body(len, seed)), "the file has mixed content");
    }
    Ok(())
}
