//! `citius getfacl` and `setfacl`, which behave like the Linux commands of these names.

use super::attributes::change_all;
use super::pattern::{Matches, expand};
use crate::args::{GetfaclArgs, GlobalArgs, SetfaclArgs};
use crate::error::CliError;
use crate::mode::mode_of;
use crate::output::{escape_unprintable, print_value};
use citius_client::raw::wire::{AccessOperation, Failure, rights_text};
use citius_client::{AclChange, AclEdit, AclEntry, AclTag, Client, EntryKind, Permissions};

pub(crate) fn getfacl(client: &Client, global: &GlobalArgs, args: &GetfaclArgs) -> Result<(), CliError> {
    super::for_each(&expand(client, global, &args.paths, Matches::All)?, |path| {
        let permissions = client.permissions(path)?;
        let text = text_of(path, &permissions);
        print_value(global, &citius_api::Permissions::new(path, permissions), |out| writeln!(out, "{text}"))
    })
}

fn text_of(path: &str, Permissions { owner, group, flags, access, default }: &Permissions) -> String {
    let [path, owner, group] =
        [Some(path), owner.as_deref(), group.as_deref()].map(|name| escape_unprintable(name.unwrap_or("-")));
    let mut text = format!("# file: {path}\n# owner: {owner}\n# group: {group}\n");
    if *flags != 0 {
        let letters = [(0o4000, 's'), (0o2000, 's'), (0o1000, 't')]
            .map(|(bit, letter)| if flags & bit == 0 { '-' } else { letter });
        text += &format!("# flags: {}\n", String::from_iter(letters));
    }
    for (prefix, acl) in [("", access), ("default:", default)] {
        for entry in &acl.0 {
            let mask = acl.get(&AclTag::Mask).filter(|_| !matches!(entry.tag, AclTag::Owner | AclTag::Other));
            let effective = mask.map(|mask| mask & entry.rights).filter(|rights| *rights != entry.rights);
            let remark = effective.map(|rights| format!("\t#effective:{}", rights_text(rights))).unwrap_or_default();
            text += &format!("{prefix}{entry}{remark}\n");
        }
    }
    text
}

pub(crate) fn setfacl(client: &Client, global: &GlobalArgs, args: &SetfaclArgs) -> Result<(), CliError> {
    let parse = |search| change_of(args, search).map_err(|failure| CliError::usage(failure.message));
    let of_directory = parse("x")?;
    let [mut of_program, mut of_file] = [of_directory.clone(), parse("-")?];
    if args.targets.recursive {
        (of_program.default, of_file.default) = Default::default();
    }
    let names = if args.force { Vec::new() } else { of_directory.names() };
    change_all(client, global, &args.targets, &names, |path, info| {
        let change = match info.kind {
            EntryKind::Directory => &of_directory,
            EntryKind::File if mode_of(info) & 0o111 != 0 => &of_program,
            EntryKind::File => &of_file,
        };
        Ok(AccessOperation::ChangeAcl(path.to_owned(), change.clone()).into())
    })
}

/// Builds the ACL change from the arguments. Each `X` in the permissions is replaced by the value of `search`: `x` for
/// directories and executable files, and `-` for other files.
fn change_of(args: &SetfaclArgs, search: &str) -> Result<AclChange, Failure> {
    let mut edits =
        [args.remove_all, args.remove_all || args.remove_default].map(|strip| AclEdit { strip, ..AclEdit::default() });
    let split = |text: &str| match text.split_once(':') {
        Some(("d" | "default", rest)) => (1, rest.to_owned()),
        _ => (usize::from(args.default), text.to_owned()),
    };
    for (which, text) in args.remove.iter().map(|text| split(text)) {
        edits[which].remove.push(text.trim_end_matches(':').parse()?);
    }
    for (which, text) in args.modify.iter().map(|text| split(text)) {
        let (tag, rights) = text.split_at(text.rfind(':').unwrap_or(text.len()));
        edits[which].set.push(format!("{tag}{}", rights.replace('X', search)).parse::<AclEntry>()?);
    }
    let [access, default] = edits;
    Ok(AclChange { access, default })
}
