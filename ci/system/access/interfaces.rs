//! Tests access control on the interfaces with text requests: HTTP, S3 and the command line.

use super::scene::Scene;
use super::{Answer, Case, Interface, SUCCESS, check, read_source, start};
use crate::http_api::Api;
use crate::support::citius;
use crate::tls::curl;
use crate::users::Team;
use citius_client::Token;
use serde_json::Value;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};

/// A token that belongs to no user, for requests that cannot be sent without a token.
const FOREIGN: Token = Token([7; 32]);

pub(crate) struct S3 {
    pub(crate) url: String,
}

struct CommandLine {
    master: String,
}

#[test]
fn every_http_route_obeys_the_model() {
    let team = start();
    let document = serde_json::from_str::<Value>(citius_api::openapi()).unwrap();
    let routes = document["paths"].as_object().unwrap().iter().flat_map(|(path, methods)| {
        let route = move |method: &String| format!("{} {}", method.to_uppercase(), path.trim_start_matches("/api/v1"));
        methods.as_object().unwrap().keys().map(route)
    });
    check(&team, &Api::of(&team.local), &Vec::from_iter(routes), &cases("http.txt"));
}

#[test]
fn every_s3_call_obeys_the_model() {
    let team = start();
    let table = read_source("ffi/s3/src/calls/mod.rs");
    let calls = table.lines().filter_map(|line| Some(line.split_once("Input ->")?.0.rsplit(' ').next()?.to_owned()));
    check(&team, &S3::of(&team), &Vec::from_iter(calls), &cases("s3.txt"));
}

#[test]
fn every_command_obeys_the_model() {
    let team = start();
    let manual = team.local.text(&["man", "--markdown"]);
    let headings = manual.lines().filter(|line| line.starts_with("##"));
    let names = Vec::from_iter(headings.filter_map(|line| line.trim_start_matches('#').strip_prefix(" citius ")));
    let is_group = |name: &str| names.iter().any(|other| other.starts_with(&format!("{name} ")));
    let commands = names.iter().filter(|name| !is_group(name)).map(|&name| name.to_owned());
    check(&team, &CommandLine { master: team.local.endpoint() }, &Vec::from_iter(commands), &cases("commands.txt"));
}

fn cases(file: &str) -> Vec<Case<String>> {
    let case = |line: &str| {
        let mut fields = line.split('|').map(|field| field.trim().to_owned());
        let needs = fields.next().unwrap();
        let request = fields.next().unwrap();
        Case { name: request.clone(), needs, request, answer: fields.next(), refusal: fields.next() }
    };
    let table = read_source(&format!("ci/system/access/{file}"));
    table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(case).collect()
}

impl Interface for Api {
    type Request = String;
    const DENIED: &str = "403";
    const UNAUTHENTICATED: &str = "401";

    fn send(&self, token: Option<&Token>, request: &String, scene: &Scene<'_>) -> Answer {
        let request = scene.fill(&request.replace("{secret}", &token.unwrap_or(&FOREIGN).to_hex()));
        let (line, body) = request.split_at(request.match_indices(' ').nth(1).map_or(request.len(), |(at, _)| at));
        let mut stream =
            token.map_or_else(|| self.anonymous(), |token| self.with_token(&token.to_hex())).begin(line, body.len());
        // Ignore a failed write, because a server that refuses a request may reset the connection after its response.
        drop(stream.write_all(body.as_bytes()));
        let mut stream = BufReader::new(stream);
        let mut body = String::new();
        let head = String::from_iter(stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
        if !head.contains("text/event-stream") {
            drop(stream.read_to_string(&mut body));
        }
        let code = match &head[9..12] {
            // Repeat an incomplete listing. The API replies after a second, even if the master has not answered yet.
            "200" if body.contains(r#""is_complete":false"#) => return Interface::send(self, token, &request, scene),
            // A recursive operation answers 200, and lists the errors of single files in its body.
            "200" if body.contains(r#""errors":[{"error":"PermissionDenied""#) => Self::DENIED,
            code if code.starts_with('2') => SUCCESS,
            code => code,
        };
        (code.to_owned(), body)
    }
}

impl Interface for S3 {
    type Request = String;
    const DENIED: &str = "AccessDenied";
    const UNAUTHENTICATED: &str = "AccessDenied";

    fn send(&self, token: Option<&Token>, request: &String, scene: &Scene<'_>) -> Answer {
        self.call(token, &scene.fill(request))
    }
}

impl S3 {
    pub(crate) fn of(team: &Team) -> Self {
        Self { url: team.local.json(&["s3", "env", "--key=default"])["AWS_ENDPOINT_URL"].as_str().unwrap().to_owned() }
    }

    /// Sends a request, given as space-separated words: the operation's name, the method, the target, and then headers
    /// or a body.
    pub(crate) fn call(&self, token: Option<&Token>, request: &str) -> Answer {
        let [_, method, target, rest @ ..] = &Vec::from_iter(request.split(' '))[..] else { panic!("{request}") };
        let url = format!("{}{target}", self.url);
        let key = token.and_then(citius_s3::key_of_user).map(|key| format!("{}:{}", key.id, key.secret.expose()));
        let mut words = vec![&url, "-X", method, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        words.extend((*method == "HEAD").then_some("--head"));
        words.extend(key.iter().flat_map(|key| ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", key]));
        words.extend(rest.iter().flat_map(|word| [if word.contains(':') { "-H" } else { "--data-binary" }, word]));
        let (status, body) = curl(&words).unwrap();
        let code = match (body.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')), status) {
            (Some((code, _)), _) => code.to_owned(),
            (None, 403) => Self::DENIED.to_owned(),
            (None, 200..300) => SUCCESS.to_owned(),
            (None, status) => status.to_string(),
        };
        (code, body)
    }
}

impl Interface for CommandLine {
    type Request = String;
    const DENIED: &str = "4";
    const UNAUTHENTICATED: &str = "4";

    fn send(&self, token: Option<&Token>, request: &String, scene: &Scene<'_>) -> Answer {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut command = citius();
        std::fs::write(&file, token.unwrap_or(&FOREIGN).to_hex()).unwrap();
        command.env("CITIUS_MASTER", &self.master).env("CITIUS_TOKEN_FILE", file.path());
        let output = command.args(scene.fill(request).split(' ')).output().unwrap();
        let code = if output.status.success() { SUCCESS.to_owned() } else { output.status.code().unwrap().to_string() };
        (code, String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
