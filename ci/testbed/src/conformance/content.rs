//! Reads: content, ranges, versions, traffic counters and descriptors.

use super::*;
use citius_understore::LocalStat;

pub(super) async fn empty_file(fixture: &Fixture) -> PointResult {
    let path = fixture.path("empty");
    let token = fixture.put(&path, &Bytes::new()).await?;
    let stat = fixture.store.stat(&path).await?;
    ensure!(stat.is_file() && stat.len == 0 && stat.token == token, "{stat:?}");
    ensure!(fixture.get(&path).await?.is_empty(), "an empty file returned bytes");
    ensure!(fixture.names(&fixture.dir).await? == ["empty"], "the entry is not listed");
    Ok(())
}

pub(super) async fn bodies_of_many_sizes(fixture: &Fixture) -> PointResult {
    for len in [1, 4095, 4096, 1 << 20, (2 << 20) - 1, (8 << 20) - 1, 8 << 20, (8 << 20) + 1, 17 << 20] {
        let path = fixture.path(&format!("of-{len}"));
        let content = body(len, len as u64);
        let token = fixture.put(&path, &content).await?;
        let stat = fixture.store.stat(&path).await?;
        ensure!(stat.token == token, "published {token:?} with {len} bytes, but stat returned {:?}", stat.token);
        ensure!(stat.len == len as u64, "stat returned {} bytes instead of {len}", stat.len);
        ensure!(stat.mtime_ms > 0, "stat returned no modification time");
        ensure!(fixture.get(&path).await? == content, "reading {len} bytes returned other content");
    }
    fixture.check_listing(&fixture.dir).await
}

pub(super) async fn ranges(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let content = body(3 << 20, 1);
    let token = fixture.put(&path, &content).await?;
    let end = content.len() as u64;
    for range in [0..1, 0..end, end - 1..end, 4096..8192, (1 << 20) - 1..(1 << 20) + 1, 12345..end - 1] {
        let expected = &content[range.start as usize..range.end as usize];
        ensure!(fixture.read(&path, &token, range.clone()).await? == expected, "range {range:?} returned wrong bytes");
    }
    Ok(())
}

pub(super) async fn empty_range_checks_the_version(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let old = fixture.put(&path, &body(10, 1)).await?;
    ensure!(fixture.read(&path, &old, 5..5).await?.is_empty(), "an empty range returned bytes");
    fixture.put(&path, &body(10, 2)).await?;
    ensure_err!(fixture.read(&path, &old, 5..5).await, Error::VersionChanged { .. });
    Ok(())
}

pub(super) async fn range_past_the_end_is_an_error(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let token = fixture.put(&path, &body(100, 1)).await?;
    ensure!(fixture.read(&path, &token, 50..101).await.is_err(), "a range that exceeds the file was read");
    ensure!(fixture.read_whole(&path, &token, 101).await.is_err(), "a read of more than the whole file succeeded");
    ensure!(fixture.read(&path, &token, 100..200).await.is_err(), "a range beyond the end was read");
    Ok(())
}

pub(super) async fn replaced_file_is_never_mixed(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let old = body(1 << 20, 1);
    let new = body(1 << 20, 2);
    let token = fixture.put(&path, &old).await?;
    ensure!(fixture.read(&path, &token, 0..4096).await? == old[..4096], "wrong bytes before the replacement");
    fixture.put(&path, &new).await?;
    ensure_err!(fixture.read(&path, &token, 4096..8192).await, Error::VersionChanged { .. });
    ensure_err!(fixture.read_whole(&path, &token, 1 << 20).await, Error::VersionChanged { .. });
    ensure!(fixture.get(&path).await? == new, "wrong bytes after the replacement");
    fixture.store.delete_file(&path).await?;
    ensure_err!(fixture.read(&path, &token, 0..1).await, Error::NotFound { .. } | Error::VersionChanged { .. });
    ensure_err!(
        fixture.read_whole(&path, &token, 1 << 20).await,
        Error::NotFound { .. } | Error::VersionChanged { .. }
    );
    Ok(())
}

pub(super) async fn equal_length_is_another_version(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let mut tokens = BTreeSet::new();
    for seed in 0..5 {
        let token = fixture.put(&path, &body(1000, seed)).await?;
        ensure!(tokens.insert(token.clone()), "different content has the same version {token:?}");
    }
    Ok(())
}

pub(super) async fn many_readers_at_once(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let content = body(4 << 20, 4);
    let token = fixture.put(&path, &content).await?;
    let reads = (0..64_u64).map(|reader| {
        let path = &path;
        let token = &token;
        async move {
            let range = reader * 60_000..reader * 60_000 + 123_456;
            Ok::<_, Error>((range.clone(), fixture.read(path, token, range).await?))
        }
    });
    for result in join_all(reads).await {
        let (range, bytes) = result?;
        ensure!(bytes == content[range.start as usize..range.end as usize], "range {range:?} returned wrong bytes");
    }
    Ok(())
}

pub(super) async fn traffic_is_counted(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let before = fixture.store.traffic().totals();
    let token = fixture.put(&path, &body(5000, 1)).await?;
    fixture.read(&path, &token, 1000..4000).await?;
    let after = fixture.store.traffic().totals();
    // No other point runs at the same time.
    ensure!(after.write_bytes - before.write_bytes == 5000, "{before:?} {after:?}");
    ensure!(after.read_bytes - before.read_bytes == 3000, "{before:?} {after:?}");
    ensure!(after.requests() - before.requests() >= 2, "{before:?} {after:?}");
    Ok(())
}

pub(super) async fn descriptors_show_one_version(fixture: &Fixture) -> PointResult {
    let path = fixture.path("f");
    let content = body(10_000, 1);
    let token = fixture.put(&path, &content).await?;
    let Some(local) = fixture.store.local() else {
        return Err(NotPassed::Skip("the store is not a near file system"));
    };
    let seen = local.stat_local(&path)?;
    ensure!(matches!(&seen, LocalStat::Found(stat) if stat.token == token), "stat_local returned {seen:?}");
    let Some((fd, version)) = fixture.store.open_local(&path, &token).await? else {
        return Err(NotPassed::Fail("the store reports that the file is on another file system".to_owned()));
    };
    let mut read = vec![0; content.len()];
    let got = rustix::io::pread(&fd, &mut read, 0).map_err(|errno| NotPassed::Fail(errno.to_string()))?;
    ensure!(got == content.len() && read == content, "the descriptor has other content");
    version.check(&path, &fd)?;
    fixture.put(&path, &body(10_000, 2)).await?;
    ensure_err!(fixture.store.open_local(&path, &token).await, Error::VersionChanged { .. });
    Ok(())
}
