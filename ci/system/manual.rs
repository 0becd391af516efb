//! Manual pages and shell completion.

use crate::support::citius;
use std::process::Command;

#[test]
fn bash_completes_commands_and_options() {
    let complete = |words: &[&str]| {
        let script = r#"source <("$0" completion bash); COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _citius citius "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo -n "${COMPREPLY[*]}""#;
        let output = Command::new("bash").args(["-c", script]).arg(citius().get_program()).args(words).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert_eq!(complete(&["citius", "doc"]), "doctor");
    assert_eq!(complete(&["citius", "mount", "add", "--read"]), "--read-only");
}

#[test]
fn visible_commands_have_manual_pages_with_examples() {
    let folder = tempfile::tempdir().unwrap();
    let pages = folder.path().join("man1");
    assert!(citius().arg("man").arg(&pages).status().unwrap().success());
    let page = std::fs::read_to_string(pages.join("citius-mount-add.1")).unwrap();
    assert!(page.contains(r"\-\-read\-only") && page.contains("citius mount add /data"), "{page}");
    assert!(pages.join("citius.1").exists() && !pages.join("citius-keeper.1").exists());
}
