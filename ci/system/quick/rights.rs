//! Modes decide what a user may do. `../access` compares every request with a model.

use crate::local_with_folder;
use citius_client::{Attributes, Client, Config, CreateOptions, Endpoint, Error, MountOptions, Status};

fn is_allowed<T>(result: Result<T, Error>) -> bool {
    result.inspect_err(|error| assert_eq!(error.status(), Status::PermissionDenied, "{error}")).is_ok()
}

#[test]
fn the_owner_writes_the_group_reads_and_others_see_nothing() {
    let (local, _data) = local_with_folder(&[]);
    for line in [
        "user add owner --groups=team",
        "user add member --groups=team",
        "user add other",
        "mkdir /data/d",
        "chown owner:team /data/d",
        "chmod 750 /data/d",
    ] {
        local.run(&Vec::from_iter(line.split(' ')));
    }
    let connect = |user| {
        let token = local.client().issue_token(user, "test", None).unwrap();
        Client::connect(Endpoint::new(local.endpoint(), token), Config::default()).unwrap()
    };
    let write = |client: &Client, path| {
        client.write_file(path, b"secret", CreateOptions { overwrite: true, ..CreateOptions::default() })
    };
    let private = || Attributes { mode: Some(0o600), ..Attributes::default() };
    let owner = connect("owner");
    write(&owner, "/data/d/shared").unwrap();
    write(&owner, "/data/d/private").unwrap();
    local.run(&["chmod", "600", "/data/d/private"]);

    for (user, can_read, is_owner) in [("other", false, false), ("member", true, false), ("owner", true, true)] {
        let client = connect(user);
        let reads = [
            is_allowed(client.stat("/data/d/shared")),
            is_allowed(client.read_file("/data/d/shared")),
            is_allowed(client.list("/data/d").and_then(Iterator::collect::<Result<Vec<_>, _>>)),
        ];
        assert_eq!(reads, [can_read; 3], "{user}");
        let as_owner = [
            is_allowed(client.read_file("/data/d/private")),
            is_allowed(write(&client, "/data/d/new")),
            is_allowed(write(&client, "/data/d/shared")),
            is_allowed(client.mkdir("/data/d/below", false)),
            is_allowed(client.set_attributes("/data/d/shared", private())),
            is_allowed(client.rename("/data/d/shared", "/data/d/renamed", false)),
            is_allowed(client.delete("/data/d/private", false)),
        ];
        assert_eq!(as_owner, [is_owner; 7], "{user}");
        assert!(!is_allowed(client.mount_add("/more", "scratch:", MountOptions::default())), "{user}");
    }
}
