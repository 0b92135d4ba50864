//! Takes the modules of `src/lib.rs`, and writes the list of those that define a `KIND`.
//!
//! A macro could declare and list them in one step, but rustfmt would not find their files.

use std::error::Error;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src");
    let mut kinds = String::new();
    for line in fs::read_to_string("src/lib.rs")?.lines() {
        if let Some(name) = line.trim_end_matches(';').strip_prefix("mod ")
            && fs::read_to_string(format!("src/{name}.rs"))?.contains("static KIND:")
        {
            kinds += &format!("&{name}::KIND, ");
        }
    }
    fs::write(env::var("OUT_DIR")? + "/kinds.rs", format!("&[{kinds}]"))?;
    Ok(())
}
