//! Suggests corrections for mistyped names.

use strsim::levenshtein;

/// Returns the names that are similar to a mistyped one.
pub fn similar<'a>(names: impl Iterator<Item = &'a str>, typed: &str) -> Vec<&'a str> {
    /// Maximum number of typing errors.
    const SLIPS_MAX: usize = 2;
    let typed = typed.to_lowercase();
    names
        .filter(|name| levenshtein(name, &typed) <= SLIPS_MAX || name.starts_with(&typed))
        .collect()
}

/// Returns the most similar name, with at most three typing errors. In short names at most half of the letters may be
/// wrong, because a short name is similar to many others.
pub fn closest<'a>(names: impl Iterator<Item = &'a str>, typed: &str) -> Option<&'a str> {
    /// Maximum number of typing errors.
    const SLIPS_MAX: usize = 3;
    names
        .map(|name| (levenshtein(typed, name), name))
        .min()
        .filter(|(slips, name)| *slips <= name.len().div_ceil(2).min(SLIPS_MAX))
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_and_prefixes_get_suggestions() {
        let names = ["snapshot", "defrag", "hashkv"];
        let of = |typed| similar(names.into_iter(), typed);
        assert_eq!(of("snapshto"), ["snapshot"]);
        assert_eq!(of("DE"), ["defrag"]);
        assert!(of("backup").is_empty());
    }

    #[test]
    fn only_a_similar_name_is_suggested() {
        let names = ["name", "data-dir", "max-wals"];
        let of = |typed| closest(names.into_iter(), typed);
        assert_eq!(of("datadir"), Some("data-dir"));
        assert_eq!(of("election"), None);
        assert_eq!(of("xyz"), None);
    }
}
