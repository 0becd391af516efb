//! The result of one check.

/// Ordered from good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Ok,
    /// Worth knowing, but often intended.
    Note,
    /// Citius works, but is slower or less safe than it could be.
    Warning,
    /// Citius, or a part of it, does not work.
    Error,
}

impl Severity {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

#[derive(Debug)]
pub(super) struct Finding {
    /// A stable name, for scripts.
    pub(super) check: &'static str,
    pub(super) severity: Severity,
    pub(super) message: String,
    /// The next step, with commands in backquotes.
    pub(super) fix: Option<String>,
}

impl Finding {
    /// States a fact that is in order.
    pub(super) fn new(check: &'static str, fact: impl Into<String>) -> Self {
        Self { check, severity: Severity::Ok, message: fact.into(), fix: None }
    }

    /// Marks the fact as a problem if `is_problem` holds.
    pub(super) fn problem_if(self, is_problem: bool, severity: Severity, consequence: &str, fix: &str) -> Self {
        if is_problem { self.problem(severity, consequence, fix) } else { self }
    }

    /// Marks the fact as a problem.
    pub(super) fn problem(self, severity: Severity, consequence: &str, fix: impl Into<String>) -> Self {
        Self { severity, message: format!("{}: {consequence}", self.message), fix: Some(fix.into()), ..self }
    }
}
