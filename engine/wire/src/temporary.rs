//! Recognizes the temporary names under which programs write a file before they rename it into place. An object store
//! renames by copying, so it is cheaper to upload such a file after its rename.

/// The suffixes of temporary names. Many programs use `.tmp`, huggingface_hub uses `.incomplete`, and rclone and
/// browsers use `.partial`.
const SUFFIXES: [&str; 3] = [".tmp", ".incomplete", ".partial"];
/// The suffix of the temporary directories to which Orbax, the checkpoint library of JAX, writes.
const DIRECTORY_SUFFIX: &str = "-tmp";
/// The name prefixes of git's temporary object and pack files.
const GIT_PREFIXES: [&str; 3] = ["tmp_obj_", "tmp_pack_", "tmp_idx_"];
/// The number of random characters in a name from `mkstemp`.
const RANDOM_BYTES: usize = 6;

/// Whether a path has a temporary name, or leads through a directory with one.
pub fn is_temporary_path(path: &str) -> bool {
    has_temporary_name(path) || is_in_staging_directory(path) || path.rsplit('/').skip(1).any(is_temporary_directory)
}

/// Whether the last name of a path is that of a temporary file.
pub fn has_temporary_name(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|name| has_temporary_suffix(name) || is_of_rsync(name) || is_of_git(path, name))
}

/// Whether a directory's name, or the end of its path, is one that programs use until they rename the directory.
pub fn is_temporary_directory(name: &str) -> bool {
    has_temporary_suffix(name) || name.ends_with(DIRECTORY_SUFFIX)
}

/// Whether a path leads through a directory in which Hadoop and Spark collect the output of a job until they commit it.
pub fn is_in_staging_directory(path: &str) -> bool {
    path.rsplit('/').skip(1).any(is_staging_name)
}

fn has_temporary_suffix(name: &str) -> bool {
    SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

fn is_staging_name(name: &str) -> bool {
    name == "_temporary" || name.starts_with(".spark-staging-")
}

/// Whether a path is a temporary file of git. `NAME.lock` counts only inside `.git`, because elsewhere such files are
/// permanent, like `Cargo.lock`.
fn is_of_git(path: &str, name: &str) -> bool {
    (name.ends_with(".lock") || GIT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
        && path.split('/').any(|directory| directory == ".git")
}

/// Whether a name has rsync's form `.NAME.XXXXXX`. The suffix must contain a capital letter, or it is more likely a
/// word or a date, as in `.env.sample`.
fn is_of_rsync(name: &str) -> bool {
    let Some((_, random)) = name.strip_prefix('.').and_then(|rest| rest.rsplit_once('.')) else { return false };
    random.len() == RANDOM_BYTES
        && random.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && random.bytes().any(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_programs_rename_are_temporary() {
        let temporary = "a.tmp d/blob.incomplete x.partial d/.data.csv.aB3x9Q 7.orbax-checkpoint-tmp/item/d out.tmp/a \
                         out/_temporary/0/part .spark-staging-1/part r/.git/index.lock .git/objects/0a/tmp_obj_aB3x9Q";
        temporary.split(' ').for_each(|path| assert!(is_temporary_path(path), "{path}"));
        let lasting = "tmp tmp/a a.tmpl notes-tmp .env.sample .log.202612 .aB3x9Q data.aB3x9Q _temporary .x.aB3x9Q/a \
                       r.git/Cargo.lock .git/refs/heads/tmp_branch";
        lasting.split(' ').for_each(|path| assert!(!is_temporary_path(path), "{path}"));
    }
}
