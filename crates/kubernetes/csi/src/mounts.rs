//! Mounts and unmounts. The functions here block.

use std::{ffi::CString, fs, io, os::unix::fs::MetadataExt, path::Path};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

const UNPRIVILEGED: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// The SELinux context that every container may read. The store's own files have one that none may.
const CONTEXT: &str = "context=system_u:object_r:container_file_t:s0";

/// Returns whether a file system is mounted at `path`.
pub(crate) fn is_mounted(path: &Path) -> io::Result<bool> {
    let device = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        metadata => metadata?.dev(),
    };
    Ok(device != fs::metadata(path.parent().unwrap_or(path))?.dev())
}

/// Returns whether any mount shows the tree with this `id`, which is part of its options.
pub(crate) fn shows_tree(id: &str) -> io::Result<bool> {
    let mounts = fs::read("/proc/self/mountinfo")?;
    Ok(String::from_utf8_lossy(&mounts).contains(id))
}

/// Shows `tree` at `target`. overlayfs requires a second layer, which is the directory `empty`.
///
/// A bind mount would not do: a container runtime may clear its read-only flag, and the files are those of other pods
/// too. Without an upper layer, the file system itself is read-only. Mappings still share the page cache of `tree`.
pub(crate) fn mount_tree(tree: &Path, empty: &Path, target: &Path) -> io::Result<()> {
    match fs::create_dir(target) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let flags = UNPRIVILEGED | MountFlags::RDONLY;
    let layers = format!("lowerdir={}:{}", tree.display(), empty.display());
    let labeled = CString::new(format!("{layers},{CONTEXT}"))?;
    let plain = CString::new(layers)?;
    let mount_with = |options: CString| mount("infinicache", target, "overlay", flags, &*options);
    // A container cannot tell whether its host has SELinux. Without it, or without that type, the kernel refuses.
    Ok(mount_with(labeled).or_else(|_| mount_with(plain))?)
}

/// Mounts a tmpfs at `path`, unless an earlier process has. It has no limit of its own, because that could not be
/// lowered while it is in use.
pub(crate) fn mount_memory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if !is_mounted(path)? {
        let options = c"size=100%,nr_inodes=0,mode=0700";
        mount("infinicache", path, "tmpfs", UNPRIVILEGED, options)?;
    }
    Ok(())
}

/// Unmounts whatever is mounted at `path`.
pub(crate) fn unmount_all(path: &Path) -> io::Result<()> {
    while is_mounted(path)? {
        unmount(path, UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}
