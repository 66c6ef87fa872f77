//! Checks whether the Engine responds, and how it is configured.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bollard::query_parameters::ListContainersOptionsBuilder;

use super::Finding;
use crate::{Engine, Error};

/// Configuration of an Engine.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// Address at which it listens.
    pub(super) address: String,
    /// Its version.
    pub(super) version: String,
    /// API version in use.
    pub(super) api: String,
    /// Storage driver for images and containers.
    pub(super) driver: String,
    /// Version of cgroups: `1` or `2`.
    pub(super) cgroups: String,
    /// Whether containers keep running while the Engine is stopped.
    pub(super) live_restore: bool,
    /// Whether it runs rootless.
    pub(super) rootless: bool,
    /// Whether it is part of a swarm.
    pub(super) swarm: bool,
    /// Directory of its data.
    pub(super) data_root: PathBuf,
    /// Published host ports, as `80/tcp`, with their containers.
    pub(super) published: BTreeMap<String, String>,
}

/// Asks the Engine.
pub(super) async fn probe(address: Option<&str>) -> Result<Facts, Error> {
    let engine = Engine::connect(address).await?;
    let failed = |e| Error::from_engine("cannot read the Engine's configuration", e);
    let info = engine.docker.info().await.map_err(failed)?;
    let options = ListContainersOptionsBuilder::default().build();
    let containers = engine.docker.list_containers(Some(options)).await;
    let published = containers
        .map_err(failed)?
        .into_iter()
        .flat_map(|c| {
            let name = c.names.into_iter().flatten().next().unwrap_or_default();
            let name = name.trim_start_matches('/').to_owned();
            c.ports.into_iter().flatten().filter_map(move |p| {
                let protocol = p.typ.map(|t| t.to_string()).unwrap_or_default();
                Some((format!("{}/{protocol}", p.public_port?), name.clone()))
            })
        })
        .collect();
    let swarm = info.swarm.and_then(|s| s.local_node_state);
    Ok(Facts {
        address: engine.address().to_owned(),
        version: engine.version().await?.engine,
        api: engine.api().to_string(),
        driver: info.driver.unwrap_or_default(),
        cgroups: info
            .cgroup_version
            .map(|v| v.to_string())
            .unwrap_or_default(),
        live_restore: info.live_restore_enabled.unwrap_or_default(),
        rootless: info
            .security_options
            .iter()
            .flatten()
            .any(|o| o == "name=rootless"),
        swarm: swarm.is_some_and(|s| s.to_string() == "active"),
        data_root: info.docker_root_dir.unwrap_or_default().into(),
        published,
    })
}

pub(super) fn judge(facts: &Result<Facts, Error>) -> Vec<Finding> {
    let facts = match facts {
        Ok(facts) => facts,
        Err(error) => {
            let text = error.to_string();
            // The error's last part says how to fix it.
            let cut = match error {
                Error::NotPermitted { .. } => text.split_once(": run ").map(|(seen, _)| (seen, "run as root, or join the group of the socket: `usermod -aG docker $USER`, then log in again")),
                // The Engine's own words have no such part.
                Error::Refused { .. } => None,
                _ => text.rsplit_once("; "),
            };
            let finding = match cut {
                Some((seen, mend)) if matches!(error, Error::Starting { .. }) => {
                    Finding::warning("Engine", seen).with_fix(mend)
                }
                Some((seen, mend)) => Finding::broken("Engine", seen).with_fix(mend),
                None => Finding::broken("Engine", text),
            };
            return vec![finding];
        }
    };
    let mut findings = vec![Finding::ok(
        "Engine",
        format!("{} (API {}) at {}", facts.version, facts.api, facts.address),
    )];
    findings.push(judge_storage_driver(&facts.driver));
    findings.push(match facts.cgroups.as_str() {
        "2" => Finding::ok("cgroups", "version 2"),
        "" => Finding::unknown("cgroups", "the Engine does not report the version"),
        version => Finding::warning(
            "cgroups",
            format!("version {version}: it works, but the kernel and Docker are phasing it out"),
        )
        .with_fix("boot with systemd.unified_cgroup_hierarchy=1 on the kernel's command line"),
    });
    findings.push(if facts.live_restore {
        Finding::ok("live restore", "containers keep running while the Engine restarts")
    } else {
        let mend = if facts.swarm {
            "leave the swarm (`docker swarm leave`), which does not support it; then put \"live-restore\": true into /etc/docker/daemon.json and `systemctl reload docker`"
        } else {
            "put \"live-restore\": true into /etc/docker/daemon.json, then `systemctl reload docker`"
        };
        Finding::warning(
            "live restore",
            "off: every container stops when the Engine restarts or is upgraded",
        )
        .with_fix(mend)
    });
    if facts.rootless {
        findings.push(
            Finding::warning(
                "Engine's rights",
                "it runs rootless: LAN addresses and networks across hosts are not available",
            )
            .with_fix("run the Engine as root on hosts that form a cluster"),
        );
    }
    findings
}

fn judge_storage_driver(driver: &str) -> Finding {
    match driver {
        "overlay2" | "overlayfs" | "btrfs" | "zfs" | "fuse-overlayfs" => {
            Finding::ok("storage driver", driver)
        }
        "vfs" => Finding::warning(
            "storage driver",
            "vfs: every container stores a full copy of its image",
        )
        .with_fix("put \"storage-driver\": \"overlay2\" into /etc/docker/daemon.json (images must be pulled again)"),
        "" => Finding::unknown("storage driver", "the Engine does not report it"),
        other => Finding::warning(
            "storage driver",
            format!("{other}: newer Engines no longer support it"),
        )
        .with_fix("put \"storage-driver\": \"overlay2\" into /etc/docker/daemon.json (images must be pulled again)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    fn good() -> Facts {
        Facts {
            version: "28.5.2".to_owned(),
            api: "1.51".to_owned(),
            driver: "overlay2".to_owned(),
            cgroups: "2".to_owned(),
            live_restore: true,
            ..Facts::default()
        }
    }

    fn verdict(facts: Facts, check: &str) -> (Verdict, bool) {
        let findings = judge(&Ok(facts));
        let finding = findings.iter().find(|f| f.check == check).unwrap();
        (finding.verdict, finding.mend.is_some())
    }

    #[test]
    fn a_well_configured_engine_has_no_warnings() {
        assert!(judge(&Ok(good())).iter().all(|f| f.verdict == Verdict::Ok));
    }

    #[test]
    fn the_words_of_an_engine_are_not_shown_as_a_fix() {
        let refused = Error::Refused {
            context: "cannot ask the Engine".to_owned(),
            message: "no space left; giving up".to_owned(),
            status: 500,
        };
        let findings = judge(&Err(refused));
        assert!(findings[0].seen.ends_with("giving up") && findings[0].mend.is_none());
    }

    #[test]
    fn an_engine_that_is_starting_is_not_broken() {
        let address = "unix:///x".to_owned();
        let findings = judge(&Err(Error::Starting { address }));
        assert_eq!(findings[0].verdict, Verdict::Warning);
        assert!(findings[0].mend.as_ref().unwrap().starts_with("wait"));
    }

    #[test]
    fn warnings_say_how_to_fix_them() {
        let old = Facts {
            driver: "vfs".to_owned(),
            cgroups: "1".to_owned(),
            live_restore: false,
            rootless: true,
            ..good()
        };
        for check in [
            "storage driver",
            "cgroups",
            "live restore",
            "Engine's rights",
        ] {
            assert_eq!(
                verdict(old.clone(), check),
                (Verdict::Warning, true),
                "{check}"
            );
        }
    }

    #[test]
    fn without_an_engine_there_is_one_finding() {
        let error = Error::NotRunning {
            address: "unix:///x".to_owned(),
        };
        let findings = judge(&Err(error));
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].verdict, Verdict::Broken);
        assert!(
            findings[0]
                .mend
                .as_deref()
                .unwrap()
                .contains("systemctl start docker")
        );
    }
}
