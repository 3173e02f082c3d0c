//! Collects the licences of the libraries that are linked into the programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::run::{cargo, output};

/// Returns the licence of each library, and then every licence text once, with the libraries that it belongs to.
///
/// # Errors
/// Cargo cannot list the libraries or their directories.
pub fn text() -> Result<String> {
    let mut list = String::new();
    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in libraries()? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = name_of(&package);
        // Writing to a String cannot fail.
        let _ = writeln!(list, "{name}: {}", field("license"));
        let Some(folder) = Path::new(field("manifest_path")).parent() else {
            continue;
        };
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().to_uppercase();
            let about = ["LICEN", "COPYING", "NOTICE", "UNLICENSE"];
            if !about.iter().any(|start| file.starts_with(start)) {
                continue;
            }
            // Skip directories and binary files. The list above still names the licence.
            if let Ok(text) = std::fs::read_to_string(entry.path()) {
                let text = text.replace("\r\n", "\n").trim_end().to_owned();
                texts.entry(text).or_default().insert(name.clone());
            }
        }
    }
    if list.is_empty() {
        return Err(Error::msg(
            "cargo metadata names no library that is linked in",
        ));
    }
    let mut all = format!("Libraries that are linked into the programs\n\n{list}");
    for (text, libraries) in texts {
        let libraries: Vec<String> = libraries.into_iter().collect();
        let _ = write!(
            all,
            "\n{}\n{}\n\n{text}\n",
            "=".repeat(78),
            libraries.join(", ")
        );
    }
    Ok(all)
}

/// Returns the list of the libraries in CycloneDX format, which scanners for known vulnerabilities read.
///
/// # Errors
/// Cargo cannot list the libraries.
pub fn bill_of_materials(version: &str) -> Result<String> {
    let component = |package: &Value| {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        json!({
            "type": "library",
            "name": field("name"),
            "version": field("version"),
            "purl": format!("pkg:cargo/{}@{}", field("name"), field("version").replace('+', "%2B")),
            // Old crates separate alternatives by a slash.
            "licenses": [{ "expression": field("license").replace('/', " OR ") }],
        })
    };
    let bill = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": { "type": "application", "name": "ferrite", "version": version } },
        "components": libraries()?.iter().map(component).collect::<Vec<_>>(),
    });
    Ok(format!("{bill:#}\n"))
}

/// Returns cargo's metadata of the libraries in the programs.
fn libraries() -> Result<Vec<Value>> {
    let linked = linked()?;
    let metadata = output(cargo().args(["metadata", "--format-version=1", "--locked"]))?;
    let metadata: Value = serde_json::from_str(&metadata)
        .map_err(|why| Error::msg(format!("cargo metadata: {why}")))?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    // Crates of this workspace have no source.
    let is_library =
        |package: &&Value| !package["source"].is_null() && linked.contains(&name_of(package));
    Ok(packages.filter(is_library).cloned().collect())
}

fn name_of(package: &Value) -> String {
    ["name", "version"]
        .map(|field| package[field].as_str().unwrap_or_default())
        .join(" ")
}

/// Returns the names and versions of the libraries in the programs.
fn linked() -> Result<BTreeSet<String>> {
    let mut tree = cargo();
    tree.args([
        "tree",
        "--locked",
        "--edges=normal",
        "--target=x86_64-unknown-linux-gnu",
        "--target=aarch64-unknown-linux-gnu",
        "--prefix=none",
        "--format={p}",
    ]);
    for package in ["ferrite-server", "ferrite-ctl", "ferrite-utl"] {
        tree.args(["--package", package]);
    }
    Ok(output(&mut tree)?
        .lines()
        .filter_map(|line| {
            let mut words = line.split(' ');
            let (name, version) = (words.next()?, words.next()?);
            Some(format!("{name} {}", version.strip_prefix('v')?))
        })
        .collect())
}
