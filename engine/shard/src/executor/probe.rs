//! Checks that the kernel has what glommio needs, because glommio panics or ends the process if
//! something is missing.

use io_uring::{IoUring, Probe, opcode};
use nix::sys::resource::{Resource, getrlimit};

/// The smallest `RLIMIT_MEMLOCK` that glommio works with.
const LOCKED_BYTES_MIN: u64 = 512 << 10;

/// The operations that glommio 0.9 insists on. `Tee` is not one of them: it came with Linux 5.8,
/// the oldest version that glommio supports.
const OPERATIONS: [u8; 24] = [
    opcode::Nop::CODE,
    opcode::Readv::CODE,
    opcode::Writev::CODE,
    opcode::Fsync::CODE,
    opcode::ReadFixed::CODE,
    opcode::WriteFixed::CODE,
    opcode::PollAdd::CODE,
    opcode::PollRemove::CODE,
    opcode::SendMsg::CODE,
    opcode::RecvMsg::CODE,
    opcode::Timeout::CODE,
    opcode::TimeoutRemove::CODE,
    opcode::Accept::CODE,
    opcode::LinkTimeout::CODE,
    opcode::Connect::CODE,
    opcode::Fallocate::CODE,
    opcode::OpenAt::CODE,
    opcode::Close::CODE,
    opcode::Statx::CODE,
    opcode::Read::CODE,
    opcode::Write::CODE,
    opcode::Send::CODE,
    opcode::Recv::CODE,
    opcode::Tee::CODE,
];

/// Why this many shards cannot use io_uring, or `None` if they can.
pub fn uring_refused_for(shards: usize) -> Option<String> {
    run(super::uring::RING_DEPTH as u32, shards).err()
}

/// Returns the reason if glommio cannot run `shards` executors with rings of `depth` entries.
fn run(depth: u32, shards: usize) -> Result<(), String> {
    check_locked_memory(LOCKED_BYTES_MIN)?;
    let refused = |what: &'static str| move |error| format!("the kernel refuses {what}: {error}");
    let mut ring = IoUring::new(depth).map_err(refused("io_uring_setup"))?;
    let mut probe = Probe::new();
    let probed = ring.submitter().register_probe(&mut probe);
    probed.map_err(refused(
        "to list its io_uring operations (Linux 5.8 is needed)",
    ))?;
    check_operations(|code| probe.is_supported(code))?;
    if !ring.params().is_feature_native_workers() {
        // Before Linux 5.12 the rings themselves count as locked memory, and each shard has some.
        check_locked_memory(LOCKED_BYTES_MIN.saturating_mul(shards as u64))?;
    }
    let polled: std::io::Result<IoUring> = IoUring::builder().setup_iopoll().build(depth);
    polled.map_err(refused("a ring for polled I/O"))?;
    // SAFETY: this operation refers to no memory. The queue is empty, so it has space.
    let _ = unsafe { ring.submission().push(&opcode::Nop::new().build()) };
    ring.submit().map_err(refused("io_uring_enter"))?;
    Ok(())
}

fn check_operations(is_supported: impl Fn(u8) -> bool) -> Result<(), String> {
    match OPERATIONS.into_iter().find(|code| !is_supported(*code)) {
        None => Ok(()),
        Some(code) => Err(format!(
            "the kernel lacks the io_uring operation {code} (Linux 5.8 is needed)"
        )),
    }
}

fn check_locked_memory(bytes: u64) -> Result<(), String> {
    match getrlimit(Resource::RLIMIT_MEMLOCK) {
        Ok((limit, _)) if limit < bytes => Err(format!(
            "the locked memory limit is {} KiB, but io_uring needs {} KiB (raise it with ulimit \
             -l, or LimitMEMLOCK= in a systemd unit)",
            limit >> 10,
            bytes >> 10
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_5_8_has_all_operations_and_earlier_versions_do_not() {
        // Operations are numbered in the order in which Linux got them.
        let up_to = |last: u8| check_operations(|code| code <= last);
        assert!(up_to(opcode::EpollCtl::CODE).is_err(), "5.6");
        assert!(up_to(opcode::RemoveBuffers::CODE).is_err(), "5.7");
        assert_eq!(up_to(opcode::Tee::CODE), Ok(()));
        assert!(check_operations(|code| code != opcode::Statx::CODE).is_err());
    }
}
