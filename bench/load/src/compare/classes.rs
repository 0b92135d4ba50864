//! Classifies call stacks sampled by `perf` by the kind of work that the profiled agent was doing.
//!
//! User stacks are classified by their leaf function, because release builds have no frame
//! pointers. Kernel stacks are classified by what the kernel was called for.

/// A kind of work that the profiled agent spends CPU time on, in the order of the printed table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Network,
    Kernel,
    Inflate,
    Match,
    Wal,
    Encode,
    Compress,
    Fetch,
    Send,
    Executor,
    Memory,
    Other,
}

impl Class {
    /// All classes with their row titles, indexed by discriminant.
    pub(super) const ALL: [(Class, &str); 12] = [
        (Class::Network, "kernel: network"),
        (Class::Kernel, "kernel: wake-ups, ring, files"),
        (Class::Inflate, "inflate"),
        (Class::Match, "match and parse"),
        (Class::Wal, "log"),
        (Class::Encode, "encode"),
        (Class::Compress, "compress"),
        (Class::Fetch, "HTTP of scrapes, schedule"),
        (Class::Send, "HTTP of remote write, control thread"),
        (Class::Executor, "executor"),
        (Class::Memory, "allocator, memcpy"),
        (Class::Other, "other"),
    ];
}

/// Prefixes of kernel functions that only network calls reach.
const NETWORK: &[&str] = &[
    "tcp_",
    "__tcp_",
    "ip_",
    "__ip_",
    "inet_",
    "__inet_",
    "sock_",
    "__sock_",
    "skb_",
    "__skb_",
    "sk_",
    "__sk_",
    "net_rx_",
    "__netif_",
    "__napi",
    "process_backlog",
    "loopback_",
    "__dev_queue_xmit",
    "dev_hard_",
    "io_recv",
    "io_send",
    "io_connect",
    "__sys_send",
    "__sys_recv",
    "___sys_send",
    "___sys_recv",
    "__sys_connect",
    "__x64_sys_send",
    "__x64_sys_recv",
    "__local_bh_enable_ip",
];

/// Name prefixes of user-space functions, each with its class. The first match wins.
const FUNCTIONS: &[(&str, Class)] = &[
    ("zlib_rs::", Class::Inflate),
    ("libdeflate", Class::Inflate),
    ("deflate_decompress", Class::Inflate),
    ("crc32fast::", Class::Inflate),
    ("build_decode_table", Class::Inflate),
    ("crc32_x86", Class::Inflate),
    ("ringscrape_fetch::whole", Class::Inflate),
    ("ringscrape_fetch::inflate", Class::Inflate),
    ("snap::", Class::Compress),
    ("zstd", Class::Compress),
    ("ZSTD_", Class::Compress),
    ("HUF_", Class::Compress),
    ("FSE_", Class::Compress),
    ("HIST_", Class::Compress),
    ("ringscrape_remote_write::compress", Class::Compress),
    ("ringscrape_exposition", Class::Match),
    ("ringscrape_scrape", Class::Match),
    ("ringscrape_model::relabel", Class::Match),
    ("ringscrape_model::labels", Class::Match),
    ("core::num::dec2flt", Class::Match),
    ("memchr::", Class::Match),
    ("__memcmp", Class::Match),
    ("ringscrape_wal::", Class::Wal),
    ("ringscrape_shard::log", Class::Wal),
    ("crc32c::", Class::Wal),
    ("ringscrape_remote_write::queue::reader", Class::Encode),
    ("ringscrape_remote_write::queue::batcher", Class::Encode),
    ("ringscrape_remote_write::queue", Class::Send),
    ("ringscrape_remote_write::post", Class::Send),
    ("ringscrape_remote_write", Class::Encode),
    ("ringscrape_engine::control", Class::Send),
    ("ringscrape_api", Class::Send),
    ("ringscrape_client::", Class::Send),
    ("hyper", Class::Send),
    ("tokio::", Class::Send),
    ("mio::", Class::Send),
    ("http::", Class::Send),
    ("tower", Class::Send),
    ("ringscrape_fetch", Class::Fetch),
    ("ringscrape_shard", Class::Fetch),
    ("httparse::", Class::Fetch),
    ("glommio::", Class::Executor),
    ("io_uring", Class::Executor),
    ("_io_uring", Class::Executor),
    ("__io_uring", Class::Executor),
    ("__sys_io_uring", Class::Executor),
    ("syscall", Class::Executor),
    ("futures", Class::Executor),
    ("flume::", Class::Executor),
    ("crossbeam", Class::Executor),
    ("scoped_tls::", Class::Executor),
    ("__mem", Class::Memory),
    ("mem", Class::Memory),
    ("malloc", Class::Memory),
    ("free", Class::Memory),
    ("cfree", Class::Memory),
    ("calloc", Class::Memory),
    ("realloc", Class::Memory),
    ("_int_", Class::Memory),
    ("sysmalloc", Class::Memory),
    ("unlink_chunk", Class::Memory),
    ("alloc::", Class::Memory),
    ("__rust_", Class::Memory),
    ("__rdl_", Class::Memory),
];

/// The name prefix of ringscrape's scraping threads (shards). A stack of any other thread counts as
/// sending (`Class::Send`) unless a more specific rule matches it.
const SHARD_THREAD: &str = "shard";

/// One sampled call stack.
#[derive(Debug, Default)]
pub(super) struct Stack<'a> {
    pub(super) thread: &'a str,
    /// Whether the leaf is a function of the kernel.
    pub(super) in_kernel: bool,
    /// Function names, leaf first.
    pub(super) functions: Vec<&'a str>,
}

pub(super) fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

pub(super) fn classify(stack: &Stack<'_>) -> Class {
    if stack.in_kernel {
        return match stack.functions.iter().any(|name| has_prefix(name, NETWORK)) {
            true => Class::Network,
            false => Class::Kernel,
        };
    }
    let leaf = stack.functions.first().copied().unwrap_or_default();
    let bare = leaf.trim_start_matches(['<', '&', '*']);
    let rule = FUNCTIONS
        .iter()
        .find(|(prefix, _)| bare.starts_with(prefix));
    match rule {
        Some((_, class)) => *class,
        None if stack.thread.starts_with(SHARD_THREAD) => Class::Other,
        None => Class::Send,
    }
}

/// Parses the output of `perf script -F comm,ip,sym`. Each stack is a line with the thread's name,
/// one `address name` line per frame, and an empty line.
pub(super) fn stacks(text: &str) -> Vec<Stack<'_>> {
    let mut all: Vec<Stack<'_>> = Vec::new();
    for line in text.lines() {
        if line.trim().is_empty() {
            continue;
        }
        if !line.starts_with([' ', '\t']) {
            all.push(Stack {
                thread: line.trim(),
                ..Stack::default()
            });
        } else if let Some(stack) = all.last_mut() {
            let (address, function) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
            if stack.functions.is_empty() {
                // Addresses of the kernel are in the upper half, printed with all 16 digits.
                stack.in_kernel = address.len() == 16 && address.starts_with("ff");
            }
            stack.functions.push(function);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::Class::*;
    use super::*;

    #[test]
    fn stacks_are_classified() {
        let text = "\
shard-0-1 \n\t          67ee89 zlib_rs::inflate::inflate_fast_help\n\n\
shard-0-1 \n\tffffffff81b47cf4 __check_object_size\n\tffffffff81b4834f tcp_recvmsg\n\n\
shard-0-1 \n\tffffffff81b47cf4 finish_task_switch.isra.0\n\tffffffff81b4834f __schedule\n\n\
shard-0-1 \n\t            10 <glommio::sys::source::Source as core::ops::drop::Drop>::drop\n\n\
shard-0-1 \n\t            10 ringscrape_remote_write::encode::Writer::part\n\n\
shard-0-1 \n\t            10 ringscrape_remote_write::queue::ShardQueue::stats\n\n\
shard-0-1 \n\t            10 ringscrape_fetch::fetcher::Fetcher<D>::poll\n\n\
shard-0-1 \n\t            10 __memmove_avx512_unaligned_erms\n\n\
shard-0-1 \n\t            10 __memcmp_evex_movbe\n\n\
shard-0-1 \n\t            10 core::ops::function::FnOnce::call_once\n\n\
ringscrape \n\t            10 core::ops::function::FnOnce::call_once\n\n\
shard-0-1 \n";
        let classes: Vec<Class> = stacks(text).iter().map(classify).collect();
        let expected = [
            Inflate, Network, Kernel, Executor, Encode, Send, Fetch, Memory, Match, Other, Send,
            Other,
        ];
        assert_eq!(classes, expected);
    }

    #[test]
    fn no_rule_is_hidden_by_one_before_it() {
        for (index, (prefix, _)) in FUNCTIONS.iter().enumerate() {
            let before = FUNCTIONS[..index]
                .iter()
                .find(|(earlier, _)| prefix.starts_with(earlier));
            assert_eq!(before, None, "{prefix}");
        }
        for (index, (class, _)) in Class::ALL.iter().enumerate() {
            assert_eq!(*class as usize, index);
        }
    }
}
