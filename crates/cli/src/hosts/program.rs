//! The programs that are copied to hosts: at most one for each architecture.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use wharfie_api::failure::Failure;

/// A build of Wharfie.
pub(crate) struct Program {
    pub(crate) bytes: Vec<u8>,
    /// SHA-256, as `sha256sum` prints it. It identifies a build: several may have the same version.
    pub(crate) checksum: String,
    arch: &'static str,
}

/// The programs to choose from.
pub(crate) struct Programs(Vec<Program>);

impl Programs {
    /// Reads the files of `--program`, or the running program if there are none.
    pub(crate) fn read(files: &[PathBuf]) -> Result<Self, Failure> {
        if files.is_empty() {
            return Ok(Self(vec![Program::read(&std::env::current_exe()?)?]));
        }
        let mut programs: Vec<Program> = Vec::new();
        for file in files {
            let program = Program::read(file)?;
            if programs.iter().any(|other| other.arch == program.arch) {
                let what = format!("--program: there are two programs for {}", program.arch);
                return Err(Failure::usage(what).help("name one for each architecture"));
            }
            programs.push(program);
        }
        Ok(Self(programs))
    }

    /// The program for a host. `machine` is what `uname -m` prints there.
    pub(crate) fn for_machine(&self, machine: &str) -> Result<&Program, Failure> {
        let arch = match machine {
            "i386" | "i486" | "i586" => "i686",
            arm if arm.starts_with("armv") => "arm",
            other => other,
        };
        self.0.iter().find(|p| p.arch == arch).ok_or_else(|| {
            let known: Vec<&str> = self.0.iter().map(|p| p.arch).collect();
            let known = known.join(" and ");
            Failure::failed(format!(
                "its architecture is {machine}, and the program is for {known}"
            ))
            .help(format!("name a build for {machine} with --program FILE"))
        })
    }

    /// A program for x86-64 with this checksum.
    #[cfg(test)]
    pub(super) fn example(checksum: &str) -> Self {
        Self(vec![Program {
            bytes: vec![0; 1024],
            checksum: checksum.to_owned(),
            arch: "x86_64",
        }])
    }
}

impl Program {
    fn read(file: &Path) -> Result<Self, Failure> {
        let name = file.display();
        let bytes = std::fs::read(file)
            .map_err(|e| Failure::usage(format!("cannot read the program {name}: {e}")))?;
        let arch = architecture(&bytes).ok_or_else(|| {
            Failure::usage(format!("{name} is not a program for Linux"))
                .help("--program takes the file `wharfie` itself, not an archive or a package")
        })?;
        let digest = Sha256::digest(&bytes);
        Ok(Self {
            checksum: digest.iter().map(|byte| format!("{byte:02x}")).collect(),
            arch,
            bytes,
        })
    }
}

/// The architecture in an ELF header.
fn architecture(bytes: &[u8]) -> Option<&'static str> {
    let header = bytes.get(..20).filter(|h| h.starts_with(b"\x7fELF"))?;
    let machine = [header[18], header[19]];
    let machine = match header[5] {
        1 => u16::from_le_bytes(machine),
        _ => u16::from_be_bytes(machine),
    };
    Some(match machine {
        3 => "i686",
        21 => "ppc64le",
        22 => "s390x",
        40 => "arm",
        62 => "x86_64",
        183 => "aarch64",
        243 => "riscv64",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_names_the_architecture() {
        let mut header = *b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x03\0\xb7\0";
        assert_eq!(architecture(&header), Some("aarch64"));
        assert_eq!(architecture(&header[..19]), None);
        header[0] = b'#';
        assert_eq!(architecture(&header), None);
    }
}
