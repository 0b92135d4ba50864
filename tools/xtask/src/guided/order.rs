//! Links the program again, with the functions that a running agent uses next to each other.
//!
//! They are less than a tenth of the code. But the kernel maps 64 KiB or more around each one, so
//! while they are scattered, half of the code is resident. A function that runs once a minute
//! counts as much as any other. A sampling profiler misses those, so callgrind traces all calls.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use super::{about, checked, compare, in_toolchain, script};
use crate::run;

/// The loads that are traced, the most usual first. The first is long enough for the work that is
/// done once a minute.
const LOADS: [&str; 3] = [
    "--scenario real --record-interval 1s --targets 16 --window-seconds 65",
    "--scenario real-snappy --scenario real-protobuf --record-interval 1s --targets 8 \
     --window-seconds 12",
    "--scenario 1000x1000-https --scenario churn --targets 12 --window-seconds 12",
];
/// Runs the program and its children under callgrind, which writes a file for each period.
/// Meanwhile it asks an agent for the pages that probes and monitoring ask for.
const TRACER: &str = r#"#!/bin/sh
folder=$(dirname "$0")
web=$(printf '%s\n' "$@" | sed -n 's/^--web.listen-address=//p')
while [ "$web" ] && sleep 5 && kill -0 $$; do
    curl --noproxy '*' --compressed --max-time 5 "http://$web/{metrics,-/ready,-/healthy}"
done >/dev/null 2>&1 &
exec valgrind --quiet --tool=callgrind --trace-children=yes --fair-sched=yes --vgdb=no \
    --demangle=no --compress-strings=no --separate-recs=1 --dump-every-bb=3000000 \
    --callgrind-out-file="$folder/calls/%p" "$folder/ringscrape" "$@"
"#;
const AGENT: [&str; 2] = [
    "--agent=traced=./tracer run --config.file={config} --storage.path={data_dir} \
     --web.listen-address={listen}",
    "--scrape-interval=2s",
];
/// Commands that trace Kubernetes discovery and a cluster.
const OTHERS: [&str; 2] = [
    "./ringscrape load listed --program ./tracer --source kubernetes --targets 2000",
    "./tracer demo --nodes 2 --targets 8 --series 50 --scrape-interval 2s --duration 20s",
];

/// The functions that one process has called, period by period.
type Trace = Vec<BTreeSet<String>>;

/// The archive in which LLD is to leave the arguments and files from which it links `program`.
pub(super) fn link_inputs(program: &Path) -> PathBuf {
    program.with_file_name("link.tar")
}

/// Traces `program` and replaces it.
pub(super) fn apply(program: &Path) -> Result<(), String> {
    let has_valgrind = run::output(Command::new("valgrind").arg("--version")).is_ok();
    if !has_valgrind || !link_inputs(program).exists() {
        run::say("skipped: ordering the functions needs valgrind, and LLD as the linker");
        return Ok(());
    }
    script(program.with_file_name("tracer"), TRACER)?;
    let (calls, mut traces) = (program.with_file_name("calls"), Vec::new());
    fs::create_dir_all(&calls).map_err(|error| about(&calls, &error))?;
    for load in LOADS {
        compare(program, AGENT, load)?;
        traces.extend(take_traces(&calls)?);
    }
    for command in OTHERS {
        // Only the trace matters, and under callgrind their checks of times may fail.
        let failures = run::shown(
            Command::new("sh")
                .current_dir(program.with_file_name(""))
                .args(["-c", command]),
        );
        for failure in failures {
            run::say(&format!("this trace may be incomplete: {failure}"));
        }
        traces.extend(take_traces(&calls)?);
    }
    let list = program.with_file_name("functions");
    fs::write(&list, sorted(&traces).join("\n")).map_err(|error| about(&list, &error))?;
    link(program, &list)
}

fn take_traces(folder: &Path) -> Result<Vec<Trace>, String> {
    match read_and_remove(folder) {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!("callgrind wrote nothing to {}", folder.display())),
        Err(error) => Err(format!("cannot read {}: {error}", folder.display())),
    }
}

/// Callgrind's files are named `PROCESS.PERIOD`. The last period, the shutdown, has no number.
fn read_and_remove(folder: &Path) -> io::Result<Vec<Trace>> {
    let mut processes = BTreeMap::<u32, BTreeMap<u32, BTreeSet<String>>>::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let numbers = [path.file_stem(), path.extension()].map(|part| part?.to_str()?.parse().ok());
        if let [Some(process), Some(period)] = numbers {
            let text = fs::read_to_string(&path)?;
            let names = text.lines().filter_map(|line| line.strip_prefix("fn="));
            let periods = processes.entry(process).or_default();
            periods.insert(period, names.map(str::to_owned).collect());
        }
        fs::remove_file(path)?;
    }
    let processes = processes.into_values();
    Ok(Vec::from_iter(
        processes.map(|periods| periods.into_values().collect()),
    ))
}

/// Sorts functions by the first trace that still calls them in its second half, then by the number
/// of periods that have them. Those that only a start needs come last.
fn sorted(traces: &[Trace]) -> Vec<&str> {
    let mut ranks = BTreeMap::<&str, (usize, Reverse<usize>)>::new();
    for (index, trace) in traces.iter().enumerate() {
        for (period, names) in trace.iter().enumerate() {
            for name in names {
                let (first, periods) = ranks.entry(name).or_insert((usize::MAX, Reverse(0)));
                periods.0 += 1;
                if period >= trace.len() / 2 {
                    *first = index.min(*first);
                }
            }
        }
    }
    let mut names = Vec::from_iter(ranks.keys().copied());
    names.sort_by_key(|name| ranks[name]);
    names
}

/// Links the same object files again. Compiling anew would take minutes.
fn link(program: &Path, list: &Path) -> Result<(), String> {
    let (archive, folder) = (link_inputs(program), program.with_file_name(""));
    checked(
        Command::new("tar")
            .current_dir(folder)
            .arg("-xf")
            .arg(&archive),
    )?;
    let mut linker = Command::new(in_toolchain("rust-lld")?);
    linker.current_dir(archive.with_extension(""));
    linker.args([
        "-flavor",
        "gnu",
        "@response.txt",
        "--no-warn-symbol-ordering",
    ]);
    // The archive's folder is the root of absolute paths to inputs.
    let list = Path::new("..").join(list.file_name().unwrap_or_default());
    checked(
        linker
            .arg("--symbol-ordering-file")
            .arg(list)
            .arg("-o")
            .arg(program),
    )?;
    checked(Command::new(program).arg("--version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_work_comes_before_that_of_other_loads_and_of_the_start() {
        let folder = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("7.1", "fn=start\n0 5\ncfn=absent\nfn=scrape\n"),
            ("7.2", "fn=start\nfn=scrape\n"),
            ("7.9", "fn=scrape\n"),
            ("7.10", "fn=metadata\nfn=scrape\n"),
            ("7", "fn=stop\n"),
            ("12.1", "fn=start\nfn=tls\n"),
            ("12.2", "fn=scrape\nfn=tls\n"),
        ] {
            fs::write(folder.path().join(file), text).unwrap();
        }
        let traces = take_traces(folder.path()).unwrap();
        assert!(take_traces(folder.path()).is_err());
        assert_eq!(sorted(&traces), ["scrape", "metadata", "tls", "start"]);
    }
}
