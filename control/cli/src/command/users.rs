//! `citius user`, `token` and `whoami`.

use crate::args::{GlobalArgs, TokenCommand, UserArgs, UserCommand};
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable, format_time, human_bytes, json_line, print_list, table};
use citius_api::LimitUse;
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
        UserCommand::Show { all: true, .. } => print_uses(client, global, None),
        UserCommand::Show { name: Some(name), .. } => print_uses(client, global, Some(name)),
        UserCommand::Show { name: None, .. } => print_uses(client, global, Some(&client.whoami()?.name)),
        UserCommand::Ls => print_users(global, &client.users()?),
    }
}

pub(crate) fn whoami(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    print_users(global, &[client.whoami()?])
}

pub(crate) fn token(client: &Client, global: &GlobalArgs, command: &TokenCommand) -> Result<(), CliError> {
    match command {
        TokenCommand::Add { user, expires, note } => {
            let token = client.issue_token(user, note.as_deref().unwrap_or_default(), *expires)?;
            let mut out = std::io::stdout();
            if global.json {
                return Ok(json_line(&mut out, &citius_api::IssuedToken::from(token))?);
            }
            Ok(writeln!(out, "{}", token.to_hex())?)
        }
        TokenCommand::Rm { id } => Ok(client.revoke_token(*id)?),
        TokenCommand::Ls => {
            let mut tokens = client.tokens()?;
            tokens.sort_by(|one, other| one.user.cmp(&other.user));
            let row = |token: &TokenInfo| {
                let expires = token.expires_ms.map_or("never".to_owned(), format_time);
                vec![token.id.to_string(), token.user.clone(), expires, escape_unprintable(&token.note)]
            };
            let values: Vec<_> = tokens.iter().cloned().map(citius_api::TokenInfo::from).collect();
            Ok(print_list(global, &values, |_| table(&["id", "user", "expires", "note"], tokens.iter().map(row)))?)
        }
    }
}

fn print_uses(client: &Client, global: &GlobalArgs, user: Option<&str>) -> Result<(), CliError> {
    let uses = Vec::from_iter(client.limit_uses(user)?.into_iter().map(LimitUse::from));
    if let Some(name) = user.filter(|_| uses.is_empty() && !global.json) {
        return Ok(writeln!(
            std::io::stdout(),
            "{name} may use all of each limit. `citius user show --all` shows the others."
        )?);
    }
    let row = |row: &LimitUse| {
        let shown = |amount: u64| if row.limit.ends_with("-bytes") { human_bytes(amount) } else { amount.to_string() };
        vec![
            row.user.clone(),
            row.limit.clone(),
            shown(row.used),
            shown(row.allowance),
            shown(row.size),
            row.description.to_owned(),
        ]
    };
    let titles = ["user", "limit", ">used", ">allowed", ">size", "counts"];
    Ok(print_list(global, &uses, |uses| table(&titles, uses.iter().map(row)))?)
}

fn changed(mut user: User, UserArgs { role, groups, impersonate, limits, .. }: &UserArgs) -> User {
    for (limit, amount) in limits {
        user.limits.retain(|(name, _)| name != limit.name());
        user.limits.extend(amount.map(|amount| (limit.name().to_owned(), amount)));
    }
    let named = |groups: &Vec<String>| groups.iter().filter(|name| !name.is_empty()).cloned().collect();
    User {
        role: role.unwrap_or(user.role),
        can_impersonate: impersonate.unwrap_or(user.can_impersonate),
        groups: groups.as_ref().map_or(user.groups, named),
        ..user
    }
}

fn print_users(global: &GlobalArgs, users: &[User]) -> Result<(), CliError> {
    let row = |user: &User| {
        let more = if user.can_impersonate { ", impersonates" } else { "" };
        vec![user.name.clone(), format!("{}{more}", user.role.name()), user.groups.join(",")]
    };
    let values: Vec<_> = users.iter().cloned().map(citius_api::User::from).collect();
    Ok(print_list(global, &values, |_| table(&["name", "role", "groups"], users.iter().map(row)))?)
}
