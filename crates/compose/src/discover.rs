//! Finds the files, the environment and the active profiles of a project.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use indexmap::IndexSet;

use crate::fault::{Fault, Missing};
use crate::load::LoadOptions;
use crate::paths::Base;
use crate::source::FileSystem;
use crate::{dotenv, paths};

/// Default file names, in order of preference.
pub const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// File names of overrides. They are loaded from the directory of the default file.
const OVERRIDE_FILE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The inputs of a load.
#[derive(Debug)]
pub(crate) struct Found {
    /// Files to read, absolute or `-`.
    pub(crate) files: Vec<PathBuf>,
    /// Absolute project directory.
    pub(crate) directory: PathBuf,
    /// Process environment over `.env` files.
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) profiles: Vec<String>,
    pub(crate) warnings: Warnings,
}

/// Warnings for the user, without duplicates.
#[derive(Debug, Clone, Default)]
pub(crate) struct Warnings {
    pub(crate) all: IndexSet<String>,
    /// Those about variables that are not set.
    pub(crate) unset: IndexSet<String>,
}

impl Warnings {
    pub(crate) fn insert(&mut self, text: String) {
        self.all.insert(text);
    }

    /// Warns of an unset variable, in the words of docker compose. `place` goes in front.
    pub(crate) fn insert_unset(&mut self, place: &str, name: &str) {
        let text =
            format!("{place}The \"{name}\" variable is not set. Defaulting to a blank string.");
        self.unset.insert(text.clone());
        self.insert(text);
    }
}

/// Finds the inputs of a load.
pub(crate) fn discover(options: &LoadOptions) -> Result<Found, Fault> {
    let current = absolute(&options.working_dir)?;
    let mut warnings = Warnings::default();
    let mut environment = options.environment.clone();
    let directory = options
        .project_directory
        .as_ref()
        .map(|d| paths::clean(&current.join(d)));

    environment
        .entry("PWD".to_owned())
        .or_insert_with(|| current.display().to_string());

    // Without `-f` the `.env` file may name the Compose files, so read it first.
    let first = directory.clone().unwrap_or_else(|| current.clone());
    if options.files.is_empty() {
        add_env_files(options, &current, &first, &mut environment, &mut warnings)?;
    }

    let named = if options.files.is_empty() {
        environment
            .get("COMPOSE_FILE")
            .filter(|f| !f.is_empty())
            .map(|list| {
                let separator = environment
                    .get("COMPOSE_PATH_SEPARATOR")
                    .filter(|s| !s.is_empty())
                    .map_or(":", String::as_str);
                list.split(separator).map(str::to_owned).collect()
            })
    } else {
        Some(options.files.clone())
    };
    let files: Vec<PathBuf> = match named {
        Some(files) => files
            .iter()
            .map(|f| {
                if f == "-" {
                    PathBuf::from("-")
                } else {
                    paths::clean(&current.join(f))
                }
            })
            .collect(),
        None => find_files(&options.file_system, &first, &mut warnings)?,
    };
    let directory = directory.unwrap_or_else(|| {
        let first = files.first().filter(|f| *f != Path::new("-"));
        let parent = first.and_then(|f| f.parent());
        parent.map_or_else(|| current.clone(), Path::to_owned)
    });
    if directory != first || !options.files.is_empty() {
        add_env_files(
            options,
            &current,
            &directory,
            &mut environment,
            &mut warnings,
        )?;
    }
    let profiles = if options.profiles.is_empty() {
        let listed = environment
            .get("COMPOSE_PROFILES")
            .map_or("", String::as_str);
        listed
            .split(',')
            .map(str::trim)
            .filter(|p| !p.is_empty())
            .map(str::to_owned)
            .collect()
    } else {
        options.profiles.clone()
    };
    Ok(Found {
        files,
        directory,
        environment,
        profiles,
        warnings,
    })
}

fn absolute(path: &Path) -> Result<PathBuf, Fault> {
    std::path::absolute(path)
        .map(|p| paths::clean(&p))
        .map_err(|e| Fault::new(format!("cannot find the current directory: {e}")))
}

fn find_files(
    from: &FileSystem,
    start: &Path,
    warnings: &mut Warnings,
) -> Result<Vec<PathBuf>, Fault> {
    for directory in start.ancestors() {
        let found: Vec<&str> = FILE_NAMES
            .into_iter()
            .filter(|n| from.is_file(&directory.join(n)))
            .collect();
        let Some(best) = found.first() else { continue };
        if found.len() > 1 {
            warnings.insert(format!(
                "found several files with supported names ({}); using {best}",
                found.join(", ")
            ));
        }
        let mut files = vec![directory.join(best)];
        let overrides: Vec<&str> = OVERRIDE_FILE_NAMES
            .into_iter()
            .filter(|n| from.is_file(&directory.join(n)))
            .collect();
        if overrides.len() > 1 {
            warnings.insert(format!(
                "found several override files with supported names ({}); using {}",
                overrides.join(", "),
                overrides[0]
            ));
        }
        files.extend(overrides.first().map(|n| directory.join(n)));
        return Ok(files);
    }
    Err(Fault::new(format!(
        "no compose file found in {} or any directory above",
        start.display()
    ))
    .help("name one with -f, or create compose.yaml")
    .lacking(Missing::ComposeFile))
}

fn add_env_files(
    options: &LoadOptions,
    current: &Path,
    directory: &Path,
    environment: &mut BTreeMap<String, String>,
    warnings: &mut Warnings,
) -> Result<(), Fault> {
    // Shells do not expand the `~` in `--env-file=~/…`.
    let from_here = Base {
        directory: current,
        home: environment.get("HOME").map(String::as_str),
    };
    let place = |file: &str| PathBuf::from(from_here.join(file));
    let given = options.env_files.iter();
    let mut files: Vec<PathBuf> = given.map(|f| place(&f.to_string_lossy())).collect();
    if files.is_empty() {
        let listed = environment
            .get("COMPOSE_ENV_FILES")
            .cloned()
            .unwrap_or_default();
        files = listed
            .split(',')
            .filter(|f| !f.is_empty())
            .map(place)
            .collect();
    }
    if files.is_empty() {
        let default = directory.join(".env");
        let disabled = environment
            .get("COMPOSE_DISABLE_ENV_FILE")
            .is_some_and(|v| matches!(v.as_str(), "1" | "true" | "TRUE" | "True" | "t" | "T"));
        if disabled || !options.file_system.is_file(&default) {
            return Ok(());
        }
        files.push(default);
    }
    let values = read_env_files(&options.file_system, &files, environment, warnings)?;
    for (name, value) in values {
        environment.entry(name).or_insert(value);
    }
    Ok(())
}

/// Reads environment files. Values of later files take precedence. Variables in values use
/// `environment` first.
pub(crate) fn read_env_files(
    from: &FileSystem,
    files: &[PathBuf],
    environment: &BTreeMap<String, String>,
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, String>, Fault> {
    let mut values: BTreeMap<String, String> = BTreeMap::new();
    for file in files {
        let text = crate::source::read_text(from, file).map_err(|e| {
            Fault::new(format!(
                "cannot read environment file {}: {e}",
                file.display()
            ))
        })?;
        let lookup = |name: &str| environment.get(name).cloned();
        let parsed = dotenv::parse_after(&text, &lookup, values.clone())
            .map_err(|f| dotenv_fault(file, &f))?;
        warn_of_unset(file, &parsed, warnings);
        values.extend(parsed.pairs);
    }
    Ok(values)
}

/// Warns of unset variables that an environment file uses.
pub(crate) fn warn_of_unset(file: &Path, parsed: &dotenv::Parsed, warnings: &mut Warnings) {
    for (line, name) in &parsed.unset {
        warnings.insert_unset(&format!("{}:{line}: ", file.display()), name);
    }
}

/// Converts a fault of an environment file, and adds its file and line to the message.
pub(crate) fn dotenv_fault(file: &Path, fault: &dotenv::DotenvFault) -> Fault {
    let located = Fault::new(format!(
        "{}:{}: {}",
        file.display(),
        fault.line,
        fault.message
    ));
    match fault.lacking.clone() {
        Some(name) => located.lacking(Missing::Variable(name)),
        None => located,
    }
}

/// Converts a text to a valid project name: lower case, and without invalid characters.
#[must_use]
pub fn normalize_project_name(text: &str) -> String {
    let kept: String = text
        .to_lowercase()
        .chars()
        .filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-'))
        .collect();
    kept.trim_start_matches(['_', '-']).to_owned()
}
