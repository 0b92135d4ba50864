//! The system calls that the load tool needs and the standard library lacks.

use std::io::{self, IoSliceMut};
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::epoll::{self, EpollCreateFlags, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::time::ClockId;
use nix::unistd::{Pid, SysconfVar, sysconf};

use crate::error::Error;

/// A level-triggered epoll instance.
pub(crate) struct Epoll(epoll::Epoll);

/// A set of epoll event flags.
pub(crate) type Interest = EpollFlags;
/// The socket is readable, or the peer has closed it.
pub(crate) const READABLE: Interest = Interest::EPOLLIN.union(Interest::EPOLLRDHUP);
/// The socket is writable.
pub(crate) const WRITABLE: Interest = Interest::EPOLLOUT;
/// The peer has closed its sending side or the connection is gone.
pub(crate) const HUNG_UP: Interest = Interest::EPOLLRDHUP
    .union(Interest::EPOLLHUP)
    .union(Interest::EPOLLERR);

/// A token and the events that are ready on it.
pub(crate) type Event = epoll::EpollEvent;

impl Epoll {
    pub(crate) fn new() -> io::Result<Epoll> {
        Ok(Epoll(epoll::Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?))
    }

    pub(crate) fn add(&self, fd: &impl AsFd, interest: Interest, token: u64) -> io::Result<()> {
        Ok(self.0.add(fd, Event::new(interest, token))?)
    }

    pub(crate) fn change(&self, fd: &impl AsFd, interest: Interest, token: u64) -> io::Result<()> {
        Ok(self.0.modify(fd, &mut Event::new(interest, token))?)
    }

    /// Deregisters `fd`. Call this before closing it: between fork and exec a child holds a copy of
    /// the descriptor, so epoll would keep reporting its events.
    pub(crate) fn remove(&self, fd: &impl AsFd) -> io::Result<()> {
        Ok(self.0.delete(fd)?)
    }

    /// Waits at most `timeout_ms` and returns the number of `events` filled in, or 0 if a signal
    /// interrupts the wait.
    pub(crate) fn wait(&self, events: &mut [Event], timeout_ms: i32) -> io::Result<usize> {
        let timeout = EpollTimeout::try_from(timeout_ms).unwrap_or(EpollTimeout::NONE);
        match self.0.wait(events, timeout) {
            Err(Errno::EINTR) => Ok(0),
            result => Ok(result?),
        }
    }
}

/// Asks the kernel to timestamp the data that arrives on connections accepted from this listener.
pub(crate) fn stamp_arrivals(listener: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(listener, sockopt::ReceiveTimestampns, &true)?)
}

/// A buffer for one timestamp control message, aligned for `cmsghdr`.
#[repr(align(8))]
struct Control([u8; 64]);

/// Receives into `buffer`. Returns the length and, if the kernel gives it, the arrival time in
/// nanoseconds since the Unix epoch.
pub(crate) fn receive(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<(usize, Option<u64>)> {
    let mut parts = [IoSliceMut::new(buffer)];
    let mut control = Control([0; 64]);
    let control = Some(&mut control.0[..]);
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut parts, control, MsgFlags::empty())?;
    let stamp = match message.cmsgs().ok().and_then(|mut all| all.next()) {
        Some(ControlMessageOwned::ScmTimestampns(time)) => {
            u64::try_from(Duration::from(time).as_nanos()).ok()
        }
        _ => None,
    };
    Ok((message.bytes, stamp))
}

/// Raises the soft limit on open files to the hard limit, and returns the resulting limit.
pub(crate) fn raise_open_files() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return 1024;
    };
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}

/// Raises the limit on open files, and checks that it is at least `needed`.
///
/// # Errors
/// `Invalid` if the limit is too low. The message gives both numbers and how to raise it.
pub(crate) fn need_open_files(needed: u64, what: &str) -> Result<(), Error> {
    let limit = raise_open_files();
    if needed <= limit {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "{what} needs {needed} open files, but the hard limit of this process is {limit}: raise it \
         (`ulimit -Hn {needed}` as root, LimitNOFILE= in a unit) or ask for fewer targets"
    )))
}

static SIGNALLED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Installs handlers so that SIGINT and SIGTERM set [`signalled`] instead of ending the process.
pub(crate) fn catch_signals() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        signal_hook::flag::register(signal as i32, Arc::clone(&SIGNALLED))
            .expect("BUG: SIGINT and SIGTERM can be caught");
    }
}

/// Whether SIGINT or SIGTERM has arrived since [`catch_signals`].
pub(crate) fn signalled() -> bool {
    SIGNALLED.load(Ordering::Relaxed)
}

/// Pins the calling thread to one core. Threads and processes that it starts inherit this.
pub(crate) fn pin_thread(core: usize) -> io::Result<()> {
    let mut set = CpuSet::new();
    set.set(core)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

/// Starts `command`, pinned to `core` if given.
pub(crate) fn spawn(command: &mut Command, core: Option<usize>) -> io::Result<Child> {
    let Some(core) = core else {
        return command.spawn();
    };
    // The child inherits the affinity of the thread that starts it.
    std::thread::scope(|scope| {
        let starter = scope.spawn(|| pin_thread(core).and_then(|()| command.spawn()));
        starter
            .join()
            .expect("BUG: the thread that starts the child panicked")
    })
}

/// Sends SIGTERM to a child process. Does nothing if the child has already exited.
pub(crate) fn terminate(child: &Child) {
    signal(child, Signal::SIGTERM);
}

/// Sends a signal to a child process. It is no error if the child has ended.
pub(crate) fn signal(child: &Child, signal: Signal) {
    let _ = kill(Pid::from_raw(child.id() as i32), signal);
}

/// Clock ticks per second, the unit of CPU times in `/proc/PID/stat`.
pub(crate) fn ticks_per_second() -> f64 {
    sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100) as f64
}

/// CPU seconds (user and system) that the calling thread has used.
pub(crate) fn thread_cpu_seconds() -> f64 {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.map_or(0.0, |time| Duration::from(time).as_secs_f64())
}

/// CPU seconds that a child has used, with its threads that have ended.
pub(crate) fn process_cpu_seconds(child: &Child) -> Option<f64> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(child.id() as i32)).ok()?;
    Some(Duration::from(clock.now().ok()?).as_secs_f64())
}
