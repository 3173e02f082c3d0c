//! Every public function of a crate that ships has a caller that ships. Tests, the test kit and the simulator do not count.
//!
//! The compiler finds unused private functions, but no public ones. This rule compares names and knows no types: a method counts
//! as called if any method of its name is.

use std::collections::BTreeSet;

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};

use super::layers::TEST_FEATURES;
use super::{File, parse, type_name};

/// The public functions and the calls outside `#[cfg(test)]` and the test features.
///
/// Both are written as `.method`, `Type::function` or `function`.
#[derive(Default)]
struct Functions {
    /// The ways to call each public function of the current file.
    public: Vec<Vec<String>>,
    calls: BTreeSet<String>,
    /// The modules of the current file that exist only for tests.
    test_modules: Vec<String>,
    /// The names that `use … as` introduces, each with the name that it stands for.
    aliases: Vec<(String, String)>,
    current_type: String,
}

fn is_for_tests(attributes: &[syn::Attribute]) -> bool {
    let is_test = |condition: &str| {
        condition == "test"
            || TEST_FEATURES
                .iter()
                .any(|name| condition == format!("feature = {name:?}"))
    };
    attributes.iter().any(|attribute| {
        let list = attribute.meta.require_list();
        list.is_ok_and(|list| list.path.is_ident("cfg") && is_test(&list.tokens.to_string()))
    })
}

fn is_public(visibility: &syn::Visibility) -> bool {
    matches!(visibility, syn::Visibility::Public(_))
}

impl Functions {
    fn call(&mut self, owner: Option<String>, name: String) {
        let owner = owner.map(|owner| match owner.as_str() {
            "Self" => self.current_type.clone(),
            _ => owner,
        });
        match owner.filter(|owner| owner.starts_with(char::is_uppercase)) {
            Some(owner) => self.calls.insert(format!("{owner}::{name}")),
            None => self.calls.insert(name),
        };
    }

    /// Finds the calls in the arguments of a macro or an attribute, which syn does not parse.
    fn scan(&mut self, stream: TokenStream) {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let is = |token: &TokenTree, mark| matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark);
        for (at, token) in tokens.iter().enumerate() {
            let has_arguments = (tokens.get(at + 1))
                .is_some_and(|next| matches!(next, TokenTree::Group(_)) || is(next, ':'));
            match (&tokens[..at], token) {
                (_, TokenTree::Group(group)) => self.scan(group.stream()),
                ([.., dot], TokenTree::Ident(name)) if is(dot, '.') && has_arguments => {
                    self.calls.insert(format!(".{name}"));
                }
                ([.., owner, first, second], TokenTree::Ident(name))
                    if is(first, ':') && is(second, ':') =>
                {
                    self.call(Some(owner.to_string()), name.to_string());
                }
                (_, TokenTree::Ident(name)) => self.call(None, name.to_string()),
                _ => {}
            }
        }
    }
}

impl Visit<'_> for Functions {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        match is_for_tests(&module.attrs) {
            true => self.test_modules.push(module.ident.to_string()),
            false => visit::visit_item_mod(self, module),
        }
    }

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        if is_for_tests(&function.attrs) {
            return;
        }
        if is_public(&function.vis) {
            self.public.push(vec![function.sig.ident.to_string()]);
        }
        visit::visit_item_fn(self, function);
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        if !is_for_tests(&block.attrs) {
            let outer =
                std::mem::replace(&mut self.current_type, type_name(block).unwrap_or_default());
            visit::visit_item_impl(self, block);
            self.current_type = outer;
        }
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if is_for_tests(&function.attrs) {
            return;
        }
        if is_public(&function.vis) {
            let name = &function.sig.ident;
            let mut calls = vec![format!("{}::{name}", self.current_type)];
            calls.extend(function.sig.receiver().map(|_| format!(".{name}")));
            self.public.push(calls);
        }
        visit::visit_impl_item_fn(self, function);
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        self.calls.insert(format!(".{}", call.method));
        visit::visit_expr_method_call(self, call);
    }

    fn visit_expr_path(&mut self, expression: &syn::ExprPath) {
        let mut names =
            (expression.path.segments.iter().rev()).map(|segment| segment.ident.to_string());
        if let Some(name) = names.next() {
            self.call(names.next(), name);
        }
    }

    fn visit_use_rename(&mut self, rename: &syn::UseRename) {
        self.aliases
            .push((rename.rename.to_string(), rename.ident.to_string()));
    }

    fn visit_macro(&mut self, invocation: &syn::Macro) {
        self.scan(invocation.tokens.clone());
    }

    fn visit_meta_list(&mut self, attribute: &syn::MetaList) {
        self.scan(attribute.tokens.clone());
    }
}

fn every_public_function_has_a_shipped_caller(files: &[File]) -> Vec<String> {
    let mut found = Vec::new();
    let mut test_modules = Vec::new();
    for file in files {
        let path = file.0.as_str();
        if !(path.starts_with("crates/") && path.contains("/src/") && path.ends_with(".rs")) {
            continue;
        }
        let mut functions = Functions::default();
        functions.visit_file(&parse(file));
        let mut parents = ["/lib.rs", "/main.rs", "/mod.rs", ".rs"].iter();
        let parent = parents
            .find_map(|end| path.strip_suffix(end))
            .unwrap_or(path);
        for module in &functions.test_modules {
            test_modules.extend([
                format!("{parent}/{module}.rs"),
                format!("{parent}/{module}/"),
            ]);
        }
        for (alias, name) in &functions.aliases {
            let calls = functions
                .calls
                .iter()
                .filter_map(|call| call.strip_prefix(alias));
            let calls = calls.filter(|rest| rest.is_empty() || rest.starts_with("::"));
            let resolved: Vec<String> = calls.map(|rest| format!("{name}{rest}")).collect();
            functions.calls.extend(resolved);
        }
        found.push((path, functions));
    }
    found.retain(|(path, _)| !test_modules.iter().any(|module| path.starts_with(module)));
    let calls: BTreeSet<&String> = found
        .iter()
        .flat_map(|(_, functions)| &functions.calls)
        .collect();
    let mut violations = Vec::new();
    for (path, functions) in found.iter().filter(|(path, _)| !path.contains("/src/gen/")) {
        for ways in &functions.public {
            if !ways.iter().any(|call| calls.contains(call)) {
                violations.push(format!("{path}: {}", ways[0]));
            }
        }
    }
    violations
}

test_rule!(
    every_public_function_has_a_shipped_caller,
    [
        "crates/io/wal/src/lib.rs" => "pub fn open() {} pub fn dump() {} #[cfg(test)] mod tests { fn t() { dump() } }",
        "crates/member/node/src/lib.rs" => "pub use ferrite_wal::dump; fn start() { ferrite_wal::open() }",
        "testing/sim/src/lib.rs" => "fn run() { ferrite_wal::dump() }",
    ] is "crates/io/wal/src/lib.rs: dump",
    [
        "crates/io/wal/src/lib.rs" => "impl Log { pub fn new() {} pub fn sync(&self) {} } #[cfg(test)] mod tests;",
        "crates/io/wal/src/tests.rs" => "fn t() { Log::new() }",
        "crates/member/node/src/lib.rs" => "fn start() { assert!(log.sync()); Vec::new() }",
    ] is "Log::new",
    ["crates/io/wal/src/lib.rs" => "impl Log { pub fn size(&self) -> u64 { self.size } }"] is "Log::size",
);
