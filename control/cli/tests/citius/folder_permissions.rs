//! The permissions of files that have none in the log: those of their mount, or those that they have in a folder.

use crate::users::{Team, write};
use citius_client::{FileInfo, Status};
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
        "umask 022; chmod 1777 .; mkdir -p closed tree/inner; touch open private granted denied closed/f tree/inner/f
        chmod 700 closed; chmod 600 private granted; chown nobody private tree; ln -s closed/f link
        setfacl -m u:daemon:r granted; setfacl -m u:daemon:- denied; setfacl -m d:o::- tree",
    );
    team.local.run(&["mount", "add", "/nfs", folder.path().to_str().unwrap(), "--option=permissions=folder"]);
    let clients = ["nobody", "daemon"].map(|name| {
        team.local.run(&["user", "add", name]);
        team.client(name)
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
    for refused in [write(nobody, "/nfs/open"), nobody.delete("/nfs/open", false), nobody.delete("/nfs/tree", true)] {
        assert_eq!(refused.unwrap_err().status(), denied);
    }

    write(nobody, "/nfs/private").unwrap();
    nobody.rename("/nfs/private", "/nfs/moved", false).unwrap();
    ["/nfs/tree/new", "/nfs/replaced"].into_iter().for_each(|path| write(nobody, path).unwrap());
    assert_eq!(["moved", "tree/new"].map(readers), [[true, false]; 2]);
    shell("chmod 600 open; ln -sf closed/f replaced");
    assert_eq!(["open", "replaced"].map(readers), [[false; 2]; 2]);
}

#[test]
fn the_option_needs_a_folder_and_a_known_value() {
    let local = crate::support::Process::local(&[]);
    for (uri, value) in [("file:///", "files"), ("s3://bucket", "folder")] {
        let output = local.try_run(&["mount", "add", "/m", uri, &format!("--option=permissions={value}")]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("permissions"),
            "{output:?}"
        );
    }
}
