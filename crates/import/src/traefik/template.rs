//! Runs the Go templates in the files of Traefik's file provider. Nearly all only insert variables.

use std::collections::BTreeMap;

use wharfie_core::ingress::traefik::Template;

/// Returns a function that looks up a variable, and adds it to `used`.
pub(super) fn noting(
    variables: &BTreeMap<String, String>,
    used: &mut BTreeMap<String, String>,
) -> impl FnMut(&str) -> String {
    move |name| {
        let value = variables.get(name).or(used.get(name));
        let value = value.cloned().unwrap_or_default();
        used.insert(name.to_owned(), value.clone());
        value
    }
}

/// Runs the actions in a text, and adds the variables that they read to `used`. Comment lines stay as they are.
pub(super) fn render(
    text: &str,
    variables: &BTreeMap<String, String>,
    used: &mut BTreeMap<String, String>,
) -> Result<String, String> {
    let mut template = Template {
        service: None,
        variable: &mut noting(variables, used),
    };
    let mut rendered = String::with_capacity(text.len());
    for (index, line) in text.split_inclusive('\n').enumerate() {
        if line.trim_start().starts_with('#') {
            rendered.push_str(line);
            continue;
        }
        rendered += &template.render(line).ok_or_else(|| {
            format!(
                "line {}: only templates such as {{{{ env \"NAME\" }}}} are supported",
                index + 1
            )
        })?;
    }
    Ok(rendered)
}
