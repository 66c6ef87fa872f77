//! Files of secrets and configs for a cluster on other machines, whose agents cannot read them.

use std::path::Path;

use wharfie_compose::model::Project;
use wharfie_core::secrets::{MAX_CONTENT_BYTES, used_slots};

use crate::input;
use crate::output::warn;

/// Puts the contents of the files into a project, as if they came from variables. These travel encrypted. The path of a
/// file that this machine does not have stays, as a path on the nodes.
pub(crate) fn include(project: &mut Project) {
    for (kind, key) in used_slots(project) {
        let Some(object) = kind.objects_mut(project).get_mut(&key) else {
            continue;
        };
        let path = Path::new(&object.file);
        if !path.exists() {
            continue;
        }
        let Ok(content) = input::read_text(path, MAX_CONTENT_BYTES) else {
            let word = kind.word();
            warn(&format!(
                "{word} {key}: {} is not a readable text file of at most 512 KiB, so it is treated as a path on the \
                 nodes; `wharfie {word} create` stores binary contents",
                object.file
            ));
            continue;
        };
        let variable = format!("WHARFIE_{}_{key}", kind.word());
        object.file.clear();
        object.environment.clone_from(&variable);
        project.environment.insert(variable, content);
    }
}
