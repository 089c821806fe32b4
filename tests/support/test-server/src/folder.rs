//! The temporary folder that holds a server's data, socket and log.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The maximum length of the path of the parent folder, in which a server's folder is created. The path of a Unix
/// socket is limited to 107 bytes, and needs room for the names of the server's folder and of the socket.
const LONGEST_PARENT: usize = 70;

/// A server's temporary folder, which other users can't read.
///
/// The path is used in a socket address, a URL and command lines, so it must be short and free of special characters.
pub(crate) struct Folder {
    path: PathBuf,
    name: String,
    is_owned_by_root: bool,
}

impl Folder {
    /// Creates an empty folder. The [`Supervisor`](crate::supervisor::Supervisor) is responsible for removing it.
    pub(crate) fn create() -> io::Result<Folder> {
        let parent =
            Some(std::env::temp_dir()).filter(|dir| is_suitable_parent(dir)).unwrap_or_else(|| PathBuf::from("/tmp"));
        let private = Permissions::from_mode(0o700);
        let path = tempfile::Builder::new().prefix("lock-").permissions(private).tempdir_in(parent)?.keep();
        let name = path.to_str().expect("the path is plain").to_owned();
        // We have just created the folder, so its owner is the user that this process runs as.
        let is_owned_by_root = path.metadata()?.uid() == 0;
        Ok(Folder { path, name, is_owned_by_root })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the whole path as a string.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether root owns the folder, which means that this process runs as root. The server then refuses to
    /// start without `--user=root`.
    pub(crate) fn is_owned_by_root(&self) -> bool {
        self.is_owned_by_root
    }
}

fn is_suitable_parent(parent: &Path) -> bool {
    parent.is_absolute()
        && parent.to_str().is_some_and(|text| {
            text.len() <= LONGEST_PARENT && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"/._-".contains(&b))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_path_must_be_absolute_short_and_free_of_special_characters() {
        assert!(is_suitable_parent(Path::new("/tmp")));
        assert!(is_suitable_parent(Path::new("/var/folders/a_b/T-1.x")));
        assert!(!is_suitable_parent(Path::new("/tmp/with blank")));
        assert!(!is_suitable_parent(Path::new("/tmp/it's")));
        assert!(!is_suitable_parent(Path::new("relative")));
        assert!(!is_suitable_parent(&Path::new("/tmp").join("x".repeat(LONGEST_PARENT))));
    }
}
