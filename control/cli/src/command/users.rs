//! `citius user`, `token` and `whoami`.

use crate::args::{GlobalArgs, TokenCommand, UserArgs, UserCommand};
use crate::error::CliError;
use crate::output::{
    escape_unprintable, format_time, human_bytes, print_hint, print_list, print_table, print_value, table,
};
use citius_api::{IssuedToken, LimitUse, TokenInfo};
use citius_client::raw::wire::shell_operand;
use citius_client::raw::wire::{ADMIN_USER, CLIENT_USER};
use citius_client::{Client, User, UserRole};
use std::io::Write;

pub(crate) fn user(client: &Client, global: &GlobalArgs, command: &UserCommand) -> Result<(), CliError> {
    match command {
        UserCommand::Add(args) => {
            client.add_user(changed(User::new(&args.name, UserRole::Writer), args))?;
            let caveat = "Until a mount's root has a mode, all users may add names there.";
            print_hint(global, &format!("Next: `citius token add {}`. {caveat}", shell_operand(&args.name)));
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

pub(super) fn has_added_users(client: &Client) -> Result<bool, CliError> {
    Ok(client.users()?.iter().any(|user| ![ADMIN_USER, CLIENT_USER].contains(&user.name.as_str())))
}

pub(crate) fn whoami(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    print_users(global, &[client.whoami()?])
}

pub(crate) fn token(client: &Client, global: &GlobalArgs, command: &TokenCommand) -> Result<(), CliError> {
    match command {
        TokenCommand::Add { user, expires, note } => {
            let issued = IssuedToken::from(client.issue_token(user, note.as_deref().unwrap_or_default(), *expires)?);
            print_value(global, &issued, |out| writeln!(out, "{}", issued.token))
        }
        TokenCommand::Rm { id } => Ok(client.revoke_token(*id)?),
        TokenCommand::Ls => {
            let mut tokens = Vec::from_iter(client.tokens()?.into_iter().map(TokenInfo::from));
            tokens.sort_by(|one, other| one.user.cmp(&other.user));
            let row = |token: &TokenInfo| {
                let expires = token.expires_ms.map_or("never".to_owned(), format_time);
                vec![token.id.clone(), token.user.clone(), expires, escape_unprintable(&token.note)]
            };
            print_table(global, &tokens, &["id", "user", "expires", "note"], row)
        }
    }
}

fn print_uses(client: &Client, global: &GlobalArgs, user: Option<&str>) -> Result<(), CliError> {
    let uses = Vec::from_iter(client.limit_uses(user)?.into_iter().map(LimitUse::from));
    if let Some(name) = user.filter(|_| uses.is_empty() && !global.json) {
        let text = format!("{name} may use all of each limit. `citius user show --all` shows the others.");
        return Ok(writeln!(std::io::stdout(), "{text}")?);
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
    print_table(global, &uses, &["user", "limit", ">used", ">allowed", ">size", "counts"], row)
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
