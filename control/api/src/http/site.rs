//! The files of the web UI. They are the same for everyone, and need no token.

use super::error::ApiError;
use super::{Api, Reply};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::IntoResponse;
use citius_client::Status;
use std::sync::Arc;

/// Path and content of each file in `control/ui/site`.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/site.rs"));
/// Nothing is loaded from other origins, and no text of a page can become a script.
const POLICY: &str =
    "default-src 'self'; img-src 'self' blob: data:; object-src 'none'; base-uri 'none'; frame-ancestors 'none'";

pub(super) async fn serve(State(api): State<Arc<Api>>, uri: Uri) -> Reply<impl IntoResponse> {
    let name = uri.path().strip_prefix("/ui/").unwrap_or("index.html");
    let content = match &api.config.site_dir {
        None => FILES.iter().find(|(path, _)| *path == name).map(|(_, content)| Bytes::from_static(content)),
        Some(_) if name.split('/').any(|part| part.is_empty() || part.starts_with('.')) => None,
        Some(dir) => tokio::fs::read(dir.join(name)).await.ok().map(Bytes::from),
    };
    let content = content.ok_or_else(|| ApiError::new(Status::NotFound, "the web UI has no such file"))?;
    Ok(([(header::CONTENT_TYPE, content_type(name)), (header::CONTENT_SECURITY_POLICY, POLICY)], content))
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("woff2") => "font/woff2",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}
