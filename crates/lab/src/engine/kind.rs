//! The Engines that a host can use, and where their programs are.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::fetch;
use crate::tools::{self, SYSTEM_PATH};

/// The Docker Engine that a host runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// The `dockerd` of this machine: 20.10 on Debian 12.
    Debian,
    /// The Engine of Debian 13: 26.1. Fetched once.
    Trixie26,
    /// The Engine of Debian unstable: 28, or newer once unstable moves on. Fetched once.
    Sid28,
    /// The same Engine with the containerd image store, as new installations of Docker have it.
    #[default]
    Containerd28,
}

impl EngineKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [
        Self::Debian,
        Self::Trixie26,
        Self::Sid28,
        Self::Containerd28,
    ];

    /// The name on the command line: `debian`, `26`, `28` or `28-containerd`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Debian => "debian",
            Self::Trixie26 => "26",
            Self::Sid28 => "28",
            Self::Containerd28 => "28-containerd",
        }
    }

    /// The arguments of `dockerd` that select its image store.
    pub(crate) fn dockerd_args(self) -> &'static [&'static str] {
        match self {
            Self::Containerd28 => &["--feature", "containerd-snapshotter=true"],
            Self::Debian | Self::Trixie26 | Self::Sid28 => &[],
        }
    }

    /// The Debian suite that it is fetched from. None for the machine's own Engine.
    pub(crate) fn suite(self) -> Option<&'static str> {
        match self {
            Self::Debian => None,
            Self::Trixie26 => Some("trixie"),
            Self::Sid28 | Self::Containerd28 => Some("sid"),
        }
    }

    /// Returns where its programs are, and fetches them first if necessary.
    pub fn installation(self) -> Result<Installation> {
        match self.suite() {
            None => Installation::of_machine(),
            Some(suite) => Installation::in_folder(&fetch::fetch(suite)?),
        }
    }
}

impl FromStr for EngineKind {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let Some(kind) = Self::ALL.into_iter().find(|kind| kind.name() == text) else {
            bail!("there is no Engine {text:?}; use debian, 26, 28 or 28-containerd");
        };
        Ok(kind)
    }
}

impl std::fmt::Display for EngineKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// The programs of an Engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    /// The directory of a fetched Engine; `/` for the machine's own.
    pub folder: PathBuf,
    /// Path of `dockerd`.
    pub dockerd: PathBuf,
    /// Path of the `docker` command, if there is one.
    pub docker: Option<PathBuf>,
    /// Path of the Compose plugin, which also runs on its own, if there is one.
    pub compose: Option<PathBuf>,
    /// The PATH in which the Engine finds its own containerd before the machine's.
    pub path: String,
}

impl Installation {
    fn of_machine() -> Result<Self> {
        let dockerd = tools::which("dockerd")
            .context("dockerd is not installed; run `wharfie-lab install`")?;
        Ok(Self {
            folder: "/".into(),
            dockerd,
            docker: tools::which("docker"),
            compose: if_file("/usr/libexec/docker/cli-plugins/docker-compose".into()),
            path: SYSTEM_PATH.to_owned(),
        })
    }

    pub(crate) fn in_folder(folder: &Path) -> Result<Self> {
        let dockerd = folder.join("usr/sbin/dockerd");
        Ok(Self {
            dockerd: if_file(dockerd)
                .with_context(|| format!("there is no dockerd in {}", folder.display()))?,
            docker: if_file(folder.join("usr/bin/docker")),
            compose: if_file(folder.join("usr/libexec/docker/cli-plugins/docker-compose")),
            path: format!("{0}/usr/sbin:{0}/usr/bin:{SYSTEM_PATH}", folder.display()),
            folder: folder.to_owned(),
        })
    }

    /// The version that `dockerd --version` prints.
    pub fn version(&self) -> Result<String> {
        let output = tools::run(tools::command(&self.dockerd).arg("--version"))?;
        Ok(version_in(&output).to_owned())
    }
}

fn if_file(path: PathBuf) -> Option<PathBuf> {
    path.is_file().then_some(path)
}

/// `Docker version 20.10.24+dfsg1, build 5d6db84` → `20.10.24+dfsg1`
fn version_in(output: &str) -> &str {
    output
        .trim()
        .trim_start_matches("Docker version ")
        .split(',')
        .next()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_names_round_trip() {
        for kind in EngineKind::ALL {
            assert_eq!(kind.name().parse::<EngineKind>().expect("known"), kind);
        }
        assert!("27".parse::<EngineKind>().is_err());
    }

    #[test]
    fn the_version_is_found() {
        let output = "Docker version 20.10.24+dfsg1, build 5d6db84\n";
        assert_eq!(version_in(output), "20.10.24+dfsg1");
    }
}
