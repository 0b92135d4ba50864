//! Freezes a thread of the process, and checks that the probes and the log say so.

use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::{net, wait};

/// A thread that stands still until this is dropped. A signal would stop the whole process.
struct Frozen(libc::pid_t);

impl Frozen {
    fn named(process: u32, start: &str) -> std::io::Result<Self> {
        let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("it runs");
        let found = threads.flatten().find(|thread| {
            let name = std::fs::read_to_string(thread.path().join("comm"));
            name.is_ok_and(|name| name.starts_with(start))
        });
        let id = found.expect("such a thread").file_name();
        let id: libc::pid_t = id.to_string_lossy().parse().expect("a number");
        // SAFETY: the calls get no pointers other than null.
        let is_frozen = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, id, 0_usize, 0_usize) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, id, 0_usize, 0_usize) == 0
                && libc::waitpid(id, std::ptr::null_mut(), libc::__WALL) == id
        };
        match is_frozen {
            true => Ok(Self(id)),
            false => Err(std::io::Error::last_os_error()),
        }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // SAFETY: the call gets no pointers other than null.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, 0_usize, 0_usize) };
    }
}

#[test]
fn the_probes_fail_while_a_shard_or_a_loop_is_stuck() {
    let gossip = format!("--cluster.listen-address={}", net::free_address());
    std::thread::scope(|scope| {
        scope.spawn(|| freeze("shard-1", "a shard does not respond", &[]));
        // The control loop has the first thread.
        scope.spawn(|| freeze("", "the control loop does not respond", &[]));
        freeze(
            "gossip",
            "the gossip loop does not respond",
            &["--cluster.enabled", &gossip],
        );
    });
}

fn freeze(thread: &str, problem: &str, flags: &[&str]) {
    let config = "scrape_configs: []";
    let engine = Running::start_temp(
        Engine::Ringscrape,
        config,
        &[&["--shards=2"], flags].concat(),
    )
    .ready();
    let probes = || ["/-/healthy", "/-/ready"].map(|path| engine.get(path).expect("an answer"));
    let wait_for = |status| {
        wait::until_some("the probes change", Duration::from_secs(180), || {
            // Readiness waits for the control loop until that is known to be stuck.
            (engine.get("/-/healthy").expect("an answer").status == status)
                .then(probes)
                .filter(|all| all.iter().all(|response| response.status == status))
        })
    };
    wait_for(200);
    // A shard that is still starting might be frozen with the lock of the process' output.
    engine.process.wait_for_line(&["WAL opened", "shard-001"]);
    assert_eq!(engine.get("/metrics").expect("an answer").status, 200);
    let frozen = match Frozen::named(engine.process.id(), thread) {
        Ok(frozen) => frozen,
        Err(error) => {
            return eprintln!("skipped by the kernel: ptrace is not allowed here: {error}");
        }
    };
    for probe in wait_for(503) {
        assert!(probe.text().starts_with(problem));
    }
    engine.process.wait_for_line(&["ERROR", problem]);
    drop(frozen);
    wait_for(200);
}
