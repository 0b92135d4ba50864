//! Tests the translation of HTTP/2 frames that are split, cut off or malformed.

use super::{parts, request};
use crate::http2::Http2;
use crate::pool::BodyPool;
use crate::tls::Input;
use crate::{FetchError, FetcherLimits};
use proptest::prelude::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` and `content-type: a/b` in HPACK.
const HEAD: &[u8] = b"\x88\x0f\x10\x03a/b";

/// All that a server sends for one response with `body`. `status` is encoded in HPACK.
pub(super) fn response(status: u8, body: &[u8]) -> Vec<u8> {
    let head = [&[status], &b"\x0f\x10\x0atext/plain"[..]].concat();
    [
        frame(SETTINGS, 0, 0, b""),
        frame(HEADERS, END_HEADERS, 1, &head),
        frame(DATA, END_STREAM, 1, body),
    ]
    .concat()
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Sends a request and receives `frames`. Returns the translated response and the replies.
fn exchange(frames: &[Vec<u8>], cuts: &[usize]) -> Result<(String, Vec<u8>), FetchError> {
    let mut http2 = Http2::new()?;
    let mut pool = BodyPool::new(FetcherLimits::default());
    let mut sent = Vec::new();
    let mut response = Vec::new();
    let mut replies = Vec::new();
    request("h", "/metrics?a=b").write(&mut sent);
    assert!(http2.send(&sent)?.starts_with(b"PRI * HTTP/2.0"));
    for part in parts(
        &[frame(SETTINGS, 0, 0, b""), frames.concat()].concat(),
        cuts,
    ) {
        let mut input = Input {
            borrowed: &mut part.to_vec(),
            owned: Vec::new(),
            range: 0..part.len(),
        };
        replies.extend(http2.receive(&mut input, &mut pool)?);
        response.extend(input.bytes());
    }
    Ok((String::from_utf8_lossy(&response).into_owned(), replies))
}

proptest! {
    #[test]
    fn any_split_gives_the_same_response(cuts in prop::collection::vec(1..200_usize, 1..5)) {
        let frames = [
            frame(HEADERS, END_HEADERS, 1, HEAD),
            frame(DATA, 0, 1, b"a 1\n"),
            frame(PING, 0, 0, b"12345678"),
            frame(DATA, 0, 1, b""),
            frame(DATA, END_STREAM, 1, b"b 22\n"),
            frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]),
        ];
        let (response, replies) = exchange(&frames, &cuts).unwrap();
        prop_assert_eq!(
            response,
            "HTTP/1.1 200 OK\r\ncontent-type: a/b\r\ntransfer-encoding: chunked\r\n\r\n\
             4\r\na 1\n\r\n5\r\nb 22\n\r\n0\r\n\r\n"
        );
        let expected = [
            frame(SETTINGS, ACK, 0, b""),
            frame(PING, ACK, 0, b"12345678"),
            frame(GOAWAY, 0, 0, &[0; 8]),
        ];
        prop_assert_eq!(replies, expected.concat());
    }
}

#[test]
fn a_response_that_is_cut_off_or_malformed_fails_without_being_quoted() {
    let head = |more: &[u8]| frame(HEADERS, END_HEADERS, 1, &[HEAD, more].concat());
    let data = |flags| frame(DATA, flags, 1, b"a 1\n");
    let reset = |code| frame(RESET, 0, 1, &[0, 0, 0, code]);
    let leave = frame(GOAWAY, 0, 0, b"\0\0\0\0\0\0\0\x02hush");
    // One field of 100 bytes goes into HPACK's table, and each further byte repeats it.
    let repeated = [&b"\x40\x01x\x64"[..], &[b'y'; 100], &[0xbe; 1000]].concat();
    let length_5 = b"\x0f\x0d\x015";
    for (frames, cause, text) in [
        (vec![head(b""), data(0), reset(0)], "closed", "broke off"),
        (vec![head(b""), data(0), reset(2)], "closed", "internal"),
        (vec![leave], "closed", "broke off"),
        (vec![reset(7)], "closed", "before it responded"),
        (
            vec![head(length_5), data(END_STREAM)],
            "malformed_response",
            "HTTP/2",
        ),
        (vec![head(&repeated)], "malformed_response", "too large"),
        (vec![data(0)], "malformed_response", "HTTP/2"),
    ] {
        for cut in [1, usize::MAX] {
            let error = exchange(&frames, &[cut]).unwrap_err();
            let message = error.to_string();
            assert_eq!(error.cause(), cause, "{message}");
            assert!(
                message.contains(text) && !message.contains("hush"),
                "{message}"
            );
        }
    }
}
