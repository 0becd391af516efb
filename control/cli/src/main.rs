//! The `citius` program, with the policies that come with it.

fn main() -> std::process::ExitCode {
    citius_cli::Program::default().run()
}
