//! The files of the page, which are compiled into the program.

/// A file.
#[derive(Clone, Copy, Debug)]
pub struct File {
    name: &'static str,
    /// Its media type.
    pub content_type: &'static str,
    /// Its content.
    pub text: &'static str,
}

macro_rules! files {
    ($($name:literal: $content_type:literal),* $(,)?) => {
        &[$(File {
            name: $name,
            content_type: concat!($content_type, "; charset=utf-8"),
            text: include_str!(concat!("page/", $name)),
        }),*]
    };
}

const FILES: &[File] = files![
    "index.html": "text/html",
    "style.css": "text/css",
    "icon.svg": "image/svg+xml",
    "access.js": "text/javascript",
    "api.js": "text/javascript",
    "app.js": "text/javascript",
    "bytes.js": "text/javascript",
    "cluster.js": "text/javascript",
    "compare.js": "text/javascript",
    "detail.js": "text/javascript",
    "diff.js": "text/javascript",
    "dom.js": "text/javascript",
    "draft.js": "text/javascript",
    "history.js": "text/javascript",
    "keys.js": "text/javascript",
    "leases.js": "text/javascript",
    "listing.js": "text/javascript",
    "live.js": "text/javascript",
    "load.js": "text/javascript",
    "locks.js": "text/javascript",
    "permissions.js": "text/javascript",
    "sampler.js": "text/javascript",
    "size.js": "text/javascript",
    "tree.js": "text/javascript",
    "treemap.js": "text/javascript",
    "value.js": "text/javascript",
    "write.js": "text/javascript",
];

/// Finds a file by its path. The empty path is `index.html`.
pub fn file(path: &str) -> Option<&'static File> {
    let name = if path.is_empty() { "index.html" } else { path };
    FILES.iter().find(|file| file.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maximum size of all files together, in bytes.
    const SIZE_MAX: usize = 150_000;

    #[test]
    fn the_page_is_small_and_self_contained() {
        let size: usize = FILES.iter().map(|file| file.text.len()).sum();
        assert!(size < SIZE_MAX, "{size} bytes");
        for file in FILES {
            // Modules import each other by relative paths.
            for import in file.text.split(" from \"./").skip(1) {
                let name = import.split('"').next().unwrap_or_default();
                assert!(super::file(name).is_some(), "{} imports {name}", file.name);
            }
        }
    }
}
