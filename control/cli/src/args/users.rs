//! Arguments of the commands for users, tokens and ACLs.

use super::{Targets, parse_duration, parse_size};
use citius_client::{SharedLimit, TokenId, UserRole};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, Subcommand};
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Add a user. `citius token add` then makes a token to sign in with.
    #[command(before_help = "Examples:
  citius user add ada --groups research,ml
  citius user add prometheus --role monitor")]
    Add(UserArgs),
    /// Change the role, the groups or the limits of a user.
    ///
    /// The built-in user `client` represents everyone who uses the cluster's shared client token. It may access all
    /// files while the cluster has no users, and is then a writer, unless you give it a role.
    #[command(before_help = "Examples:
  citius user set ada --groups research
  citius user set ada --limit must-cache-bytes=100GiB --limit jobs=fair
  citius user set client --role monitor")]
    Set(UserArgs),
    /// Remove a user, and revoke all tokens of that user. Files keep the name as their owner.
    #[command(before_help = "Example:
  citius user rm ada")]
    Rm {
        /// Name of the user.
        name: String,
    },
    /// Show a user's usage of the resource limits that all users share.
    ///
    /// An eighth of each limit is reserved for superusers and administrators. Of the remainder, a user may take half of
    /// what other users are not using. `citius user set --limit` overrides this.
    #[command(before_help = "Examples:
  citius user show
  citius user show ada
  citius user show --all")]
    Show {
        /// Name of the user [default: you].
        name: Option<String>,
        /// Show the 20 largest users of each limit.
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
    /// List the users.
    #[command(before_help = "Example:
  citius user ls")]
    Ls,
}

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    /// Name of the user: letters, digits and ._-@
    pub(crate) name: String,
    /// A monitor reads only metrics. Readers and writers use files as their modes allow, and a superuser all files. An
    /// administrator also changes mounts and users [default: writer].
    #[arg(long, value_parser = PossibleValuesParser::new(UserRole::ALL.map(UserRole::name)).map(role_named))]
    pub(crate) role: Option<UserRole>,
    /// Comma-separated groups of the user. New files get the first group. An empty string means no groups.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) groups: Option<Vec<String>>,
    /// Let this user, typically a service, act on behalf of any user who is not a superuser [default: false].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) impersonate: Option<bool>,
    /// The user's allowance of a shared resource limit, or `fair` for the default fair share. Can be repeated.
    #[arg(long = "limit", value_name = "NAME=AMOUNT", value_parser = parse_limit)]
    pub(crate) limits: Vec<(SharedLimit, Option<u64>)>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Make a token for a user, and print it. It cannot be shown again.
    #[command(before_help = "Example:
  (umask 077; citius token add ada --expires 90d --note laptop > ada.token)
  citius --token-file ada.token ls /")]
    Add {
        /// Name of the user.
        user: String,
        /// How long the token is valid, such as 12h or 90d [default: until it is revoked].
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        expires: Option<Duration>,
        /// Purpose of the token.
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// List your valid tokens; as an administrator, those of all users.
    #[command(before_help = "Example:
  citius token ls")]
    Ls,
    /// Revoke a token.
    #[command(before_help = "Example:
  citius token rm 5f0c1e9a7b3d2c48")]
    Rm {
        /// Id of the token, as `citius token ls` shows it.
        #[arg(value_parser = parse_token_id)]
        id: TokenId,
    },
}

#[derive(Args, Debug)]
#[command(before_help = "Example:
  citius getfacl /data/tables")]
pub(crate) struct GetfaclArgs {
    /// Files or directories to show.
    #[arg(value_name = "PATH", required = true)]
    pub(crate) paths: Vec<String>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true).multiple(true), before_help = "Examples:
  citius setfacl -m user:ada:rw /data/a.csv
  citius setfacl -R -m group:ml:rX,default:group:ml:rx /data/tables
  citius setfacl -x user:ada /data/a.csv")]
pub(crate) struct SetfaclArgs {
    /// Entries to add or to replace, such as user:ada:rw. X stands for x on directories only; the prefix default: or d:
    /// means the ACL that new entries of a directory get.
    #[arg(long, short, value_name = "ENTRIES", value_delimiter = ',', group = "change")]
    pub(crate) modify: Vec<String>,
    /// Entries to remove, such as user:ada.
    #[arg(long, short = 'x', value_name = "ENTRIES", value_delimiter = ',', group = "change")]
    pub(crate) remove: Vec<String>,
    /// Remove all extended ACL entries and the default ACL, leaving only the mode.
    #[arg(long, short = 'b', group = "change")]
    pub(crate) remove_all: bool,
    /// Remove the default ACL.
    #[arg(long, short = 'k', group = "change")]
    pub(crate) remove_default: bool,
    /// Apply all entries to the default ACL.
    #[arg(long, short)]
    pub(crate) default: bool,
    /// Accept users and groups that the cluster does not know.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) targets: Targets,
}

#[allow(clippy::needless_pass_by_value, reason = "clap passes it so")]
fn role_named(name: String) -> UserRole {
    UserRole::ALL.into_iter().find(|role| role.name() == name).expect("only these names are accepted")
}

fn parse_limit(text: &str) -> Result<(SharedLimit, Option<u64>), String> {
    let (name, amount) = text.split_once('=').ok_or("expected NAME=AMOUNT, such as jobs=800")?;
    let limit = name.parse::<SharedLimit>().map_err(|failure| failure.message)?;
    let amount = match amount {
        "fair" => None,
        _ if limit.is_of_bytes() => Some(parse_size(amount)?),
        _ => Some(amount.parse().map_err(|_| format!("{name} takes a count, or fair"))?),
    };
    Ok((limit, amount))
}

fn parse_token_id(text: &str) -> Result<TokenId, String> {
    TokenId::from_hex(text).ok_or_else(|| "expected the 16 digits that `citius token ls` shows".to_owned())
}
