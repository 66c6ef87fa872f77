//! Reads Docker's JSON, and builds compose files as JSON.

use serde_json::{Map, Value};

use crate::MARK;

/// The text at a JSON pointer; empty if there is none.
pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    let found = value.pointer(pointer).and_then(Value::as_str);
    found.unwrap_or_default()
}

/// The list at a JSON pointer; empty if there is none.
pub(crate) fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    let found = value.pointer(pointer).and_then(Value::as_array);
    found.map_or(&[], Vec::as_slice)
}

/// The texts in the list at a JSON pointer.
pub(crate) fn texts<'a>(value: &'a Value, pointer: &str) -> Vec<&'a str> {
    let items = list(value, pointer).iter();
    items.filter_map(Value::as_str).collect()
}

/// The entries of the object at a JSON pointer.
pub(crate) fn entries<'a>(
    value: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    let found = value.pointer(pointer).and_then(Value::as_object);
    found.into_iter().flatten()
}

/// The value below these keys. Missing objects on the way are created.
pub(crate) fn slot<'a>(value: &'a mut Value, keys: &[&str]) -> &'a mut Value {
    keys.iter().fold(value, |value, key| {
        if !value.is_object() {
            *value = Value::Object(Map::new());
        }
        &mut value[*key]
    })
}

/// Appends to the list below these keys.
pub(crate) fn push(value: &mut Value, keys: &[&str], item: impl Into<Value>) {
    match slot(value, keys) {
        Value::Array(items) => items.push(item.into()),
        other => *other = Value::Array(vec![item.into()]),
    }
}

/// Doubles each `$` in texts, so that the loader does not read it as a variable. Keys are not interpolated.
pub(crate) fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        _ => {}
    }
}

/// A compose file that begins with [`MARK`] and the rest of that comment.
pub(crate) fn file(comment: &str, model: &Value) -> Vec<u8> {
    let yaml = wharfie_compose::output::value_to_yaml(model);
    format!("{MARK}{comment}\n{yaml}").into_bytes()
}
