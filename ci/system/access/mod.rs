//! Tests access control: runs every operation of every interface as every kind of caller, and compares the result with
//! a model. The test fails if an operation has no test case.
//!
//! - `model` defines the callers and their expected rights, independently of the master's own rules.
//! - `scene` creates the fixtures that a case acts on.
//! - `wire` tests the RPCs of the client libraries, which it enumerates from the request enums.
//! - `interfaces` tests HTTP, S3 and the command line, with the cases in `*.txt`. It enumerates their operations from
//!   the OpenAPI document, the table of S3 calls and the manual.
//! - `privacy` tests access after copies and renames, and rights that are revoked during a call.
//! - `real_modes` tests that the shown modes are enforced: in folders, by default, and through a second mount.
//!
//! A case is a line `NEEDS | REQUEST | ANSWER | REFUSAL`. `model` defines the words in `NEEDS`, and `scene` the
//! placeholders in `REQUEST`. `ANSWER` is given only if allowed callers get an error, and `REFUSAL` only if other users
//! get an unusual error.

pub(crate) mod interfaces;
mod model;
mod privacy;
mod real_modes;
mod scene;
mod wire;

use crate::support::poll;
use crate::users::Team;
use citius_client::Token;
use model::{CALLERS, Caller, MODES};
use scene::Scene;
use std::time::Duration;

/// The number of threads that send requests with bad tokens. Many are needed, because the master delays each refusal.
const REFUSED_THREADS: usize = 24;
const SUCCESS: &str = "ok";

struct Case<R> {
    name: String,
    needs: String,
    request: R,
    answer: Option<String>,
    refusal: Option<String>,
}

/// The result of a request: [`SUCCESS`] or the interface's error code, followed by the details.
type Answer = (String, String);

trait Interface: Sync {
    type Request: Sync;
    /// The code for a user who lacks a right.
    const DENIED: &str;
    /// The code for a caller without a valid token.
    const UNAUTHENTICATED: &str;

    fn send(&self, token: Option<&Token>, request: &Self::Request, scene: &Scene<'_>) -> Answer;
}

fn start() -> Team {
    let team = Team::start(&["--runner=local", "--s3-root-buckets"]);
    team.local.run(&["user", "add", "su", "--role=superuser"]);
    team.local.run(&["user", "add", "chief", "--role=administrator"]);
    team
}

fn read_source(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Runs all test cases. Each operation must have a case whose name starts with the operation's name. The first case
/// must be read-only, because it is also sent repeatedly to probe whether a token works.
fn check<I: Interface>(team: &Team, interface: &I, operations: &[String], cases: &[Case<I::Request>]) {
    // The model knows only the modes inside a scene.
    team.local.run(&["mkdir", "/moved"]);
    team.local.run(&["chmod", "777", "/", "/data", "/moved"]);
    let is_of = |case: &Case<_>, operation: &String| {
        case.name.strip_prefix(operation).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '?', '(', ')']))
    };
    let missing = operations.iter().filter(|operation| !cases.iter().any(|case| is_of(case, operation)));
    let unknown = cases.iter().filter(|case| !operations.iter().any(|operation| is_of(case, operation)));
    let mut faults = Vec::from_iter(missing.map(|operation| format!("{operation} has no case")));
    faults.extend(unknown.map(|case| format!("{} is no operation", case.name)));
    let cases = Vec::from_iter(cases.iter().filter(|case| case.needs != model::NO_RIGHTS));
    faults.extend(check_outsiders(team, interface, &cases));
    let callers = CALLERS.map(|caller| (caller, team.token(caller.name)));
    faults.extend(cases.iter().flat_map(|case| check_users(team, interface, case, &callers)));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn check_users<I: Interface>(
    team: &Team,
    interface: &I,
    case: &Case<I::Request>,
    callers: &[(Caller, Token)],
) -> Vec<String> {
    let mut faults = Vec::new();
    for modes in MODES.into_iter().filter(|modes| *modes == MODES[0] || model::depends_on(*modes, &case.needs)) {
        let mut expect = |(caller, token): &(Caller, Token), scene: &Scene<'_>, wanted: &str| {
            let (code, text) = interface.send(Some(token), &case.request, scene);
            if !wanted.split(" or ").any(|allowed| allowed == code) {
                faults
                    .push(format!("{} by {} with {modes}: {code}, not {wanted}: {text:.300}", case.name, caller.name));
            }
        };
        let callers = callers.iter().filter(|(caller, _)| modes == MODES[0] || caller.is_bound_to_modes());
        let (allowed, refused): (Vec<_>, Vec<_>) = callers.partition(|(caller, _)| caller.may(&case.needs, modes));
        let mut scene = Scene::new(team, modes);
        refused.into_iter().for_each(|caller| expect(caller, &scene, case.refusal.as_deref().unwrap_or(I::DENIED)));
        let is_intact = scene.is_intact();
        for caller in allowed {
            expect(caller, &scene, case.answer.as_deref().unwrap_or(SUCCESS));
            if model::may_change(&case.needs) {
                scene = Scene::new(team, modes);
            }
        }
        faults.extend((!is_intact).then(|| format!("{} with {modes}: a refused caller has changed a file", case.name)));
    }
    faults
}

/// Checks that callers without a valid token are refused. The expired and the revoked token are an administrator's and
/// were used before, so servers still have connections and caches for them.
fn check_outsiders<I: Interface>(team: &Team, interface: &I, cases: &[&Case<I::Request>]) -> Vec<String> {
    let scene = Scene::new(team, MODES[0]);
    let works = |token: &Token| interface.send(Some(token), &cases[0].request, &scene).0 == SUCCESS;
    let issue =
        |doublings: u32| team.admin.issue_token("chief", "", Some(Duration::from_secs(1 << doublings))).unwrap();
    let expired = (0..6).map(issue).find(works).unwrap();
    let revoked = team.token("chief");
    assert!(works(&revoked));
    team.admin.revoke_token(revoked.id().unwrap()).unwrap();
    poll("both tokens end", || (!works(&expired) && !works(&revoked)).then_some(()).ok_or(String::new()));
    let outsiders = [("an expired token", Some(&expired)), ("a revoked token", Some(&revoked)), ("nobody", None)];
    let faults_of = |case: &&Case<I::Request>| {
        outsiders.map(|(name, token)| {
            let (code, text) = interface.send(token, &case.request, &scene);
            (code != I::UNAUTHENTICATED).then(|| format!("{} by {name}: {code}: {text:.300}", case.name))
        })
    };
    let faults = std::thread::scope(|scope| {
        let shares = cases.chunks(cases.len().div_ceil(REFUSED_THREADS));
        let threads =
            Vec::from_iter(shares.map(|share| scope.spawn(|| Vec::from_iter(share.iter().flat_map(faults_of)))));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).flatten().collect()
    });
    assert!(scene.is_intact());
    faults
}
