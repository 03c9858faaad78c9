//! YAML as a tree with line numbers, and as a serde deserializer.
//!
//! Scalars stay text until the reader asks for a type: `80` may be a port or a string. Anchors,
//! aliases and `<<` are resolved within limits. Duplicate keys, a second document and other
//! custom tags than those of Compose are errors.

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum nesting.
const DEPTH_MAX: usize = 64;
/// Maximum number of nodes per file. Each use of an alias counts again, so that a few lines cannot
/// expand to gigabytes.
const NODES_MAX: usize = 100_000;
/// Maximum number of lines whose indentation is repaired. Each one parses the file again.
const REPAIRS_MAX: usize = 256;

/// A value with its position.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// Counted from 1.
    pub(crate) line: usize,
    pub(crate) value: Value,
    pub(crate) tag: Option<Tag>,
}

/// What a value of a Compose file does to that of an earlier file, instead of being merged with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    /// Removes it.
    Reset,
    /// Replaces it.
    Override,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    /// A string, number, boolean or null.
    Scalar {
        text: String,
        /// Whether it is unquoted and may therefore be a number, boolean or null.
        plain: bool,
    },
    List(Vec<Node>),
    Map(Vec<(Key, Node)>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Key {
    pub(crate) name: String,
    /// Counted from 1.
    pub(crate) line: usize,
}

/// A parse error with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub(crate) struct ParseError {
    /// Counted from 1. Zero: not known yet.
    pub(crate) line: usize,
    pub(crate) message: String,
}

impl Node {
    pub(crate) fn new(line: usize, value: Value) -> Self {
        let tag = None;
        Node { line, value, tag }
    }

    pub(crate) fn string(line: usize, text: &str) -> Self {
        let (text, plain) = (text.to_owned(), false);
        Node::new(line, Value::Scalar { text, plain })
    }

    pub(crate) fn null(line: usize) -> Self {
        let (text, plain) = (String::new(), true);
        Node::new(line, Value::Scalar { text, plain })
    }

    /// Empty unless it is a map.
    pub(crate) fn fields_mut(&mut self) -> &mut [(Key, Node)] {
        match &mut self.value {
            Value::Map(fields) => fields,
            _ => &mut [],
        }
    }

    pub(crate) fn field_mut(&mut self, name: &str) -> Option<&mut Node> {
        let found = self
            .fields_mut()
            .iter_mut()
            .find(|(key, _)| key.name == name);
        found.map(|(_, node)| node)
    }

    /// Takes a field out of a map.
    pub(crate) fn remove(&mut self, name: &str) -> Option<Node> {
        let Value::Map(fields) = &mut self.value else {
            return None;
        };
        let at = fields.iter().position(|(key, _)| key.name == name)?;
        Some(fields.remove(at).1)
    }

    /// The line of its first value with a tag.
    pub(crate) fn tagged_line(&self) -> Option<usize> {
        match &self.value {
            _ if self.tag.is_some() => Some(self.line),
            Value::Scalar { .. } => None,
            Value::List(items) => items.iter().find_map(Node::tagged_line),
            Value::Map(fields) => fields.iter().find_map(|(_, node)| node.tagged_line()),
        }
    }

    /// The text of a scalar that is not null.
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar { text, .. } if !self.is_null() => Some(text),
            _ => None,
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        let nothing = ["", "~", "null", "Null", "NULL"];
        matches!(&self.value, Value::Scalar { text, plain: true } if nothing.contains(&&**text))
    }

    /// The value of a boolean.
    pub(crate) fn switch(&self) -> Option<bool> {
        match &self.value {
            Value::Scalar { text, plain: true } => match text.as_str() {
                "true" | "True" | "TRUE" => Some(true),
                "false" | "False" | "FALSE" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    /// The type, for error messages.
    pub(crate) fn kind(&self) -> &'static str {
        match &self.value {
            Value::Scalar { .. } if self.is_null() => "an empty value",
            Value::Scalar { .. } => "a value",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }
}

/// A list or a map that is being parsed.
struct Open {
    node: Node,
    anchor: usize,
    /// In a map: the key that waits for its value.
    key: Option<Key>,
}

/// Parses `text`, which must be a single document.
///
/// Unlike the standard, Compose accepts any indentation between brackets. The parser has no such
/// mode and no codes for its errors, so a line that it refuses for this reason is indented.
pub(crate) fn parse(text: &str) -> Result<Node, ParseError> {
    let reasons = [
        "invalid indentation",
        "invalid indentation in flow construct",
    ];
    let mut text = text.trim_start_matches('\u{feff}').to_owned();
    let mut repaired = 0;
    for _ in 0..REPAIRS_MAX {
        match parse_strictly(&text) {
            Err(fault) if fault.line > repaired && reasons.contains(&&*fault.message) => {
                repaired = fault.line;
                let before = text.split_inclusive('\n').take(fault.line - 1);
                text.insert_str(before.map(str::len).sum(), &" ".repeat(DEPTH_MAX));
            }
            parsed => return parsed,
        }
    }
    parse_strictly(&text)
}

fn parse_strictly(text: &str) -> Result<Node, ParseError> {
    let mut reader = Reader::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|fault| error(fault.marker().line(), fault.info()))?;
        reader.take(event, span.start.line())?;
    }
    let nothing = error(1, "the file is empty");
    reader.root.ok_or(nothing)
}

pub(crate) fn error(line: usize, message: impl Into<String>) -> ParseError {
    ParseError {
        line,
        message: message.into(),
    }
}

/// Builds the tree.
#[derive(Default)]
struct Reader {
    /// Open collections, the innermost last.
    open: Vec<Open>,
    anchors: BTreeMap<usize, Node>,
    root: Option<Node>,
    /// Number of nodes so far.
    count: usize,
}

impl Reader {
    fn take(&mut self, event: Event<'_>, line: usize) -> Result<(), ParseError> {
        match event {
            Event::DocumentStart(_) if self.root.is_some() => Err(error(
                line,
                "the file has a second document: use one file per document",
            )),
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = tag.as_ref().is_some_and(|tag| tag.suffix == "str");
                let tag = read_tag(tag.as_deref(), line)?;
                let value = Value::Scalar {
                    text: text.into_owned(),
                    plain: style == ScalarStyle::Plain && !is_text,
                };
                self.put(Node { line, value, tag }, anchor)
            }
            Event::Alias(anchor) => {
                let known = self.anchors.get(&anchor).cloned();
                let node = known
                    .ok_or_else(|| error(line, "an alias refers to a value that contains it"))?;
                self.count += weight(&node);
                self.put(node, 0)
            }
            Event::SequenceStart(anchor, tag) => {
                let tag = read_tag(tag.as_deref(), line)?;
                self.enter(Value::List(Vec::new()), tag, anchor, line)
            }
            Event::MappingStart(anchor, tag) => {
                let tag = read_tag(tag.as_deref(), line)?;
                self.enter(Value::Map(Vec::new()), tag, anchor, line)
            }
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(open) => self.put(open.node, open.anchor),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn enter(
        &mut self,
        value: Value,
        tag: Option<Tag>,
        anchor: usize,
        line: usize,
    ) -> Result<(), ParseError> {
        if self.open.len() >= DEPTH_MAX {
            return Err(error(line, format!("nested deeper than {DEPTH_MAX}")));
        }
        let (node, key) = (Node { line, value, tag }, None);
        self.open.push(Open { node, anchor, key });
        Ok(())
    }

    /// Adds a complete node to the innermost open collection.
    fn put(&mut self, node: Node, anchor: usize) -> Result<(), ParseError> {
        self.count += 1;
        if self.count > NODES_MAX {
            return Err(error(
                node.line,
                format!("the file has more than {NODES_MAX} values"),
            ));
        }
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        match self.open.last_mut() {
            None => self.root = Some(node),
            Some(open) => match (&mut open.node.value, open.key.take()) {
                (Value::List(items), _) => items.push(node),
                (Value::Map(fields), Some(key)) => insert(fields, key, node)?,
                _ => open.key = Some(key(node)?),
            },
        }
        Ok(())
    }
}

/// Number of nodes in `node`, including itself.
pub(crate) fn weight(node: &Node) -> usize {
    match &node.value {
        Value::Scalar { .. } => 1,
        Value::List(items) => 1 + items.iter().map(weight).sum::<usize>(),
        Value::Map(fields) => 1 + fields.iter().map(|(_, node)| weight(node)).sum::<usize>(),
    }
}

fn read_tag(tag: Option<&saphyr_parser::Tag>, line: usize) -> Result<Option<Tag>, ParseError> {
    match tag {
        Some(tag) if tag.handle == "!" && tag.suffix == "reset" => Ok(Some(Tag::Reset)),
        Some(tag) if tag.handle == "!" && tag.suffix == "override" => Ok(Some(Tag::Override)),
        Some(tag) if !tag.is_yaml_core_schema() => {
            let message = format!("the tag {}{} is not supported", tag.handle, tag.suffix);
            Err(error(line, message))
        }
        _ => Ok(None),
    }
}

fn key(node: Node) -> Result<Key, ParseError> {
    match node.value {
        Value::Scalar { text, .. } => Ok(Key {
            name: text,
            line: node.line,
        }),
        _ => Err(error(node.line, "a key must be a string")),
    }
}

/// Adds a field. `<<` adds the fields of other maps that are missing.
fn insert(fields: &mut Vec<(Key, Node)>, key: Key, node: Node) -> Result<(), ParseError> {
    if key.name != "<<" {
        // An explicit field replaces one that `<<` added before.
        if let Some(at) = fields.iter().position(|(other, _)| other.name == key.name) {
            if fields[at].0.line != 0 {
                let message = format!("duplicate key `{}`", key.name);
                return Err(error(key.line, message));
            }
            fields.remove(at);
        }
        fields.push((key, node));
        return Ok(());
    }
    let sources = match node.value {
        Value::List(items) => items,
        _ => vec![node],
    };
    for source in sources {
        let Value::Map(brought) = source.value else {
            return Err(error(key.line, "`<<` needs a map or a list of maps"));
        };
        for (name, value) in brought {
            if !fields.iter().any(|(other, _)| other.name == name.name) {
                // Line 0 marks a field that `<<` added.
                fields.push((Key { line: 0, ..name }, value));
            }
        }
    }
    Ok(())
}

impl de::Error for ParseError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        error(0, message.to_string())
    }
}

impl ParseError {
    /// Sets the line, unless it is already known.
    fn at(mut self, line: usize) -> Self {
        if self.line == 0 {
            self.line = line;
        }
        self
    }
}

/// Deserializes `node`.
pub(crate) fn read<T: de::DeserializeOwned>(node: &Node) -> Result<T, ParseError> {
    T::deserialize(node).map_err(|fault| fault.at(node.line))
}

impl<'de> de::Deserializer<'de> for &Node {
    type Error = ParseError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        let read = match &self.value {
            _ if self.is_null() => visitor.visit_unit(),
            Value::Scalar { text, plain } => scalar(text, *plain, self.switch(), visitor),
            Value::List(items) => visitor.visit_seq(Items(items.iter())),
            Value::Map(fields) => visitor.visit_map(Fields(fields.iter(), None)),
        };
        read.map_err(|fault| fault.at(self.line))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        if self.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    /// A string also accepts values that look like numbers.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        match self.text() {
            Some(text) => visitor
                .visit_str(text)
                .map_err(|fault: ParseError| fault.at(self.line)),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        self.deserialize_string(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ParseError> {
        self.deserialize_string(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ParseError> {
        let read = match &self.value {
            Value::Map(fields) => {
                let fields = MapAccessDeserializer::new(Fields(fields.iter(), None));
                fields.deserialize_enum(name, variants, visitor)
            }
            _ => {
                let word = StrDeserializer::<ParseError>::new(self.text().unwrap_or_default());
                word.deserialize_enum(name, variants, visitor)
            }
        };
        read.map_err(|fault| fault.at(self.line))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct ignored_any
    }
}

fn scalar<'de, V: Visitor<'de>>(
    text: &str,
    plain: bool,
    switch: Option<bool>,
    visitor: V,
) -> Result<V::Value, ParseError> {
    if !plain {
        return visitor.visit_str(text);
    }
    if let Some(switch) = switch {
        return visitor.visit_bool(switch);
    }
    if let Ok(number) = text.parse::<u64>() {
        return visitor.visit_u64(number);
    }
    if let Ok(number) = text.parse::<i64>() {
        return visitor.visit_i64(number);
    }
    let looks_like_one = text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c));
    match text.parse::<f64>() {
        Ok(number) if looks_like_one => visitor.visit_f64(number),
        _ => visitor.visit_str(text),
    }
}

struct Items<'a>(std::slice::Iter<'a, Node>);

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = ParseError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ParseError> {
        self.0.next().map(|item| seed.deserialize(item)).transpose()
    }
}

/// The fields of a map, and the value of the current key.
struct Fields<'a>(std::slice::Iter<'a, (Key, Node)>, Option<&'a Node>);

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = ParseError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, ParseError> {
        let Some((key, value)) = self.0.next() else {
            return Ok(None);
        };
        self.1 = Some(value);
        let name: StrDeserializer<'_, ParseError> = key.name.as_str().into_deserializer();
        let line = if key.line == 0 { value.line } else { key.line };
        seed.deserialize(name)
            .map(Some)
            .map_err(|fault| fault.at(line))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, ParseError> {
        match self.1.take() {
            Some(value) => seed
                .deserialize(value)
                .map_err(|fault| fault.at(value.line)),
            None => Err(error(0, "a key has no value")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SpecInFile;

    #[test]
    fn yaml_specification_is_parsed() {
        let text = "name: web\nreplicas: 3\ncommand: [sleep, 100]\nenv:\n  PORT: 8080\n  YES: true\nhealth:\n  check:\n    http:\n      port: 80\n      path: /h\nupdate: {order: stop-first}\n";
        let SpecInFile(spec) = read(&parse(text).unwrap()).unwrap();
        assert_eq!((spec.replicas, &*spec.command[1]), (3, "100"));
        assert_eq!((&*spec.env["PORT"], &*spec.env["YES"]), ("8080", "true"));
        assert!(spec.health.is_some());
    }

    #[test]
    fn errors_have_the_line() {
        for (text, line, expected) in [
            ("name: web\nreplica: 3\n", 2, "unknown field `replica`"),
            ("name: web\nreplicas: many\n", 2, "invalid type"),
            (
                "name: web\nupdate:\n  order: sideways\n",
                3,
                "unknown variant `sideways`",
            ),
            ("name: a\nname: b\n", 2, "duplicate"),
            ("name: a\n---\nname: b\n", 2, "second document"),
            ("name: !mine a\n", 1, "tag"),
            ("name: [a\n", 2, ""),
            ("a: *b\n", 1, ""),
        ] {
            let node = parse(text);
            let fault = node.and_then(|node| read::<SpecInFile>(&node)).unwrap_err();
            assert_eq!(fault.line, line, "{text}: {fault}");
            assert!(fault.message.contains(expected), "{text}: {fault}");
        }
    }

    #[test]
    fn explicit_keys_override_merges_and_aliases_are_limited() {
        let text = "a: &a {x: 1, y: 2}\nb:\n  <<: *a\n  y: 3\n";
        let node = parse(text).unwrap();
        let Value::Map(fields) = &node.value else {
            panic!("{node:?}")
        };
        let Value::Map(b) = &fields[1].1.value else {
            panic!("{node:?}")
        };
        let b: Vec<(&str, &str)> = b
            .iter()
            .map(|(key, node)| (&*key.name, node.text().unwrap()))
            .collect();
        assert_eq!(b, [("x", "1"), ("y", "3")]);
        let mut bomb = "l0: &l0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..10 {
            let below = level - 1;
            bomb += &format!(
                "l{level}: &l{level} [*l{below}, *l{below}, *l{below}, *l{below}, *l{below}, *l{below}, *l{below}, *l{below}]\n"
            );
        }
        assert!(parse(&bomb).unwrap_err().message.contains("more than"));
        let deep = "[".repeat(1_000);
        assert!(parse(&deep).is_err());
    }
}
