//! A mounted folder whose file system hangs: its requests fail with an error, and other mounts are not affected.

use crate::support::{Process, noise, poll, put};
use citius_client::Config;
use citius_testbed::FuseFolder;
use std::time::Duration;

/// Parallel requests: more than the master has threads for clients, and more than the limit of blocked requests per
/// mount.
const REQUESTS: usize = 40;

/// Regression: the shard and the master blocked on the hanging folder, and with them all other requests.
#[test]
fn hung_folder_affects_only_its_own_requests() {
    let hung_bytes = noise(300_000, 1);
    let other_bytes = noise(5 << 20, 2);
    let mount = || FuseFolder::mount(&[("a", &hung_bytes), ("b", &hung_bytes)]);
    // Regression: two such folders used up the threads that all mounts share.
    let (hung, also_hung) = match mount().and_then(|first| Ok((first, mount()?))) {
        Ok(folders) => folders,
        // Root and CI can mount FUSE file systems, so an error there is a failure.
        Err(error) if !rustix::process::geteuid().is_root() && std::env::var_os("CI").is_none() => {
            println!("skipped: only root may mount a FUSE file system: {error}");
            return;
        }
        Err(error) => panic!("{error}"),
    };
    let other = tempfile::tempdir().unwrap();
    put(other.path().join("cold"), &other_bytes);
    put(other.path().join("warm"), &other_bytes);
    let mount = |name: &str, folder: &std::path::Path| format!("--mount=/{name}={}", folder.display());
    let local = Process::local(&[
        &mount("hung", hung.path()),
        &mount("also-hung", also_hung.path()),
        &mount("other", other.path()),
    ]);
    assert!(local.run(&["cat", "/hung/a"]) == hung_bytes && local.run(&["cat", "/other/warm"]) == other_bytes);

    // Turn mapping off. Readers that map the same block take turns, and each would wait for the hung folder again.
    let client = local.client_with(Config { timeout: Duration::from_secs(60), map: false, ..Config::default() });
    let files: Vec<_> = (0..REQUESTS).map(|_| client.open("/hung/b").unwrap()).collect();
    let also_files: Vec<_> = (0..REQUESTS).map(|_| client.open("/also-hung/b").unwrap()).collect();
    hung.hang();
    also_hung.hang();
    std::thread::scope(|scope| {
        for file in &also_files {
            scope.spawn(|| file.read_at(&mut vec![0; 4096], 0).unwrap_err());
            scope.spawn(|| client.stat("/also-hung/a").unwrap_err());
        }
        let readers: Vec<_> = files
            .iter()
            .map(|file| scope.spawn(|| file.read_at(&mut vec![0; 4096], 0).unwrap_err().to_string()))
            .collect();
        let stats: Vec<_> =
            (0..REQUESTS).map(|_| scope.spawn(|| client.stat("/hung/a").unwrap_err().to_string())).collect();
        poll("a request is blocked in the folder", || hung.has_pending_request().then_some(()).ok_or_else(String::new));

        assert_eq!(local.text(&["ls", "/other"]), "cold\nwarm\n");
        assert!(local.run(&["cat", "/other/warm"]) == other_bytes);
        assert!(local.run(&["cat", "/other/cold"]) == other_bytes, "the same shard must still read uncached files");
        local.run(&["mv", "/other/cold", "/other/moved"]);
        local.run(&["cp", "/other/moved", "/other/copied"]);
        assert!(std::fs::read(other.path().join("copied")).unwrap() == other_bytes);
        local.run(&["cluster"]);
        assert!(hung.has_pending_request());

        for request in readers.into_iter().chain(stats) {
            let said = request.join().unwrap();
            let folder = format!("file://{}/", hung.path().display());
            assert!(said.contains("/hung/") || said.contains(&folder), "{said}");
            assert!(said.contains("no answer came from"), "{said}");
        }
    });
    let said = local.fails(5, &["stat", "/hung/a"]);
    assert!(said.contains("/hung/a") && said.contains(&format!("{}/a", hung.path().display())), "{said}");
    assert!(said.contains("check the server of this file system"), "{said}");
    local.fails(5, &["ls", "/hung"]);

    also_hung.resume();
    hung.resume();
    poll("the folder can be read again", || {
        let output = local.try_run(&["cat", "/hung/b"]);
        (output.stdout == hung_bytes).then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
    });
}
