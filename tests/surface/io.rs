//! Runs the program where io_uring or locked memory is restricted, and checks that it works and
//! reports what it uses.

mod filter;
mod slow_reads;

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Running, ringscrape as program};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::Recorder;
use serde_json::json;

use crate::{LIMIT, one_job, ringscrape};

/// How the host restricts the process's use of io_uring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Host {
    /// The process is not restricted.
    Open,
    /// The default seccomp profile of container runtimes, which blocks io_uring.
    Filtered,
    /// Too little lockable memory: `ulimit -l 64`.
    LittleLocked,
    /// A ring can be made, but this system call fails. Up to Linux 5.5, `io_uring_register` cannot
    /// list the operations.
    Without(libc::c_long),
}

fn lock_little() -> io::Result<()> {
    let limit = libc::rlimit {
        rlim_cur: 64 << 10,
        rlim_max: 64 << 10,
    };
    // SAFETY: `limit` lives through the call.
    match unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn command_on(host: Host) -> Command {
    let mut command = Command::new(program());
    let prepare = move || match host {
        Host::Open => Ok(()),
        Host::Filtered => filter::apply(),
        Host::LittleLocked => lock_little(),
        Host::Without(call) => filter::refuse(call),
    };
    // SAFETY: only system calls are made between fork and exec, and nothing is allocated.
    unsafe { command.pre_exec(prepare) };
    command
}

#[test]
fn samples_pass_wherever_io_uring_is_refused() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    for (host, choice, expected) in [
        (Host::Open, "auto", "uring"),
        (Host::Open, "uring", "uring"),
        (Host::Open, "epoll", "epoll"),
        (Host::Filtered, "auto", "epoll"),
        (Host::LittleLocked, "auto", "epoll"),
        (Host::Without(libc::SYS_io_uring_register), "auto", "epoll"),
        (Host::Without(libc::SYS_io_uring_enter), "auto", "epoll"),
    ] {
        let recorder = Recorder::start();
        let config = one_job(&recorder.url("w"), exporter.address());
        let mut command = command_on(host);
        command.args(["run", "--io", choice]);
        let mut running = Running::start_command(engine, command, &config);
        recorder.wait_for("w", 3, |sample| sample.name() == "x" && !sample.is_stale());
        let shown = running.metric("ringscrape_io_info", &[&format!("io=\"{expected}\"")]);
        assert_eq!(shown, 1.0, "{host:?}, --io={choice}");
        assert!(running.process.terminate(LIMIT).success(), "{host:?}");
        let has_warned = running.process.log().contains("do without io_uring");
        assert_eq!(has_warned, host != Host::Open, "{host:?}");
    }
}

#[test]
fn samples_pass_where_no_socket_option_can_be_set() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    for io in ["auto", "epoll"] {
        let recorder = Recorder::start();
        let config = one_job(&recorder.url("w"), exporter.address());
        let mut command = command_on(Host::Without(libc::SYS_setsockopt));
        command.args(["run", "--io", io]);
        let _running = Running::start_command(engine, command, &config);
        recorder.wait_for("w", 1, |sample| sample.name() == "x" && !sample.is_stale());
    }
}

#[test]
fn io_uring_that_is_asked_for_and_refused_ends_the_start_with_the_reason() {
    let Some(engine) = ringscrape() else { return };
    let mut command = command_on(Host::Filtered);
    command.args(["run", "--io=uring"]);
    let mut running = Running::start_command(engine, command, "scrape_configs: []\n");
    assert_eq!(running.process.wait(LIMIT).code(), Some(1));
    assert_contains(&running.process.log(), "refuses io_uring_setup");
}

#[test]
fn the_demo_verifies_all_samples_under_the_profile_of_containers() {
    if ringscrape().is_none() {
        return;
    }
    let mut command = command_on(Host::Filtered);
    command.args(["demo", "--targets=60", "--series=10"]);
    command.args(["--scrape-interval=2s", "--duration=8s"]);
    let mut demo = Process::spawn("demo", &mut command);
    let status = demo.wait(Duration::from_secs(120));
    assert!(status.success(), "{}", demo.log_tail());
    let log = demo.log();
    assert!(log.contains("\nverified: "), "{log}");
    let first = log.lines().find(|line| line.contains("samples/s")).unwrap();
    let is_zero = |unit| first.contains(&format!(" 0 {unit}"));
    assert_eq!(is_zero("samples/s"), is_zero("verified"), "{first}");
}

/// A cgroup with a CPU quota, removed on drop.
struct Group(PathBuf);

impl Group {
    /// Returns `None` if no such cgroup can be created here.
    fn new(quota_us: u64) -> Option<Self> {
        let name = format!("ringscrape-test-{}", std::process::id());
        ["/sys/fs/cgroup", "/sys/fs/cgroup/cpu"]
            .into_iter()
            .find_map(|root| {
                let group = Self(Path::new(root).join(&name));
                std::fs::create_dir(&group.0).ok()?;
                group.set_quota(quota_us).then_some(group)
            })
    }

    /// Sets the CPU time for each 100 ms, and returns whether that has worked.
    fn set_quota(&self, quota_us: u64) -> bool {
        let mut files = ["cpu.max", "cpu.cfs_quota_us"]
            .into_iter()
            .map(|file| self.0.join(file));
        // Both are missing in an ordinary directory.
        files.any(|path| path.exists() && std::fs::write(path, quota_us.to_string()).is_ok())
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}

#[test]
fn shards_follow_the_present_quota_of_cpu_time_rounded_up() {
    let Some(engine) = ringscrape() else { return };
    let Some(group) = Group::new(90_000) else {
        eprintln!("skipped by the kernel: no control group with a quota can be made here");
        return;
    };
    if std::thread::available_parallelism().is_ok_and(|cores| cores.get() < 2) {
        return eprintln!("skipped by the kernel: there is only one core");
    }
    let mut command = Command::new("sh");
    command
        .args(["-c", "echo $$ >\"$1\"; shift; exec \"$@\"", "sh"])
        .arg(group.0.join("cgroup.procs"))
        .arg(program())
        .args(["run", "--web.enable-lifecycle"]);
    let mut running = Running::start_command(engine, command, "{}").ready();
    assert_eq!(running.wait_for_metric("ringscrape_shards", &[], 1.0), 1.0);
    assert!(group.set_quota(150_000));
    let address = |n: u32| format!("127.0.{}.{}:1", n >> 8, n & 255);
    let idle = json!([{"targets": Vec::from_iter((0..26_000).map(address))}]);
    let job = json!({"job_name": "idle", "scrape_interval": "1000h", "static_configs": idle});
    let config = json!({"scrape_configs": [job]});
    running.reload(&config.to_string()).expect(200);
    running.wait_for_metric("ringscrape_shards", &[], 2.0);
    assert!(running.process.terminate(LIMIT).success());
}
