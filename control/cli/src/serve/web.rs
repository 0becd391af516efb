//! Connects the HTTP API and the web UI to a master.

use super::mounts::{self, StartupMount};
use citius_api::{Api, ApiConfig, Setting};
use citius_client::{Client, Token};
use citius_control::{HttpApplication, HttpApplicationFactory};
use std::io::{IsTerminal, Write};
use std::sync::Arc;

pub(super) fn application(token: Token, settings: Vec<Setting>) -> HttpApplicationFactory {
    HttpApplicationFactory(Arc::new(move |addresses| {
        let api = Api::start(ApiConfig {
            master: addresses.rpc.to_string(),
            http_address: addresses.http.to_string(),
            token: token.clone(),
            settings: settings.clone(),
            site_dir: std::env::var_os("CITIUS_UI_DIR").map(Into::into),
        });
        HttpApplication {
            router: api.router(),
            calls: Some(api.turns().clone()),
            token_of: Box::new(move |request| api.token_of(request)),
        }
    }))
}

/// Prints a sign-in link. It is a credential, so it goes to standard output, and not even there if that is probably a
/// log: a master's is, if it is no terminal.
pub(super) fn print_link(client: &Client, token: &Token, mounts: &[StartupMount], is_local: bool) {
    let is_for_person = std::io::stdout().is_terminal() || (is_local && std::env::var_os("JOURNAL_STREAM").is_none());
    if is_for_person
        && let Ok(cluster) = citius_api::status(client)
        && let Ok(link) = citius_api::sign_in_link(&cluster, token, &super::host_name(), mounts::first_path(mounts))
    {
        let _ = writeln!(std::io::stdout(), "Web UI: {link}");
    }
}
