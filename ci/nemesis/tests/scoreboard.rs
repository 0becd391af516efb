//! Checks that the tables in docs/faults.md match the recorded runs.

use std::fs;
use std::path::Path;

use citius_nemesis::Scoreboard;

#[test]
fn the_page_matches_the_record() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let path = repository.join("docs/faults.md");
    let expected = Scoreboard::page(&repository).unwrap();
    if std::env::var_os("CITIUS_WRITE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    let advice = "regenerate the page with: CITIUS_WRITE_DOCS=1 cargo test -p citius-nemesis --test scoreboard";
    assert_eq!(fs::read_to_string(path).unwrap(), expected, "{advice}");
}
