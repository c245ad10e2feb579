//! Writes log lines to a file or pipe that may be slow, full or closed. A thread writes them, so that no caller waits.
//!
//! Invariants:
//! - If lines cannot be written, they are lost, and a later line says how many.
//! - The lines that wait take a bounded amount of memory.
//! - After a write that broke off within a line, the next text begins with a new line.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The lines that wait for stderr take at most this many bytes.
const STDERR_BYTES_MAX: usize = 1 << 20;
/// The pause between two attempts to write to a full non-blocking pipe.
const FULL_PIPE_PAUSE: Duration = Duration::from_millis(10);
/// [`LogQueue::flush`] waits at most this long, because the reader of a pipe may hang.
pub const FLUSH_PATIENCE: Duration = Duration::from_secs(1);

static STDERR: Mutex<Option<Arc<LogQueue>>> = Mutex::new(None);

/// Lines on their way to one file.
pub struct LogQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
    bytes_max: usize,
    /// Makes the line that says how many lines were lost.
    lost: fn(usize) -> String,
}

#[derive(Default)]
struct QueueState {
    text: Vec<u8>,
    /// Lines that were dropped since the last successful write.
    lost_lines: usize,
    is_writing: bool,
    is_closed: bool,
}

/// The queue of stderr, which all parts of this process share, so that their lines do not mix. The first call starts its
/// thread.
pub fn stderr() -> io::Result<Arc<LogQueue>> {
    let mut started = STDERR.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(queue) = &*started {
        return Ok(Arc::clone(queue));
    }
    // The thread gets its own descriptor, because a blocked write must not hold the lock of `io::stderr`.
    let file = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let lost = |lines| format!("quorate: {lines} lines of this log were lost\n");
    let queue = LogQueue::start("q-stderr", file, STDERR_BYTES_MAX, lost)?;
    *started = Some(Arc::clone(&queue));
    Ok(queue)
}

impl LogQueue {
    /// Starts the thread that writes to `file`.
    pub fn start(
        thread: &str,
        file: impl Write + Send + 'static,
        bytes_max: usize,
        lost: fn(usize) -> String,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self { state: Mutex::default(), changed: Condvar::new(), bytes_max, lost });
        let writer = Arc::clone(&queue);
        std::thread::Builder::new().name(thread.to_owned()).spawn(move || writer.write_to(file))?;
        Ok(queue)
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds whole lines. They are lost if too many wait already.
    pub fn add(&self, text: &[u8]) {
        let mut state = self.state();
        if state.text.len() + text.len() > self.bytes_max {
            state.lost_lines += lines(text);
        } else {
            state.text.extend_from_slice(text);
            self.changed.notify_all();
        }
    }

    /// Waits until all lines are written, but at most `FLUSH_PATIENCE`.
    pub fn flush(&self) {
        self.flush_within(FLUSH_PATIENCE);
    }

    /// Waits until all lines are written, but at most `patience`.
    pub fn flush_within(&self, patience: Duration) {
        let is_busy = |state: &mut QueueState| state.is_writing || !state.text.is_empty();
        drop(self.changed.wait_timeout_while(self.state(), patience, is_busy));
    }

    /// Ends the thread once it has written all lines.
    pub fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_all();
    }

    fn write_to(&self, mut file: impl Write) {
        let mut is_within_line = false;
        loop {
            let has_nothing_to_do = |state: &mut QueueState| state.text.is_empty() && !state.is_closed;
            let state = self.changed.wait_while(self.state(), has_nothing_to_do);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            if state.text.is_empty() {
                return;
            }
            let (mut text, lost) = (std::mem::take(&mut state.text), std::mem::take(&mut state.lost_lines));
            state.is_writing = true;
            drop(state);

            let mut head = if is_within_line { "\n".to_owned() } else { String::new() };
            if lost > 0 {
                head.push_str(&(self.lost)(lost));
            }
            text.splice(..0, head.bytes());
            let mut rest = &text[..];
            let written = write_all(&mut file, &mut rest);
            let done = text.len() - rest.len();
            let mut state = self.state();
            state.is_writing = false;
            if written.is_err() {
                is_within_line = text[..done].last().map_or(is_within_line, |last| *last != b'\n');
                state.lost_lines += if done < head.len() { lost + lines(&text[head.len()..]) } else { lines(rest) };
            } else {
                is_within_line = false;
            }
            self.changed.notify_all();
        }
    }
}

/// Like `Write::write_all`, but also works for a pipe that another process has made non-blocking. After an error, `text`
/// is what was not written.
fn write_all(file: &mut impl Write, text: &mut &[u8]) -> io::Result<()> {
    while !text.is_empty() {
        match file.write(text) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => *text = &text[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(FULL_PIPE_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn lines(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').skip(1).count()
}

/// A file to which lines are appended. If another program moves or deletes it, such as logrotate, the next lines go to a
/// new file with the old name.
pub struct AppendedFile {
    path: PathBuf,
    file: File,
}

impl AppendedFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: append_to(path)? })
    }

    fn is_in_place(&self) -> io::Result<bool> {
        let (named, open) = (std::fs::metadata(&self.path)?, self.file.metadata()?);
        Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
    }
}

/// Only the user of the member may read the file.
fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

impl Write for AppendedFile {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        // If no new file can be made, the old one is better than none.
        if !self.is_in_place().unwrap_or(false)
            && let Ok(new) = append_to(&self.path)
        {
            self.file = new;
        }
        self.file.write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// A file that asks the test for the result of each write.
    struct Scripted {
        results: Receiver<io::Result<usize>>,
        written: Sender<String>,
    }

    impl Write for Scripted {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            let Ok(result) = self.results.recv() else { return Err(ErrorKind::BrokenPipe.into()) };
            let most = result?.min(text.len());
            // The test may have ended.
            let _ = self.written.send(String::from_utf8_lossy(&text[..most]).into_owned());
            Ok(most)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lost_lines_are_counted_and_a_cut_line_is_ended() {
        let ((script, results), (written, read)) = (channel(), channel());
        let queue =
            LogQueue::start("test", Scripted { results, written }, 10, |lost| format!("{lost} lost\n")).unwrap();
        let full = || Err(ErrorKind::StorageFull.into());
        queue.add(b"one\ntwo\n");
        script.send(Ok(5)).unwrap();
        assert_eq!(read.recv().unwrap(), "one\nt");
        // The rest of this text waits for the next result. So there is room for ten more bytes.
        queue.add(b"three\n");
        queue.add(b"too long\n");
        script.send(full()).unwrap();
        script.send(Ok(99)).unwrap();
        assert_eq!(read.recv().unwrap(), "\n2 lost\nthree\n");
        queue.flush();
        queue.add(b"four\n");
        script.send(Ok(99)).unwrap();
        assert_eq!(read.recv().unwrap(), "four\n");
        queue.close();
        assert!(read.recv().is_err(), "the thread has ended");
    }

    #[test]
    fn a_file_that_was_moved_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (path, moved) = (dir.path().join("audit.log"), dir.path().join("audit.log.1"));
        let mut file = AppendedFile::open(&path).unwrap();
        file.write_all(b"one\n").unwrap();
        std::fs::rename(&path, &moved).unwrap();
        file.write_all(b"two\n").unwrap();
        file.write_all(b"three\n").unwrap();
        let read = |path| std::fs::read_to_string(path).unwrap();
        assert_eq!((read(&moved), read(&path)), ("one\n".to_owned(), "two\nthree\n".to_owned()));
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }
}
