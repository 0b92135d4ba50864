//! A seccomp filter that imitates the default profile of container runtimes.
//!
//! The real profile is an allow list. This filter denies the system calls that it omits on a
//! current kernel, for a container without capabilities. Source: Docker's manual, "Seccomp security
//! profiles for Docker", and the profile itself. Calls that it filters by argument (`clone`,
//! `personality`) are allowed here.

use std::io;

/// The system calls that fail with EPERM.
const REFUSED: &[libc::c_long] = &[
    libc::SYS_acct,
    libc::SYS_add_key,
    libc::SYS_bpf,
    libc::SYS_clock_adjtime,
    libc::SYS_clock_settime,
    libc::SYS_delete_module,
    libc::SYS_finit_module,
    libc::SYS_get_mempolicy,
    libc::SYS_init_module,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ioperm,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_iopl,
    libc::SYS_kcmp,
    libc::SYS_kexec_file_load,
    libc::SYS_kexec_load,
    libc::SYS_keyctl,
    libc::SYS_mbind,
    libc::SYS_mount,
    libc::SYS_move_pages,
    libc::SYS_nfsservctl,
    libc::SYS_open_by_handle_at,
    libc::SYS_perf_event_open,
    libc::SYS_pivot_root,
    libc::SYS_quotactl,
    libc::SYS_reboot,
    libc::SYS_request_key,
    libc::SYS_set_mempolicy,
    libc::SYS_setns,
    libc::SYS_settimeofday,
    libc::SYS_swapoff,
    libc::SYS_swapon,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_sysfs,
    libc::SYS_syslog,
    libc::SYS_umount2,
    libc::SYS_unshare,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_uselib,
    libc::SYS_userfaultfd,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_ustat,
    libc::SYS_vhangup,
    libc::SYS_lookup_dcookie,
    libc::SYS_migrate_pages,
];

/// The filter's length in BPF instructions: one per denied call, plus five.
const STATEMENTS: usize = REFUSED.len() + 5;

/// Applies the filter to this process and its children. Does not allocate.
pub(super) fn apply() -> io::Result<()> {
    let is = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    let response = libc::BPF_RET | libc::BPF_K;
    let mut filter = [statement(response, 0, libc::SECCOMP_RET_ALLOW); STATEMENTS];
    // Load the system call number, the first field of `seccomp_data`.
    filter[0] = statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0);
    let last = STATEMENTS - 1;
    for (index, call) in REFUSED.iter().enumerate() {
        let at = index + 1;
        filter[at] = statement(is, last - at - 1, *call as u32);
    }
    // Fail `clone3` with ENOSYS, so that glibc falls back to `clone`.
    let at = REFUSED.len() + 1;
    filter[at] = statement(is, last - at - 2, libc::SYS_clone3 as u32);
    filter[last - 1] = statement(response, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);
    filter[last] = statement(response, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32);
    install(&mut filter)
}

/// Makes one system call fail with EINVAL in this process and its children. Does not allocate.
pub(super) fn refuse(call: libc::c_long) -> io::Result<()> {
    let response = libc::BPF_RET | libc::BPF_K;
    install(&mut [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, call as u32),
        statement(response, 0, libc::SECCOMP_RET_ALLOW),
        statement(response, 0, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
    ])
}

fn statement(code: u32, jt: usize, k: u32) -> libc::sock_filter {
    libc::sock_filter {
        code: code as u16,
        jt: jt as u8,
        jf: 0,
        k,
    }
}

fn install(filter: &mut [libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: plain system call without pointers.
    let no_more_rights = unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) };
    // SAFETY: the program and its filter live through the call.
    let filtered = unsafe {
        libc::prctl(
            libc::PR_SET_SECCOMP,
            libc::SECCOMP_MODE_FILTER,
            &raw const program,
        )
    };
    match (no_more_rights, filtered) {
        (0, 0) => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
