//! Writes the seed inputs from which a fuzzing run starts.

use std::path::PathBuf;

/// Writes seed inputs into the corpus, which is the first folder on the command line. Does nothing if the fuzzer was
/// given only files.
pub fn seed(inputs: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    let Some(folder) = std::env::args_os().skip(1).map(PathBuf::from).find(|argument| argument.is_dir()) else {
        return;
    };
    for (number, input) in inputs.into_iter().enumerate() {
        std::fs::write(folder.join(format!("seed-{number}")), input).expect("the corpus can be written");
    }
}
