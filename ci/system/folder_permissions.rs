//! Tests files for which the master stores no permissions. Such a file gets the mount's default permissions. In a
//! local-folder under-store, it can instead get those that it has in the local file system.

use crate::users::{Team, mode, write};
use citius_client::{Attributes, Client, Config, CreateOptions, Endpoint, FileInfo, Status, WriteType};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::path::Path;
use std::process::Command;

fn shown(info: FileInfo) -> String {
    let attributes = info.attributes.unwrap();
    format!("{}:{} {:o}", attributes.owner.unwrap(), attributes.group.unwrap(), attributes.mode.unwrap())
}

fn shell_in(folder: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Mounts a folder at `/nfs` for writing, and returns a client of the user `daemon`.
fn mount_for_daemon(team: &Team, folder: &Path) -> Client {
    team.local.run(&["mount", "add", "/nfs", folder.to_str().unwrap(), "--option=permissions=folder"]);
    team.local.run(&["user", "add", "daemon"]);
    team.client("daemon")
}

#[test]
fn stat_and_listings_show_the_permissions_of_the_mount() {
    let team = Team::start(&[]);
    write(&team.admin, "/data/d/f").unwrap();
    assert_eq!(team.admin.stat("/data/d/f").unwrap().attributes, None);
    team.local.run(&["chown", "ada:ml", "/data"]);
    team.local.run(&["chmod", "750", "/data"]);
    assert_eq!(shown(team.admin.stat("/data/d/f").unwrap()), "ada:ml 640");
    assert_eq!(shown(team.admin.list("/data").unwrap().next().unwrap().unwrap()), "ada:ml 750");
}

#[test]
fn a_folder_is_guarded_by_its_own_modes_and_acls() {
    let team = Team::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let shell = |script| shell_in(folder.path(), script);
    shell(
        "umask 022; chmod 755 .; mkdir closed own; touch open private granted denied own/f; echo secret >closed/f
        chmod 700 closed; chmod 600 private granted; chown nobody private; ln -s closed/f link; ln -s closed swap
        setfacl -m u:daemon:r granted; setfacl -m u:daemon:- denied",
    );
    team.local.run(&[
        "mount",
        "add",
        "/nfs",
        folder.path().to_str().unwrap(),
        "--option=permissions=folder",
        "--read-only",
        "--sync-interval=1h",
    ]);
    let clients = ["nobody", "daemon"].map(|name| {
        team.local.run(&["user", "add", name]);
        Client::connect(Endpoint::new(team.local.endpoint(), team.token(name)), Config::without_leases()).unwrap()
    });
    let nobody = &clients[0];
    let denied = Status::PermissionDenied;
    let readers = |name: &str| {
        clients.each_ref().map(|client| {
            client.read_file(&format!("/nfs/{name}")).inspect_err(|error| assert_eq!(error.status(), denied)).is_ok()
        })
    };
    assert_eq!(["open", "private", "granted"].map(readers), [[true, true], [true, false], [false, true]]);
    assert_eq!(["denied", "closed/f", "link"].map(readers), [[true, false], [false; 2], [false; 2]]);
    assert_eq!(shown(team.admin.stat("/nfs/private").unwrap()), "nobody:root 600");
    assert_eq!(shown(nobody.list("/nfs").unwrap().next().unwrap().unwrap()), "root:root 700");
    assert_eq!(
        nobody.list("/nfs/closed").and_then(|mut entries| entries.next().unwrap()).unwrap_err().status(),
        denied
    );

    shell("chmod 600 open; rm private");
    assert_eq!(readers("open"), [false; 2]);
    assert_eq!(clients[1].read_file("/nfs/private").unwrap_err().status(), Status::NotFound, "although it is cached");

    // Race opens against a swap of the directory with a symlink to a forbidden one. A swap between the master's
    // permission check and the open must not expose the forbidden file.
    let [own, swap] = ["own", "swap"].map(|name| folder.path().join(name));
    std::thread::scope(|scope| {
        let reader =
            scope.spawn(|| (0..300).flat_map(|_| nobody.open("/nfs/own/f")).for_each(|file| assert_eq!(file.len(), 0)));
        while !reader.is_finished() {
            renameat_with(CWD, &own, CWD, &swap, RenameFlags::EXCHANGE).unwrap();
        }
    });
}

#[test]
fn users_write_a_folder_as_themselves() {
    let team = Team::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let shell = |script| shell_in(folder.path(), script);
    shell("chmod 755 .; mkdir -m 755 own; chown daemon own; echo kept >own/theirs; chmod 644 own/theirs");
    let daemon = mount_for_daemon(&team, folder.path());
    write(&daemon, "/nfs/own/d/f").unwrap();
    daemon.set_attributes("/nfs/own/d/f", mode(0o4710)).unwrap();
    write(&daemon, "/nfs/own/d/f").unwrap();
    daemon.rename("/nfs/own/d/f", "/nfs/own/g", false).unwrap();
    assert_eq!(shell("stat -c %U own/d; stat -c '%U %a' own/g"), "daemon\ndaemon 710\n");
    team.local.run(&["chown", "nobody", "/nfs/own/g"]);
    assert_eq!(shell("stat -c %U own/g"), "nobody\n");

    let refusals = ["/nfs/new", "/nfs/own/theirs", "/nfs/own/g"].map(|path| write(&daemon, path).unwrap_err().status());
    assert_eq!(refusals, [Status::PermissionDenied; 3]);
    shell("chmod 777 own");
    let unknown = write(&team.client("ada"), "/nfs/own/new").unwrap_err();
    assert!(unknown.to_string().contains("no such account"), "{unknown}");
    let later = CreateOptions { write_type: WriteType::AsyncThrough, ..CreateOptions::default() };
    assert_eq!(daemon.write_file("/nfs/own/later", b"", later).unwrap_err().status(), Status::Unsupported);
}

#[test]
fn a_shared_file_stays_its_owners_when_another_user_writes_it() {
    let team = Team::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let shell = |script| shell_in(folder.path(), script);
    shell("chmod 777 .; install -m 600 -o nobody -g root /dev/null log; setfacl -m u:daemon:rw log");
    let before = shell("getfacl log");
    write(&mount_for_daemon(&team, folder.path()), "/nfs/log").unwrap();
    assert_eq!(shell("test -s log; getfacl log"), before);
}

#[test]
fn content_for_another_group_does_not_go_to_that_of_the_replaced_file() {
    let team = Team::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    shell_in(folder.path(), "chmod 777 .; install -m 640 -o daemon -g users /dev/null f");
    team.local.run(&["mount", "add", "/nfs", folder.path().to_str().unwrap(), "--option=permissions=folder"]);
    team.local.run(&["user", "add", "daemon", "--groups=daemon"]);
    let terms = Attributes { group: Some("daemon".to_owned()), ..mode(0o640) }.into();
    let options = CreateOptions { overwrite: true, ..CreateOptions::default() };
    let refusal = team.client("daemon").create_with("/nfs/f", options, &terms).map(drop).unwrap_err();
    assert!(refusal.to_string().contains("change its group first"), "{refusal}");
}

/// The servers run as root, so they must not rely on an earlier permission check of a path. While a user makes changes
/// in their directory, the test keeps swapping it with symlinks and with a directory that root owns.
#[test]
fn a_user_who_races_links_and_renames_changes_nothing_beyond_their_rights() {
    let team = Team::start(&[]);
    let top = tempfile::tempdir().unwrap();
    let shell = |script| shell_in(top.path(), script);
    shell(
        "umask 022; mkdir -p outside folder/closed folder/own/d folder/own/theirs; chown daemon folder/own folder/own/d
        for guarded in outside folder/closed folder/own/theirs; do echo kept >$guarded/f; done
        ln -s ../../outside folder/own/out; ln -s ../closed folder/own/in",
    );
    let describe = "find outside folder/closed folder/own/theirs -printf '%p %u %m %s %T@\\n' | sort";
    let before = shell(describe);
    let daemon = mount_for_daemon(&team, &top.path().join("folder"));
    let swap = |name: &str| {
        let [own, other] = ["d", name].map(|name| top.path().join("folder/own").join(name));
        renameat_with(CWD, own, CWD, other, RenameFlags::EXCHANGE).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(1));
    };
    let attack = || {
        let results = [
            write(&daemon, "/nfs/own/d/f"),
            daemon.set_attributes("/nfs/own/d/f", mode(0o777)),
            daemon.set_attributes("/nfs/own/d", mode(0o777)),
            daemon.rename("/nfs/own/d/f", "/nfs/own/d/g", true),
            write(&daemon, "/nfs/own/d/sub/f"),
            daemon.delete("/nfs/own/d/f", false),
        ];
        results.iter().flatten().count()
    };
    let successes = std::thread::scope(|scope| {
        let attacker = scope.spawn(|| (0..100).map(|_| attack()).sum::<usize>());
        while !attacker.is_finished() {
            ["out", "out", "in", "in", "theirs", "theirs"].into_iter().for_each(swap);
        }
        attacker.join().unwrap()
    });
    assert!(successes > 0);
    assert_eq!(shell(describe), before);
}

#[test]
fn a_link_is_followed_with_the_rights_of_its_reader() {
    let team = Team::start(&[]);
    write(&team.client("ada"), "/data/team/secret").unwrap();
    let eve = team.client("eve");
    let terms = mode(citius_client::raw::wire::SYMLINK_MODE).into();
    let mut writer = eve.create_with("/data/link", CreateOptions::default(), &terms).unwrap();
    std::io::Write::write_all(&mut writer, b"team/secret").unwrap();
    writer.close().unwrap();
    assert_eq!(eve.read_file("/data/link").unwrap_err().status(), Status::PermissionDenied);
    assert_eq!(eve.stat("/data/link").unwrap().length, "team/secret".len() as u64);
    assert_eq!(team.client("ada").read_file("/data/link").unwrap(), b"secret");
}

#[test]
fn the_option_needs_a_folder_and_a_known_value() {
    let local = crate::support::Process::local(&[]);
    for (uri, value, flag) in [("file:///", "files", "--read-only"), ("hdfs://127.0.0.1:1/", "folder", "--read-only")] {
        let output = local.try_run(&["mount", "add", "/m", uri, &format!("--option=permissions={value}"), flag]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("permissions"),
            "{output:?}"
        );
    }
}
