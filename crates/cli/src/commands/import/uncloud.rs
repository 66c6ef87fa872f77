//! Writes the override file for a compose file of uncloud.

use wharfie_api::counted;
use wharfie_client::failure::Failure;
use wharfie_compose::LoadOptions;
use wharfie_import::compose::Origin;
use wharfie_import::uncloud::{self, FILE};

use super::files;
use super::report::Report;
use crate::context::{Context, load_with};

pub(super) fn import(context: &Context) -> Result<Report, Failure> {
    // uncloud accepts secrets that only the override makes valid.
    let options = LoadOptions {
        check_consistency: false,
        all_resources: true,
        ..context.load_options()?
    };
    let project = load_with(&options, &[])?.project;
    let mut origin = Origin {
        directory: project.working_dir.clone(),
        files: project.files.clone(),
        env_files: options.env_files.clone(),
    };
    if origin.files.iter().any(|file| !file.is_absolute()) {
        return Err(Failure::usage(
            "the override needs a compose file beside it, not standard input",
        )
        .help("name the file with -f"));
    }
    let written = wharfie_compose::load(&LoadOptions {
        interpolate: false,
        ..options
    })?;
    let mut draft = uncloud::convert(&project, &written.model());
    for (name, content) in &draft.files {
        let path = origin.directory.join(name);
        if !context.dry_run() {
            draft.notes.extend(files::write_file(&path, content)?);
        }
        origin.files.push(path);
    }
    let wharfie = format!("wharfie {}", origin.arguments(&project.name));
    draft.steps.insert(
        0,
        format!("{wharfie} config --quiet  # must succeed before you go on"),
    );
    draft.steps.push(format!("{wharfie} up -d"));
    Ok(Report {
        headline: format!(
            "{}: {} {FILE} for {} of uncloud",
            project.name,
            if context.dry_run() {
                "would write"
            } else {
                "wrote"
            },
            counted(
                project.services.len() + project.disabled_services.len(),
                "service"
            ),
        ),
        notes: draft.notes,
        // Without the file, these steps would only remove the application.
        next: (!context.dry_run()).then_some(("To switch over", draft.steps)),
    })
}
