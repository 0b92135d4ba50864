//! Makes a panic print its backtrace, since it may not be reproducible, and end the running
//! process.

use std::backtrace::Backtrace;
use std::time::Duration;

/// The exit code of a Rust program whose main thread panics.
const EXIT_PANIC: i32 = 101;
/// If a shard has panicked, the other shards get this long to close their WALs.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Adds a backtrace to the usual panic message, unless the user has set `RUST_BACKTRACE`.
pub(crate) fn print_backtraces() {
    if std::env::var_os("RUST_BACKTRACE").is_some() {
        return;
    }
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("?");
        let backtrace = Backtrace::force_capture();
        let text = format!("thread '{name}' {panic}\nstack backtrace:\n{backtrace}");
        crate::terminal::say_lines(text.trim_end());
    }));
}

/// Makes any panic outside a web request end the process, which would otherwise go on without the
/// panicked task. `panic = "abort"` would do that too, but interrupted requests need to unwind.
pub(crate) fn exit_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let end = || {
            std::thread::sleep(GRACE_PERIOD);
            std::process::exit(EXIT_PANIC)
        };
        if !ringscrape_runtime::task::is_in_request()
            && std::thread::Builder::new().spawn(end).is_err()
        {
            std::process::exit(EXIT_PANIC);
        }
    }));
}

#[cfg(test)]
mod tests {
    use ringscrape_runtime::{background::Background, task};
    use std::process::{Command, Stdio};

    const IS_CHILD: &str = "RINGSCRAPE_TEST_PANICS";

    #[inline(never)]
    fn the_function_that_fails() {
        panic!("on purpose");
    }

    #[test]
    fn a_panic_names_its_functions() {
        // The panic hook affects the whole process, so the test panics in a child process.
        if std::env::var_os(IS_CHILD).is_some() {
            super::print_backtraces();
            the_function_that_fails();
        }
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("a_panic_names_its_functions")
            .env(IS_CHILD, "1")
            .env_remove("RUST_BACKTRACE")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        for part in ["on purpose", "panics::tests::the_function_that_fails"] {
            assert!(text.contains(part), "{text}");
        }
    }

    fn panic_in(place: &str) {
        super::exit_on_panic();
        let thread = Background::start("test").unwrap();
        let _there = thread.enter();
        task::spawn(task::as_request(async {
            drop(task::blocking(the_function_that_fails));
            the_function_that_fails();
        }));
        match place {
            "task" => drop(task::spawn(async { the_function_that_fails() })),
            "blocking" => drop(task::blocking(the_function_that_fails)),
            "thread" => drop(std::thread::spawn(the_function_that_fails)),
            _ => return std::thread::sleep(super::GRACE_PERIOD * 6 / 5),
        }
        std::thread::sleep(super::GRACE_PERIOD * 30);
    }

    #[test]
    fn only_a_panic_in_a_request_leaves_the_process_running() {
        if let Ok(place) = std::env::var(IS_CHILD) {
            return panic_in(&place);
        }
        let children = ["request", "task", "blocking", "thread"].map(|place| {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .arg("only_a_panic_in_a_request")
                .env(IS_CHILD, place);
            command.stdout(Stdio::null()).spawn().unwrap()
        });
        let codes = children.map(|mut child| child.wait().unwrap().code());
        assert_eq!(codes, [0, 101, 101, 101].map(Some));
    }
}
