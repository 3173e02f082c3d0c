//! The fields of the built-in kinds, from the generated table `schema.txt`.
//!
//! A line of the table is a kind with its message (`apps/v1/Deployment Deployment`), or a message with its fields. A kind
//! comes after its message. Messages may contain each other. A field is `NUMBER:NAME:TYPE`:
//!
//! | part | meaning |
//! |---|---|
//! | no name | the fields of this message belong to the outer one |
//! | `[]TYPE`, `{}TYPE` | a list, a map with strings as keys |
//! | `self` | the message itself |
//! | `TYPE?` | the zero value means that the field is not set |
//! | `TYPE!` | `null` is printed if the field is absent |

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The schema of all built-in kinds.
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::parse(include_str!("schema.txt")).expect("the generated table is valid")
});

/// The type of a value. Those from `Time` to `Strings` are messages that have a form of their own in YAML.
#[derive(Debug, Clone, Copy)]
pub enum Type {
    String,
    Bool,
    Int,
    Bytes,
    Time,
    MicroTime,
    Json,
    Quantity,
    IntOrString,
    Strings,
    /// An index for [`Schema::fields`].
    Message(usize),
}

/// How many values a field has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    One,
    List,
    Map,
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    pub number: u32,
    pub name: &'static str,
    pub shape: Shape,
    pub value: Type,
    pub omits_zero: bool,
    pub prints_null: bool,
}

/// Messages and kinds.
#[derive(Debug, Default)]
pub struct Schema {
    messages: Vec<Vec<Field>>,
    /// Indexes of `messages` by the names of messages and kinds.
    names: BTreeMap<&'static str, usize>,
}

impl Schema {
    /// Returns the fields of a kind. Of an unknown kind only the metadata is known, which all objects have first.
    pub fn kind(&self, api_version: &str, kind: &str) -> &[Field] {
        match self.names.get(format!("{api_version}/{kind}").as_str()) {
            Some(index) => self.fields(*index),
            None => self.kind("v1", "Pod").get(..1).unwrap_or_default(),
        }
    }

    pub fn fields(&self, message: usize) -> &[Field] {
        &self.messages[message]
    }

    fn parse(table: &'static str) -> Option<Self> {
        let mut schema = Self::default();
        let mut messages = Vec::new();
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split(' ');
            let name = words.next()?;
            let index = if name.contains('/') {
                *schema.names.get(words.next()?)?
            } else {
                messages.push(words);
                messages.len() - 1
            };
            schema.names.insert(name, index);
        }
        for words in messages {
            let fields = words.map(|word| schema.field(word));
            schema.messages.push(fields.collect::<Option<_>>()?);
        }
        Some(schema)
    }

    fn field(&self, word: &'static str) -> Option<Field> {
        let (number, rest) = word.split_once(':')?;
        let (name, value) = rest.split_once(':')?;
        Some(Field {
            number: number.parse().ok()?,
            name,
            shape: match value.get(..2)? {
                "[]" => Shape::List,
                "{}" => Shape::Map,
                _ => Shape::One,
            },
            omits_zero: value.ends_with('?'),
            prints_null: value.ends_with('!'),
            value: match value.trim_matches(['[', ']', '{', '}', '?', '!']) {
                "string" => Type::String,
                "bool" => Type::Bool,
                "int" => Type::Int,
                "bytes" => Type::Bytes,
                "time" => Type::Time,
                "microtime" => Type::MicroTime,
                "json" => Type::Json,
                "quantity" => Type::Quantity,
                "intorstring" => Type::IntOrString,
                "strings" => Type::Strings,
                "self" => Type::Message(self.messages.len()),
                message => Type::Message(*self.names.get(message)?),
            },
        })
    }
}
