//! The number of processors that the program uses.

/// The variable that limits it, as for etcd.
const VARIABLE: &str = "GOMAXPROCS";

/// Returns the number of processors that this process may run on.
pub fn available() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the number of processors to use: that of the environment, or all that are available.
pub fn used() -> usize {
    let limit = std::env::var(VARIABLE).ok();
    limit
        .and_then(|limit| parse(&limit))
        .unwrap_or_else(available)
}

/// Returns a positive number; `None` for everything that Go ignores too.
fn parse(limit: &str) -> Option<usize> {
    let limit: i32 = limit.parse().ok()?;
    usize::try_from(limit).ok().filter(|limit| *limit > 0)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn only_positive_numbers_limit_the_processors() {
        for (text, limit) in [
            ("4", Some(4)),
            ("0", None),
            ("-1", None),
            ("", None),
            ("two", None),
            ("3000000000", None),
        ] {
            assert_eq!(parse(text), limit, "{text}");
        }
    }
}
