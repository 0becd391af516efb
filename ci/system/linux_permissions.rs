//! Runs the same random calls by several users on Citius and on tmpfs. Citius must allow and deny them as Linux does.

use crate::support::random;
use crate::users::Team;
use citius_client::{AclChange, AclEdit, Attributes, Client, CreateOptions, User, UserRole};
use rustix::process::{Gid, Uid};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

/// The uids of the users, which also serve as their names. Each user is in the group of the same number, and in the
/// next one.
const USERS: [u32; 3] = [60_001, 60_002, 60_003];
const STEPS: usize = 2500;

#[derive(Debug)]
enum Call {
    Stat,
    Read,
    List,
    Write,
    Mkdir,
    Delete,
    Rename(String),
    Chmod(u32),
    Chgrp(u32),
    SetAcl { entry: String, is_default: bool },
}

fn pick(seed: &mut u64, count: u32) -> u32 {
    (random(seed) >> 20) as u32 % count
}

fn random_path(seed: &mut u64) -> String {
    (0..=pick(seed, 3)).map(|_| ["/a", "/b", "/c"][pick(seed, 3) as usize]).collect()
}

/// Random permission bits, most of which are set, so that calls get deep into the tree.
fn random_bits(seed: &mut u64, bits: u32) -> u32 {
    pick(seed, 1 << bits) | pick(seed, 1 << bits)
}

fn random_call(seed: &mut u64) -> Call {
    match pick(seed, 14) {
        0 => Call::Stat,
        1 => Call::Read,
        2 => Call::List,
        3 | 4 => Call::Write,
        5..=7 => Call::Mkdir,
        8 => Call::Delete,
        9 => Call::Rename(random_path(seed)),
        10 => Call::Chmod(random_bits(seed, 9) | pick(seed, 2) << 9),
        11 => Call::Chgrp(USERS[0] + pick(seed, 4)),
        _ => {
            let id = USERS[0] + pick(seed, 3);
            let tags = [format!("u:{id}"), format!("g:{id}"), "g:".into(), "m:".into(), "o:".into()];
            let rights = citius_client::raw::wire::rights_text(random_bits(seed, 3) as u8);
            Call::SetAcl { entry: format!("{}:{rights}", tags[pick(seed, 5) as usize]), is_default: pick(seed, 3) == 0 }
        }
    }
}

/// Whether Citius and Linux should agree on a call. Only Linux lets a rename replace an empty directory, and clears
/// setgid for users outside the group.
fn is_comparable(call: &Call, top: &str, path: &str) -> bool {
    let local = format!("{top}{path}");
    let is_directory = |path: &str| Path::new(path).is_dir();
    match call {
        Call::Rename(to) => to != path && !is_directory(&format!("{top}{to}")),
        Call::SetAcl { .. } | Call::Chgrp(_) => fs::metadata(local).is_ok_and(|metadata| metadata.mode() & 0o2000 == 0),
        _ => true,
    }
}

fn on_linux(user: u32, call: &Call, top: &str, path: &str) -> bool {
    let path = format!("{top}{path}");
    let exists = Path::new(&path).exists();
    let is_directory = Path::new(&path).is_dir();
    let run = || {
        // Only this thread gives up root.
        rustix::thread::set_thread_groups(&[Gid::from_raw(user + 1)]).unwrap();
        rustix::thread::set_thread_gid(Gid::from_raw(user)).unwrap();
        rustix::thread::set_thread_uid(Uid::from_raw(user)).unwrap();
        match call {
            Call::Stat => fs::metadata(&path).is_ok(),
            Call::Read => fs::read(&path).is_ok(),
            Call::List => fs::read_dir(&path).is_ok(),
            Call::Write => fs::File::options().write(true).create_new(!exists).open(&path).is_ok(),
            Call::Mkdir => fs::create_dir(&path).is_ok(),
            Call::Delete => if is_directory { fs::remove_dir(&path) } else { fs::remove_file(&path) }.is_ok(),
            Call::Rename(to) => fs::rename(&path, format!("{top}{to}")).is_ok(),
            Call::Chmod(mode) => fs::set_permissions(&path, fs::Permissions::from_mode(*mode)).is_ok(),
            Call::Chgrp(group) => chown(&path, None, Some(*group)).is_ok(),
            Call::SetAcl { entry, is_default } => {
                let entry = format!("{}{entry}", if *is_default { "d:" } else { "" });
                // Check the owner here, because setfacl reports success without a system call if nothing would change.
                fs::metadata(&path).is_ok_and(|metadata| metadata.uid() == user)
                    && Command::new("setfacl").args(["-m", &entry, &path]).output().unwrap().status.success()
            }
        }
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

fn on_citius(client: &Client, call: &Call, path: &str) -> bool {
    let path = &format!("/data/top{path}");
    match call {
        Call::Stat => client.stat(path).map(drop),
        Call::Read => client.read_file(path).map(drop),
        Call::List => client.list(path).and_then(|mut entries| entries.try_for_each(|entry| entry.map(drop))),
        Call::Write => {
            client.write_file(path, b"", CreateOptions { overwrite: true, ..CreateOptions::default() }).map(drop)
        }
        Call::Mkdir => client.mkdir(path, false),
        Call::Delete => client.delete(path, false),
        Call::Rename(to) => client.rename(path, &format!("/data/top{to}"), true),
        Call::Chmod(mode) => client.set_attributes(path, Attributes { mode: Some(*mode), ..Attributes::default() }),
        Call::Chgrp(group) => {
            client.set_attributes(path, Attributes { group: Some(group.to_string()), ..Attributes::default() })
        }
        Call::SetAcl { entry, is_default } => {
            let edit = AclEdit { set: vec![entry.parse().unwrap()], ..AclEdit::default() };
            let none = AclEdit::default();
            let (access, default) = if *is_default { (none, edit) } else { (edit, none) };
            client.change_acl(path, AclChange { access, default })
        }
    }
    .is_ok()
}

#[test]
fn random_calls_are_decided_as_on_tmpfs() {
    rustix::process::umask(0o022.into());
    let team = Team::start(&[]);
    let shared = tempfile::tempdir_in("/dev/shm").unwrap();
    let clients = USERS.map(|id| {
        let groups = vec![id.to_string(), (id + 1).to_string()];
        team.admin.add_user(User { groups, ..User::new(&id.to_string(), UserRole::Writer) }).unwrap();
        team.client(&id.to_string())
    });
    let top = shared.path().display().to_string();
    let getfacl = |paths: &[&str]| {
        let output = Command::new("getfacl").args(["--numeric", "--absolute-names"]).args(paths).output().unwrap();
        String::from_utf8(output.stdout).unwrap().replace(&top, "/data/top")
    };
    team.admin.mkdir("/data/top", false).unwrap();
    team.local.run(&["chown", "0:60002", "/data/top"]);
    chown(&top, None, Some(60_002)).unwrap();
    let mut seed = 0x5eed_u64;
    let mut allowed = 0;
    for step in 0..STEPS {
        if step % 250 == 0 {
            let mode = [0o777, 0o1777, 0o2777][step / 250 % 3];
            fs::set_permissions(&top, fs::Permissions::from_mode(mode)).unwrap();
            team.local.run(&["chmod", &format!("{mode:o}"), "/data/top"]);
        }
        let user = pick(&mut seed, 3) as usize;
        let call = random_call(&mut seed);
        let path = random_path(&mut seed);
        if !is_comparable(&call, &top, &path) {
            continue;
        }
        let expected = on_linux(USERS[user], &call, &top, &path);
        let context = || format!("step {step}: {} calls {call:?} on {path}\n{}", USERS[user], getfacl(&["-R", &top]));
        assert_eq!(on_citius(&clients[user], &call, &path), expected, "{}", context());
        allowed += usize::from(expected);
        if expected && matches!(call, Call::Write | Call::Mkdir | Call::Chmod(_) | Call::SetAcl { .. }) {
            assert_eq!(
                team.local.text(&["getfacl", &format!("/data/top{path}")]),
                getfacl(&[&format!("{top}{path}")]),
                "{}",
                context()
            );
        }
    }
    assert!((STEPS / 10..STEPS / 2).contains(&allowed), "{allowed} calls were allowed");
}
