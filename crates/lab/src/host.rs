//! Hosts and clients: machines with and without an Engine.

use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, mount};

use crate::engine::Engine;
use crate::files;
use crate::image::{BASE_IMAGES, base_archive};
use crate::layout::{Layout, Subnet};
use crate::machine::{Machine, docker_host};
use crate::mounts::unmount_below;
use crate::process::ProcessScope;
use crate::state::HostState;
use crate::teardown::{remove_cgroups, remove_namespace, remove_shim_sockets, remove_tree};

/// A Docker host: a [`Machine`] with an [`Engine`]. It dereferences to the machine.
#[derive(Debug)]
pub struct Host {
    machine: Machine,
    engine: Engine,
}

/// A machine without an Engine, from which users or their browsers connect.
pub type Client = Machine;

impl Deref for Host {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl AsRef<Machine> for Host {
    fn as_ref(&self) -> &Machine {
        &self.machine
    }
}

impl Host {
    /// Creates the host and starts its Engine with the base image.
    pub(crate) fn create(layout: &Layout, subnet: Subnet, state: HostState) -> Result<Self> {
        let machine = Machine::create(layout, subnet, state.machine.clone(), true)?;
        files::create_namespace(layout, machine.name())?;
        let host = Self::with_engine(machine, state);
        let started = host.boot_engine().and_then(|()| host.import_base());
        if started.is_err() {
            // The caller never gets this host, so wait for the killed Engine here.
            host.reap();
        }
        started.with_context(|| format!("cannot start host {}", host.name()))?;
        Ok(host)
    }

    /// Opens a host that exists already.
    pub(crate) fn attach(layout: &Layout, subnet: Subnet, state: HostState) -> Self {
        let machine = Machine::attach(layout, subnet, state.machine.clone(), true);
        Self::with_engine(machine, state)
    }

    fn with_engine(machine: Machine, state: HostState) -> Self {
        let engine = Engine::new(machine.clone(), state.engine, state.dockerd_args);
        Self { machine, engine }
    }

    fn import_base(&self) -> Result<()> {
        let archive = base_archive()?;
        let [(first, tag), (second, other_tag)] =
            BASE_IMAGES.map(|image| image.split_once(':').unwrap_or((image, "latest")));
        self.engine.import_image(&archive, first, tag)?;
        self.engine.tag_image(BASE_IMAGES[0], second, other_tag)
    }

    /// The machine of this host. It can be cloned and passed on.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// A directory that this host and the real machine see at the same path, and other hosts do not. Its `srv` and
    /// `root/.docker` are the host's `/srv` and `/root/.docker`. All other files are the real machine's.
    pub fn files(&self) -> PathBuf {
        self.layout().files(self.name())
    }

    /// Where the real machine finds what this host has at an absolute path, while the host has power.
    pub fn file(&self, path: &Path) -> PathBuf {
        let root = files::process_link(self.layout(), self.name()).join("root");
        root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The Engine.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Address of the Engine in the form of `DOCKER_HOST`: `unix:///…`.
    pub fn docker_host(&self) -> String {
        docker_host(&self.dir())
    }

    /// Cuts the power. All processes of the host and its containers are killed at once. What a real
    /// host keeps in memory is lost: interfaces, firewall rules, mounts and run-time state. Files
    /// in [`Machine::dir`] stay.
    pub fn power_off(&self) -> Result<()> {
        let layout = self.layout();
        // Unplug first, because a host without power sends nothing. Other machines must not see
        // connections being reset.
        self.unplug()?;
        ProcessScope::machine(layout, self.name()).kill_all()?;
        self.reap();
        remove_tree(&files::process_link(layout, self.name()))?;
        remove_shim_sockets(&self.dir())?;
        unmount_below(&self.dir())?;
        crate::lan::delete_cable(layout, self.name())?;
        remove_namespace(&self.namespace())?;
        remove_cgroups(&layout.cgroup(self.name()))?;
        remove_tree(&self.engine.exec_root())?;
        // A crash leaves a socket without a listener. After a boot there is none.
        remove_tree(&self.engine.socket())
    }

    /// Boots the host again, with network and Engine. Its containers start according to their
    /// restart policy.
    pub fn power_on(&self) -> Result<()> {
        if !self.namespace_file().exists() {
            fs::create_dir_all(self.dir()).context("cannot create the host's directory")?;
            crate::lan::set_host_name(self.layout(), self.name())?;
            self.machine.create_network()?;
            files::create_namespace(self.layout(), self.name())?;
            return self.boot_engine();
        }
        self.engine.start()
    }

    /// Starts the Engine with its run-time state in memory, as below `/run` of a real host.
    fn boot_engine(&self) -> Result<()> {
        let state = self.engine.exec_root();
        fs::create_dir_all(&state).context("cannot create the Engine's run-time directory")?;
        mount("tmpfs", &state, "tmpfs", MountFlags::empty(), c"mode=700")
            .with_context(|| format!("cannot mount {}", state.display()))?;
        self.engine.start()
    }

    /// Waits for the processes that were killed, so that no zombies stay.
    pub(crate) fn reap(&self) {
        self.machine.kill_spawned();
        self.engine.reap();
    }
}
