//! Reads a specification field by field, so that the fields that nothing reads can be reported.

use serde_json::Value;
use wharfie_compose::units::format_duration;

use crate::json;

/// The fields of a specification that are not translated yet.
pub(super) struct Fields(pub(super) Value);

/// How the value of a field is written in a compose file.
#[derive(Debug, Clone, Copy)]
pub(super) enum Unit {
    Same,
    Nanoseconds,
    NanoCpus,
    Bytes,
}

/// A JSON pointer into a specification, the dotted path of the compose attribute, and the unit.
pub(super) type Rule = (&'static str, &'static str, Unit);

impl Fields {
    /// Removes a field. `None` if it is missing or has Go's zero value.
    pub(super) fn take(&mut self, pointer: &str) -> Option<Value> {
        Some(self.0.pointer_mut(pointer)?.take()).filter(|value| !is_zero(value))
    }

    /// Removes a text.
    pub(super) fn text(&mut self, pointer: &str) -> String {
        match self.take(pointer) {
            Some(Value::String(text)) => text,
            _ => String::new(),
        }
    }

    /// Removes a list.
    pub(super) fn list(&mut self, pointer: &str) -> Vec<Value> {
        match self.take(pointer) {
            Some(Value::Array(items)) => items,
            _ => Vec::new(),
        }
    }

    /// Removes an object, to translate it on its own.
    pub(super) fn part(&mut self, pointer: &str) -> Self {
        Self(self.take(pointer).unwrap_or_default())
    }

    /// Removes labels, and drops those that `docker stack deploy` adds.
    pub(super) fn labels(&mut self, pointer: &str) -> Option<Value> {
        let mut labels = self.take(pointer)?;
        let own = labels.as_object_mut()?;
        own.retain(|key, _| !key.starts_with("com.docker.stack."));
        (!own.is_empty()).then_some(labels)
    }

    /// Translates the fields that have an attribute with the same meaning.
    pub(super) fn translate(&mut self, rules: &[Rule], to: &mut Value) {
        for (pointer, attribute, unit) in rules {
            let Some(value) = self.take(pointer) else {
                continue;
            };
            let keys: Vec<&str> = attribute.split('.').collect();
            *json::slot(to, &keys) = match (unit, value.as_i64()) {
                (Unit::Nanoseconds, Some(time)) => format_duration(time).into(),
                (Unit::NanoCpus, Some(cpus)) => (cpus as f64 / 1e9).into(),
                (Unit::Bytes, Some(bytes)) => bytes.to_string().into(),
                _ => value,
            };
        }
    }

    /// Dotted paths of the remaining fields, below `prefix`.
    pub(super) fn rest(&self, prefix: &str) -> Vec<String> {
        fn walk(value: &Value, path: &str) -> Vec<String> {
            match value {
                Value::Object(fields) => {
                    let fields = fields.iter();
                    fields
                        .flat_map(|(key, value)| walk(value, &format!("{path}.{key}")))
                        .collect()
                }
                _ if is_zero(value) => Vec::new(),
                _ => vec![path.trim_start_matches('.').to_owned()],
            }
        }
        walk(&self.0, prefix)
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
