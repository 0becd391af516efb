//! The mode that `stat` shows is the one that is enforced and that edits start from, by default: for the real modes of
//! a folder, in a mount without a mode, and where a store is mounted twice.

use crate::bucket::Prefix;
use crate::support::Process;
use crate::users::{Team, mode, write};
use citius_client::{Client, Config, Error, Status};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

fn is_allowed<T>(result: Result<T, Error>) -> bool {
    result.inspect_err(|error| assert_eq!(error.status(), Status::PermissionDenied, "{error}")).is_ok()
}

fn run(local: &Process, line: &str) -> String {
    local.text(&Vec::from_iter(line.split(' ')))
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Makes files, and directories for the names that end with a slash.
fn make(folder: &Path, entries: &[(&str, u32)]) {
    for (name, mode) in entries {
        let path = folder.join(name);
        if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, "theirs") }.unwrap();
        chmod(&path, *mode);
    }
}

fn shown(local: &Process, path: &str) -> String {
    local.text(&["ls", "-ld", path])[..10].to_owned()
}

/// Whether a user may read, replace and delete a file.
fn rights(client: &Client, path: &str) -> [bool; 3] {
    [is_allowed(client.read_file(path)), is_allowed(write(client, path)), is_allowed(client.delete(path, false))]
}

#[test]
fn a_new_user_has_only_the_rights_of_the_real_modes() {
    let team = Team::start(&[]);
    let eve = team.client("eve");
    let folder = team.folder.path();
    make(folder, &[("closed/", 0o700), ("closed/f", 0o666), ("plain/", 0o755), ("open/", 0o777)]);
    for (name, real, text, expected) in [
        ("private", 0o600, "-rw-------", [false, false, false]),
        ("usual", 0o644, "-rw-r--r--", [true, false, false]),
        ("plain/group", 0o660, "-rw-rw----", [false, false, false]),
        ("plain/shared", 0o666, "-rw-rw-rw-", [true, true, false]),
        ("open/program", 0o755, "-rwxr-xr-x", [true, false, true]),
    ] {
        make(folder, &[(name, real)]);
        let path = format!("/data/{name}");
        assert_eq!((shown(&team.local, &path).as_str(), rights(&eve, &path)), (text, expected), "{name}");
    }
    assert!(
        !is_allowed(eve.stat("/data/closed/f"))
            && !is_allowed(eve.list("/data/closed").and_then(Iterator::collect::<Result<Vec<_>, _>>))
    );
    assert!(!is_allowed(write(&eve, "/data/plain/new")));
    make(folder, &[("open/tree/", 0o777), ("open/tree/kept/", 0o755), ("open/tree/kept/f", 0o666)]);
    assert!(!is_allowed(eve.delete("/data/open/tree", true)));

    // A private file stays private in a directory of the user who has moved it.
    make(folder, &[("open/key", 0o600)]);
    eve.mkdir("/data/mine", false).unwrap();
    eve.rename("/data/open/key", "/data/mine/key", false).unwrap();
    assert!(!is_allowed(eve.read_file("/data/mine/key")));

    // An inherited mode gives no more than the real one.
    run(&team.local, "chmod 777 /data");
    assert_eq!(rights(&eve, "/data/private"), [false, false, true]);
    run(&team.local, "mount set /data --option permissions=mount");
    assert_eq!(rights(&eve, "/data/plain/group"), [true; 3]);
}

/// The master caches a connection's checks of its last directory.
#[test]
fn a_chmod_in_the_folder_counts_at_once() {
    let team = Team::start(&[]);
    run(&team.local, "mount set /data --sync-interval 0");
    let eve = team.client("eve");
    make(team.folder.path(), &[("d/", 0o755), ("d/public", 0o644), ("d/private", 0o600)]);
    assert!(is_allowed(eve.open("/data/d/public")) && !is_allowed(eve.open("/data/d/private")));
    assert!(is_allowed(eve.stat("/data/d/public")));
    chmod(&team.folder.path().join("d"), 0o700);
    assert!(!is_allowed(eve.stat("/data/d/public")));
}

#[test]
fn the_root_of_a_private_or_foreign_folder_has_its_real_mode() {
    let team = Team::start(&[]);
    let eve = team.client("eve");
    let outer = tempfile::tempdir().unwrap();
    make(outer.path(), &[("private/", 0o700), ("private/f", 0o644), ("foreign/", 0o755), ("foreign/f", 0o644)]);
    chown(outer.path().join("foreign"), Some(4242), None).unwrap();
    for (name, text, can_read) in [("private", "drwx------", false), ("foreign", "drwxr-xr-x", true)] {
        run(&team.local, &format!("mount add /{name} {}/{name}", outer.path().display()));
        assert_eq!(shown(&team.local, &format!("/{name}")), text);
        assert_eq!(rights(&eve, &format!("/{name}/f")), [can_read, false, false]);
        assert!(!is_allowed(write(&eve, &format!("/{name}/new"))));
    }
}

#[test]
fn a_new_user_owns_nothing_in_a_bucket() {
    let prefix = Prefix::new("real-modes");
    let local = Process::local(&[]);
    ["top", "table/part"].iter().for_each(|key| prefix.put(key, b"theirs".to_vec()));
    prefix.mount_through(prefix.endpoint(), &local, "/data", &[]);
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let [ada, eve] = ["ada", "eve"].map(|user| team.client(user));
    let paths = ["/data", "/data/table", "/data/table/part"];
    assert_eq!(paths.map(|path| shown(&team.local, path)), ["drwxrwxrwt", "drwxr-xr-x", "-rw-r--r--"]);
    assert_eq!(paths.map(|path| eve.permissions(path).unwrap().mode()), [0o1777, 0o755, 0o644]);
    write(&ada, "/data/hers").unwrap();
    for path in ["/data/top", "/data/table/part", "/data/hers"] {
        assert_eq!(rights(&eve, path), [true, false, false], "{path}");
    }
    assert!(!is_allowed(eve.delete("/data/table", true)) && !is_allowed(eve.rename("/data/table", "/data/x", false)));
    // A job's user can write wherever it is given a directory, also in those that a superuser makes there later.
    run(&team.local, "chown eve /data/table");
    team.admin.mkdir("/data/table/run/1", true).unwrap();
    write(&eve, "/data/table/run/1/out").unwrap();
}

#[test]
fn a_second_mount_of_a_folder_bypasses_no_mode() {
    let outer = tempfile::tempdir().unwrap();
    let at = |name: &str| outer.path().join(name).display().to_string();
    make(
        outer.path(),
        &[("first/", 0o755), ("first/d/", 0o755), ("first/d/below/", 0o755), ("first/d/below/f", 0o644)],
    );
    symlink("first", at("link")).unwrap();
    let local = Process::local(&[]);
    for (path, folder) in
        [("data", "first"), ("same", "first"), ("link", "link"), ("above", ""), ("below", "first/d/below")]
    {
        run(&local, &format!("mount add /{path} {}", at(folder)));
    }
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let [ada, eve] = ["ada", "eve"].map(|user| team.client(user));
    let paths = ["/data/d/below/f", "/same/d/below/f", "/link/d/below/f", "/above/first/d/below/f", "/below/f"];
    let readable = || paths.map(|path| is_allowed(eve.read_file(path)));
    assert_eq!(readable(), [true; 5]);
    // The folder itself gets neither the mode of a mount's root nor an ACL entry for a name that Linux does not know.
    for (close, open) in [
        ("chmod 700 /data", "chmod 755 /data"),
        ("setfacl -m user:eve:- /data/d/below/f", "setfacl -b /data/d/below/f"),
    ] {
        run(&team.local, close);
        assert_eq!(readable(), [false; 5], "{close}");
        run(&team.local, open);
        assert_eq!(readable(), [true; 5], "{open}");
    }
    chmod(Path::new(&at("first/d")), 0o700);
    assert_eq!(readable(), [false; 5]);

    // The owner of another mount gains nothing, and the owner of a file loses nothing.
    run(&team.local, "chown eve /same");
    run(&team.local, "chmod 755 /same /data/team");
    write(&ada, "/data/team/f").unwrap();
    ada.set_attributes("/data/team/f", mode(0o600)).unwrap();
    assert!(!is_allowed(eve.set_attributes("/same/team/f", mode(0o666))));
    assert_eq!((rights(&eve, "/same/team/f"), rights(&ada, "/data/team/f")), ([false; 3], [true; 3]));
}

#[test]
fn a_second_mount_of_a_bucket_bypasses_no_right_that_only_the_masters_keep() {
    let prefix = Prefix::new("second-mount");
    let local = Process::local(&[]);
    ["d/below/f", "dd/f"].iter().for_each(|key| prefix.put(key, b"theirs".to_vec()));
    prefix.mount_through(prefix.endpoint(), &local, "/data", &["--option", "attributes=masters"]);
    for (path, below) in [("/same", ""), ("/below", "/d/below"), ("/apart", "/dd")] {
        let (uri, options) = (prefix.uri() + below, prefix.options());
        local.run(&Vec::from_iter(["mount", "add", path, &uri].into_iter().chain(options.iter().map(String::as_str))));
    }
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let eve = team.client("eve");
    let readable = || ["/data/d/below/f", "/same/d/below/f", "/below/f"].map(|path| is_allowed(eve.read_file(path)));
    assert_eq!(readable(), [true; 3]);
    for (close, open) in
        [("chmod 700 /data/d", "chmod 755 /data/d"), ("chmod 600 /data/d/below/f", "chmod 644 /data/d/below/f")]
    {
        run(&team.local, close);
        let eve = team.client("eve");
        for path in ["/data/d/below/f", "/same/d/below/f", "/below/f"] {
            assert!(!is_allowed(eve.read_file(path)), "{close}: {path}");
        }
        assert!(is_allowed(eve.read_file("/apart/f")));
        run(&team.local, open);
        assert_eq!(readable(), [true; 3], "{open}");
    }

    // Neither a rename nor a recursive delete gets past the mode of a file or of its directory.
    run(&team.local, "chmod 777 /same /data");
    run(&team.local, "chmod 600 /data/dd/f");
    assert!(!is_allowed(eve.rename("/same/dd", "/same/mine", false)));
    assert!(!is_allowed(eve.delete("/same/d", true)));
}

#[test]
fn the_rights_of_a_mount_that_cannot_be_opened_still_count_in_a_second_mount() {
    let prefix = Prefix::new("unopened-mount");
    let (local, dir) = (Process::local(&[]), tempfile::tempdir().unwrap());
    ["private", "public"].iter().for_each(|key| prefix.put(key, b"theirs".to_vec()));
    let authority = dir.path().join("ca.pem");
    fs::write(&authority, run(&local, "tls ca")).unwrap();
    let flags =
        ["--option=attributes=masters".to_owned(), format!("--option=ca_certificate_file={}", authority.display())];
    prefix.mount_through(prefix.endpoint(), &local, "/data", &[&flags[0], &flags[1]]);
    prefix.mount_through(prefix.endpoint(), &local, "/same", &[]);
    let mut team = Team::on(local, dir);
    run(&team.local, "chmod 600 /data/private");
    team.local.kill();
    fs::remove_file(authority).unwrap();
    team.local.restart();
    team.admin = team.local.client();
    crate::support::poll("the mount is degraded", || {
        let warnings = team.admin.cluster().unwrap().warnings.concat();
        warnings.contains("ca_certificate_file").then_some(()).ok_or(warnings)
    });
    let eve = team.client("eve");
    assert_eq!(["/same/private", "/same/public"].map(|path| is_allowed(eve.read_file(path))), [false, true]);
}

#[test]
fn a_user_gets_no_right_that_the_acl_of_a_folder_withholds() {
    let team = Team::start(&[]);
    run(&team.local, "user add daemon");
    run(&team.local, "chown admin:ml /data");
    run(&team.local, "chmod 775 /data");
    let folder = team.folder.path();
    make(folder, &[("masked", 0o600), ("banned", 0o644), ("d/", 0o755), ("d/f", 0o644), ("own", 0o600)]);
    let setfacl = |entry: &str, name: &str| {
        assert!(
            std::process::Command::new("setfacl")
                .args(["-m", entry])
                .arg(folder.join(name))
                .status()
                .unwrap()
                .success()
        );
    };
    // The first makes the mode 660, although the group has no rights.
    [("user:4242:rw", "masked"), ("user:daemon:-", "banned"), ("user:daemon:-", "d")]
        .iter()
        .for_each(|(entry, name)| setfacl(entry, name));
    run(&team.local, "setfacl -m user:eve:r,user:4242:r /data/own");
    let readable = |user: &str| {
        let client = team.client(user);
        ["masked", "banned", "d/f", "own"].map(|name| is_allowed(client.read_file(&format!("/data/{name}"))))
    };
    assert_eq!(readable("bo"), [false, true, true, false]);
    assert_eq!(readable("daemon"), [false; 4]);
    assert_eq!(readable("eve"), [false, true, true, true]);
    assert!(!is_allowed(write(&team.client("bo"), "/data/masked")));

    // The copies are no more open than their sources.
    for name in ["masked", "banned", "d"] {
        run(&team.local, &format!("cp -r /data/{name} /data/copy-of-{name}"));
    }
    for (user, name) in [("bo", "masked"), ("daemon", "banned"), ("daemon", "d/f")] {
        assert!(!is_allowed(team.client(user).read_file(&format!("/data/copy-of-{name}"))), "{user} reads {name}");
    }
    assert!(run(&team.local, "getfacl /data/banned").contains("user:daemon:---"));

    setfacl("group::r", "masked");
    assert_eq!(readable("bo"), [true, true, true, false]);
}

#[test]
fn a_link_tells_nothing_about_a_target_that_is_out_of_reach() {
    let team = Team::start(&[]);
    let folder = team.folder.path();
    make(folder, &[("closed/", 0o700), ("closed/file", 0o644), ("links/", 0o755), ("links/unreadable", 0o600)]);
    for (name, target) in [("hidden", "../closed/file"), ("missing", "../closed/none"), ("near", "unreadable")] {
        symlink(target, folder.join("links").join(name)).unwrap();
    }
    let lengths = |client: &Client| {
        Vec::from_iter(client.list("/data/links").unwrap().map(Result::unwrap).map(|info| (info.path, info.length)))
    };
    let of_targets =
        |names: &[&str]| Vec::from_iter(names.iter().map(|name| ((*name).to_owned(), "theirs".len() as u64)));
    assert_eq!(lengths(&team.admin), of_targets(&["hidden", "near", "unreadable"]));
    let eve = team.client("eve");
    for name in ["hidden", "missing"] {
        assert_eq!(eve.stat(&format!("/data/links/{name}")).unwrap_err().status(), Status::EscapesMount);
        let path = format!("/data/links/{name}");
        assert!(!is_allowed(eve.open(&path)) && !is_allowed(eve.permissions(&path)));
    }
    assert_eq!(lengths(&eve), of_targets(&["near", "unreadable"]));
    let as_mount = Config { interface: citius_client::raw::wire::MOUNT_INTERFACE, ..Config::default() };
    let mount = team.connect(&team.token("eve"), as_mount).unwrap();
    let of_link = "../closed/file".len() as u64;
    assert_eq!([mount.stat("/data/links/hidden").unwrap().length, lengths(&mount)[0].1], [of_link; 2]);
}

#[test]
fn an_edit_of_rights_starts_from_the_real_mode() {
    for setup in ["cluster", "user add ada", "chown ada /data", "chmod 777 /data"] {
        let folder = tempfile::tempdir().unwrap();
        let local = Process::local(&[&format!("--mount=/data={}", folder.path().display())]);
        run(&local, setup);
        for (number, (before, edit, after)) in [
            (0o600, "setfacl -m user:4242:r", 0o640),
            (0o644, "setfacl -m user:4242:r", 0o644),
            (0o750, "setfacl -m user::rwX", 0o750),
            (0o644, "chmod u+x", 0o744),
            (0o600, "chmod g+r", 0o640),
            (0o640, "chown 4242:4242", 0o640),
        ]
        .into_iter()
        .enumerate()
        {
            let path = format!("/data/{number}");
            make(folder.path(), &[(&number.to_string(), before)]);
            assert_eq!(local.client().permissions(&path).unwrap().mode(), before, "{setup}");
            run(&local, &format!("{edit} {path}"));
            let real = fs::metadata(folder.path().join(number.to_string())).unwrap().mode() & 0o7777;
            assert_eq!(real, after, "{setup}: {edit}");
        }
    }
}

#[test]
fn an_edit_of_an_acl_keeps_the_entries_that_only_the_file_has() {
    let folder = tempfile::tempdir().unwrap();
    make(folder.path(), &[("f", 0o600)]);
    let local = Process::local(&[]);
    // Each mount knows only its own entry, as if another program had set the other.
    for (path, entry) in [("/one", "user:4242:rw"), ("/other", "user:4343:r")] {
        run(&local, &format!("mount add {path} {}", folder.path().display()));
        run(&local, &format!("setfacl -m {entry} {path}/f"));
    }
    let acl = local.client().permissions("/other/f").unwrap().access.to_string();
    assert_eq!(acl, "user::rw-,user:4242:rw-,user:4343:r--,group::---,mask::rw-,other::---");
}
