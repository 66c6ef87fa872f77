//! The Go templates in Traefik's files and in its `defaultRule`: pipelines of functions on texts, without conditions or loops.

use super::Labelled;

/// Levels of parentheses.
const MAX_DEPTH: usize = 16;
/// Size of a value. Each step of a pipeline could multiply it.
const MAX_VALUE_BYTES: usize = 64 << 10;

/// What a template can read.
pub struct Template<'a> {
    /// The service whose rule it makes. A file has none.
    pub service: Option<&'a Labelled<'a>>,
    /// The value of one of Traefik's variables.
    pub variable: &'a mut dyn FnMut(&str) -> String,
}

/// Removes a prefix and the space before it, if a text has that.
fn skip(text: &mut &str, prefix: &str) -> bool {
    let rest = text.trim_start().strip_prefix(prefix);
    rest.inspect(|rest| *text = rest).is_some()
}

fn normalize(text: &str) -> String {
    let words = text.split(|c: char| !c.is_alphanumeric());
    Vec::from_iter(words.filter(|word| !word.is_empty())).join("-")
}

impl Template<'_> {
    /// Runs the actions in a text. `None` if one is not supported.
    pub fn render(&mut self, mut text: &str) -> Option<String> {
        let mut rendered = String::new();
        while let Some((before, after)) = text.split_once("{{") {
            rendered.push_str(before);
            let (action, after) = after.split_once("}}")?;
            let mut action = action.trim();
            if !(action.starts_with("/*") && action.ends_with("*/")) {
                rendered += &self.pipeline(&mut action, 0)?;
                if !action.is_empty() {
                    return None;
                }
            }
            text = after;
        }
        Some(rendered + text)
    }

    fn pipeline(&mut self, text: &mut &str, depth: usize) -> Option<String> {
        let mut value = self.command(text, None, depth)?;
        while skip(text, "|") {
            value = self.command(text, Some(value), depth)?;
        }
        Some(value)
    }

    /// A function with its arguments, or a value alone. What is `piped` into a function is its last argument.
    fn command(&mut self, text: &mut &str, piped: Option<String>, depth: usize) -> Option<String> {
        let start = text.trim_start();
        *text = start.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let function = start.strip_suffix(*text)?;
        if function == "index" && !skip(text, ".Labels") {
            return None;
        }
        let mut arguments = Vec::new();
        while !text.trim_start().is_empty() && !text.trim_start().starts_with(['|', ')']) {
            arguments.push(self.operand(text, depth)?);
        }
        arguments.extend(piped);
        let value = self.call(function, &arguments)?;
        (value.len() <= MAX_VALUE_BYTES).then_some(value)
    }

    fn operand(&mut self, text: &mut &str, depth: usize) -> Option<String> {
        if depth < MAX_DEPTH && skip(text, "(") {
            let value = self.pipeline(text, depth + 1)?;
            return skip(text, ")").then_some(value);
        }
        if skip(text, ".Name") {
            let Labelled { stack, service, .. } = self.service?;
            return Some(normalize(&format!("{service}-{stack}")));
        }
        let quote = ["\"", "`"].into_iter().find(|quote| skip(text, quote))?;
        let (value, rest) = text.split_once(quote)?;
        *text = rest;
        Some(value.to_owned())
    }

    fn call(&mut self, function: &str, arguments: &[String]) -> Option<String> {
        let first_set = |all: &[&String]| {
            let found = all.iter().find(|value| !value.is_empty());
            found.map_or_else(String::new, |value| (*value).clone())
        };
        Some(match (function, arguments) {
            ("", [value]) => value.clone(),
            ("env", [name]) => (self.variable)(name),
            ("index", [label]) => {
                let service = self.service?;
                match label.as_str() {
                    "com.docker.compose.service" => service.service.to_owned(),
                    "com.docker.compose.project" => service.stack.to_owned(),
                    label => service.labels.get(label).cloned().unwrap_or_default(),
                }
            }
            ("default", [fallback, value]) => first_set(&[value, fallback]),
            ("or" | "coalesce", [_, ..]) => first_set(&Vec::from_iter(arguments)),
            ("normalize", [text]) => normalize(text),
            ("lower", [text]) => text.to_lowercase(),
            ("trimPrefix", [start, text]) => text.strip_prefix(start).unwrap_or(text).to_owned(),
            ("trimSuffix", [end, text]) => text.strip_suffix(end).unwrap_or(text).to_owned(),
            ("quote", [text]) => serde_json::Value::from(text.as_str()).to_string(),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn render(text: &str) -> Option<String> {
        let service = Labelled {
            stack: "shop",
            service: "web_app",
            labels: &[("sub".to_owned(), "Cart".to_owned())].into(),
        };
        let mut variable = |name: &str| if name == "DOMAIN" { "a.org" } else { "" }.to_owned();
        let mut template = Template {
            service: Some(&service),
            variable: &mut variable,
        };
        template.render(text)
    }

    #[test]
    fn labels_and_variables_make_a_name() {
        for (text, expected) in [
            ("{{ normalize .Name }}", "web-app-shop"),
            (
                r#"{{index .Labels "sub"}}.{{ env `DOMAIN` }}"#,
                "Cart.a.org",
            ),
            (r#"{{ (index .Labels "sub") | lower }}"#, "cart"),
            (
                r#"{{ index .Labels "no" | default (index .Labels "com.docker.compose.service") | normalize }}"#,
                "web-app",
            ),
            (
                r#"{{ or (env "NO") (env "DOMAIN") "b" | quote }}"#,
                r#""a.org""#,
            ),
            (
                r#"{{ .Name | trimSuffix "-shop" }}{{/* a | b */}}"#,
                "web-app",
            ),
        ] {
            assert_eq!(render(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn what_is_not_understood_gives_no_text() {
        let deep = format!("{{{{ {}.Name{} }}}}", "(".repeat(99), ")".repeat(99));
        let growing = format!("{{{{ .Name{} }}}}", " | quote".repeat(99));
        for text in [
            "{{ if .Name }}a{{ end }}",
            "{{ .Names }}",
            "{{ .Name ) }}",
            "{{ .Name",
            "{{ }}",
            &deep,
            &growing,
        ] {
            assert_eq!(render(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn the_text_around_an_action_stays(action in r#"(env|index \.Labels|or|\.Name|"a"|`|[ |()]|\PC){0,12}"#) {
            if let Some(text) = render(&format!("<{{{{{action}}}}}>")) {
                prop_assert!(text.starts_with('<') && text.ends_with('>'), "{text}");
            }
        }
    }
}
