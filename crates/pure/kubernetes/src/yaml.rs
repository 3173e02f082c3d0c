//! Writes YAML in the layout of `kubectl`, whose lists are not indented and whose keys are sorted. Long lines are not folded.

use std::cmp::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::node::{Key, Node};
use crate::scalar;

/// Longer keys, in bytes, get a line of their own.
const SIMPLE_KEY_MAX: usize = 128;

/// What comes before a value on its line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum After {
    /// Nothing, or an indicator such as `- `. The first entry of a list or a map continues the line.
    Indicator,
    /// A key and its colon.
    Key,
}

pub fn document(node: &Node) -> String {
    let mut out = String::new();
    write(&mut out, node, 0, After::Indicator);
    out
}

/// Writes a value up to the end of its last line. `indent` is the column of its content.
fn write(out: &mut String, node: &Node, indent: usize, after: After) {
    let begin_entry = |out: &mut String, index: usize, indent: usize| {
        if index == 0 && after == After::Key {
            out.push('\n');
        }
        if index > 0 || after == After::Key {
            out.push_str(&" ".repeat(indent));
        }
    };
    let line = match node {
        Node::List(items) if !items.is_empty() => {
            let indent = if after == After::Key {
                indent - 2
            } else {
                indent
            };
            for (index, item) in items.iter().enumerate() {
                begin_entry(out, index, indent);
                out.push_str("- ");
                write(out, item, indent + 2, After::Indicator);
            }
            return;
        }
        Node::Map(entries) if !entries.is_empty() => {
            let mut sorted: Vec<_> = entries.iter().collect();
            sorted.sort_by(|a, b| compare(&a.0, &b.0));
            for (index, (key, value)) in sorted.into_iter().enumerate() {
                begin_entry(out, index, indent);
                write_entry(out, key, value, indent);
            }
            return;
        }
        Node::List(_) => "[]".to_owned(),
        Node::Map(_) => "{}".to_owned(),
        Node::Null => "null".to_owned(),
        Node::Bool(value) => value.to_string(),
        Node::Number(digits) => digits.clone(),
        Node::Text(text) => scalar::string(text, indent.max(2)),
        Node::Bytes(bytes) => scalar::string(&STANDARD.encode(bytes), indent),
        Node::Binary(bytes) => format!("!!binary {}", STANDARD.encode(bytes)),
    };
    if after == After::Key {
        out.push(' ');
    }
    out.push_str(&line);
    out.push('\n');
}

fn write_entry(out: &mut String, key: &Key, value: &Node, indent: usize) {
    match key {
        Key::Number(number) => out.push_str(&number.to_string()),
        Key::Name(name) if name.len() <= SIMPLE_KEY_MAX && !name.contains('\n') => {
            out.push_str(&scalar::string(name, indent));
        }
        Key::Name(name) => {
            let name = scalar::string(name, indent + 2);
            out.push_str(&format!("? {name}\n{}: ", " ".repeat(indent)));
            return write(out, value, indent + 2, After::Indicator);
        }
    }
    out.push(':');
    write(out, value, indent + 2, After::Key);
}

/// Names come before numbers.
fn compare(a: &Key, b: &Key) -> Ordering {
    match (a, b) {
        (Key::Name(a), Key::Name(b)) => pieces(a).cmp(pieces(b)),
        (Key::Name(_), Key::Number(_)) => Ordering::Less,
        (Key::Number(_), Key::Name(_)) => Ordering::Greater,
        (Key::Number(a), Key::Number(b)) => a.cmp(b),
    }
}

/// A part of a name, in the order of sorting.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Piece<'a> {
    Sign(char),
    /// The number of significant digits, these digits, and the number of all digits.
    Number(usize, &'a str, usize),
    Letter(char),
}

fn pieces(mut name: &str) -> impl Iterator<Item = Piece<'_>> {
    std::iter::from_fn(move || {
        let first = name.chars().next()?;
        let digits = name.bytes().take_while(u8::is_ascii_digit).count();
        let (piece, rest) = name.split_at(digits.max(first.len_utf8()));
        name = rest;
        let significant = piece.trim_start_matches('0');
        Some(match first {
            '0'..='9' => Piece::Number(significant.len(), significant, digits),
            _ if first.is_alphabetic() => Piece::Letter(first),
            _ => Piece::Sign(first),
        })
    })
}
