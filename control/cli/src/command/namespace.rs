//! `citius mv`, `rm`, `mkdir`.

use super::copy_path::{self, CopyPath, Targets};
use super::job;
use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, MkdirArgs, MvArgs, RmArgs};
use crate::error::CliError;
use citius_client::raw::wire::shell_operand;
use citius_client::{Client, Error, JobKind, JobSpec, NamespacePath, Status};

/// Moves files and directories; into the destination if that is a directory, as mv(1) does.
pub(crate) fn mv(client: &Client, global: &GlobalArgs, args: &MvArgs) -> Result<(), CliError> {
    let (mut sources, to) = copy_path::parse_arguments(client, global, &args.paths, JobKind::Move, Matches::Outermost)?;
    sources.sort_by_key(|source| NamespacePath::copy_round(&source.to_string()));
    let mut targets = Targets::new(client, &args.paths, &sources, to)?;
    let mut jobs = Vec::new();
    let mut rename = |source: &CopyPath| {
        let target = targets.of(source)?;
        let (CopyPath::Namespace(from), CopyPath::Namespace(to)) = (source, &target) else {
            return Err(CliError::usage(format!(
                "cannot move {source} to {target}: mv works only within the namespace, where paths start with /; use \
                 `citius cp -r`, and then remove the source"
            )));
        };
        targets.claim(source, &target)?;
        match client.rename(from, to, args.force) {
            Err(error) if error.status() == Status::CrossMount => {
                let spec = JobSpec::new(JobKind::Move, vec![from.clone()]);
                jobs.push(JobSpec { targets: vec![to.clone()], overwrite: args.force, ..spec });
                Ok(())
            }
            renamed => Ok(renamed?),
        }
    };
    let mut has_failed = false;
    let renamed = super::for_each(&sources, |source| {
        if has_failed && NamespacePath::copy_round(&source.to_string()) > 0 {
            return Err(Error::marker_left_out(&source.to_string()).into());
        }
        rename(source).inspect_err(|_| has_failed = true)
    });
    let moved = if jobs.is_empty() { Ok(()) } else { job::submit_moves(client, global, &args.job, &jobs) };
    if let (Err(earlier), Err(_)) = (&renamed, &moved) {
        earlier.report(global.json);
    }
    moved.and(renamed)
}

/// Removes files and directories.
pub(crate) fn rm(client: &Client, global: &GlobalArgs, args: &RmArgs) -> Result<(), CliError> {
    let mut paths = Vec::new();
    for text in &args.paths {
        if matches!(text.trim_end_matches('/').rsplit('/').next(), Some("." | "..")) {
            return Err(CliError::usage(format!(
                "refusing to remove {text}: name the directory without . or .. at the end"
            )));
        }
        match expand(client, global, [text], Matches::for_command(args.recursive)) {
            Err(error) if args.force && error.is_not_found() => {}
            matches if args.recursive => paths.extend(matches?),
            // Entries come before their directories.
            matches => paths.extend(matches?.into_iter().rev()),
        }
    }
    super::change_each(&paths, async |path| match client.as_async().delete(path, args.recursive).await {
        Err(error) if args.force && error.status() == Status::NotFound => Ok(()),
        Err(error) if error.status() == Status::NotEmpty => Err(CliError::failure(format!(
            "{error}. To remove the directory with its contents, run `citius rm -r {}`",
            shell_operand(&path)
        ))),
        result => Ok(result?),
    })
}

/// Creates directories.
pub(crate) fn mkdir(client: &Client, args: &MkdirArgs) -> Result<(), CliError> {
    super::change_each(&args.paths, async |path| Ok(client.as_async().mkdir(path, args.parents).await?))
}
