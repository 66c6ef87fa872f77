//! The files of a commit as its project sees them: none outside of the checkout, the encrypted ones decrypted, and those that
//! are not committed supplied. Records which of them the project depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use wharfie_client::failure::Failure;
use wharfie_compose::model::{MountKind, Project};
use wharfie_compose::{
    FileSystem, Files, LoadOptions, Missing, clean_path, resolve_within, write_env_file,
};
use wharfie_core::git::{
    Committed, DeployOrder, DeployReport, Needs, Objection, StackKind, encrypted_names,
    is_lfs_pointer, sops_format, values_in, without_values,
};
use wharfie_core::secrets::{Kind, MAX_CONTENT_BYTES};
use wharfie_core::support::shell::quote;

use super::sops;
use crate::input;
use crate::output::warn;

/// The variable with the id of the commit. A project that uses it changes with every commit.
const COMMIT_VARIABLE: &str = "WHARFIE_GIT_COMMIT";

/// The kernel follows no more links in one path.
const MAX_LINKS: usize = 40;
/// Larger files are not decrypted.
const MAX_FILE_BYTES: usize = input::MAX_TEXT_BYTES;
const MAX_POINTER_BYTES: u64 = 1_024;

/// The kind of the error for an encrypted file in a stack without a key.
const NO_KEY: ErrorKind = ErrorKind::Unsupported;

const IS_POINTER: &str = "is only a pointer to Git LFS, which is not supported";

#[derive(Debug, Default)]
struct Findings {
    inputs: BTreeSet<String>,
    depends_on_commit: bool,
    /// Secret values, each with a name for it.
    values: Vec<(String, String)>,
    decrypted: BTreeMap<PathBuf, Vec<u8>>,
    warnings: Vec<String>,
    /// Whether a file was found encrypted, and the stack has no key.
    lacks_key: bool,
    /// The paths that have plaintext for a mount, with what the commit has there.
    replaced: Vec<(PathBuf, Option<Vec<u8>>)>,
}

#[derive(Debug)]
pub(super) struct CommitFiles {
    order: DeployOrder,
    findings: Mutex<Findings>,
}

/// Where the content of a path comes from.
enum Source {
    /// A file of the checkout, by its path without links.
    File(PathBuf),
    /// The variables of the stack.
    Variables,
}

/// The content of a path.
struct Content {
    bytes: Vec<u8>,
    /// Whether the checkout has exactly that at the path.
    is_committed: bool,
}

/// Replaces a file, and creates its directories. It follows no link.
fn write_below(top: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    let is_below = path.strip_prefix(top).is_ok_and(|inner| {
        inner
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
    });
    if !is_below {
        return Err(io::Error::other("it is outside of the repository"));
    }
    let above = Vec::from_iter(path.ancestors().skip(1).take_while(|dir| *dir != top));
    for dir in above.into_iter().rev() {
        match dir.symlink_metadata() {
            Ok(meta) if meta.is_dir() => {}
            Ok(_) => {
                return Err(io::Error::other(
                    "the commit has a link or a file in its path",
                ));
            }
            Err(_) => fs::create_dir(dir)
                .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o755)))?,
        }
    }
    let old = path.symlink_metadata().ok();
    if old.is_some() {
        fs::remove_file(path)?;
    }
    fs::write(path, content)?;
    fs::set_permissions(
        path,
        old.filter(fs::Metadata::is_file)
            .map_or(Permissions::from_mode(0o644), |old| old.permissions()),
    )
}

/// The files and links at and below a path.
fn walk(top: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let mut open = vec![top.to_owned()];
    let mut found = Vec::new();
    while let Some(path) = open.pop() {
        match path.symlink_metadata() {
            Ok(meta) if meta.is_dir() => open.extend(
                fs::read_dir(path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path()),
            ),
            Ok(meta) => found.push((path, meta)),
            Err(_) => {}
        }
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

impl CommitFiles {
    pub(super) fn new(order: &DeployOrder) -> Self {
        let variables = order
            .variables
            .iter()
            .map(|(name, value)| (format!("${{{name}}}"), value.clone()));
        let supplied = order
            .supplied
            .iter()
            .flat_map(|(path, text)| values_in(path, text));
        let findings = Findings {
            values: variables.chain(supplied).collect(),
            ..Findings::default()
        };
        Self {
            order: order.clone(),
            findings: Mutex::new(findings),
        }
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock()
    }

    /// A path from the top of the repository.
    pub(super) fn shown(&self, path: &Path) -> String {
        path.strip_prefix(&self.order.checkout)
            .unwrap_or(path)
            .display()
            .to_string()
    }

    /// The command that changes the settings.
    pub(super) fn git_set(&self) -> String {
        format!(
            "wharfie git set {}",
            StackKind::of(&self.order.stack, &self.order.commit.repository).0
        )
    }

    /// The options that load the project. It gets no variable of this host, and no file outside of the checkout.
    pub(super) fn load_options(self: &Arc<Self>) -> Result<LoadOptions, Failure> {
        let order = &self.order;
        let settings = &order.settings;
        let dir = resolve_within(&order.checkout, &order.checkout.join(&settings.path));
        let working_dir = dir.map_err(|e| {
            Failure::usage(format!("directory {} cannot be used: {e}", settings.path))
        })?;
        let mut environment = order.variables.clone();
        environment.insert(COMMIT_VARIABLE.to_owned(), order.commit.id.clone());
        if let Some(preview) = &order.preview {
            environment.insert("WHARFIE_PREVIEW".to_owned(), preview.label.clone());
        }
        Ok(LoadOptions {
            files: settings.files.clone(),
            project_name: Some(order.stack.clone()),
            profiles: settings.profiles.clone(),
            working_dir,
            environment,
            file_system: FileSystem::Custom(self.clone()),
            ..LoadOptions::default()
        })
    }

    /// Writes the supplied files into the checkout.
    pub(super) fn supply(&self) -> io::Result<()> {
        for (path, text) in &self.order.supplied {
            let written = write_below(
                &self.order.checkout,
                &self.order.checkout.join(path),
                text.as_bytes(),
            );
            written.map_err(|e| io::Error::other(format!("{path} cannot be supplied: {e}")))?;
        }
        Ok(())
    }

    /// Keeps a warning for `status`.
    pub(super) fn remember(&self, warning: &str) {
        self.findings().warnings.push(warning.to_owned());
    }

    fn warn(&self, warning: &str) {
        warn(warning);
        self.remember(warning);
    }

    /// Records that the project depends on a path, and on those that its links lead to.
    pub(super) fn depend_on(&self, path: &Path) {
        let mut path = clean_path(path);
        let checkout = &self.order.checkout;
        for _ in 0..MAX_LINKS {
            if !path.starts_with(checkout) {
                return;
            }
            self.findings().inputs.insert(self.shown(&path));
            let parts = Vec::from_iter(path.ancestors().take_while(|part| part != checkout));
            let Some((link, target)) = parts
                .into_iter()
                .rev()
                .find_map(|part| Some((part, part.read_link().ok()?)))
            else {
                return;
            };
            path = clean_path(
                &link
                    .with_file_name(target)
                    .join(path.strip_prefix(link).unwrap_or(&path)),
            );
        }
    }

    /// What the agent is told. Viewers see it, so it has no secret values.
    pub(super) fn report(&self, error: Option<&str>) -> DeployReport {
        let findings = self.findings();
        let checkout = format!("{}/", self.order.checkout.display());
        let for_viewers =
            |text: &str| without_values(text.replace(&checkout, ""), findings.values.clone());
        DeployReport {
            error: error.map(for_viewers),
            needs: Needs::default(),
            warnings: findings
                .warnings
                .iter()
                .map(|text| for_viewers(text))
                .collect(),
            inputs: (!findings.depends_on_commit && !findings.inputs.is_empty())
                .then(|| findings.inputs.clone()),
        }
    }

    fn locate(&self, path: &Path) -> io::Result<Source> {
        let order = &self.order;
        let path = &clean_path(path);
        self.depend_on(path);
        let missing = match resolve_within(&order.checkout, path) {
            Err(error) if error.kind() == ErrorKind::NotFound => error,
            found => return found.map(Source::File),
        };
        let name = path.file_name().unwrap_or_default().display().to_string();
        if !order.sops_key.is_empty() {
            for other in encrypted_names(&name)
                .iter()
                .map(|name| path.with_file_name(name))
            {
                self.depend_on(&other);
                if let Ok(real) = resolve_within(&order.checkout, &other) {
                    return Ok(Source::File(real));
                }
            }
        }
        let is_of_project =
            path.starts_with(clean_path(&order.checkout.join(&order.settings.path)));
        if name == order.variables_file
            && is_of_project
            && !matches!(
                StackKind::of(&order.stack, &order.commit.repository).1,
                StackKind::Folder(_)
            )
        {
            return Ok(Source::Variables);
        }
        Err(missing)
    }

    /// The plaintext of a file that SOPS has encrypted. `None` for any other.
    fn decrypt(&self, file: &Path, bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(format) = sops_format(&file.display().to_string(), bytes) else {
            return Ok(None);
        };
        if self.order.sops_key.is_empty() {
            self.findings().lacks_key = true;
            let option = if self.order.preview.is_some() {
                "--preview-sops-key-file"
            } else {
                "--sops-key-file"
            };
            return Err(io::Error::new(
                NO_KEY,
                format!(
                    "it is encrypted with SOPS: pass its age key with `{} {option} FILE`",
                    self.git_set()
                ),
            ));
        }
        if let Some(known) = self.findings().decrypted.get(file) {
            return Ok(Some(known.clone()));
        }
        let plain = sops::decrypt(file, format, &self.order.sops_key, &self.order.private_dir)?;
        let mut findings = self.findings();
        findings.values.extend(values_in(
            &self.shown(file),
            &String::from_utf8_lossy(&plain),
        ));
        findings.decrypted.insert(file.to_owned(), plain.clone());
        Ok(Some(plain))
    }

    fn read(&self, path: &Path) -> io::Result<Content> {
        let (bytes, is_committed) = match self.locate(path)? {
            Source::Variables => (write_env_file(&self.order.variables).into_bytes(), false),
            Source::File(file) => match input::read_file(&file, MAX_FILE_BYTES)? {
                bytes if is_lfs_pointer(&bytes) => {
                    return Err(io::Error::other(format!(
                        "it {IS_POINTER}: commit the file itself"
                    )));
                }
                bytes => self
                    .decrypt(&file, &bytes)?
                    .map_or((bytes, path.exists()), |plain| (plain, false)),
            },
        };
        Ok(Content {
            bytes,
            is_committed,
        })
    }

    /// Puts the contents of secrets and configs into a project, unless their files have them as they are.
    pub(super) fn provide_secrets(&self, project: &mut Project) -> Vec<Objection> {
        let mut objections = Vec::new();
        for kind in Kind::ALL {
            let mut contents = BTreeMap::new();
            let dir = project.working_dir.clone();
            for (key, object) in kind
                .objects_mut(project)
                .iter_mut()
                .filter(|(_, object)| !object.file.is_empty())
            {
                let path = dir.join(&object.file);
                let why = match self.read(&path) {
                    Ok(content) if content.is_committed => continue,
                    Ok(Content { bytes, .. }) => match String::from_utf8(bytes)
                        .ok()
                        .filter(|text| text.len() <= MAX_CONTENT_BYTES)
                    {
                        Some(text) => {
                            object.file.clear();
                            object.environment = format!("WHARFIE_{}_{key}", kind.word());
                            contents.insert(object.environment.clone(), text);
                            continue;
                        }
                        None => format!(
                            "is not a text of at most 512 KiB: store it with `wharfie {} create`",
                            kind.word()
                        ),
                    },
                    Err(error) if error.kind() == ErrorKind::FileTooLarge => continue,
                    // The service may decrypt it.
                    Err(error) if error.kind() == NO_KEY => {
                        self.warn(&format!(
                            "{} {key} is ciphertext, since {error}",
                            kind.word()
                        ));
                        continue;
                    }
                    // A missing file would be looked for on the nodes.
                    Err(error) if error.kind() == ErrorKind::NotFound => format!(
                        "cannot be used: it is not committed; {}",
                        self.how_to_supply(&path)
                    ),
                    Err(error) => format!("cannot be used: {error}"),
                };
                objections.push(Objection::new(
                    format!("{}.{key}.file", kind.section()),
                    why,
                ));
            }
            project.environment.extend(contents);
        }
        objections
    }

    /// Explains a failure of the loader that is about a missing file or variable.
    pub(super) fn advice_for(&self, failure: &Failure) -> Option<String> {
        let text = failure.text();
        let lacks_variable = failure
            .missing()
            .any(|what| matches!(what, Missing::Variable(_)));
        if lacks_variable && self.order.preview.is_none() {
            let file = Path::new(&self.order.settings.path).join(".env");
            return Some(format!(
                "{text}; `{}` takes --env NAME=VALUE, or --supply {}",
                self.git_set(),
                quote(&file.to_string_lossy())
            ));
        }
        let path = failure.missing().find_map(|what| match what {
            Missing::EnvFile(path) => Some(path),
            Missing::ComposeFile | Missing::Variable(_) => None,
        })?;
        Some(format!(
            "env_file {} is not committed: {}",
            self.shown(path),
            self.how_to_supply(path)
        ))
    }

    /// Whether a file could not be decrypted, for lack of a key.
    pub(super) fn lacks_key(&self) -> bool {
        self.findings().lacks_key
    }

    /// Whether the commit has a path, or something that stands in for it.
    pub(super) fn has(&self, path: &Path) -> bool {
        self.locate(path).is_ok()
    }

    /// The name of the encrypted file that would stand in for a missing one.
    pub(super) fn encrypted_sibling(&self, path: &Path) -> Option<String> {
        let name = path.file_name().unwrap_or_default().display().to_string();
        encrypted_names(&name)
            .into_iter()
            .find(|name| resolve_within(&self.order.checkout, &path.with_file_name(name)).is_ok())
    }

    fn how_to_supply(&self, path: &Path) -> String {
        match (self.encrypted_sibling(path), &self.order.preview) {
            (Some(name), None) => format!("`{} --sops-key-file FILE` decrypts it from {name}", self.git_set()),
            (None, None) => format!("`{} --supply {}` supplies it", self.git_set(), quote(&self.shown(path))),
            (_, Some(_)) => "previews get no supplied files, only --preview-env-file and --preview-sops-key-file".to_owned(),
        }
    }

    fn replace(&self, path: &Path, plain: &[u8], committed: Option<Vec<u8>>) -> io::Result<()> {
        write_below(&self.order.checkout, path, plain)?;
        self.findings().replaced.push((path.to_owned(), committed));
        Ok(())
    }

    /// Takes the plaintext of mounts out of the checkout, so that no build gets it.
    pub(super) fn restore_mounted(&self) -> io::Result<()> {
        let replaced = std::mem::take(&mut self.findings().replaced);
        replaced
            .into_iter()
            .try_for_each(|(path, committed)| match committed {
                Some(bytes) => write_below(&self.order.checkout, &path, &bytes),
                None => fs::remove_file(path),
            })
    }

    /// Decrypts the files at and below a mounted path.
    fn provide_mounted(&self, path: &Path) -> io::Result<()> {
        let top = match self.locate(path) {
            Ok(Source::File(real)) if path.exists() => real,
            Ok(_) => return self.replace(path, &self.read(path)?.bytes, None),
            // Later checks report it.
            Err(_) => return Ok(()),
        };
        for (file, meta) in walk(&top)
            .into_iter()
            .filter(|(_, meta)| meta.is_file() && meta.len() <= MAX_FILE_BYTES as u64)
        {
            let bytes = input::read_file(&file, meta.len() as usize)?;
            let name = self.shown(&file);
            if is_lfs_pointer(&bytes) {
                self.warn(&format!("{name} {IS_POINTER}"));
            }
            match self.decrypt(&file, &bytes) {
                Ok(None) => {}
                Ok(Some(plain)) => self.replace(&file, &plain, Some(bytes))?,
                // The service may decrypt it.
                Err(error) if error.kind() == NO_KEY => {
                    self.warn(&format!("{name} is mounted as ciphertext, since {error}"))
                }
                Err(error) => return Err(io::Error::other(format!("{name}: {error}"))),
            }
        }
        Ok(())
    }

    /// Prepares the files that services mount or build from, and records them.
    pub(super) fn provide_for_services(&self, project: &Project) -> Vec<Objection> {
        let mut objections = Vec::new();
        let mut mounted = BTreeSet::new();
        let mut contexts = BTreeSet::new();
        for (name, service) in &project.services {
            for (index, mount) in service.volumes.iter().enumerate() {
                let source = Path::new(&mount.source);
                if mount.kind == MountKind::Bind
                    && source.starts_with(&self.order.checkout)
                    && mounted.insert(source)
                    && let Err(error) = self.provide_mounted(source)
                {
                    objections.push(Objection::new(
                        format!("services.{name}.volumes[{index}]"),
                        format!("cannot be used: {error}"),
                    ));
                }
            }
            if let Some(build) = &service.build {
                let context = project.working_dir.join(&build.context);
                let dockerfile = if build.dockerfile.is_empty() {
                    "Dockerfile"
                } else {
                    &build.dockerfile
                };
                for file in [
                    dockerfile,
                    &format!("{dockerfile}.dockerignore"),
                    ".dockerignore",
                ] {
                    self.depend_on(&context.join(file));
                }
                contexts.extend(
                    build
                        .additional_contexts
                        .values()
                        .map(PathBuf::from)
                        .chain([context]),
                );
            }
        }
        for context in contexts {
            self.depend_on(&context);
            let files = resolve_within(&self.order.checkout, &context)
                .map(|real| walk(&real))
                .unwrap_or_default();
            let mut small = files
                .iter()
                .filter(|(_, meta)| meta.is_file() && meta.len() < MAX_POINTER_BYTES);
            if let Some((file, _)) =
                small.find(|(file, _)| fs::read(file).is_ok_and(|bytes| is_lfs_pointer(&bytes)))
            {
                self.warn(&format!(
                    "{} in a build context {IS_POINTER}",
                    self.shown(file)
                ));
            }
        }
        objections
    }

    /// What the commit has at a path.
    pub(super) fn committed(&self, path: &Path) -> Committed {
        match resolve_within(&self.order.checkout, path) {
            Ok(real) if real.is_dir() => {
                let files = walk(&real)
                    .into_iter()
                    .filter_map(|(file, _)| Some(file.strip_prefix(&real).ok()?.to_owned()));
                Committed::Directory(files.collect())
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Committed::Nothing,
            _ => Committed::File,
        }
    }
}

impl Files for CommitFiles {
    fn is_file(&self, path: &Path) -> bool {
        match self.locate(path) {
            Ok(Source::File(file)) => file.is_file(),
            // The project has them in any case.
            Ok(Source::Variables) | Err(_) => false,
        }
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn io::Read>> {
        let content = self.read(path)?;
        self.findings().depends_on_commit |=
            String::from_utf8_lossy(&content.bytes).contains(COMMIT_VARIABLE);
        Ok(Box::new(io::Cursor::new(content.bytes)))
    }
}
