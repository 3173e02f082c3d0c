//! The length of functions.

use syn::visit::{self, Visit};

use super::{File, is_rust, parse, type_name};

/// The number of lines from `fn` to the closing brace.
const LINES_MAX: usize = 100;

/// The functions that are longer, as `crate function lines`. The list and its numbers may only shrink.
const EXCEPTIONS: &str = "xtask/tests/rules/long_functions.txt";

/// Collects the names and lengths of long functions.
#[derive(Default)]
struct LongFunctions {
    current_type: Option<String>,
    found: Vec<(String, usize)>,
}

impl LongFunctions {
    fn measure(&mut self, name: String, signature: &syn::Signature, body: &syn::Block) {
        let first = signature.fn_token.span.start().line;
        let lines = body.brace_token.span.close().end().line - first + 1;
        if lines > LINES_MAX {
            self.found.push((name, lines));
        }
    }
}

impl Visit<'_> for LongFunctions {
    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.measure(
            function.sig.ident.to_string(),
            &function.sig,
            &function.block,
        );
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        self.current_type = type_name(block);
        visit::visit_item_impl(self, block);
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        let owner = self.current_type.as_deref().unwrap_or("_");
        let name = format!("{owner}::{}", function.sig.ident);
        self.measure(name, &function.sig, &function.block);
    }

    fn visit_trait_item_fn(&mut self, function: &syn::TraitItemFn) {
        if let Some(body) = &function.default {
            self.measure(function.sig.ident.to_string(), &function.sig, body);
        }
    }
}

fn no_new_function_has_more_than_100_lines(files: &[File]) -> Vec<String> {
    let list = files.iter().filter(|(path, _)| path == EXCEPTIONS);
    let list = list.flat_map(|(_, text)| text.lines());
    let mut exceptions: Vec<&str> = list.filter(|line| !line.starts_with('#')).collect();
    let mut violations = Vec::new();
    for file in files.iter().filter(|(path, _)| is_rust(path)) {
        let path = file.0.as_str();
        let folders = path.split('/');
        let krate = folders
            .take_while(|folder| !["src", "tests"].contains(folder))
            .last();
        let mut functions = LongFunctions::default();
        functions.visit_file(&parse(file));
        for (name, lines) in functions.found {
            let key = format!("{} {name}", krate.unwrap_or_default());
            let recorded = |listed: &str| {
                listed
                    .strip_prefix(&key)?
                    .strip_prefix(' ')?
                    .parse::<usize>()
                    .ok()
            };
            // Two functions of one crate can have the same name.
            let candidates = exceptions
                .iter()
                .enumerate()
                .filter_map(|(at, it)| Some((at, recorded(it)?)));
            let Some((at, recorded)) = candidates.min_by_key(|(_, it)| it.abs_diff(lines)) else {
                violations.push(format!("{path}: {key} has {lines} lines"));
                continue;
            };
            exceptions.swap_remove(at);
            if lines > recorded {
                violations.push(format!(
                    "{path}: {key} has grown from {recorded} to {lines} lines"
                ));
            } else if lines < recorded {
                violations.push(format!("record \"{key} {lines}\" in {EXCEPTIONS}"));
            }
        }
    }
    let unused = exceptions
        .iter()
        .map(|key| format!("remove \"{key}\" from {EXCEPTIONS}"));
    violations.extend(unused);
    violations
}

fn function_of(lines: usize) -> String {
    format!("fn run() {{\n{}}}\n", "step();\n".repeat(lines - 2))
}

test_rule!(
    no_new_function_has_more_than_100_lines,
    ["crates/io/wal/src/a.rs" => super::function_of(100), "crates/io/wal/src/b.rs" => super::function_of(101)] is "b.rs: wal run has 101 lines",
    ["crates/io/wal/src/a.rs" => format!("impl Log {{ {} }}", super::function_of(101))] is "wal Log::run",
    [
        super::EXCEPTIONS => "wal run 101",
        "crates/io/wal/src/a.rs" => super::function_of(101),
        "crates/io/wal/src/b.rs" => super::function_of(102),
    ] is "b.rs",
    [super::EXCEPTIONS => "wal run 101", "crates/io/wal/src/a.rs" => super::function_of(100)] is "remove \"wal run 101\"",
    [super::EXCEPTIONS => "wal run 102", "crates/io/wal/src/a.rs" => super::function_of(103)] is "has grown from 102 to 103",
    [super::EXCEPTIONS => "wal run 102", "crates/io/wal/src/a.rs" => super::function_of(101)] is "record \"wal run 101\"",
);
