//! `citius masters backup`, `restore`, `recover` and `rescue`.

use super::block_on;
use crate::args::{BackupLocation, GlobalArgs};
use crate::error::CliError;
use crate::home::Home;
use crate::home_dir;
use crate::output::{
    counted, eprint_line, escape_unprintable, format_time, human_bytes, json_line, print_hint, print_summary, table,
};
use crate::serve::mounts::{absolute_uri, parse_options};
use crate::under_stores::UNDER_STORES;
use citius_client::raw::wire::{shell_file, without_file_scheme};
use citius_client::{Client, Status};
use citius_control::{BackupObject, RecoveredState, STORE_KEY_FILE, real_path, redact, verify_backup};
use serde_json::json;
use std::fs::{DirBuilder, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Writes a backup to a temporary file, verifies it, and only then stores it under its final name.
pub(super) fn take(
    client: &Client,
    global: &GlobalArgs,
    location: &BackupLocation,
    allow_mounted: bool,
) -> Result<(), CliError> {
    let uri = absolute_uri(&location.file)?;
    let shown = redact(&uri);
    let is_above = |mount: &str| match local_path(&shown).zip(local_path(mount)) {
        Some((file, folder)) => real_path(Path::new(file)).starts_with(real_path(Path::new(folder))),
        None => Path::new(&shown).starts_with(mount),
    };
    if let Some(mount) = client.mounts()?.iter().find(|mount| !allow_mounted && is_above(&mount.uri)) {
        return Err(CliError::usage(format!(
            "{shown} lies in the mount at {}, where every client could read its names and rights: choose another \
             place, or add --allow-mounted",
            mount.path
        )));
    }
    let unwritable = |error: io::Error| CliError::failure(format!("cannot write {shown}: {error}"));
    let folder =
        local_path(&uri).and_then(|path| Path::new(path).parent()).map_or_else(std::env::temp_dir, Path::to_owned);
    // The temporary file has mode 0600, which keeps the backup private.
    let mut copy = tempfile::NamedTempFile::new_in(&folder).map_err(unwritable)?;
    let id = getrandom::u64().map_err(|error| CliError::failure(format!("the system has no random bytes: {error}")))?;
    client.backup(id, |piece| copy.write_all(piece).map_err(unwritable))?;
    let coverage = verify_backup(copy.as_file_mut())?;
    let bytes = copy.as_file().metadata()?.len();
    if let Some(path) = local_path(&uri) {
        copy.as_file().sync_all().map_err(unwritable)?;
        copy.persist(path).map_err(|error| unwritable(error.error))?;
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(unwritable)?;
    } else {
        let options = parse_options(&location.options)?;
        copy.rewind()?;
        block_on(async { BackupObject::open(UNDER_STORES, &uri, &options).await?.upload(copy.as_file_mut()).await })??;
    }
    let index = coverage.last.index;
    let summary = format!("saved the state up to log entry {index} in {shown} ({})", human_bytes(bytes));
    print_summary(global, &json!({ "file": shown, "bytes": bytes, "last_index": index }), &summary)?;
    print_hint(global, &format!("a restore also needs the files token and {STORE_KEY_FILE} from the home of a master"));
    Ok(())
}

/// Creates a master's home (its state directory) from a backup.
pub(super) fn restore(global: &GlobalArgs, location: &BackupLocation, is_dry_run: bool) -> Result<(), CliError> {
    let uri = absolute_uri(&location.file)?;
    let mut file = if let Some(path) = local_path(&uri) {
        File::open(path).map_err(|error| CliError::not_found(format!("cannot read {path}: {error}")))?
    } else {
        let options = parse_options(&location.options)?;
        let copy = tempfile::tempfile()?;
        block_on(async { BackupObject::open(UNDER_STORES, &uri, &options).await?.download(&copy).await })??;
        copy
    };
    let state = match citius_upgrade::read_backup(&mut file)? {
        Some(converted) => RecoveredState::from_converted(converted)?,
        None => RecoveredState::from_backup(&mut file)?,
    };
    if is_dry_run {
        return report(global, &state);
    }
    let home = Home::lock(&home_dir(global)?, false)?;
    if home.dir().join("raft").exists() {
        return Err(CliError::usage(format!(
            "{} holds the log of a master: choose an empty home with --home DIR, or continue from that log with \
             `citius masters recover`",
            home.dir().display()
        )));
    }
    install(global, &home, state)
}

/// Recovers from the loss of the other masters, by making the master of this state directory the cluster's only one.
pub(super) fn recover(global: &GlobalArgs, is_dry_run: bool) -> Result<(), CliError> {
    let dir = home_dir(global)?;
    // The state directory is locked only if it exists, because locking would create it.
    let home = dir.exists().then(|| Home::lock(&dir, false)).transpose()?;
    let state = match citius_upgrade::read_home(&dir)? {
        Some(converted) => RecoveredState::from_converted(converted)?,
        None => RecoveredState::from_home(&dir)?,
    };
    match home.filter(|_| !is_dry_run) {
        Some(home) => install(global, &home, state),
        None => report(global, &state),
    }
}

fn install(global: &GlobalArgs, home: &Home, mut state: RecoveredState) -> Result<(), CliError> {
    block_on(state.check_old_masters_are_down())??;
    let old_log = state.install(home.dir())?;
    report(global, &state)?;
    if !global.json && !global.quiet {
        old_log.inspect(|folder| eprint_line!("The old log is kept in {}.", folder.display()));
        if !state.encrypted_mounts().is_empty() && !home.dir().join(STORE_KEY_FILE).exists() {
            eprint_line!(
                "Copy the file {STORE_KEY_FILE} of an old master into {}. Without it, give the mounts their keys again \
                 with `citius mount set`.",
                home.dir().display()
            );
        }
        let flags = if home.dir().join("token").exists() { "" } else { " --token-file OLD_TOKEN" };
        eprint_line!(
            "Next:\n  1. Start `citius master --home {}{flags}` without --join, at an address that workers know.\n  \
             2. Let the other masters join with empty homes.\n  \
             3. Remove the tokens, users and S3 keys that were revoked since.\n  \
             4. Save what you need with `citius masters rescue`, and run `citius masters finish-recovery`.",
            shell_file(home.dir())
        );
    }
    Ok(())
}

/// Prints what the recovered master state contains, and which changes may be missing from it.
fn report(global: &GlobalArgs, state: &RecoveredState) -> Result<(), CliError> {
    let coverage = &state.coverage;
    let abandoned = &state.abandoned;
    let writes: Vec<_> = abandoned.writes.iter().map(ToString::to_string).collect();
    let mounts = state.encrypted_mounts().into_iter().map(str::to_owned).collect();
    let users = state.suspended_users().map(|user| user.name.clone()).collect();
    let keys = state.suspended_access_keys().map(str::to_owned).collect();
    let mut out = io::stdout().lock();
    if global.json {
        let tokens = state.suspended_tokens().map(|token| json!({ "id": token.id.to_string(), "user": token.user }));
        let ttls: Vec<_> =
            abandoned.ttls.iter().map(|ttl| json!({ "path": ttl.path, "expires_ms": ttl.expires_ms })).collect();
        let report = json!({
            "last_term": coverage.last.term,
            "last_index": coverage.last.index,
            "complete_until_ms": state.last_change_ms(),
            "pending_files": state.pending_files(),
            "aborted_writes": writes,
            "interrupted_changes": abandoned.changes,
            "cancelled_jobs": abandoned.jobs.iter().map(|job| job.0).collect::<Vec<_>>(),
            "removed_ttls": ttls,
            "encrypted_mounts": mounts,
            "suspended_users": users,
            "suspended_tokens": tokens.collect::<Vec<_>>(),
            "suspended_s3_keys": keys,
        });
        return Ok(json_line(&mut out, &report)?);
    }
    writeln!(
        out,
        "The state ends at {} with log entry {}. It has {}.\n\
         Later changes may be missing: unpersisted files and their renames and deletes, mounts and their options, attributes, \
         pins, quotas, TTLs, jobs and lineage records. The content of files in under-stores is not affected.\n\
         Later rights may be missing too, so private paths may be open: users, groups and revoked tokens; in folders \
         without permissions=folder, in HDFS and SFTP, and with attributes=masters, all owners, modes and ACLs; in \
         buckets, those not yet stored. Set them again before you let users in.",
        format_time(state.last_change_ms()),
        coverage.last,
        counted(state.pending_files() as u64, "pending file"),
    )?;
    if state.has_root_in_home() {
        writeln!(
            out,
            "The files of / are in the folder root in the home of the first master, and no part of the state."
        )?;
    }
    let jobs = abandoned.jobs.iter().map(ToString::to_string).collect();
    let ttls = abandoned.ttls.iter().map(|ttl| format!("{} at {}", ttl.path, format_time(ttl.expires_ms))).collect();
    let tokens =
        state.suspended_tokens().map(|token| format!("{} of {} {}", token.id, token.user, token.note)).collect();
    for (title, items) in [
        ("Writes that are aborted, unless they have reached their under-store", &writes),
        ("Paths whose change is not continued; it may have happened, or a part of it", &abandoned.changes),
        ("Jobs that are cancelled", &jobs),
        ("TTLs that are removed, because their paths may hold new data; set them again", &ttls),
        ("Mounts whose keys are encrypted, and need the file store-key", &mounts),
        ("Tokens that are refused until the recovery is finished; remove revoked ones with `citius token rm`", &tokens),
        ("Users who cannot sign in until the recovery is finished; remove former ones with `citius user rm`", &users),
        ("S3 keys that are refused until the recovery is finished; remove revoked ones with `citius s3 key rm`", &keys),
    ] {
        if !items.is_empty() {
            writeln!(out, "{title}:")?;
            items.iter().try_for_each(|item| writeln!(out, "  {}", escape_unprintable(item)))?;
        }
    }
    Ok(())
}

/// Extracts the unpersisted files from workers' on-disk journals into the new folder `to`.
pub(super) fn rescue(global: &GlobalArgs, journals: &[PathBuf], to: &Path) -> Result<(), CliError> {
    let rescued = DirBuilder::new().mode(0o700).create(to).and_then(|()| citius_engine::rescue_journals(journals, to));
    let rescued = rescued.map_err(|error| {
        CliError::failure(format!(
            "cannot copy the journals to {}: {error}; check their paths, and name a new folder",
            to.display()
        ))
    })?;
    let mut out = io::stdout().lock();
    if global.json {
        for file in &rescued {
            let path = file.path.to_string_lossy();
            json_line(&mut out, &json!({ "path": path, "length": file.length, "has_gap": file.has_gap }))?;
        }
    } else if !global.quiet {
        let rows = rescued.iter().map(|file| {
            let note = if file.has_gap { "cut short at a missing block" } else { "" };
            vec![file.path.display().to_string(), human_bytes(file.length), note.to_owned()]
        });
        write!(out, "{}", table(&["file", ">size", "note"], rows))?;
    }
    let cut = rescued.iter().filter(|file| file.has_gap).count() as u64;
    if cut > 0 {
        let message =
            format!("blocks are missing or damaged in {}: name the journals of all workers", counted(cut, "file"));
        return Err(CliError::from_status(Status::DataLost, message));
    }
    Ok(())
}

/// Returns the local path that an absolute URI names, or `None` if the URI is that of a remote object.
fn local_path(uri: &str) -> Option<&str> {
    Some(without_file_scheme(uri)).filter(|path| path.starts_with('/'))
}
