//! Tests the io_uring driver when buffers run out and when operations outlive their connection.

use super::server::*;
use super::{exposition, ok};
use crate::*;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Accepts `count` connections, reads one request from each, then sends `response` on all.
fn respond_to_all(listener: &TcpListener, count: usize, response: &[u8]) -> Vec<TcpStream> {
    let mut streams: Vec<_> = (0..count).map(|_| accept_one(listener)).collect();
    for stream in &mut streams {
        assert!(!read_request(stream).is_empty());
    }
    for stream in &mut streams {
        stream.write_all(response).unwrap();
    }
    streams
}

#[test]
fn responses_that_wait_do_not_keep_others_from_the_buffers() {
    if !Uring::is_supported() {
        return;
    }
    const TARGETS: usize = 200;
    // Each body needs several receive buffers, and together they need far more than exist.
    let body = exposition(50_000);
    assert!(TARGETS * body.len() > 4 * usize::from(Uring::BUFFERS) * 16 * 1024);
    let response = ok("", &body);
    let (done, wait_done) = channel();
    let server = Server::new(move |listener| {
        let streams = respond_to_all(&listener, TARGETS, &response);
        wait_done.recv().unwrap();
        drop(streams);
    });
    let mut client = Client::<Uring>::with_limits(FetcherLimits {
        responses_max: 3,
        ..FetcherLimits::default()
    });
    for id in 0..TARGETS as u32 {
        client.start(id, &[server.address]);
    }
    client.finish();
    for id in 0..TARGETS as u32 {
        let (given, result) = client.sink.take(id);
        assert!(result.is_ok() && given.body == body);
    }
    // The fetcher may still be borrowing one buffer.
    let (free, slots) = client.fetcher.driver_mut().free_buffers_and_slots();
    assert!(free >= Uring::BUFFERS - 1 && slots == TARGETS);
    // Connections that were read with recvmsg(2) get a new io_uring operation, so the client
    // notices when the server closes them.
    done.send(()).unwrap();
    client.run_until(|client| client.fetcher.connections() == 0);
    client.poll_until(|client| {
        client.fetcher.driver_mut().free_buffers_and_slots() == (Uring::BUFFERS, 0)
    });
    server.join();
}

fn unacknowledged_bytes(stream: &TcpStream) -> libc::c_int {
    let mut bytes = 0;
    // SAFETY: this ioctl writes one c_int, and the descriptor is open.
    unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes
}

/// A scraping thread polls only once per iteration of its loop, so responses that a poll leaves
/// unread would limit the scrape rate.
#[test]
fn polling_goes_on_until_all_responses_that_have_arrived_are_read() {
    if !Uring::is_supported() {
        return;
    }
    const TARGETS: u32 = 100;
    let (asked, wait_asked) = channel();
    let server = Server::new(move |listener| {
        asked
            .send(respond_to_all(&listener, TARGETS as usize, b""))
            .unwrap();
    });
    let mut client = Client::<Uring>::new();
    for id in 0..TARGETS {
        client.start(id, &[server.address]);
    }
    client
        .poll_until(|client| (0..TARGETS).all(|id| client.fetcher.phase(id) == Some(Phase::Wait)));
    let mut streams = wait_asked.recv().unwrap();
    for stream in &mut streams {
        stream.write_all(&ok("", b"a 1\n")).unwrap();
    }
    // Once TCP has acknowledged all bytes, they have reached the client's socket.
    let deadline = Instant::now() + Duration::from_secs(20);
    while streams
        .iter()
        .any(|stream| unacknowledged_bytes(stream) > 0)
    {
        assert!(Instant::now() < deadline, "the responses do not arrive");
        std::thread::yield_now();
    }
    let now = client.now();
    while client.fetcher.poll(now, &mut client.sink).unwrap() {}
    assert_eq!(client.fetcher.in_flight(), 0);
    server.join();
}

#[test]
fn connections_closed_in_every_phase_leave_nothing_behind() {
    if !Uring::is_supported() {
        return;
    }
    const ROUNDS: u32 = 200;
    let server = Server::new(|listener| {
        let serve = |mut stream: TcpStream| {
            // Send the response in parts, so that the client can close between them.
            let request = read_request(&mut stream);
            let body = exposition(30_000);
            let response = ok("", &[request.as_bytes(), &body].concat());
            let gone = response
                .chunks(7000)
                .any(|part| stream.write_all(part).is_err());
            let _ = gone || stream.read(&mut [0]).is_ok();
        };
        let threads: Vec<_> = (0..ROUNDS)
            .map(|_| {
                let stream = accept_one(&listener);
                std::thread::spawn(move || serve(stream))
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
    });
    let mut client = Client::<Uring>::new();
    for round in 0..ROUNDS {
        client.start(round, &[server.address]);
        // In rounds in which the fetcher is not polled, the queued operations are not submitted
        // before the connection is closed, and the next connection may reuse its descriptor number.
        for _ in 0..round % 7 {
            let short = Some(Duration::from_micros(200));
            client.fetcher.wait(short, true).unwrap();
            let now = client.now();
            client.fetcher.poll(now, &mut client.sink).unwrap();
        }
        if round % 5 > 0 {
            client.fetcher.forget(round);
        }
    }
    client.finish();
    for round in (0..ROUNDS).filter(|round| round % 5 == 0) {
        let (given, result) = client.sink.take(round);
        result.unwrap();
        assert!(given.body.starts_with(b"GET /metrics HTTP/1.1\r\n"));
        assert!(given.body.ends_with(&exposition(30_000)));
        client.fetcher.forget(round);
    }
    client.poll_until(|client| {
        client.fetcher.driver_mut().free_buffers_and_slots() == (Uring::BUFFERS, 0)
    });
    server.join();
}

#[test]
fn the_driver_ends_with_operations_under_way() {
    if !Uring::is_supported() {
        return;
    }
    let (accepted, wait_accepted) = channel();
    let server = Server::new(move |listener| {
        let mut streams = respond_to_all(&listener, 20, b"");
        accepted.send(()).unwrap();
        for stream in &mut streams {
            assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
        }
    });
    let mut client = Client::<Uring>::new();
    for id in 0..20 {
        client.start(id, &[server.address]);
    }
    client.run_until(|_| wait_accepted.try_recv().is_ok());
    // The following connects are queued in io_uring but not submitted to the kernel.
    for id in 20..30 {
        client.start(id, &[server.address]);
    }
    let begin = Instant::now();
    drop(client);
    assert!(begin.elapsed() < Duration::from_millis(400));
    server.join();
}
