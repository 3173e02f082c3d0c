//! Reads an object in protobuf. What does not fit the schema is listed by field number.

use std::collections::BTreeMap;

use time::UtcDateTime;

use crate::json;
use crate::node::{Key, Node};
use crate::schema::{Field, SCHEMA, Shape, Type};
use crate::wire::{Wire, exactly, split};

/// The first bytes of a stored object. An envelope follows: 1 is the type, 2 the object, 3 and 4 describe its encoding.
pub const MAGIC: &[u8] = b"k8s\0";
/// Depth up to which unknown bytes are tried as messages. It limits the recursion and the indentation.
const GUESS_DEPTH_MAX: usize = 12;

/// Depth up to which messages are read by the schema. Some messages may contain themselves.
const DEPTH_MAX: usize = 40;

type Entries = Vec<(Key, Node)>;

/// Reads an envelope. Returns `None` if it does not begin with a type.
pub fn object(envelope: &[u8]) -> Option<Node> {
    let (mut fields, rest) = split(envelope);
    let (1, Wire::Bytes(names)) = *fields.first()? else {
        return None;
    };
    fields.remove(0);
    let [api_version, kind] = exactly(names)?;
    let (api_version, kind) = (text(api_version?)?, text(kind?)?);
    let mut entries = vec![
        (Key::name("apiVersion"), Node::Text(api_version.to_owned())),
        (Key::name("kind"), Node::Text(kind.to_owned())),
    ];
    if let Some(at) = fields.iter().rposition(|(number, _)| *number == 2)
        && let Wire::Bytes(object) = fields[at].1
    {
        fields.remove(at);
        entries.extend(message(object, SCHEMA.kind(api_version, kind), 0));
    }
    fields.retain(|field| !matches!(field, (3 | 4, Wire::Bytes([]))));
    let unexpected = numbered(fields, rest, GUESS_DEPTH_MAX);
    if !unexpected.is_empty() {
        entries.push((Key::name("(envelope)"), Node::Map(unexpected)));
    }
    Some(Node::Map(entries))
}

fn message(bytes: &[u8], schema: &[Field], depth: usize) -> Entries {
    let (fields, rest) = split(bytes);
    let mut found: Vec<Entries> = vec![Vec::new(); schema.len()];
    let mut unknown = Vec::new();
    // If a single field occurs twice, the last value counts. The earlier ones keep their number.
    for (number, wire) in fields.into_iter().rev() {
        let known = schema.iter().zip(&mut found);
        let read = known
            .filter(|(field, values)| {
                field.number == number && (field.shape != Shape::One || values.is_empty())
            })
            .find_map(|(field, values)| Some((entry(wire, field, depth)?, values)));
        match read {
            Some((entry, values)) => values.push(entry),
            None => unknown.push((number, wire)),
        }
    }
    unknown.reverse();
    let mut entries = numbered(unknown, rest, GUESS_DEPTH_MAX);
    for (field, mut values) in schema.iter().zip(found) {
        values.reverse();
        let node = match field.shape {
            _ if values.is_empty() => field.prints_null.then_some(Node::Null),
            Shape::One => values.pop().map(|(_, node)| node),
            Shape::List => Some(Node::List(values.into_iter().map(|one| one.1).collect())),
            Shape::Map => Some(Node::Map(values)),
        };
        match node {
            Some(Node::Map(inner)) if field.name.is_empty() => {
                // Numbers only have a meaning in their own message, so they stay below its number.
                let (named, numbers): (Entries, Entries) =
                    (inner.into_iter()).partition(|(key, _)| matches!(key, Key::Name(_)));
                entries.extend(named);
                if !numbers.is_empty() {
                    entries.push((Key::Number(field.number), Node::Map(numbers)));
                }
            }
            Some(node) if field.omits_zero && node.is_zero() => {}
            node => entries.extend(node.map(|node| (Key::name(field.name), node))),
        }
    }
    entries
}

/// Reads one occurrence of a field. The key only matters in a map.
fn entry(wire: Wire<'_>, field: &Field, depth: usize) -> Option<(Key, Node)> {
    match (field.shape, wire) {
        (Shape::Map, Wire::Bytes(pair)) => {
            let [key, content] = exactly(pair)?;
            let content =
                content.map_or(Some(Node::Null), |wire| value(wire, field.value, depth))?;
            Some((Key::name(text(key?)?), content))
        }
        (Shape::Map, _) => None,
        _ => Some((Key::Number(field.number), value(wire, field.value, depth)?)),
    }
}

/// Returns `None` if the value has another type, or content that the form of its type cannot show.
fn value(wire: Wire<'_>, of_type: Type, depth: usize) -> Option<Node> {
    Some(match (of_type, wire) {
        (Type::Bool, Wire::Varint(value @ 0..=1)) => Node::Bool(value == 1),
        (Type::Int, Wire::Varint(value)) => Node::number(value.cast_signed()),
        (Type::String, Wire::Bytes(bytes)) => Node::string(bytes),
        (Type::Bytes, Wire::Bytes(bytes)) => Node::Bytes(bytes.to_vec()),
        (Type::Message(index), Wire::Bytes(bytes)) if depth < DEPTH_MAX => {
            Node::Map(message(bytes, SCHEMA.fields(index), depth + 1))
        }
        (Type::Time | Type::MicroTime | Type::Json, Wire::Bytes([])) => Node::Null,
        (Type::Time, Wire::Bytes(bytes)) => timestamp(bytes, false)?,
        (Type::MicroTime, Wire::Bytes(bytes)) => timestamp(bytes, true)?,
        (Type::Json, Wire::Bytes(bytes)) => match exactly(bytes)? {
            [Some(Wire::Bytes(raw))] => json::parse(raw).unwrap_or_else(|| Node::string(raw)),
            _ => return None,
        },
        (Type::Quantity, Wire::Bytes(bytes)) => {
            value(exactly::<1>(bytes)?[0]?, Type::String, depth)?
        }
        (Type::IntOrString, Wire::Bytes(bytes)) => match exactly(bytes)? {
            [Some(Wire::Varint(0)), number, None | Some(Wire::Bytes([]))] => {
                value(number?, Type::Int, depth)?
            }
            [Some(Wire::Varint(1)), None | Some(Wire::Varint(0)), name] => {
                value(name?, Type::String, depth)?
            }
            _ => return None,
        },
        (Type::Strings, Wire::Bytes(bytes)) => {
            let (items, rest) = split(bytes);
            if !rest.is_empty() || items.iter().any(|(number, _)| *number != 1) {
                return None;
            }
            let items = items
                .into_iter()
                .map(|item| value(item.1, Type::String, depth));
            Node::List(items.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

fn text(wire: Wire<'_>) -> Option<&str> {
    match wire {
        Wire::Bytes(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// Formats seconds and nanoseconds by RFC 3339.
fn timestamp(bytes: &[u8], has_microseconds: bool) -> Option<Node> {
    let [seconds, nanoseconds] = exactly(bytes)?.map(|part| part.unwrap_or(Wire::Varint(0)));
    let (Wire::Varint(seconds), Wire::Varint(nanoseconds @ ..1_000_000_000)) =
        (seconds, nanoseconds)
    else {
        return None;
    };
    let time = UtcDateTime::from_unix_timestamp(seconds.cast_signed()).ok()?;
    let fraction = match (has_microseconds, nanoseconds, nanoseconds % 1000) {
        (false, 0, _) => String::new(),
        (true, _, 0) => format!(".{:06}", nanoseconds / 1000),
        _ => format!(".{nanoseconds:09}"),
    };
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.as_hms();
    Some(Node::Text(format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z"
    )))
}

/// Lists fields by their numbers, and the invalid bytes after them.
fn numbered(fields: Vec<(u32, Wire<'_>)>, rest: &[u8], depth: usize) -> Entries {
    let mut groups: BTreeMap<u32, Vec<Node>> = BTreeMap::new();
    for (number, wire) in fields {
        groups.entry(number).or_default().push(guess(wire, depth));
    }
    let entry = |(number, nodes): (u32, Vec<Node>)| {
        let node = <[Node; 1]>::try_from(nodes).map_or_else(Node::List, |[node]| node);
        (Key::Number(number), node)
    };
    let mut entries: Entries = groups.into_iter().map(entry).collect();
    if !rest.is_empty() {
        entries.push((Key::name("(damaged)"), Node::Binary(rest.to_vec())));
    }
    entries
}

/// Reads a value whose type is unknown: as printable text, else as a message, else as a string.
fn guess(wire: Wire<'_>, depth: usize) -> Node {
    match wire {
        Wire::Varint(value) => Node::number(value.cast_signed()),
        Wire::Fixed(bytes) => Node::Binary(bytes.to_vec()),
        Wire::Bytes(bytes) => {
            if depth > 0
                && text(wire).is_none_or(|text| text.contains(char::is_control))
                && let (fields, []) = split(bytes)
            {
                return Node::Map(numbered(fields, &[], depth - 1));
            }
            Node::string(bytes)
        }
    }
}
