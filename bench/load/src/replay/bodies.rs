//! Writes and compresses the bodies of a replaying fleet, in advance unless they have timestamps,
//! and frames them as responses.

use std::collections::HashMap;
use std::fmt;
use std::io::Write as _;
use std::ops::Range;
use std::sync::Arc;

use super::company::{Company, REPLIES};
use super::template::Writing;
use super::{Format, Program, RESPONSE, Recording};
use crate::body::{self, Encoder, SharedPart, gzip_around};
use crate::scheme::{RESPONSES, place, responses_value};

/// Go's HTTP server sends a longer body in chunks of this size. Source: `net/http/server.go`,
/// `bufferBeforeChunkingSize`.
const CHUNK_BYTES: usize = 2048;
/// The usual level of compression, which a company's programs have.
const COMPANY_LEVEL: i32 = 6;

/// The bodies of all targets. Fleets that serve the same targets share them.
pub(crate) struct Bodies {
    pub(crate) recording: Arc<Recording>,
    /// Whether protobuf is served to scrapers that ask for it.
    pub(crate) protobuf: bool,
    /// For each program, the level of compression that comes nearest to its own.
    levels: Vec<i32>,
    /// By [`Bodies::owner`], or a company's position, and index of the response.
    ready: HashMap<(u32, usize), SharedPart>,
    /// Whether `ready` has all bodies without timestamps. Others are written for each request.
    pub(crate) is_complete: bool,
}

/// A response as it is sent.
pub(crate) struct Response {
    pub(crate) head: String,
    pub(crate) chunks: Vec<u8>,
    /// The length of the body, without the framing of its chunks.
    pub(crate) body_bytes: usize,
}

impl fmt::Debug for Bodies {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.recording.fmt(out)
    }
}

impl Bodies {
    /// Prepares the bodies of `targets`, as far as they fit into `bytes_max`.
    pub(crate) fn new(
        recording: Arc<Recording>,
        targets: Range<u32>,
        protobuf: bool,
        bytes_max: usize,
    ) -> Bodies {
        let programs = (0..).zip(&recording.programs);
        let levels = programs.map(|(first, program)| nearest_level(&recording, first, program));
        let mut bodies = Bodies {
            levels: levels.collect(),
            recording: recording.clone(),
            protobuf,
            ready: HashMap::new(),
            is_complete: true,
        };
        if let Some(company) = &recording.company {
            bodies.prepare(company, bytes_max);
            return bodies;
        }
        let mut bytes = 0;
        for target in targets {
            let owner = bodies.owner(target);
            let program = recording.program(target);
            if program.is_stamped() || bodies.ready.contains_key(&(owner, 0)) {
                continue;
            }
            if bytes > bytes_max {
                bodies.is_complete = false;
                break;
            }
            let kept = program.kept(recording.host(target));
            let responses = program.responses.iter().enumerate();
            for (index, _) in
                responses.filter(|(_, response)| protobuf || response.format == Format::Text)
            {
                let body = bodies.make(target, index, &kept, "\n", true);
                bytes += body.bytes.len();
                bodies.ready.insert((owner, index), body);
            }
        }
        bodies
    }

    /// Prepares the bodies of a company's positions whose series stay the same.
    fn prepare(&mut self, company: &Company, bytes_max: usize) {
        let mut encoder = Encoder::at_level(COMPANY_LEVEL);
        let mut bytes = 0;
        for position in (0..company.positions()).filter(|position| !company.lists_pods(*position)) {
            if bytes > bytes_max {
                self.is_complete = false;
                return;
            }
            for index in 0..REPLIES as usize {
                let body = encoder.encode(&company.text(position, index, 0, 0), true);
                bytes += body.bytes.len();
                self.ready.insert((position, index), body);
            }
        }
    }

    /// The first target that has the same bodies as `target`.
    fn owner(&self, target: u32) -> u32 {
        match self.recording.host(target).is_as_recorded() {
            true => target % self.levels.len() as u32,
            false => target,
        }
    }

    fn make(
        &self,
        target: u32,
        index: usize,
        kept: &[bool],
        line_end: &str,
        accepts_gzip: bool,
    ) -> SharedPart {
        let program = self.recording.program(target);
        let host = self.recording.host(target);
        let response = &program.responses[index];
        let gzip = accepts_gzip && response.gzip_bytes.is_some();
        if let Some(own) = &response.deflated
            && gzip
            && !program.is_stamped()
            && host.is_as_recorded()
        {
            return own.clone();
        }
        let series = &program.series;
        let mut plain = Vec::new();
        let writing = Writing {
            host,
            series,
            kept,
            line_end,
        };
        response.template.write(writing, &mut plain);
        let level = self.levels[target as usize % self.levels.len()];
        Encoder::at_level(level).encode(&plain, gzip)
    }

    /// Response `n` of `target`, at the Unix time `now_ms`.
    pub(crate) fn response(
        &self,
        target: u32,
        n: u64,
        now_ms: i64,
        accepts_protobuf: bool,
        accepts_gzip: bool,
    ) -> Response {
        let line_end = &line_end(self.recording.is_stamped(target), now_ms);
        if let Some(company) = &self.recording.company {
            let index = place(target, n, REPLIES) as usize;
            let ready = self.ready.get(&(company.position(target), index));
            let rest = ready.filter(|_| accepts_gzip).cloned().unwrap_or_else(|| {
                let text = company.text(target, index, n, now_ms);
                Encoder::at_level(COMPANY_LEVEL).encode(&text, accepts_gzip)
            });
            let front = front(target, n, index, Format::Text, line_end);
            return Response::new(&front, &rest, Format::Text, accepts_gzip);
        }
        let program = self.recording.program(target);
        let has_protobuf = self.protobuf && !program.range(Format::Protobuf).is_empty();
        let format = match accepts_protobuf && has_protobuf {
            true => Format::Protobuf,
            false => Format::Text,
        };
        let range = program.range(format);
        // Count among the targets of one program, so that they are at all places of the cycle.
        let number = target / self.levels.len() as u32;
        let index = range.start + place(number, n, range.len() as u32) as usize;
        let is_compressed = program.responses[index].gzip_bytes.is_some();
        let ready = self.ready.get(&(self.owner(target), index));
        let rest = match ready.filter(|_| accepts_gzip || !is_compressed) {
            Some(rest) => rest.clone(),
            None => {
                let kept = program.kept(self.recording.host(target));
                self.make(target, index, &kept, line_end, accepts_gzip)
            }
        };
        let front = front(target, n, index, format, line_end);
        Response::new(&front, &rest, format, accepts_gzip && is_compressed)
    }
}

impl Response {
    fn new(front: &[u8], rest: &SharedPart, format: Format, gzip: bool) -> Response {
        let (body, encoding) = if gzip {
            let (before, after) = gzip_around(front, rest);
            let body = [&before, &rest.bytes[..], &after].concat();
            (body, "Content-Encoding: gzip\r\n")
        } else {
            ([front, &rest.bytes[..]].concat(), "")
        };
        let mut out = Vec::with_capacity(body.len() + body.len() / 128 + 256);
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: {}\r\n{encoding}Transfer-Encoding: chunked\r\n\r\n",
            format.content_type()
        );
        for chunk in body.chunks(CHUNK_BYTES).chain([&[][..]]) {
            let _ = write!(out, "{:x}\r\n", chunk.len());
            out.extend_from_slice(chunk);
            out.extend_from_slice(b"\r\n");
        }
        Response {
            head,
            chunks: out,
            body_bytes: body.len(),
        }
    }
}

/// The level at which the program's first response gets the size that the program gave it, or
/// nearly.
fn nearest_level(recording: &Recording, first_target: u32, program: &Program) -> i32 {
    let response = &program.responses[0];
    let host = recording.host(first_target);
    let Some(wanted) = response.gzip_bytes else {
        return 1;
    };
    let series = &program.series;
    let kept = &program.kept(host);
    let mut plain = Vec::new();
    let line_end = &line_end(program.is_stamped(), 1 << 40);
    let writing = Writing {
        host,
        series,
        kept,
        line_end,
    };
    response.template.write(writing, &mut plain);
    let size = |level: i32| Encoder::at_level(level).encode(&plain, true).bytes.len();
    let nearest = (1..=7).min_by_key(|level| size(*level).abs_diff(wanted));
    nearest.unwrap_or(1)
}

fn line_end(is_stamped: bool, now_ms: i64) -> String {
    match is_stamped {
        true => format!(" {now_ms}\n"),
        false => "\n".to_owned(),
    }
}

/// The two series with which a response begins.
fn front(target: u32, n: u64, response: usize, format: Format, line_end: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    if format == Format::Text {
        body::prefix(target, n, body::Format::Text, None, &mut out);
        let _ = write!(
            out,
            "# TYPE {RESPONSE} gauge\n{RESPONSE} {response}{line_end}"
        );
        return out;
    }
    for (name, value) in [
        (RESPONSES, responses_value(target, n)),
        (RESPONSE, response as f64),
    ] {
        // A family of the type gauge, with one metric that has no labels.
        out.extend([name.len() as u8 + 17, 0x0a, name.len() as u8]);
        out.extend_from_slice(name.as_bytes());
        out.extend([0x18, 1, 0x22, 11, 0x12, 9, 0x09]);
        out.extend_from_slice(&value.to_le_bytes());
    }
    out
}
