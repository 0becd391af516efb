//! Runs a test in its own process. Tests need this when the code under test reads environment variables once at
//! startup.

use std::{
    env,
    ffi::OsStr,
    path::PathBuf,
    process::{Command, Stdio},
};

/// The folder in which `cargo build` has put the binary `citius` and the libraries, for the profile of this test.
///
/// # Panics
/// If the binary has not been built.
pub fn build_dir() -> PathBuf {
    let test = env::current_exe().expect("path of this test program");
    let folder = test.ancestors().find(|folder| folder.join("citius").is_file());
    folder.expect("run `cargo build -p citius -p citius-c` first").to_owned()
}

/// Tells the child process which test it was started for.
const TEST_VARIABLE: &str = "CITIUS_TEST_ALONE";

/// Whether this process was started by [`run_in_subprocess`] for the test of this name.
pub fn is_subprocess(test: &str) -> bool {
    env::var_os(TEST_VARIABLE).is_some_and(|name| name == OsStr::new(test))
}

/// Runs a test of this test program again in a child process with these environment variables. `test` is its full name.
///
/// # Panics
/// If the test fails in the child, with its output, or if no test has this name.
pub fn run_in_subprocess<V: AsRef<OsStr>>(test: &str, variables: &[(&str, V)]) {
    assert!(!is_subprocess(test), "the test already runs in its own process");
    let output = Command::new(env::current_exe().expect("path of this test program"))
        .args(["--exact", test, "--nocapture", "--test-threads", "1"])
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .env(TEST_VARIABLE, test)
        .stdin(Stdio::null())
        .output()
        .expect("start this test program");
    let stdout = String::from_utf8_lossy(&output.stdout);
    // Without the child's summary line: `ci/test` would count its test a second time.
    let stdout: Vec<_> = stdout.lines().filter(|line| !line.starts_with("test result: ")).collect();
    let passed = output.status.success() && stdout.contains(&"running 1 test");
    let stdout = stdout.join("\n");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(passed, "{test} failed in its own process ({}):\n{stdout}\n{stderr}", output.status);
}
