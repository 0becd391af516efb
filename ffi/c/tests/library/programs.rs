//! C programs, compiled against an installed library and run: the examples, and those of the guide `docs/libraries.md`.

use crate::server::{Server, pattern, put};
use citius_testbed::build_dir;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

/// Compilers with flags, as C23 and as C++23.
const LANGUAGES: [&[&str]; 2] = [&["cc", "-std=c23"], &["c++", "-std=c++23", "-xc++"]];
const WARNINGS: [&str; 4] = ["-Wall", "-Wextra", "-Werror", "-pedantic"];

/// The beginning and end of a program around a shorter example of the guide.
const PROGRAM: [&str; 2] = [
    "#include <citius.h>\n#include <stdio.h>\n#include <string.h>\n\nstatic int example(citius_client *client) {\n",
    "return 0;\n}\n\nint main(void) {\n    citius_client *client;\n    if (citius_connect(NULL, &client) < 0) return 9;\n    \
     int status = example(client);\n    if (status) fprintf(stderr, \"%s\\n\", citius_last_error());\n    \
     citius_disconnect(client);\n    return status;\n}\n",
];

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs a command that must succeed, and returns its standard output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} ended with {}:\n{errors}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

/// The library of this build, installed in a temporary folder.
struct Installation(TempDir);

impl Installation {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        run(install(&[]).arg("--built").arg(build_dir()).arg(dir.path()));
        Self(dir)
    }

    fn lib(&self) -> PathBuf {
        self.0.path().join("lib")
    }

    /// The words that pkg-config prints.
    fn flags(&self, arguments: &[&str]) -> Vec<String> {
        let mut command = Command::new("pkg-config");
        command.args(arguments).arg("citius").env("PKG_CONFIG_PATH", self.lib().join("pkgconfig"));
        run(&mut command).split_whitespace().map(str::to_owned).collect()
    }

    /// Compiles a program with all warnings as errors.
    fn compile(&self, language: &[&str], source: &Path) -> PathBuf {
        let program = self.0.path().join(source.file_stem().unwrap());
        run(Command::new(language[0])
            .args(&language[1..])
            .args(WARNINGS)
            .arg(source)
            .arg("-o")
            .arg(&program)
            .args(["-x", "none"])
            .args(self.flags(&["--cflags", "--libs"])));
        program
    }

    /// Returns a command that runs with the library, and finds the server by its environment.
    fn command(&self, program: impl AsRef<Path>, server: &Server) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env_remove("CITIUS_MASTER").env_remove("CITIUS_TOKEN_FILE");
        command.env("CITIUS_HOME", server.home()).env("LD_LIBRARY_PATH", self.lib());
        command
    }
}

fn install(arguments: &[&str]) -> Command {
    let mut command = Command::new(checkout().join("ci/install"));
    command.args(arguments);
    command
}

/// Runs both examples by `run`, and compares their results with those of other programs.
fn check_examples(server: &Server, length: usize, run: impl Fn(&str, &[&str]) -> String) {
    let local = server.scratch().join("local");
    fs::write(&local, pattern(length)).unwrap();
    run("upload", &[local.to_str().unwrap(), "/data/new/x"]);
    assert!(fs::read(server.stored("new/x")).unwrap() == pattern(length));
    let expected = self::run(Command::new("cksum").arg(&local));
    assert_eq!(run("checksum", &["/data/new/x"]), expected.replace(local.to_str().unwrap(), "/data/new/x"));
}

#[test]
fn examples_run_as_c_and_cxx_with_the_shared_and_the_static_library() {
    let server = Server::start();
    let installation = Installation::new();
    let sources = ["upload", "checksum"].map(|name| checkout().join(format!("ffi/c/examples/{name}.c")));
    for language in LANGUAGES {
        sources.iter().for_each(|source| drop(installation.compile(language, source)));
        check_examples(&server, 2_500_000, |name, arguments| {
            run(installation.command(installation.0.path().join(name), &server).args(arguments))
        });
    }
    let missing =
        installation.command(installation.0.path().join("checksum"), &server).arg("/data/none").output().unwrap();
    let error = String::from_utf8(missing.stderr).unwrap();
    assert!(missing.status.code() == Some(1) && error.contains("/data/none"), "{error}");

    let mut acting = installation.command(installation.0.path().join("checksum"), &server);
    let refused = acting.env("CITIUS_ACT_FOR", "stranger").arg("/data/new/x").output().unwrap();
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(refused.status.code() == Some(1) && error.contains("stranger"), "{error}");

    // Without the shared library, the linker takes the static one.
    for name in ["libcitius.so", "libcitius.so.1"] {
        fs::remove_file(installation.lib().join(name)).unwrap();
    }
    let program = installation.0.path().join("static");
    let flags = installation.flags(&["--static", "--cflags", "--libs"]);
    run(Command::new("cc").arg(&sources[1]).arg("-o").arg(&program).args(flags));
    assert!(run(installation.command(program, &server).arg("/data/new/x")).ends_with(" 2500000 /data/new/x\n"));
}

#[test]
fn examples_are_clean_under_valgrind() {
    let server = Server::start();
    let installation = Installation::new();
    for name in ["upload", "checksum"] {
        installation.compile(LANGUAGES[0], &checkout().join(format!("ffi/c/examples/{name}.c")));
    }
    check_examples(&server, 100_000, |name, arguments| {
        let mut valgrind = installation.command("valgrind", &server);
        valgrind.args(["--quiet", "--error-exitcode=99", "--leak-check=full", "--errors-for-leak-kinds=definite"]);
        run(valgrind.arg(installation.0.path().join(name)).args(arguments))
    });
}

#[test]
fn program_that_leaves_changes_unpublished_does_not_exit_with_0() {
    let server = Server::start();
    let installation = Installation::new();
    let source = server.scratch().join("forgetful.c");
    let ends = [("", 1), ("citius_writer_sync(writer);", 0), ("citius_writer_abort(writer);", 0)];
    for (number, (end, status)) in ends.into_iter().enumerate() {
        let body = format!(
            "citius_writer *writer;\nif (citius_create(client, \"/data/{number}\", NULL, &writer) < 0) return 9;\n\
             citius_write(writer, \"x\", 1);\n{end}\nprintf(\"buffered\");\n"
        );
        fs::write(&source, PROGRAM.join(&body)).unwrap();
        let output = installation.command(installation.compile(LANGUAGES[0], &source), &server).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(status), &b"buffered"[..]), "{errors}");
        assert_eq!(errors.contains("/data/0 were discarded"), status == 1);
        assert_eq!(server.stored(&number.to_string()).exists(), end.contains("sync"));
    }
}

/// The code blocks of the guide in this language.
fn blocks(language: &str) -> Vec<String> {
    let guide = fs::read_to_string(checkout().join("docs/libraries.md")).unwrap();
    let start = format!("\n```{language}\n");
    guide.split(&start).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

#[test]
fn guide_is_right() {
    let server = Server::start();
    let installation = Installation::new();
    put(&server.stored("hello"), "hello world");
    let dir = installation.0.path();
    let mut outputs = Vec::new();
    for (index, block) in blocks("c").into_iter().enumerate() {
        let is_whole = block.contains("int main(");
        let source = dir.join(if is_whole { "first.c".to_owned() } else { format!("example-{index}.c") });
        fs::write(&source, if is_whole { block } else { [PROGRAM[0], &block, PROGRAM[1]].concat() }).unwrap();
        outputs.push(
            LANGUAGES.map(|language| run(&mut installation.command(installation.compile(language, &source), &server))),
        );
    }
    let expected = ["hello world", "1116\n", "", "greeting 12\nhello 11\n", "world, hello\n"];
    assert_eq!(outputs, expected.map(|output| [output.to_owned(), output.to_owned()]));
    assert_eq!(fs::read(server.stored("greeting")).unwrap(), b"good morning");

    let scripts =
        blocks("python").into_iter().map(|script| run(installation.command("python3", &server).arg("-c").arg(script)));
    assert_eq!(Vec::from_iter(scripts), ["b'world'\n"]);

    let commands = blocks("sh");
    assert_eq!(commands.len(), 1, "the command that compiles the first program");
    let mut shell = installation.command("sh", &server);
    shell.current_dir(dir).env("PKG_CONFIG_PATH", installation.lib().join("pkgconfig"));
    assert_eq!(run(shell.args(["-euc", &format!("{}./first", commands[0])])), "hello world");
}

#[test]
fn library_exports_only_its_interface() {
    let library = build_dir().join("libcitius.so");
    let symbols = run(Command::new("nm").args(["-D", "--defined-only"]).arg(&library));
    let header = fs::read_to_string(checkout().join("include/citius.h")).unwrap();
    let names: Vec<_> = symbols.lines().filter_map(|line| line.split(' ').next_back()).collect();
    let unknown: Vec<_> = names
        .iter()
        .filter(|name| !header.contains(&format!("{name}(")) && !name.starts_with("Java_org_citius_Native_"))
        .collect();
    assert!(names.contains(&"citius_connect") && unknown.is_empty(), "{unknown:?}");
    let soname = format!("[libcitius.so.{}]", citius::CITIUS_API_VERSION);
    let dynamic = run(Command::new("readelf").arg("-d").arg(&library));
    assert!(dynamic.contains(&soname) && dynamic.contains("NODELETE"), "build.rs sets {soname}: {dynamic}");
}

#[test]
fn install_explains_wrong_arguments() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let file = file.to_str().unwrap();
    for (arguments, code, message) in [
        (&[][..], 2, "PREFIX is missing"),
        (&["--what"], 2, "there is no option --what"),
        (&["--built"], 2, "--built needs a folder"),
        (&["a", "b"], 2, "only one PREFIX"),
        (&[file], 1, "cannot write to"),
        (&["--built", dir.path().to_str().unwrap(), dir.path().to_str().unwrap()], 1, "has no libcitius.so"),
    ] {
        let Output { status, stderr, .. } = install(arguments).output().unwrap();
        let error = String::from_utf8(stderr).unwrap();
        assert!(status.code() == Some(code) && error.contains(message), "{arguments:?}: {status}: {error}");
    }
    assert!(run(&mut install(&["--help"])).contains("ci/install PREFIX"));
}
