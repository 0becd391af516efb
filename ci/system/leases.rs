//! Clients that cache the metadata of a bucket see every change through Citius at once.

use crate::bucket::Prefix;
use crate::support::{Process, poll};
use citius_client::{Attributes, Client, Config, CreateOptions, Error, FileInfo, MountOptions, Status, WriteType};

/// Starts a cluster with a bucket at `/data`. Cached metadata does not expire during the test, so a client sees a
/// change only if the master invalidates its cache.
fn cluster(name: &str) -> (Prefix, Process) {
    let prefix = Prefix::new(name);
    let local = Process::with_root(&[]);
    prefix.mount_at(&local, "/data", "1h");
    (prefix, local)
}

fn write(client: &Client, path: &str, write_type: WriteType) -> Result<(), Error> {
    let mut writer =
        client.create(path, CreateOptions { write_type, block_bytes: 0, overwrite: true, parents: true })?;
    writer.append(b"new content")?;
    writer.close().map(drop)
}

/// Returns what a client sees: a stat of the file `new`, an open of the file `old`, and a listing of their directory.
/// Modification times are zeroed, because a store reports them inconsistently.
fn view(client: &Client, directory: &str) -> [Result<Vec<FileInfo>, Status>; 3] {
    let stat = client.stat(&format!("{directory}/new")).map(|info| vec![info]);
    let open = client.open(&format!("{directory}/old")).map(|file| vec![file.info()]);
    [stat, open, client.list(directory).unwrap().collect()].map(|answer| match answer {
        Ok(infos) => Ok(infos.into_iter().map(|info| FileInfo { modified_ms: 0, ..info }).collect()),
        Err(error) => Err(error.status()),
    })
}

/// Repeats `calls` until the client's cache answers `hits` of them without the master.
fn cached<T>(client: &Client, hits: u64, calls: impl Fn() -> T) -> T {
    poll("the answers are cached", || {
        let before = client.stats().metadata_hits;
        let answer = calls();
        let found = client.stats().metadata_hits - before;
        if found == hits { Ok(answer) } else { Err(format!("{found} hits")) }
    })
}

#[test]
fn every_kind_of_change_is_visible_to_a_client_with_a_lease() {
    type Change<'a> = &'a dyn Fn(&str) -> Result<(), Error>;
    let (prefix, local) = cluster("leases-changes");
    let reader = local.client();
    let writer = local.client_with(Config::without_leases());
    let folder = tempfile::tempdir().unwrap();
    let mode = Attributes { mode: Some(0o600), ..Attributes::default() };
    let uri = folder.path().to_str().unwrap();
    let changes: [Change<'_>; _] = [
        &|at| write(&writer, &format!("{at}/d/new"), WriteType::CacheThrough),
        &|at| write(&writer, &format!("{at}/d/old"), WriteType::Through),
        &|at| write(&writer, &format!("{at}/d/old"), WriteType::MustCache),
        &|at| write(&writer, &format!("{at}/d/new/below/file"), WriteType::AsyncThrough),
        &|at| write(&reader, &format!("{at}/d/old"), WriteType::CacheThrough),
        &|at| {
            writer.create(&format!("{at}/d/new/open"), CreateOptions { parents: true, ..Default::default() }).map(drop)
        },
        &|at| writer.mkdir(&format!("{at}/d/new/below"), true),
        &|at| writer.delete(&format!("{at}/d/old"), false),
        &|at| writer.delete(at, true),
        &|at| writer.rename(&format!("{at}/d/old"), &format!("{at}/d/new"), false),
        &|at| writer.rename(at, &format!("{at}-moved"), false),
        &|at| writer.set_attributes(&format!("{at}/d/old"), mode.clone()),
        &|at| writer.mount_add(&format!("{at}/d/new"), uri, MountOptions::default()).map(drop),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        prefix.put(&format!("{number}/d/old"), b"old".to_vec());
        let directory = format!("/data/{number}/d");
        let before = cached(&reader, 3, || view(&reader, &directory));
        change(&format!("/data/{number}")).unwrap();
        let after = view(&reader, &directory);
        assert_ne!(after, before, "change {number}");
        assert_eq!(after, view(&writer, &directory), "change {number}");
    }
}

#[test]
fn a_restarted_master_waits_out_the_leases_that_it_has_forgotten() {
    let (prefix, mut local) = cluster("leases-restart");
    prefix.put("old", b"old".to_vec());
    let reader = local.client();
    let endpoint = local.endpoint();
    local.set_flag("--listen", &endpoint);
    cached(&reader, 1, || reader.stat("/data/old").unwrap());
    local.kill();
    local.restart();
    local.client().delete("/data/old", false).unwrap();
    assert_eq!(reader.stat("/data/old").unwrap_err().status(), Status::NotFound);
}

/// Once the master has seen a direct write to the bucket, no client's cache may hide it. Programs rely on that: the
/// loser of a commit race reads the winner's file next, and a job's driver passes the files that it has listed to its
/// executors.
#[test]
fn a_change_by_another_program_is_visible_once_the_master_has_seen_it() {
    let (prefix, local) = cluster("leases-foreign");
    prefix.put_all(["log/old", "table/old"].map(|name| (name.to_owned(), b"old".to_vec())));
    let reader = local.client();
    let other = local.client();

    cached(&reader, 1, || reader.list("/data/log").unwrap().count());
    prefix.put("log/new", b"theirs".to_vec());
    let refused = reader.create("/data/log/new", CreateOptions::default()).map(drop);
    assert_eq!(refused.unwrap_err().status(), Status::AlreadyExists);
    assert_eq!(reader.list("/data/log").unwrap().count(), 2);

    cached(&reader, 1, || reader.open("/data/table/old").unwrap());
    prefix.put("table/old", b"theirs".to_vec());
    assert_eq!(other.list("/data/table").unwrap().count(), 1);
    assert_eq!(reader.open("/data/table/old").unwrap().len(), 6);
}

#[test]
fn folders_and_unpersisted_files_are_not_cached() {
    let (prefix, local) = cluster("leases-none");
    prefix.put("old", b"old".to_vec());
    let reader = local.client();
    write(&reader, "/in-folder", WriteType::CacheThrough).unwrap();
    write(&reader, "/data/unpersisted", WriteType::MustCache).unwrap();
    cached(&reader, 1, || reader.stat("/data/old").unwrap());
    let hits = reader.stats().metadata_hits;
    for _ in 0..3 {
        assert!(reader.stat("/in-folder").is_ok() && reader.open("/data/unpersisted").is_ok());
        assert_eq!(reader.list("/data").unwrap().count(), 2);
    }
    assert_eq!(reader.stats().metadata_hits, hits);
}
