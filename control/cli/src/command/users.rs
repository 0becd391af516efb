//! `citius user`, `token` and `whoami`.

use crate::args::{GlobalArgs, TokenCommand, UserArgs, UserCommand};
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable, format_time, json_line, print_list, table};
use citius_client::{Client, TokenInfo, User, UserRole};
use std::io::Write;

pub(crate) fn user(client: &Client, global: &GlobalArgs, command: &UserCommand) -> Result<(), CliError> {
    match command {
        UserCommand::Add(args) => {
            client.add_user(changed(User::new(&args.name, UserRole::Writer), args))?;
            if !global.quiet && !global.json {
                eprint_line!(
                    "Next: `citius token add {}`. A mount is open to all users until its root has a mode.",
                    args.name
                );
            }
            Ok(())
        }
        UserCommand::Set(args) => {
            let missing = || CliError::not_found(format!("there is no user {:?}: see `citius user ls`", args.name));
            let user = client.users()?.into_iter().find(|user| user.name == args.name).ok_or_else(missing)?;
            Ok(client.set_user(changed(user, args))?)
        }
        UserCommand::Rm { name } => Ok(client.remove_user(name)?),
        UserCommand::Ls => print_users(global, &client.users()?),
    }
}

pub(crate) fn whoami(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    print_users(global, &[client.whoami()?])
}

pub(crate) fn token(client: &Client, global: &GlobalArgs, command: &TokenCommand) -> Result<(), CliError> {
    match command {
        TokenCommand::Add { user, expires, note } => {
            let (token, mut out) =
                (client.issue_token(user, note.as_deref().unwrap_or_default(), *expires)?, std::io::stdout());
            if global.json {
                return Ok(json_line(&mut out, &citius_api::IssuedToken::from(token))?);
            }
            Ok(writeln!(out, "{}", token.to_hex())?)
        }
        TokenCommand::Rm { id } => Ok(client.revoke_token(*id)?),
        TokenCommand::Ls => {
            let mut tokens = client.tokens()?;
            tokens.sort_by(|one, other| one.user.cmp(&other.user));
            let row = |it: &TokenInfo| {
                let expires = it.expires_ms.map_or("never".to_owned(), format_time);
                vec![it.id.to_string(), it.user.clone(), expires, escape_unprintable(&it.note)]
            };
            let values: Vec<_> = tokens.iter().cloned().map(citius_api::TokenInfo::from).collect();
            Ok(print_list(global, &values, |_| table(&["id", "user", "expires", "note"], tokens.iter().map(row)))?)
        }
    }
}

fn changed(user: User, UserArgs { role, groups, impersonate, .. }: &UserArgs) -> User {
    let named = |groups: &Vec<String>| groups.iter().filter(|name| !name.is_empty()).cloned().collect();
    User {
        role: role.unwrap_or(user.role),
        can_impersonate: impersonate.unwrap_or(user.can_impersonate),
        groups: groups.as_ref().map_or(user.groups, named),
        name: user.name,
    }
}

fn print_users(global: &GlobalArgs, users: &[User]) -> Result<(), CliError> {
    let row = |it: &User| {
        let more = if it.can_impersonate { ", impersonates" } else { "" };
        vec![it.name.clone(), format!("{}{more}", it.role.name()), it.groups.join(",")]
    };
    let values: Vec<_> = users.iter().cloned().map(citius_api::User::from).collect();
    Ok(print_list(global, &values, |_| table(&["name", "role", "groups"], users.iter().map(row)))?)
}
