//! Tests that private files stay private after copies and renames, and when a permission is revoked during a call.

use super::interfaces::S3;
use super::model::CALLERS;
use super::{SUCCESS, start};
use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::support::{poll, put};
use crate::users::{Team, mode, write};
use citius_client::{Config, CreateOptions, Status, WriteType};

fn run(team: &Team, line: &str) -> String {
    team.local.text(&Vec::from_iter(line.split(' ')))
}

/// The callers who can read a file, not counting those whose role bypasses modes.
fn readers(team: &Team, path: &str) -> Vec<&'static str> {
    let can_read = |name: &&str| {
        let client = team.local.client_with(Config { acts_for: Some((*name).into()), ..Config::without_leases() });
        client
            .read_file(path)
            .inspect_err(|error| assert_eq!(error.status(), Status::PermissionDenied, "{error}"))
            .is_ok()
    };
    CALLERS.iter().filter(|caller| caller.is_bound_to_modes()).map(|caller| caller.name).filter(can_read).collect()
}

fn between<'a>(text: &'a str, tag: &str) -> Vec<&'a str> {
    text.split(&format!("<{tag}>")).skip(1).map(|rest| rest.split('<').next().unwrap()).collect()
}

#[test]
fn no_interface_makes_a_copy_that_is_more_open_than_its_source() {
    let team = start();
    let s3 = S3::of(&team);
    let copy = |interface: &str, user: &str, from: &str, to: &str| {
        let token = team.token(user);
        let call = |request: String| {
            let (code, body) = s3.call(Some(&token), &request);
            assert_eq!(code, SUCCESS, "{request}: {body}");
            body
        };
        match interface {
            "command" => drop(run(&team, &format!("--act-for={user} cp --force {from} {to}"))),
            "s3" => drop(call(format!("- PUT {to} x-amz-copy-source:{from}"))),
            "parts" => {
                let upload = format!("uploadId={}", between(&call(format!("- POST {to}?uploads=")), "UploadId")[0]);
                let part = call(format!("- PUT {to}?partNumber=1&{upload} x-amz-copy-source:{from}"));
                let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", between(&part, "ETag")[0]);
                call(format!("- POST {to}?{upload} <CompleteMultipartUpload>{part}</CompleteMultipartUpload>"));
            }
            _ => {
                let client = team.client(user);
                let options = CreateOptions { overwrite: true, ..CreateOptions::default() };
                client.copy(&client.open(from).unwrap(), to, options, &|_| true).unwrap();
            }
        }
        readers(&team, to)
    };
    let [ada, eve] = ["ada", "eve"].map(|name| team.client(name));
    for (name, change) in [("own", "chmod 600"), ("shared", "chmod 640"), ("but-eve", "setfacl -m user:eve:-")] {
        write(&ada, &format!("/data/{name}")).unwrap();
        run(&team, &format!("{change} /data/{name}"));
    }
    write(&team.admin, "/data/team/inherited").unwrap();
    run(&team, "user set eve --groups=staff");
    ada.mkdir("/data/for-eve", false).unwrap();
    run(&team, "setfacl -m default:user:eve:r /data/for-eve");
    eve.mkdir("/data/of-eve", false).unwrap();
    for interface in ["client", "command", "s3", "parts"] {
        write(&ada, &format!("/data/existing-{interface}")).unwrap();
        for (user, from, to, expected) in [
            ("ada", "own", "a", &["ada"][..]),
            ("ada", "own", "existing", &["ada"]),
            ("ada", "shared", "b", &["ada", "bo", "ro"]),
            ("bo", "shared", "c", &["bo"]),
            ("ada", "shared", "for-eve/d", &["ada"]),
            ("ada", "but-eve", "e", &["ada"]),
            ("ada", "team/inherited", "f", &["ada", "bo", "ro"]),
            ("su", "team/inherited", "team/g", &["ada", "bo", "ro"]),
            ("su", "own", "of-eve/h", &["ada"]),
        ] {
            let to = format!("/data/{to}-{interface}");
            assert_eq!(copy(interface, user, &format!("/data/{from}"), &to), expected, "{to}");
        }
    }
    write(&eve, "/data/trap").and_then(|()| eve.set_attributes("/data/trap", mode(0o666))).unwrap();
    assert_eq!(s3.call(Some(&team.token("ada")), "- PUT /data/trap x-amz-copy-source:/data/own").0, "AccessDenied");
}

#[test]
fn copies_of_directories_moves_and_uploads_open_nothing() {
    let team = start();
    let ada = team.client("ada");
    run(&team, "user set eve --groups=staff");
    run(&team, "chown admin:staff /data");
    for (number, change) in ["setfacl -m user:eve:-", "chmod 744", "chmod 750"].iter().enumerate() {
        write(&ada, &format!("/data/{number}/file")).unwrap();
        run(&team, &format!("{change} /data/{number}"));
        for user in ["ada", "su"] {
            run(&team, &format!("--act-for={user} cp -r /data/{number} /data/{number}-{user}"));
            assert!(!readers(&team, &format!("/data/{number}-{user}/file")).contains(&"eve"), "{change} by {user}");
        }
    }
    write(&ada, "/data/moved").unwrap();
    for line in [
        "chown :admin /data/moved",
        "chmod 640 /data/moved",
        "--act-for=ada mkdir /ada",
        "--act-for=ada mv /data/moved /ada/moved",
        "chmod 700 /data/team",
    ] {
        run(&team, line);
    }
    assert_eq!(readers(&team, "/ada/moved"), ["ada"]);
    let private = tempfile::NamedTempFile::new().unwrap();
    run(&team, &format!("cp file:{} /data/team/uploaded", private.path().display()));
    assert_eq!(readers(&team, "/data/team/uploaded"), [""; 0]);
}

#[test]
fn a_vanished_directory_passes_nothing_on_and_an_owner_cannot_lock_out_its_own_close() {
    let team = start();
    std::fs::remove_dir(team.folder.path().join("team")).unwrap();
    team.admin.mkdir("/data/team/new", true).unwrap();
    assert_eq!(team.admin.permissions("/data/team/new").unwrap().owner, None);

    let ada = team.client("ada");
    let writer = ada.create("/data/own/file", CreateOptions { parents: true, ..CreateOptions::default() }).unwrap();
    ada.set_attributes("/data/own", mode(0)).unwrap();
    writer.close().unwrap();
}

#[test]
fn nobody_gains_by_inherited_permissions() {
    let bucket = Prefix::new("inherit");
    for team in [start(), Team::on(bucket.local(), tempfile::tempdir().unwrap())] {
        let [ada, eve] = ["ada", "eve"].map(|name| team.client(name));
        run(&team, "chmod 1777 /data");
        write(&team.admin, "/data/of-admin").unwrap();
        assert_eq!(write(&eve, "/data/of-admin").unwrap_err().status(), Status::PermissionDenied);

        // With this mode, other users can move files out of the directory, but cannot read them.
        run(&team, "chmod 753 /data/team");
        for name in ["file", "tree/file", "changed"] {
            write(&team.admin, &format!("/data/team/{name}")).unwrap();
        }
        if let Ok(tree) = std::fs::File::open(team.folder.path().join("team/tree")) {
            // In a folder, the real mode must allow the move too.
            tree.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        }
        eve.mkdir("/data/eve", false).unwrap();
        for (name, file) in [("file", "/data/eve/file"), ("tree", "/data/eve/tree/file")] {
            eve.rename(&format!("/data/team/{name}"), &format!("/data/eve/{name}"), false).unwrap();
            assert_eq!(readers(&team, file), ["ada", "bo", "ro"], "{file}");
            assert!(eve.set_attributes(file, mode(0o644)).is_err());
        }
        ada.set_attributes("/data/team/changed", mode(0o600)).unwrap();
        assert_eq!(readers(&team, "/data/team/changed"), ["ada"]);

        let terms = mode(0o600).into();
        team.admin.create_with("/data/eve/of-admin", CreateOptions::default(), &terms).unwrap().close().unwrap();
        assert_eq!(readers(&team, "/data/eve/of-admin"), [""; 0]);
    }
}

#[test]
fn a_write_and_a_kept_listing_end_with_their_rights() {
    let team = start();
    run(&team, "chmod 770 /data/team");
    let ends = [
        "user rm USER",
        "token rm TOKEN",
        "user set USER --role=monitor",
        "user set USER --groups=other",
        "chmod 700 /data/team",
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let user = format!("user-{number}");
        run(&team, &format!("user add {user} --groups=ml"));
        let token = team.token(&user);
        let client = team.connect(&token, Config::default()).unwrap();
        let writers = WriteType::ALL.map(|write_type| {
            let options = CreateOptions { write_type, ..CreateOptions::default() };
            client.create(&format!("/data/team/{user}-{}", write_type.name()), options).unwrap()
        });
        let api = Api::of(&team.local).with_token(&token.to_hex());
        let listing = api.get("/entries?path=/data/team");
        let kept = format!("GET /entries?path=/data/team&listing={}", listing["listing"].as_str().unwrap());
        assert_eq!(api.code_of(&kept), 200);
        assert_eq!(api.with_token(&team.token("eve").to_hex()).code_of(&kept), 403);

        run(&team, &end.replace("USER", &user).replace("TOKEN", &token.id().unwrap().to_string()));
        writers.into_iter().for_each(|writer| assert!(writer.close().is_err(), "{end}"));
        assert_eq!(run(&team, "ls /data/team"), "", "{end}");
        assert!([401, 403].contains(&api.code_of(&kept)), "{end}");
    }
    team.audit(|line| {
        line["action"] == "publish" && line["reason"].as_str().is_some_and(|text| text.contains("user-0"))
    });
}

#[test]
fn a_stat_that_has_waited_for_a_rename_is_checked_again() {
    let bucket = Prefix::new("stat-in-rename");
    let team = Team::on(bucket.local(), tempfile::tempdir().unwrap());
    let [ada, eve] = ["ada", "eve"].map(|name| team.client(name));
    write(&ada, "/data/0/secret").and_then(|()| ada.set_attributes("/data/0", mode(0o700))).unwrap();
    for round in 0..5 {
        let [from, to] = [round, round + 1].map(|number| format!("/data/{number}"));
        std::thread::scope(|scope| {
            let rename = scope.spawn(|| ada.rename(&from, &to, false).unwrap());
            while !rename.is_finished() {
                eve.stat(&format!("{to}/secret")).unwrap_err();
            }
        });
    }
}

#[test]
fn the_keys_of_users_list_and_prune_as_in_s3() {
    let team = start();
    let s3 = S3::of(&team);
    let token = team.token("eve");
    let call = |request: &str| s3.call(Some(&token), request);
    write(&team.admin, "/data/team/hidden").unwrap();
    let keys = ["table/day=1/part", "closed/part", "given/part"];
    keys.iter().chain(&["z"]).for_each(|key| assert_eq!(call(&format!("- PUT /data/{key} x")).0, SUCCESS));
    run(&team, "chmod 700 /data/closed");
    run(&team, "chown :ml /data/given");
    keys.iter().for_each(|key| assert_eq!(call(&format!("- DELETE /data/{key}")).0, SUCCESS));
    assert_eq!(between(&call("- GET /data?list-type=2").1, "Key"), ["closed/", "given/", "z"]);
    assert_eq!(call("- GET /data?list-type=2&prefix=team%2F").0, "AccessDenied");
}

#[test]
fn the_advice_for_an_s3_key_of_another_user_works() {
    let team = start();
    let said = team.local.fails(2, &["s3", "env", "--act-for", "ada"]);
    let folder = tempfile::tempdir().unwrap();
    let script = format!(r#"citius() {{ "$PROGRAM" --home "$CLUSTER" "$@"; }}; {}"#, said.split('`').nth(1).unwrap());
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &script]).current_dir(&folder).env("CITIUS_ACT_FOR", "ada");
    let printed =
        shell.env("PROGRAM", crate::support::citius().get_program()).env("CLUSTER", &team.local.home).output().unwrap();
    let token = std::fs::read_to_string(folder.path().join("user.token")).unwrap();
    assert!(!token.is_empty() && String::from_utf8_lossy(&printed.stdout).contains(token.trim()), "{printed:?}");
}

#[test]
fn an_administrator_learns_what_is_open_and_what_was_changed() {
    let team = start();
    let is_open = |words: &str| run(&team, "cluster").contains(words);
    assert!(team.local.fails(2, &["s3", "env"]).contains("--key default"));
    assert!(!is_open("the client token can") && !is_open("S3 keys"));
    run(&team, "user set client --role=superuser");
    run(&team, "s3 key add spark");
    assert!(is_open("the client token can") && is_open("mounts at /, /data") && is_open("spark"));
    assert!(String::from_utf8_lossy(&team.local.try_run(&["doctor"]).stdout).contains("still open"));
    let folder = tempfile::tempdir().unwrap();
    put(folder.path().join("file"), b"x");
    run(&team, &format!("mount add /closed {} --owner=ada:ml --mode=750", folder.path().display()));
    assert_eq!(readers(&team, "/closed/file"), ["ada", "bo", "ro"]);
    for line in ["chmod 755 / /data", "user set client --role=monitor", "s3 key rm spark", "setfacl -m u:eve:r /closed"]
    {
        run(&team, line);
    }
    assert!(!is_open("still open"));

    for typo in [&["chown", "adda"][..], &["chown", ":mll"], &["setfacl", "-m", "default:group:mll:r"]] {
        assert!(team.local.fails(3, &[typo, &["/closed"]].concat()).contains("--force"));
        team.local.run(&[typo, &["--force", "/closed"]].concat());
    }
    for (action, field, value) in [
        ("setattr", "mode", "755"),
        ("setattr", "owner", "adda"),
        ("mount-add", "group", "ml"),
        ("setfacl", "acl", "user:eve:r--"),
        ("user-set", "role", "monitor"),
        ("s3-key-add", "subject", "spark"),
    ] {
        team.audit(|line| line["action"] == action && line[field] == value);
    }
}

#[test]
fn the_audit_log_names_keys_and_has_or_counts_every_wrong_one() {
    let team = start();
    let environment = team.local.json(&["s3", "env", "--key=default"]);
    let [url, id, secret] = ["ENDPOINT_URL", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"]
        .map(|name| environment[format!("AWS_{name}")].as_str().unwrap());
    let put = |key: &str| {
        let signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        crate::tls::curl(&[&signing[..], &["--user", key, "-X", "PUT", "-d", "x", &format!("{url}/data/x")]].concat())
            .unwrap()
            .0
    };
    assert_eq!(put(&format!("{id}:{secret}")), 200);
    team.audit(|line| line["action"] == "create" && line["key"].is_string());
    std::thread::scope(|scope| (0..50).for_each(|_| drop(scope.spawn(|| assert_eq!(put("wrong:key"), 403)))));
    poll("all wrong keys are counted", || {
        let text = std::fs::read_to_string(team.local.home.join("audit.jsonl")).unwrap();
        let lines = text.lines().flat_map(serde_json::from_str::<serde_json::Value>);
        let count: u64 = lines.map(|line| line["lines"].as_u64().unwrap_or((line["action"] == "sign-in").into())).sum();
        (count >= 50).then_some(()).ok_or(count.to_string())
    });
}

#[test]
fn a_folder_with_its_own_permissions_lists_the_way_to_a_nested_mount() {
    let team = start();
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    run(&team, &format!("mount add /outer {} --read-only --option=permissions=folder", folders[0].path().display()));
    run(&team, &format!("mount add /outer/way/inner {}", folders[1].path().display()));
    assert_eq!(run(&team, "ls /outer"), "way/\n");
}
