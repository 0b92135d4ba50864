//! Makes every panic print its backtrace, because a crash in production may never repeat.

use std::backtrace::Backtrace;

/// Adds a backtrace to the usual panic message, unless the user has set `RUST_BACKTRACE`.
pub(crate) fn print_backtraces() {
    if std::env::var_os("RUST_BACKTRACE").is_some() {
        return;
    }
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let (name, backtrace) = (thread.name().unwrap_or("?"), Backtrace::force_capture());
        let text = format!("thread '{name}' {panic}\nstack backtrace:\n{backtrace}");
        crate::terminal::say_lines(text.trim_end());
    }));
}

#[cfg(test)]
mod tests {
    use std::process::Command;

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
}
