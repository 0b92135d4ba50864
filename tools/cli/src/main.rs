//! The `ringscrape` binary, a thin wrapper around the library's `main`.

#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    ringscrape::main()
}
