//! `citius doctor`. `probe` gathers facts; `machine` and `cluster` are pure functions from facts to findings.

mod cluster;
mod finding;
mod machine;
mod probe;

use crate::args::{DoctorArgs, GlobalArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, json_line};
use finding::{Finding, Severity};
use serde_json::json;
use std::io::{self, Write};

/// Prints the findings, and fails if one is an error.
pub(crate) fn run(global: &GlobalArgs, args: &DoctorArgs) -> Result<(), CliError> {
    let home = crate::home_dir(global).ok();
    let machine = probe::machine(home.as_deref());
    let mut findings = machine::diagnose(&machine);
    findings.push(machine::fuse(&machine, citius_mount::check_access(), citius_mount::can_pass_through()));
    let mounts = citius_mount::flag_of_mounts("user.citius.passthrough");
    findings.extend(mounts.iter().map(|(dir, is_on)| machine::fuse_mount(dir, *is_on)));
    let mounts = citius_mount::flag_of_mounts("user.citius.wants_write_back");
    findings.extend(mounts.iter().filter(|(_, is_on)| *is_on).map(|(dir, _)| machine::slow_mount(dir)));
    findings.extend(cluster::diagnose(&probe::cluster(global, home.as_deref())));

    let mut out = io::stdout().lock();
    for finding in findings.iter().filter(|finding| !global.quiet || finding.severity >= Severity::Warning) {
        print(finding, global, &mut out)?;
    }
    let count = |severity| findings.iter().filter(|finding| finding.severity == severity).count() as u64;
    let errors = count(Severity::Error);
    let warnings = count(Severity::Warning);
    if errors > 0 || (args.strict && warnings > 0) {
        let errors = counted(errors, "error");
        let warnings = counted(warnings, "warning");
        return Err(CliError::failure(format!("found {errors} and {warnings}")));
    }
    Ok(())
}

fn print(finding: &Finding, global: &GlobalArgs, out: &mut impl Write) -> io::Result<()> {
    let Finding { check, message, fix, .. } = finding;
    let severity = finding.severity.name();
    if global.json {
        return json_line(out, &json!({ "check": check, "severity": severity, "message": message, "fix": fix }));
    }
    writeln!(out, "{severity:<9}{check:<15}{}", escape_unprintable(message))?;
    fix.iter().try_for_each(|fix| writeln!(out, "{:<24}fix: {}", "", escape_unprintable(fix)))
}
