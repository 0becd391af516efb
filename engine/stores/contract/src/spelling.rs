//! Suggestions for misspelt option names.

/// Start of a suggestion.
pub(crate) const DID_YOU_MEAN: &str = "did you mean";

/// Formats the advice for an unknown option that is similar to a known one.
pub fn did_you_mean(option: &str) -> String {
    format!("{DID_YOU_MEAN} {option}?")
}

/// Finds the known name that differs from `name` by at most two edits, ignoring case.
pub fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    const EDITS_MAX: usize = 2;
    let name = name.to_ascii_lowercase();
    known
        .iter()
        .copied()
        .map(|other| (edits(&name, &other.to_ascii_lowercase()), other))
        .min()
        .filter(|best| best.0 <= EDITS_MAX)
        .map(|best| best.1)
}

/// Levenshtein distance.
fn edits(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.bytes().enumerate() {
            let substitution = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = substitution.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_name_is_within_two_edits() {
        assert_eq!(nearest("aws_regoin", &["aws_region", "aws_endpoint"]), Some("aws_region"));
        assert_eq!(nearest("AWS_ENDPOINT", &["aws_region", "aws_endpoint"]), Some("aws_endpoint"));
        assert_eq!(nearest("accesskeyid", &["accessKeyId"]), Some("accessKeyId"));
        assert_eq!(nearest("colour", &["aws_region"]), None);
        assert_eq!((edits("kitten", "sitting"), edits("", "abc"), edits("a", "a")), (3, 3, 0));
    }
}
