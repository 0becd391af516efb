//! Errors of the command line, with their exit codes.

use crate::output::{eprint_line, escape_unprintable};
use citius_client::raw::wire::Failure;
use citius_client::{ExitCode, Status};
use serde_json::json;

/// Exit code of a command that the user interrupted: 128 + SIGINT, as in shells.
const INTERRUPTED: u8 = 130;

/// Tells how to give a command another token.
const TOKEN_HINT: &str = "name the file with the token in --token-file FILE or in CITIUS_TOKEN_FILE";

/// A failed command: its message, and the exit code of the process.
#[derive(Debug)]
pub(crate) struct CliError {
    code: u8,
    status: Option<Status>,
    message: String,
    /// Earlier errors of the same command, reported before this one.
    previous: Vec<CliError>,
    /// The reader of standard output has closed the pipe.
    is_closed_pipe: bool,
}

impl CliError {
    fn new(code: ExitCode, message: impl Into<String>) -> Self {
        Self { code: code as u8, status: None, message: message.into(), previous: Vec::new(), is_closed_pipe: false }
    }

    /// Invalid arguments.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Usage, message)
    }

    /// A failure without a more specific exit code.
    pub(crate) fn failure(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Failure, message)
    }

    /// A path that does not exist.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ExitCode::NotFound, message)
    }

    /// A missing permission.
    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Denied, message)
    }

    /// A service that does not run or does not answer.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Unavailable, message)
    }

    /// A failure with the exit code of its status.
    pub(crate) fn from_status(status: Status, message: impl Into<String>) -> Self {
        Self { status: Some(status), ..Self::new(status.exit_code(), message) }
    }

    /// The failure of another process of this program.
    pub(crate) fn with_code(code: u8, message: String) -> Self {
        Self { code, ..Self::failure(message) }
    }

    /// An interruption by the user.
    pub(crate) fn interrupted() -> Self {
        Self { code: INTERRUPTED, ..Self::failure("interrupted") }
    }

    /// A failure of some items, while others succeeded.
    pub(crate) fn partial(message: impl Into<String>) -> Self {
        Self::new(ExitCode::Partial, message)
    }

    /// Adds earlier errors, to be reported first.
    pub(crate) fn with_previous(self, previous: Vec<CliError>) -> Self {
        Self { previous, ..self }
    }

    /// Appends the next step to the message.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { message: format!("{}; {advice}", self.message), ..self }
    }

    /// Whether a service does not run or does not answer.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.code == ExitCode::Unavailable as u8
    }

    /// Whether a path does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        self.code == ExitCode::NotFound as u8
    }

    /// Exit code of the process.
    pub(crate) fn code(&self) -> u8 {
        self.code
    }

    /// Message for the user.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Whether the only problem is that the reader of standard output has closed the pipe.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        self.is_closed_pipe
    }

    /// Prints the earlier errors and this one to standard error, each on a line, as text or JSON.
    pub(crate) fn report(&self, json: bool) {
        self.previous.iter().for_each(|error| error.report(json));
        let message = &self.message;
        if json {
            let status = self.status.map(|status| format!("{status:?}"));
            eprint_line!("{}", json!({ "error": { "message": message, "status": status, "exit_code": self.code() } }));
        } else {
            eprint_line!("error: {}", escape_unprintable(message));
        }
    }
}

impl From<citius_client::Error> for CliError {
    fn from(error: citius_client::Error) -> Self {
        let converted = Self::from_status(error.status(), error.to_string());
        if error.is_about_token() { converted.with_advice(TOKEN_HINT) } else { converted }
    }
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        Self::from_status(failure.status, failure.message)
    }
}

impl From<citius_upgrade::Error> for CliError {
    fn from(error: citius_upgrade::Error) -> Self {
        match error {
            citius_upgrade::Error::Backup(_) => Self::from_status(Status::Corrupt, error.to_string()),
            _ => Self::failure(format!("cannot upgrade the home of Citius 0.1.0, whose log is kept: {error}")),
        }
    }
}

impl From<citius_client::WalkError> for CliError {
    fn from(error: citius_client::WalkError) -> Self {
        citius_client::Error::from(error).into()
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> Self {
        Self { is_closed_pipe: error.kind() == std::io::ErrorKind::BrokenPipe, ..Self::failure(error.to_string()) }
    }
}
