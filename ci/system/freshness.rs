//! How old answers may be when another program changes a bucket, and what fresh answers cost.

use crate::distant::{Distant, HOUR, Requests, asking_the_store, read, read_at, write};
use crate::support::noise;
use citius_client::{Client, Config, Status, WriteType};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A little more than the age of answers outside a scan.
const SECOND: Duration = Duration::from_millis(1_050);

fn names(client: &Client) -> Vec<String> {
    client.list("/data/d").unwrap().map(|entry| entry.unwrap().path).collect()
}

fn length(client: &Client, name: &str) -> Result<u64, Status> {
    client.open(&format!("/data/d/{name}")).map(|file| file.len()).map_err(|error| error.status())
}

/// A table of 60 directories with two files each, which were written so long ago that a scan takes them for old.
fn table(name: &str) -> (Distant, Vec<String>) {
    let bucket = Distant::new(name, (0, 0), &[]);
    let keys: Vec<_> = (0..120).map(|number| format!("d/day={:02}/{number}", number / 2)).collect();
    bucket.prefix.put_all(keys.iter().enumerate().map(|(number, key)| (key.clone(), noise(10, number as u64))));
    bucket.local.run(&["load", "/data/d"]);
    sleep(2 * SECOND);
    bucket.requests();
    (bucket, keys.iter().map(|key| format!("/data/{key}")).collect())
}

#[test]
fn by_default_a_library_sees_foreign_changes_after_a_second() {
    let bucket = Distant::new("fresh-second", (2, 10), &[]);
    let client = bucket.local.client();
    for _ in 0..3 {
        assert_eq!(names(&client), ["000", "001"]);
        assert_eq!(["000", "001", "002"].map(|name| length(&client, name)), [Ok(10), Ok(10), Err(Status::NotFound)]);
    }
    bucket.prefix.put_all(["d/000", "d/002"].map(|key| (key.to_owned(), vec![1])));
    bucket.prefix.delete("d/001");
    sleep(SECOND);
    assert_eq!(["000", "001", "002"].map(|name| length(&client, name)), [Ok(1), Err(Status::NotFound), Ok(1)]);
    assert_eq!(names(&client), ["000", "002"]);
}

/// A table format learns the name of a new file from its catalog, and opens it at once.
#[test]
fn what_stands_in_for_the_store_finds_each_new_name_at_once() {
    let bucket = Distant::new("fresh-missing", (8, 10), &[]);
    let clients = [Config { interface: "s3", ..Config::default() }, asking_the_store("")];
    for (kind, client) in clients.map(|config| bucket.local.client_with(config)).iter().enumerate() {
        for number in 0..8 {
            let name = format!("new-{kind}-{number}");
            assert!(!names(client).contains(&name));
            read(client, number);
            assert_eq!([(); 2].map(|()| length(client, &name)), [Err(Status::NotFound); 2]);
            bucket.prefix.put(&format!("d/{name}"), vec![1]);
            assert_eq!(length(client, &name), Ok(1));
            assert!(names(client).contains(&name));
        }
    }
}

#[test]
fn a_scan_of_a_cached_table_costs_a_few_requests_a_second_and_an_idle_cluster_none() {
    let (bucket, paths) = table("fresh-scan");
    for config in [asking_the_store(""), Config::default()] {
        let (client, began) = (bucket.local.client_with(config), Instant::now());
        for (number, path) in paths.iter().enumerate() {
            client.stat(path).unwrap();
            read_at(&client, path, number);
        }
        let requests_max = 12 * (1 + began.elapsed().as_secs() as usize);
        let Requests { lists, heads, gets, .. } = bucket.requests();
        assert!(gets == 0 && lists + heads <= requests_max.min(60), "{lists} listings, {heads} stats, {gets} reads");
        sleep(2 * SECOND);
        assert_eq!(bucket.requests(), Requests::default());
    }
}

/// A data loader has its own list of files. The master did not know the size of their tree, and asked for each file.
#[test]
fn a_shuffled_scan_of_a_tree_that_nobody_has_listed_lists_that_tree() {
    const DIRECTORIES: usize = 300;
    let bucket = Distant::new("fresh-unlisted", (0, 0), &[]);
    bucket.prefix.put_all((0..DIRECTORIES).map(|number| (format!("d/{number:03}/f"), vec![1])));
    sleep(2 * SECOND);
    let client = bucket.local.client();
    bucket.requests();
    // No directory follows an earlier one, so the master cannot take this for a walk in order.
    for number in (0..DIRECTORIES).rev() {
        client.stat(&format!("/data/d/{number:03}/f")).unwrap();
    }
    let Requests { lists, heads, .. } = bucket.requests();
    assert!(lists + heads <= DIRECTORIES / 3, "{lists} listings and {heads} stats");
}

#[test]
fn a_program_that_polls_during_a_scan_sees_a_commit_and_then_the_files_of_that_commit() {
    let (bucket, paths) = table("fresh-poll");
    let client = bucket.local.client();
    let mut unread = paths.iter().enumerate();
    let mut scan_for = |time: Duration| {
        let began = Instant::now();
        for (number, path) in unread.by_ref().take_while(|_| began.elapsed() < time) {
            read_at(&client, path, number);
            sleep(time / 30);
        }
    };
    assert_eq!(length(&client, "_SUCCESS"), Err(Status::NotFound));
    scan_for(SECOND);
    bucket.prefix.put("d/day=59/late", vec![1]);
    bucket.prefix.put("d/_SUCCESS", vec![1]);
    scan_for(SECOND);
    assert_eq!(length(&client, "_SUCCESS"), Ok(1));
    assert_eq!(client.list("/data/d/day=59").unwrap().count(), 3);
}

#[test]
fn a_read_that_has_switched_to_the_new_version_is_not_outdated() {
    let bucket = Distant::new("fresh-switch", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    assert_eq!(length(&client, "000"), Ok(10));
    bucket.prefix.put("d/000", b"theirs".to_vec());
    assert_eq!(client.read_file("/data/d/000").unwrap(), b"theirs");
    write(&client, "000", WriteType::CacheThrough).unwrap();
}

#[test]
fn an_outdated_miss_fails_the_replacement_of_its_file_but_not_the_removal() {
    let bucket = Distant::new("fresh-miss", (1, 10), &[HOUR]);
    let (client, new) = (bucket.local.client(), ["a", "b", "c"]);
    let misses = || assert_eq!(new.map(|name| length(&client, name)), [Err(Status::NotFound); 3]);
    misses();
    bucket.prefix.put_all(["d/a", "d/b"].map(|key| (key.to_owned(), b"theirs".to_vec())));
    misses();
    bucket.local.run(&["ls", "/data/d"]);
    let replace = |name| write(&client, name, WriteType::CacheThrough).map_err(|error| error.status());
    assert_eq!(["a", "c"].map(replace), [Err(Status::Conflict), Ok(())]);
    client.delete("/data/d/b", false).unwrap();
    assert_eq!(client.read_file("/data/d/a").unwrap(), b"theirs");
    assert_eq!(replace("a"), Ok(()));
}

#[test]
fn a_command_sees_the_changes_from_before_its_start() {
    let bucket = Distant::new("fresh-command", (1, 10), &[]);
    for round in 0..3 {
        let (path, content) = (format!("/data/d/new-{round}"), format!("round {round}"));
        bucket.local.run(&["cat", "/data/d/000"]);
        assert_eq!(length(&bucket.local.client(), &format!("new-{round}")), Err(Status::NotFound));
        bucket.prefix.put_all(["d/000", &path[6..]].map(|key| (key.to_owned(), content.clone().into_bytes())));
        bucket.local.run(&[["cat", "ls", "stat"][round], &path]);
        assert_eq!(bucket.local.run(&["cat", "/data/d/000"]), content.as_bytes());
    }
}

#[test]
fn a_pattern_of_a_command_lists_only_the_names_that_can_match() {
    let bucket = Distant::new("fresh-pattern", (0, 0), &[]);
    bucket.prefix.put_all((0..4_500).map(|number| (format!("d/{number:04}"), Vec::new())));
    bucket.requests();
    let listed = String::from_utf8(bucket.local.run(&["ls", "/data/d/412*"])).unwrap();
    let Requests { lists, .. } = bucket.requests();
    assert!(listed.lines().count() == 10 && lists < 5, "{lists} listings for {listed}");
}

#[test]
fn an_outdated_read_fails_the_next_replacement_of_its_file() {
    let bucket = Distant::new("fresh-update", (4, 10), &[HOUR]);
    let (client, other) = (bucket.local.client(), bucket.local.client());
    let replace = |name| write(&client, name, WriteType::CacheThrough).map_err(|error| error.status());
    (0..4).for_each(|number| read(&client, number));
    bucket.prefix.put_all(["d/000", "d/001"].map(|key| (key.to_owned(), b"theirs".to_vec())));
    (0..2).for_each(|number| read(&client, number));
    assert_eq!(["000"; 2].map(replace), [Err(Status::Conflict); 2]);
    assert_eq!(client.delete("/data/d/000", false).unwrap_err().status(), Status::Conflict);
    assert_eq!(client.rename("/data/d/000", "/data/d/000~", false).unwrap_err().status(), Status::Conflict);
    replace("new").unwrap();
    assert_eq!(client.rename("/data/d/new", "/data/d/001", true).unwrap_err().status(), Status::Conflict);
    assert_eq!(["d/000", "d/001"].map(|key| bucket.prefix.get(key).unwrap()), [b"theirs"; 2]);
    assert_eq!(client.read_file("/data/d/000").unwrap(), b"theirs");
    assert_eq!(replace("000"), Ok(()));

    // The last writer wins if the content was current when it was read.
    write(&other, "002", WriteType::CacheThrough).unwrap();
    sleep(SECOND);
    bucket.prefix.put("d/003", b"theirs".to_vec());
    assert_eq!(["002", "003"].map(replace), [Ok(()); 2]);
}

#[test]
fn an_outdated_read_does_not_bring_a_deleted_file_back() {
    let bucket = Distant::new("fresh-deleted", (3, 10), &[HOUR]);
    let client = bucket.local.client();
    let replace = |name| write(&client, name, WriteType::CacheThrough).map_err(|error| error.status());
    (0..3).for_each(|number| read(&client, number));
    ["d/000", "d/001", "d/002"].into_iter().for_each(|key| bucket.prefix.delete(key));
    sleep(3 * SECOND);
    (0..2).for_each(|number| read(&client, number));
    assert_eq!(["000", "000", "002"].map(replace), [Err(Status::Conflict), Err(Status::Conflict), Ok(())]);
    assert_eq!(client.delete("/data/d/001", false).unwrap_err().status(), Status::NotFound);
    assert_eq!(length(&client, "000"), Err(Status::NotFound));
    assert_eq!(replace("000"), Ok(()));
}

#[test]
fn a_second_save_in_the_background_does_not_replace_what_the_first_one_has_left_alone() {
    let bucket = Distant::new("fresh-behind", (1, 10), &[HOUR]);
    let client = bucket.local.client();
    let replace = || write(&client, "000", WriteType::AsyncThrough).map_err(|error| error.status());
    read(&client, 0);
    bucket.prefix.put("d/000", b"theirs".to_vec());
    read(&client, 0);
    assert_eq!(replace(), Ok(()));
    drop(client.persist("/data/d"));
    assert_eq!(replace(), Err(Status::Conflict));
    assert_eq!(bucket.prefix.get("d/000").unwrap(), b"theirs");
}
