//! Connects the HTTP API and the web UI to a master.

use citius_api::{Api, ApiConfig, Setting};
use citius_client::{Client, Token};
use citius_control::{HttpApplication, HttpApplicationFactory};
use std::io::IsTerminal;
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
            is_authenticated: Box::new(move |request| api.is_authenticated(request)),
        }
    }))
}

/// The sign-in link for standard output, unless that is probably a log: a master's is, if it is no terminal.
pub(super) fn link(client: &Client, token: &Token, path: Option<&str>, is_local: bool) -> Option<String> {
    let is_for_person = std::io::stdout().is_terminal() || (is_local && std::env::var_os("JOURNAL_STREAM").is_none());
    let cluster = is_for_person.then(|| citius_api::status(client))?.ok()?;
    citius_api::sign_in_link(&cluster, token, &super::host_name(), path).ok()
}
