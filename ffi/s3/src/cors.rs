//! Checks cross-origin requests from browsers against their bucket's CORS rules. See the Fetch standard, "CORS
//! protocol".

use crate::error::{Result, refusal};
use crate::properties::{CORS, find};
use citius_client::AsyncClient;
use http::{HeaderMap, Method, header};
use s3s::dto::CORSRule;

const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

pub(crate) fn encode_rules(rules: &[CORSRule]) -> Result<String> {
    let is_valid = |rule: &CORSRule| {
        let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
        rule.allowed_methods.iter().all(|method| METHODS.contains(&method.as_str()))
            && patterns.all(|pattern| pattern.matches('*').count() <= 1)
    };
    let text = serde_json::to_string(rules).ok().filter(|_| rules.iter().all(is_valid));
    text.ok_or_else(|| {
        refusal!(InvalidRequest, "a rule may allow {METHODS:?}, and have one * in each origin and header")
    })
}

/// Returns the rules of the bucket that this directory stands for.
pub(crate) async fn rules_of(client: &AsyncClient, directory: &str) -> Result<Option<Vec<CORSRule>>> {
    let properties = client.directory_properties(directory).await?;
    Ok(find(&properties, CORS).and_then(|text| serde_json::from_str(text).ok()))
}

/// Returns the CORS response headers from the first rule that matches a request, or `None` if no rule allows it.
pub(crate) fn permission(rules: &[CORSRule], method: &Method, request: &HeaderMap) -> Option<HeaderMap> {
    let text = |name| request.get(name).and_then(|value| value.to_str().ok());
    let origin = text(header::ORIGIN)?;
    let method = text(header::ACCESS_CONTROL_REQUEST_METHOD).unwrap_or(method.as_str());
    let asked = text(header::ACCESS_CONTROL_REQUEST_HEADERS).map(str::to_ascii_lowercase);
    let (rule, pattern) = rules.iter().find_map(|rule| {
        let is_allowed = |name: &str| {
            rule.allowed_headers.iter().flatten().any(|allowed| matches(&allowed.to_ascii_lowercase(), name.trim()))
        };
        let fits = rule.allowed_methods.iter().any(|allowed| allowed == method)
            && asked.iter().flat_map(|names| names.split_terminator(',')).all(is_allowed);
        Some((rule, rule.allowed_origins.iter().find(|pattern| fits && matches(pattern, origin))?))
    })?;
    let headers = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(if pattern == "*" { "*" } else { origin }.to_owned())),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, (pattern != "*").then(|| "true".to_owned())),
        (header::ACCESS_CONTROL_ALLOW_METHODS, Some(rule.allowed_methods.join(", "))),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, asked),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.expose_headers.as_ref().map(|names| names.join(", "))),
        (header::ACCESS_CONTROL_MAX_AGE, rule.max_age_seconds.map(|seconds| seconds.to_string())),
        (header::VARY, Some("Origin, Access-Control-Request-Headers, Access-Control-Request-Method".to_owned())),
    ];
    Some(headers.into_iter().filter_map(|(name, value)| Some((name, value?.try_into().ok()?))).collect())
}

fn matches(pattern: &str, text: &str) -> bool {
    pattern
        .split_once('*')
        .map_or(pattern == text, |(start, end)| text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
}
