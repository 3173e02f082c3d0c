//! Selects the keys of an undo: by prefixes, by patterns, and by namespaces of Kubernetes.

use bytes::Bytes;

/// A rule that selects keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// All keys that begin with this; all keys if it is empty.
    Prefix(String),
    /// A prefix in which `*` stands for any bytes except `/`.
    Pattern(String),
    /// A namespace of Kubernetes and the objects in it.
    Namespace {
        /// The `--etcd-prefix` of the API server, with `/` at both ends.
        root: String,
        /// The name of the namespace.
        name: String,
    },
}

impl Selector {
    /// Selects the namespace `name` of an API server whose `--etcd-prefix` is `root`.
    #[must_use]
    pub fn namespace(root: &str, name: &str) -> Self {
        let root = match root.trim_matches('/') {
            "" => "/".to_owned(),
            root => format!("/{root}/"),
        };
        let name = name.to_owned();
        Self::Namespace { root, name }
    }

    fn has(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix.as_bytes()),
            Self::Pattern(pattern) => matches_pattern(pattern, key),
            Self::Namespace { root, name } => {
                let below = key.strip_prefix(root.as_bytes());
                below.and_then(namespace_of) == Some(name.as_bytes())
            }
        }
    }

    /// The longest text with which every selected key begins.
    fn prefix(&self) -> &str {
        match self {
            Self::Prefix(prefix) | Self::Namespace { root: prefix, .. } => prefix,
            Self::Pattern(pattern) => pattern.split('*').next().unwrap_or_default(),
        }
    }
}

/// The keys that at least one selector selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope(pub Vec<Selector>);

impl Scope {
    /// Whether the key is selected.
    #[must_use]
    pub fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|selector| selector.has(key))
    }

    /// Prefixes that do not overlap and cover all selected keys, in ascending order.
    pub(crate) fn prefixes(&self) -> Vec<Bytes> {
        let mut prefixes: Vec<&str> = self.0.iter().map(Selector::prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        let owned = prefixes.into_iter().map(str::to_owned);
        owned.map(Bytes::from).collect()
    }
}

fn segments(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == b'/')
}

/// Returns the namespace that a key below the root of Kubernetes belongs to.
fn namespace_of(key: &[u8]) -> Option<&[u8]> {
    // The name of an API group contains a dot, and the name of a resource does not.
    let is_group = |segment: &[u8]| segment.contains(&b'.');
    match segments(key).collect::<Vec<_>>()[..] {
        [b"namespaces", namespace] | [b"services", _, namespace, _] => Some(namespace),
        [group, _, namespace, _] if is_group(group) => Some(namespace),
        [resource, namespace, _] if !is_group(resource) => Some(namespace),
        _ => None,
    }
}

fn matches_pattern(pattern: &str, key: &[u8]) -> bool {
    let mut found = segments(key);
    let mut wanted = pattern.split('/').peekable();
    while let Some(part) = wanted.next() {
        // A pattern is a prefix, so its last segment may continue in the key.
        let is_open = wanted.peek().is_none();
        let segment = found.next();
        if !segment.is_some_and(|segment| matches_segment(part, segment, is_open)) {
            return false;
        }
    }
    true
}

fn matches_segment(pattern: &str, segment: &[u8], is_open: bool) -> bool {
    let mut literals = pattern.split('*').map(str::as_bytes);
    let Some(mut rest) = segment.strip_prefix(literals.next().unwrap_or_default()) else {
        return false;
    };
    if !is_open {
        let Some(last) = literals.next_back() else {
            return rest.is_empty();
        };
        let Some(middle) = rest.strip_suffix(last) else {
            return false;
        };
        rest = middle;
    }
    literals.filter(|text| !text.is_empty()).all(|text| {
        let at = rest.windows(text.len()).position(|window| window == text);
        at.inspect(|at| rest = &rest[at + text.len()..]).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stays_within_a_segment() {
        for (pattern, key, expected) in [
            ("/registry/*/team-a/", "/registry/pods/team-a/web", true),
            ("/registry/*/team-a/", "/registry/pods/team-ab/web", false),
            ("/registry/*/team-a/", "/registry/pods/team-a", false),
            ("/registry/*/team-a/", "/registry/x.io/cars/team-a/1", false),
            ("app/*-db/", "app/eu-db-db/user", true),
            ("app/*-db/", "app/eu-db2/user", false),
            ("a*b*a/", "aba/", true),
            ("ab*ba/", "aba/", false),
            ("app/*.conf", "app/x.conf.old/1", true),
            ("app/*.conf", "app/x/y.conf", false),
            ("**", "", true),
        ] {
            let found = matches_pattern(pattern, key.as_bytes());
            assert_eq!(found, expected, "{pattern} {key}");
        }
    }

    #[test]
    fn a_namespace_has_its_objects_and_no_others() {
        for (name, key, expected) in [
            ("a", "/registry/namespaces/a", true),
            ("a", "/registry/namespaces/ab", false),
            ("a", "/registry/secrets/a/token", true),
            ("a", "/registry/secrets/b/a", false),
            ("a", "/registry/services/specs/a/web", true),
            ("a", "/registry/example.com/widgets/a/one", true),
            ("a", "/registry/example.com/gadgets/a", false),
            ("a", "/registry/clusterroles/a", false),
            ("a", "/other/secrets/a/token", false),
            ("specs", "/registry/services/specs/a/web", false),
            ("gadgets", "/registry/example.com/gadgets/one", false),
        ] {
            let found = Selector::namespace("registry/", name).has(key.as_bytes());
            assert_eq!(found, expected, "{name} {key}");
        }
    }

    #[test]
    fn no_key_is_read_twice() {
        let prefixes = ["b/1", "a", "b/", "a"].map(|text| Selector::Prefix(text.into()));
        let mut scope = Scope(prefixes.into());
        scope.0.push(Selector::Pattern("c/*/x".into()));
        assert_eq!(scope.prefixes(), ["a", "b/", "c/"]);
    }
}
