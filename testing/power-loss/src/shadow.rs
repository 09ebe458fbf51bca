//! The shadow records what is durable, in a directory next to the files. The hooks write the shadow, and the test reads
//! it after the kill. Flag files in the same directory tell the hooks which faults to inject.
//!
//! ```text
//!   17.live      a hard link to the file with inode 17, so that the inode is not reused
//!   17.durable   its synced bytes
//!   17.lost      the offset up to which a failed sync has lost its bytes
//!   12.names     the names in the directory with inode 12 when it was last synced
//! ```
//!
//! A kill may interrupt any step. Bytes are only appended or replace padding, so an interrupted step looks like a torn
//! write whose sync never returned. Lists of names are replaced atomically by a rename.

use std::ffi::{CString, OsString};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirEntryExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) type Inode = u64;

const COPY_BYTES: u64 = 1 << 20;
/// How often a delayed sync or write checks whether the delay or freeze has changed.
const DELAY_POLL: Duration = Duration::from_millis(1);
/// This file exists once a process has run on the disk with the library preloaded.
const WATCHED: &str = "watched";
/// A test creates this file to make the next sync fail. That sync renames it to [`SYNC_FAILED`].
const FAIL_NEXT_SYNC: &str = "fail-next-sync";
/// This file exists once a sync was made to fail.
const SYNC_FAILED: &str = "sync-failed";
/// This file contains the number of the sync at which to kill the process.
const KILL_AT_SYNC: &str = "kill-at-sync";
/// This file exists while syncs are delayed, and contains the delay in milliseconds.
const SYNC_DELAY: &str = "sync-delay";
/// This file exists while all writes and syncs hang.
const FROZEN: &str = "frozen";
/// This file exists while the disk is full, and contains the path below which writes fail.
const FULL: &str = "full";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) name: String,
    pub(crate) inode: Inode,
    pub(crate) is_directory: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Shadow {
    directory: PathBuf,
}

impl Shadow {
    pub(crate) fn at(directory: PathBuf) -> Shadow {
        Shadow { directory }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the hard link to the file.
    pub(crate) fn live(&self, inode: Inode) -> PathBuf {
        self.directory.join(format!("{inode}.live"))
    }

    /// Returns the path of the copy of the file's durable bytes.
    pub(crate) fn durable(&self, inode: Inode) -> PathBuf {
        self.directory.join(format!("{inode}.durable"))
    }

    fn names(&self, inode: Inode) -> PathBuf {
        self.directory.join(format!("{inode}.names"))
    }

    /// Creates a hard link to a file, so that its inode is not reused; `None` if the file has no name any more. `path`
    /// may be a link below `/proc/self/fd`.
    pub(crate) fn pin(&self, path: &Path) -> io::Result<Option<Inode>> {
        let pin = self.directory.join("pin");
        if pin.exists() {
            // A process that was killed in this function left the link behind.
            fs::remove_file(&pin)?;
        }
        match link(path, &pin) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            outcome => outcome?,
        }
        // Read the inode from the new link, because another file may have taken over `path` in the meantime.
        let inode = fs::metadata(&pin)?.ino();
        match fs::hard_link(&pin, self.live(inode)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => fs::remove_file(&pin)?,
        }
        Ok(Some(inode))
    }

    /// Records that the first `length` bytes of a pinned file are durable.
    pub(crate) fn set_durable_bytes(&self, inode: Inode, length: u64) -> io::Result<()> {
        let live = File::open(self.live(inode))?;
        let durable = OpenOptions::new().create(true).truncate(false).write(true).open(self.durable(inode))?;
        let current = live.metadata()?.len();
        if current < durable.metadata()?.len() {
            durable.set_len(current)?;
        }
        let mut done = self.final_bytes(inode)?;
        let mut buffer = Vec::new();
        while done < length.min(current) {
            let bytes = COPY_BYTES.min(length.min(current) - done);
            buffer.resize(usize::try_from(bytes).map_err(io::Error::other)?, 0);
            live.read_exact_at(&mut buffer, done)?;
            durable.write_all_at(&buffer, done)?;
            done += bytes;
        }
        Ok(())
    }

    /// Records that the bytes below `length` that are not durable yet are lost. They become zeros.
    pub(crate) fn lose_bytes(&self, inode: Inode, length: u64) -> io::Result<()> {
        let durable = OpenOptions::new().create(true).append(true).open(self.durable(inode))?;
        if durable.metadata()?.len() < length {
            durable.set_len(length)?;
        }
        let lost_end = length.min(unpadded_length(&File::open(self.live(inode))?)?);
        self.replace_flag(&format!("{inode}.lost"), lost_end.to_string().as_bytes())
    }

    /// Returns how many bytes at the start of a file no later sync changes. The durable bytes after them are padding.
    pub(crate) fn final_bytes(&self, inode: Inode) -> io::Result<u64> {
        let durable = match File::open(self.durable(inode)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            durable => durable?,
        };
        let lost = fs::read_to_string(self.directory.join(format!("{inode}.lost"))).ok();
        let lost_end = lost.and_then(|text| text.parse().ok()).unwrap_or(0);
        Ok(unpadded_length(&durable)?.max(lost_end).min(durable.metadata()?.len()))
    }

    /// Lists a directory, and pins the files in it.
    pub(crate) fn list(&self, directory: &Path) -> io::Result<Vec<Name>> {
        let mut names = Vec::new();
        for item in fs::read_dir(directory)? {
            let item = item?;
            let name = item.file_name().into_string().map_err(|name| unexpected(&name, "is not in UTF-8"))?;
            let kind = item.file_type()?;
            let inode = if kind.is_dir() {
                Some(item.ino())
            } else if kind.is_file() {
                self.pin(&item.path())?
            } else {
                return Err(unexpected(&name, "is neither a file nor a directory"));
            };
            // A file that was removed meanwhile is left out.
            names.extend(inode.map(|inode| Name { name, inode, is_directory: kind.is_dir() }));
        }
        Ok(names)
    }

    /// Records the durable names of a directory.
    pub(crate) fn set_durable_names(&self, directory: Inode, names: &[Name]) -> io::Result<()> {
        let line = |name: &Name| format!("{} {} {}\n", u8::from(name.is_directory), name.inode, name.name);
        let written = self.directory.join("names");
        fs::write(&written, names.iter().map(line).collect::<String>())?;
        fs::rename(written, self.names(directory))
    }

    /// Returns the durable names of a directory; none if it was never synced.
    pub(crate) fn durable_names(&self, directory: Inode) -> io::Result<Vec<Name>> {
        let text = match fs::read_to_string(self.names(directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            text => text?,
        };
        let parse = |line: &str| {
            let mut parts = line.splitn(3, ' ');
            let is_directory = parts.next()? == "1";
            let inode = parts.next()?.parse().ok()?;
            Some(Name { is_directory, inode, name: parts.next()?.to_owned() })
        };
        text.lines().map(|line| parse(line).ok_or_else(|| unexpected(line, "is not a valid line"))).collect()
    }

    pub(crate) fn pinned(&self) -> io::Result<Vec<Inode>> {
        let mut inodes = Vec::new();
        for item in fs::read_dir(&self.directory)? {
            let name = item?.file_name();
            let inode = name.to_str().and_then(|name| name.strip_suffix(".live"));
            inodes.extend(inode.and_then(|inode| inode.parse::<Inode>().ok()));
        }
        Ok(inodes)
    }

    pub(crate) fn mark_watched(&self) -> io::Result<()> {
        self.create_flag(WATCHED)
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.directory.join(WATCHED).exists()
    }

    pub(crate) fn arm_sync_failure(&self) -> io::Result<()> {
        self.create_flag(FAIL_NEXT_SYNC)
    }

    /// Returns whether this sync must fail. The rename succeeds for only one caller.
    pub(crate) fn take_sync_failure(&self) -> bool {
        fs::rename(self.directory.join(FAIL_NEXT_SYNC), self.directory.join(SYNC_FAILED)).is_ok()
    }

    pub(crate) fn has_sync_failed(&self) -> bool {
        self.directory.join(SYNC_FAILED).exists()
    }

    pub(crate) fn arm_kill(&self, sync: u64) -> io::Result<()> {
        fs::write(self.directory.join(KILL_AT_SYNC), sync.to_string())
    }

    /// Returns the sync at which to kill the process, counted from 1.
    pub(crate) fn kill_at_sync(&self) -> Option<u64> {
        fs::read_to_string(self.directory.join(KILL_AT_SYNC)).ok()?.parse().ok()
    }

    /// Delays every sync, including syncs that are already waiting.
    pub(crate) fn delay_syncs(&self, delay: Duration) -> io::Result<()> {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.replace_flag(SYNC_DELAY, delay_ms.to_string().as_bytes())
    }

    pub(crate) fn end_sync_delay(&self) -> io::Result<()> {
        self.remove_flag(SYNC_DELAY)
    }

    /// Waits until the current sync delay has passed.
    pub(crate) fn wait_for_sync_delay(&self) {
        let since = Instant::now();
        while self.sync_delay().is_some_and(|delay| since.elapsed() < delay) {
            thread::sleep(DELAY_POLL);
        }
    }

    pub(crate) fn freeze(&self) -> io::Result<()> {
        self.create_flag(FROZEN)
    }

    pub(crate) fn thaw(&self) -> io::Result<()> {
        self.remove_flag(FROZEN)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.directory.join(FROZEN).exists()
    }

    pub(crate) fn wait_while_frozen(&self) {
        while self.is_frozen() {
            thread::sleep(DELAY_POLL);
        }
    }

    fn sync_delay(&self) -> Option<Duration> {
        let delay_ms = fs::read_to_string(self.directory.join(SYNC_DELAY)).ok()?.parse().ok()?;
        Some(Duration::from_millis(delay_ms))
    }

    /// Makes the disk full for `path` and everything below it.
    pub(crate) fn fill(&self, path: &Path) -> io::Result<()> {
        self.replace_flag(FULL, path.as_os_str().as_bytes())
    }

    pub(crate) fn free_capacity(&self) -> io::Result<()> {
        fs::remove_file(self.directory.join(FULL))
    }

    /// Returns the path below which the disk is full.
    pub(crate) fn full(&self) -> Option<PathBuf> {
        let path = fs::read(self.directory.join(FULL)).ok()?;
        Some(PathBuf::from(OsString::from_vec(path)))
    }

    fn create_flag(&self, flag: &str) -> io::Result<()> {
        File::create(self.directory.join(flag)).map(drop)
    }

    /// Removes a flag, if it exists.
    fn remove_flag(&self, flag: &str) -> io::Result<()> {
        match fs::remove_file(self.directory.join(flag)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Replaces a flag atomically, so that no process reads half of it.
    fn replace_flag(&self, flag: &str, content: &[u8]) -> io::Result<()> {
        let written = self.directory.join(format!("{flag}.new"));
        fs::write(&written, content)?;
        fs::rename(written, self.directory.join(flag))
    }
}

/// Returns the length of a file without the zeros at its end.
fn unpadded_length(file: &File) -> io::Result<u64> {
    let (mut end, mut buffer, zeros) = (file.metadata()?.len(), [0; 4096], [0; 4096]);
    while end > 0 {
        // The cast is exact: at most the length of the buffer.
        let block = &mut buffer[..end.min(4096) as usize];
        end -= block.len() as u64;
        file.read_exact_at(block, end)?;
        if *block != zeros[..block.len()] {
            return Ok(end + block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1) as u64);
        }
    }
    Ok(0)
}

fn unexpected(what: &(impl std::fmt::Debug + ?Sized), is: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what:?} {is}"))
}

/// Creates a hard link to the target of `path`. The standard library's function would link to the symbolic link itself.
fn link(path: &Path, to: &Path) -> io::Result<()> {
    let (path, to) = (CString::new(path.as_os_str().as_bytes())?, CString::new(to.as_os_str().as_bytes())?);
    #[allow(unsafe_code)]
    // SAFETY: both are null-terminated strings that outlive the call.
    let outcome =
        unsafe { libc::linkat(libc::AT_FDCWD, path.as_ptr(), libc::AT_FDCWD, to.as_ptr(), libc::AT_SYMLINK_FOLLOW) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
