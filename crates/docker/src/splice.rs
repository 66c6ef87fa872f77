//! Joins the container lists of several Engines. Their JSON is copied, not built again: lists have megabytes.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::{NODE_LABEL, set, set_label};

/// The fields of a container that the gateway reads.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Fields<'a> {
    #[serde(default)]
    created: i64,
    #[serde(borrow, default)]
    names: Option<&'a RawValue>,
    #[serde(borrow, default)]
    labels: Option<&'a RawValue>,
}

/// A container in the list of an Engine.
pub(crate) struct Listed<'a> {
    json: &'a str,
    /// Parts of `json`.
    names: &'a str,
    labels: Option<&'a str>,
    node: &'a str,
    /// Seconds since 1970.
    pub(crate) created: i64,
}

impl Listed<'_> {
    pub(crate) fn labels(&self) -> Value {
        self.labels
            .and_then(|labels| serde_json::from_str(labels).ok())
            .unwrap_or_default()
    }
}

/// Reads the list of a node.
pub(crate) fn read<'a>(list: &'a [u8], node: &'a str) -> serde_json::Result<Vec<Listed<'a>>> {
    let all: Option<Vec<&RawValue>> = serde_json::from_slice(list)?;
    let objects = all
        .into_iter()
        .flatten()
        .map(RawValue::get)
        .filter(|json| json.starts_with('{'));
    let listed = objects.map(|json| {
        let fields: Fields<'a> = serde_json::from_str(json)?;
        Ok(Listed {
            json,
            names: fields.names.map_or("", RawValue::get),
            labels: fields.labels.map(RawValue::get),
            node,
            created: fields.created,
        })
    });
    listed.collect()
}

/// Marks an object of an answer with its node, in a label and in the field that Portainer reads.
pub(crate) fn mark(object: &mut Value, node: &str) {
    set_label(object, NODE_LABEL, node);
    set(object, "Portainer", portainer(node));
}

/// The value of the field `Portainer`.
pub(crate) fn portainer(node: &str) -> Value {
    json!({ "Agent": { "NodeName": node } })
}

/// Writes one list. Each container is marked with its node, and a name that occurs twice gets `@node`.
pub(crate) fn write(containers: &[Listed<'_>]) -> String {
    let mut uses: HashMap<&str, usize> = HashMap::with_capacity(containers.len());
    for container in containers {
        *uses.entry(container.names).or_default() += 1;
    }
    let mut marks: HashMap<&str, [String; 2]> = HashMap::new();
    let mut list = String::with_capacity(containers.iter().map(|c| c.json.len() + 128).sum());
    list.push('[');
    for (index, container) in containers.iter().enumerate() {
        if index > 0 {
            list.push(',');
        }
        let clashes = uses.get(container.names).is_some_and(|uses| *uses > 1);
        let usual =
            |labels: &&str| !clashes && labels.starts_with('{') && !labels.contains(NODE_LABEL);
        let Some(labels) = container.labels.filter(usual) else {
            list.push_str(&rebuild(container, clashes));
            continue;
        };
        let [label, field] = marks.entry(container.node).or_insert_with(|| {
            let node = container.node;
            [
                format!("\"{NODE_LABEL}\":{}", json!(node)),
                format!("{{\"Portainer\":{},", portainer(node)),
            ]
        });
        // The position after the brace that opens the labels.
        let inside = labels.as_ptr().addr() - container.json.as_ptr().addr() + 1;
        let separator = if labels.contains('"') { "," } else { "" };
        list.extend([
            field.as_str(),
            &container.json[1..inside],
            label.as_str(),
            separator,
            &container.json[inside..],
        ]);
    }
    list.push_str("]\n");
    list
}

fn rebuild(container: &Listed<'_>, clashes: bool) -> String {
    let mut parsed: Value = serde_json::from_str(container.json).unwrap_or_default();
    mark(&mut parsed, container.node);
    let names = parsed.get_mut("Names").and_then(Value::as_array_mut);
    for name in names.filter(|_| clashes).into_iter().flatten() {
        *name = format!("{}@{}", crate::text(name), container.node).into();
    }
    parsed.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_get_their_node_and_names_stay_unique() {
        let one = br#"[{"Names":["/a"],"Labels":{"x":"}"},"More":[1]}, {"Names":["/b"],"Labels":{ }},{"Names":["/c"],"Labels":null}]"#;
        let other = br#"[{"Names":["/c"],"Labels":{}},{"Names":["/d"],"Labels":{"io.wharfie.node":"old"}}]"#;
        let mut all = read(one, "h\"1").unwrap();
        all.extend(read(other, "h2").unwrap());
        let list: Vec<Value> = serde_json::from_str(&write(&all)).unwrap();
        let names: Vec<&str> = list.iter().map(|c| crate::text(&c["Names"][0])).collect();
        assert_eq!(names, ["/a", "/b", "/c@h\"1", "/c@h2", "/d"]);
        for (container, node) in list.iter().zip(["h\"1", "h\"1", "h\"1", "h2", "h2"]) {
            assert_eq!(container["Labels"][NODE_LABEL], node);
            assert_eq!(container["Portainer"]["Agent"]["NodeName"], node);
        }
        assert_eq!(
            (&list[0]["Labels"]["x"], &list[0]["More"]),
            (&json!("}"), &json!([1]))
        );
    }
}
