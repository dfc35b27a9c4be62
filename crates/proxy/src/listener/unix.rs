//! Unix sockets for clients: `.s.PGSQL.PORT` in a folder, as PostgreSQL has them.
//!
//! ```text
//!   lock file ▶ somebody answers? refuse ▶ left behind? remove ▶ bind ▶ mode, group ▶ listen
//! ```
//!
//! A socket that was left behind looks like a live one: only who connects
//! learns which it is. Two that start at once would both find it dead, and the
//! second remove what the first has just made; so whoever looks holds the lock
//! file first, and as long as it listens. The kernel lets go of it when its
//! holder dies.
//!
//! Nobody can connect before mode and group are set: a socket that is bound and
//! does not listen yet refuses.
//!
//! Never removes a socket that answers, nor one that somebody else has made
//! since.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::net as std_net;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

use super::BACKLOG;
use crate::base::RunError;
use crate::config::Config;
use crate::config::settings::UnixSocket;
use crate::config::target::Target;
use crate::net::stream::Stream;

/// Times that the lock file may be exchanged under our hands before we give up.
const LOCK_TRIES_MAX: usize = 10;

/// A socket that listens; gone from the file system when it is dropped.
pub struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    /// Which file it was, as another may have taken its name.
    file: (u64, u64),
    _lock: File,
}

impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|m| (m.dev(), m.ino()) == self.file) {
            let _ = fs::remove_file(&self.path);
        }
        // Before the lock is let go: whoever takes it next finds that its file has no name any more, and looks again.
        let _ = fs::remove_file(lock_path(&self.path));
    }
}

/// Listens on all that are configured.
///
/// # Errors
/// The first that can't be.
pub fn open_all(config: &Config) -> Result<Vec<(UnixSocketListener, Target)>, RunError> {
    let Some(sockets) = &config.unix_socket else { return Ok(Vec::new()) };
    let opened = sockets.paths(config).into_iter().map(|(path, target)| {
        let failed = |why: String| RunError::Listen { address: path.display().to_string(), why };
        Ok((open(&path, sockets).map_err(|e| failed(e.to_string()))?, target))
    });
    opened.collect()
}

fn open(path: &Path, sockets: &UnixSocket) -> io::Result<UnixSocketListener> {
    let mut lock = lock(&lock_path(path))?;
    clear(path)?;
    let socket = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    if let Some(group) = &sockets.group {
        let found = nix::unistd::Group::from_name(group)?;
        let found = found.ok_or_else(|| io::Error::other(format!("group \"{group}\" does not exist")))?;
        std::os::unix::fs::chown(path, None, Some(found.gid.as_raw()))?;
    }
    let mode = sockets.mode().ok_or_else(|| io::Error::other("invalid unix_socket.mode"))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    socket.listen(i32::try_from(BACKLOG).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    lock.set_len(0)?;
    writeln!(lock, "{}", std::process::id())?;
    let made = fs::symlink_metadata(path)?;
    let listener = UnixListener::from_std(std_net::UnixListener::from(socket))?;
    Ok(UnixSocketListener { listener, path: path.to_owned(), file: (made.dev(), made.ino()), _lock: lock })
}

fn lock_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    name.into()
}

/// The lock file, ours as long as it is open. One that was removed between opening and locking is nobody's.
fn lock(path: &Path) -> io::Result<File> {
    for _ in 0..LOCK_TRIES_MAX {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        if file.try_lock().is_err() {
            return Err(in_use("another proxy is listening on the socket"));
        }
        let there = fs::symlink_metadata(path).ok().map(|m| (m.dev(), m.ino()));
        let ours = file.metadata()?;
        if there == Some((ours.dev(), ours.ino())) {
            return Ok(file);
        }
    }
    Err(in_use("could not lock the socket: other processes keep replacing the lock file"))
}

/// Makes room: removes what was left behind, and nothing else.
fn clear(path: &Path) -> io::Result<()> {
    let Ok(there) = fs::symlink_metadata(path) else { return Ok(()) };
    if !there.file_type().is_socket() {
        return Err(in_use("the file exists and is not a socket"));
    }
    let probe = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None)?;
    // One whose queue is full is alive: it must not keep us waiting.
    probe.set_nonblocking(true)?;
    match probe.connect(&socket2::SockAddr::unix(path)?) {
        Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
            tracing::info!(path = %path.display(), "removing stale socket file");
            fs::remove_file(path)
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(()) | Err(_) => Err(in_use("another process is listening on the socket")),
    }
}

fn in_use(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::AddrInUse, why.to_string())
}

impl UnixSocketListener {
    /// The next client.
    pub async fn accept(&self) -> io::Result<Stream> {
        Ok(Stream::Unix(self.listener.accept().await?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sockets(dir: &Path) -> UnixSocket {
        UnixSocket { dir: dir.to_owned(), mode: "0770".into(), group: None, port: None, read_port: None }
    }

    #[tokio::test]
    async fn a_live_socket_is_never_taken_and_a_dead_one_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, sockets) = (dir.path().join(".s.PGSQL.1"), sockets(dir.path()));
        // Somebody who knows nothing of lock files.
        let other = std_net::UnixListener::bind(&path).expect("a socket");
        let said = open(&path, &sockets).err().map(|e| e.kind());
        assert_eq!(said, Some(io::ErrorKind::AddrInUse));
        assert!(std_net::UnixStream::connect(&path).is_ok());
        drop(other);
        assert!(path.exists(), "it is left behind");
        let ours = open(&path, &sockets).expect("the dead one is removed");
        assert!(std_net::UnixStream::connect(&path).is_ok());
        assert_eq!(fs::metadata(&path).expect("it is there").mode() & 0o777, 0o770);
        let said = open(&path, &sockets).err().map(|e| e.to_string());
        assert_eq!(said.as_deref(), Some("another proxy is listening on the socket"));
        assert!(std_net::UnixStream::connect(&path).is_ok());
        drop(ours);
        assert!(!path.exists() && !lock_path(&path).exists());
    }

    #[tokio::test]
    async fn what_others_put_there_stays() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, sockets) = (dir.path().join(".s.PGSQL.2"), sockets(dir.path()));
        fs::write(&path, "a file").expect("a file");
        assert!(open(&path, &sockets).is_err() && path.exists());
        fs::remove_file(&path).expect("it is ours");
        let ours = open(&path, &sockets).expect("there is room");
        fs::remove_file(&path).expect("the file is removed");
        let next = std_net::UnixListener::bind(&path).expect("and makes another");
        drop(ours);
        assert!(std_net::UnixStream::connect(&path).is_ok());
        drop(next);
    }
}
