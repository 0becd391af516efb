//! The permissions of files that have none in the log: those of their mount, or those that they have in a folder.

use crate::users::{Team, write};
use citius_client::{Client, Config, Endpoint, FileInfo, Status};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::process::Command;

fn shown(info: FileInfo) -> String {
    let attributes = info.attributes.unwrap();
    format!("{}:{} {:o}", attributes.owner.unwrap(), attributes.group.unwrap(), attributes.mode.unwrap())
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
    let (team, folder) = (Team::start(&[]), tempfile::tempdir().unwrap());
    let shell =
        |script| assert!(Command::new("sh").args(["-ec", script]).current_dir(&folder).status().unwrap().success());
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
    let (nobody, denied) = (&clients[0], Status::PermissionDenied);
    let readers = |name: &str| {
        clients
            .each_ref()
            .map(|it| it.read_file(&format!("/nfs/{name}")).inspect_err(|it| assert_eq!(it.status(), denied)).is_ok())
    };
    assert_eq!(["open", "private", "granted"].map(readers), [[true, true], [true, false], [false, true]]);
    assert_eq!(["denied", "closed/f", "link"].map(readers), [[true, false], [false; 2], [false; 2]]);
    assert_eq!(shown(team.admin.stat("/nfs/private").unwrap()), "nobody:root 600");
    assert_eq!(shown(nobody.list("/nfs").unwrap().next().unwrap().unwrap()), "root:root 700");
    assert_eq!(nobody.list("/nfs/closed").and_then(|mut it| it.next().unwrap()).unwrap_err().status(), denied);

    shell("chmod 600 open; rm private");
    assert_eq!(readers("open"), [false; 2]);
    assert_eq!(clients[1].read_file("/nfs/private").unwrap_err().status(), Status::NotFound, "although it is cached");

    // The owner of a directory can replace it by a link between the check and the open.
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
fn the_option_needs_a_read_only_folder_and_a_known_value() {
    let local = crate::support::Process::local(&[]);
    for (uri, value, flag) in [
        ("file:///", "files", "--read-only"),
        ("hdfs://127.0.0.1:1/", "folder", "--read-only"),
        ("file:///", "folder", "--quiet"),
    ] {
        let output = local.try_run(&["mount", "add", "/m", uri, &format!("--option=permissions={value}"), flag]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("permissions"),
            "{output:?}"
        );
    }
}
