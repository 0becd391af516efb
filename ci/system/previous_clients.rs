//! The command line and the mount of the previous release work with the current servers.
//!
//! `ci/test upgrade` builds that release. In other runs, these tests use the current binary on both sides.

use crate::support::{Process, noise, poll, previous_citius, put};
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::{Child, Command};

const FILE_BYTES: usize = 5 << 20;

fn previous_client(server: &Process, arguments: &[&str]) -> Command {
    let mut command = previous_citius();
    command.arg("--home").arg(&server.home).args(arguments);
    command
}

#[test]
fn the_previous_command_line_works_with_current_servers() {
    let folder = tempfile::tempdir().unwrap();
    let bytes = noise(FILE_BYTES, 1);
    put(folder.path().join("stored"), &bytes);
    let server = Process::local(&[&format!("--mount=/data={}", folder.path().display())]);
    let run = |arguments: &[&str]| {
        let output = previous_client(&server, arguments).current_dir(folder.path()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };

    assert!(run(&["cat", "/data/stored"]) == bytes);
    run(&["mkdir", "/data/new"]);
    for write_type in ["cache-through", "through", "must-cache", "async-through"] {
        let path = format!("/data/new/{write_type}");
        run(&["cp", "--write-type", write_type, "./stored", &path]);
        assert!(run(&["cat", &path]) == bytes, "{write_type}");
        assert!(server.run(&["cat", &path]) == bytes, "{write_type}");
    }
    run(&["persist", "/data/new"]);
    run(&["mv", "/data/new", "/data/moved"]);
    assert!(fs::read(folder.path().join("moved/async-through")).unwrap() == bytes);
    assert_eq!(String::from_utf8(run(&["ls", "/data/moved"])).unwrap().lines().count(), 4);

    // The client must be able to decode the reply to each of these.
    run(&["stat", "/data/stored"]);
    run(&["free", "/data/stored"]);
    run(&["load", "/data/stored"]);
    run(&["mount", "ls"]);
    run(&["cluster"]);

    run(&["rm", "-r", "/data/moved"]);
    let missing = previous_client(&server, &["stat", "/data/moved"]).output().unwrap();
    assert_eq!(missing.status.code(), Some(3), "{missing:?}");
}

/// A `citius fuse` process. Dropping it unmounts.
struct Mount(Child);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-TERM", &self.0.id().to_string()]).status();
        let _ = self.0.wait();
    }
}

#[test]
fn the_previous_mount_works_with_current_servers() {
    let folder = tempfile::tempdir().unwrap();
    let mut bytes = noise(FILE_BYTES, 2);
    put(folder.path().join("stored"), &bytes);
    let server = Process::local(&[&format!("--mount=/data={}", folder.path().display())]);
    let mount_point = tempfile::tempdir().unwrap();
    let _mount = Mount(previous_client(&server, &["fuse"]).arg(mount_point.path()).spawn().unwrap());
    let data = mount_point.path().join("data");
    poll("the mount", || fs::metadata(&data).map_err(|error| error.to_string()));

    assert!(fs::read(data.join("stored")).unwrap() == bytes);
    put(data.join("new/first"), &bytes);
    fs::rename(data.join("new/first"), data.join("new/second")).unwrap();
    let file = fs::File::options().write(true).open(data.join("new/second")).unwrap();
    file.lock().unwrap();
    file.write_all_at(b"changed", 0).unwrap();
    file.sync_all().unwrap();
    drop(file);
    bytes[..7].copy_from_slice(b"changed");
    assert!(server.run(&["cat", "/data/new/second"]) == bytes);
    fs::set_permissions(data.join("new/second"), fs::Permissions::from_mode(0o600)).unwrap();
    assert!(server.text(&["ls", "-l", "/data/new"]).contains("rw-------"));

    // The mount has cached the old content, and must notice that a current client replaces the file.
    server.run(&["cp", "-f", "/data/new/second", "/data/stored"]);
    assert!(fs::read(data.join("stored")).unwrap() == bytes);
    fs::remove_dir_all(data.join("new")).unwrap();
    server.fails(3, &["stat", "/data/new"]);
}
