//! Embeds every file of `control/ui/site` in the crate.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const SITE: &str = "../ui/site";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={SITE}");
    let mut names = Vec::new();
    collect("", &mut names)?;
    names.sort();
    let mut table = String::from("&[\n");
    for name in names {
        let path = format!("/{SITE}/{name}");
        let _ = writeln!(table, "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out.join("site.rs"), table + "]")
}

fn collect(prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(Path::new(SITE).join(prefix))? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            collect(&format!("{name}/"), names)?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}
