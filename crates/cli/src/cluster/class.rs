//! The values of `up --class` and `--disks`, which add nodes of a class other than memory.

use std::{fmt, path::PathBuf, str::FromStr};

use anyhow::{Context, Result, ensure};
use infinicache_daemon::ByteSize;
use infinicache_engine::Code;
use infinicache_node::config::ample_memory_for_disk;
use infinicache_policy::kept;
use infinicache_wire::NodeClass;

use super::home::expand_home;
use crate::launcher::Launcher;

/// The nodes of one class: `CLASS=NxSIZE` in memory, or `CLASS=NxSIZE:DIRECTORY` on disk.
#[derive(Clone, Debug)]
pub struct ClassPlan {
    /// The class of the nodes.
    pub class: NodeClass,
    /// The number of nodes.
    pub nodes: usize,
    /// The capacity of each node.
    pub size: ByteSize,
    /// The directory that the nodes share, or `None` if they store chunks in memory.
    pub directory: Option<PathBuf>,
    /// The flag that has set the size.
    sized_by: SizeFlag,
}

#[derive(Clone, Copy, Debug)]
enum SizeFlag {
    Class,
    Disks,
}

/// The content that disk nodes must hold, and their directory: `SIZE` or `SIZE:DIRECTORY`.
#[derive(Clone, Debug)]
pub struct Disks {
    capacity: ByteSize,
    directory: PathBuf,
}

impl Disks {
    /// Returns the class in which `nodes` nodes hold the content with `code`.
    ///
    /// # Errors
    ///
    /// Fails if the content is too large for them.
    pub fn class(self, nodes: usize, code: Code) -> Result<ClassPlan> {
        let size = kept::node_capacity_for(self.capacity.0, nodes, code);
        Ok(ClassPlan {
            class: NodeClass::Disk,
            nodes,
            size: ByteSize(size.with_context(|| format!("--disks {}: too large", self.capacity))?),
            directory: Some(self.directory),
            sized_by: SizeFlag::Disks,
        })
    }
}

impl FromStr for Disks {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        // Unlike /tmp, this is not in memory.
        let (capacity, directory) = text.split_once(':').unwrap_or((text, "/var/tmp"));
        let capacity: ByteSize = capacity.parse()?;
        ensure!(
            capacity.0 >= 1 << 20 && !directory.is_empty(),
            "expected at least 1MiB, as in 500GB or 500GB:DIRECTORY"
        );
        let directory = expand_home(directory.into()).into();
        Ok(Self {
            capacity,
            directory,
        })
    }
}

impl ClassPlan {
    /// Returns the flag with which the user changes the size of this class.
    pub(super) fn flag(&self) -> String {
        match self.sized_by {
            SizeFlag::Class => format!("--class {}", self.class),
            SizeFlag::Disks => "--disks".to_owned(),
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        (0..self.nodes).map(|number| format!("{}-{number}", self.class))
    }

    /// Adapts the generic launcher `node` to this class, and creates the class's directory.
    pub(super) fn launcher(&self, node: Launcher) -> Result<Launcher> {
        let Some(directory) = &self.directory else {
            return Ok(node.env("INFINICACHE_NODE_MEMORY", self.size.0));
        };
        std::fs::create_dir_all(directory)
            .and_then(|()| tempfile::tempfile_in(directory))
            .with_context(|| format!("cannot write to {}", directory.display()))?;
        Ok(node
            .env(
                "INFINICACHE_NODE_MEMORY",
                ample_memory_for_disk(self.size).0,
            )
            .env("INFINICACHE_NODE_DISK", self.size.0)
            .env("INFINICACHE_NODE_DIRECTORY", directory.display()))
    }
}

impl FromStr for ClassPlan {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        const FORM: &str = "expected a value such as disk=4x2GiB:DIRECTORY or remote=4x1GiB, with \
            %2C for a comma in the directory";
        let (class, rest) = text.trim_start().split_once('=').context(FORM)?;
        let (nodes, rest) = rest.split_once('x').context(FORM)?;
        let (size, directory) = rest.split_once(':').unwrap_or((rest, ""));
        ensure!(
            !["memory", "node"].contains(&class),
            "the class name {class} is reserved; use --nodes and --memory for memory nodes"
        );
        ensure!(class != "disk" || !directory.is_empty(), FORM);
        let mut words = directory.split([' ', ';']).skip(1);
        ensure!(
            !words.any(|word| word.parse::<Self>().is_ok()),
            "expected a comma between two classes"
        );
        // A comma would start another class.
        let directory = expand_home(directory.replace("%2C", ","));
        Ok(Self {
            class: class.parse()?,
            nodes: nodes.parse::<u16>().context(FORM)?.into(),
            size: size.parse()?,
            directory: (!directory.is_empty()).then(|| directory.into()),
            sized_by: SizeFlag::Class,
        })
    }
}

impl fmt::Display for ClassPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} nodes of {}", self.nodes, self.class, self.size)
    }
}
