//! Tests the fetcher on both drivers against correct and faulty servers on loopback.

use super::server::*;
use super::{BodyFraming, GZIP, exposition, framed, gzip, ok};
use crate::*;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Generates a test for each listed function and each I/O driver (epoll and io_uring).
macro_rules! on_every_driver {
    ($($name:ident)*) => {
        mod on_epoll {
            $(#[test] fn $name() { super::$name::<crate::Epoll>(); })*
        }
        mod on_ring {
            use super::Loopback;
            $(#[test] fn $name() {
                if crate::Uring::is_supported() {
                    super::$name::<crate::Uring>();
                }
            })*
        }
    };
}

mod redirects;

on_every_driver! {
    a_connection_is_kept_between_scrapes
    a_connection_closed_between_scrapes_is_replaced
    a_server_that_drops_every_request_fails_after_one_retry
    a_status_other_than_200_fails_and_keeps_the_connection
    a_hang_in_any_phase_ends_with_the_deadline
    truncated_and_damaged_bodies_fail
    endless_bodies_and_bombs_stop_at_the_limit
    a_body_delimited_by_close
    ipv6
    refused_connections_name_the_address_and_the_next_one_is_tried
    two_thousand_at_once
    the_duration_ends_with_the_arrival_not_with_the_reading
    bytes_end_a_wait_only_with_wake_on_readable
    a_target_that_is_forgotten_says_nothing_more
}

/// Takes a successful fetch's body and whether its connection was reused.
fn take_ok<D: Loopback>(client: &mut Client<D>, id: u32) -> (Vec<u8>, bool) {
    let (given, result) = client.sink.take(id);
    let stats = result.unwrap_or_else(|error| panic!("{error}"));
    (given.body, stats.connection_reused)
}

fn a_connection_is_kept_between_scrapes<D: Loopback>() {
    let bodies = [exposition(100), exposition(300_000), exposition(20_000)];
    let plain = ok("", &bodies[0]);
    let zipped = ok(GZIP, &gzip(&bodies[1]));
    let chunked = framed("", &bodies[2], &BodyFraming::Chunks(vec![777]));
    let server = Server::new(move |listener| {
        let requests = respond(&listener, &[plain, zipped, chunked]);
        assert!(requests[0].starts_with("GET /metrics HTTP/1.1\r\nHost: 127.0.0.1:"));
        assert!(requests.iter().all(|request| *request == requests[0]));
    });
    let mut client = Client::<D>::new();
    for (n, body) in bodies.into_iter().enumerate() {
        client.fetch(7, server.address);
        assert_eq!(take_ok(&mut client, 7), (body, n > 0));
    }
    server.join();
}

fn a_connection_closed_between_scrapes_is_replaced<D: Loopback>() {
    // The client may notice that the server has closed the connection before its next scrape, or
    // only during that scrape.
    for hears in [true, false] {
        let (taken, wait_taken) = channel();
        let (closed, wait_closed) = channel();
        let server = Server::new(move |listener| {
            let mut stream = accept_one(&listener);
            read_request(&mut stream);
            stream.write_all(&ok("", b"a 1\n")).unwrap();
            wait_taken.recv().unwrap();
            drop(stream);
            closed.send(()).unwrap();
            respond(&listener, &[ok("", b"a 2\n")]);
        });
        let mut client = Client::<D>::new();
        client.fetch(0, server.address);
        assert_eq!(take_ok(&mut client, 0), (b"a 1\n".to_vec(), false));
        assert_eq!(client.fetcher.connections(), 1);
        taken.send(()).unwrap();
        wait_closed.recv().unwrap();
        if hears {
            client.run_until(|client| client.fetcher.connections() == 0);
        }
        client.fetch(0, server.address);
        assert_eq!(take_ok(&mut client, 0), (b"a 2\n".to_vec(), false));
        server.join();
    }
}

fn a_server_that_drops_every_request_fails_after_one_retry<D: Loopback>() {
    let server = Server::new(|listener| {
        let mut stream = accept_one(&listener);
        read_request(&mut stream);
        stream.write_all(&ok("", b"a 1\n")).unwrap();
        read_request(&mut stream);
        drop(stream);
        read_request(&mut accept_one(&listener));
    });
    let mut client = Client::<D>::new();
    client.fetch(0, server.address);
    take_ok(&mut client, 0);
    client.fetch(0, server.address);
    let error = client.sink.error(0).to_string();
    assert!(error.contains("EOF: the server closed"), "{error}");
    server.join();
}

fn a_status_other_than_200_fails_and_keeps_the_connection<D: Loopback>() {
    let server = Server::new(|listener| {
        let head = "HTTP/1.1 500 Internal Server Error\r\n";
        let short = format!("{head}Content-Length: 5\r\n\r\noops\n").into_bytes();
        let long = format!("{head}Content-Length: 200000\r\n\r\n").into_bytes();
        let long = [long, vec![b'x'; 200_000]].concat();
        let mut stream = accept_one(&listener);
        for response in [short, ok("", b"a 1\n"), long] {
            read_request(&mut stream);
            // The client does not read the long response to its end, so this write may fail.
            let _ = stream.write_all(&response);
        }
    });
    let mut client = Client::<D>::new();
    let words = "server returned HTTP status 500 Internal Server Error";
    client.fetch(0, server.address);
    assert_eq!(client.sink.error(0).to_string(), words);
    client.fetch(0, server.address);
    assert_eq!(take_ok(&mut client, 0), (b"a 1\n".to_vec(), true));
    client.fetch(0, server.address);
    assert_eq!(client.sink.error(0).to_string(), words);
    assert_eq!(client.fetcher.connections(), 0);
    server.join();
}

fn a_hang_in_any_phase_ends_with_the_deadline<D: Loopback>() {
    let half = ok("", b"a 1\nb 2\n");
    let half = half[..half.len() - 2].to_vec();
    for (sent, words) in [
        (b"".to_vec(), "waiting for the response"),
        (b"HTTP/1.1 200 O".to_vec(), "reading the response head"),
        (half, "reading the body, 6 bytes so far"),
    ] {
        let (done, wait_done) = channel();
        let (sent_all, wait_sent) = channel();
        let server = Server::new(move |listener| {
            let mut stream = accept_one(&listener);
            read_request(&mut stream);
            stream.write_all(&sent).unwrap();
            sent_all.send(()).unwrap();
            wait_done.recv().unwrap();
            // The client has closed.
            assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
        });
        let mut client = Client::<D>::new();
        client.start(0, &[server.address]);
        client.run_until(|_| wait_sent.try_recv().is_ok());
        let expected = format!("context deadline exceeded (while {words})");
        client.run_until(|client| client.fetcher.phase(0).unwrap().to_string() == words);
        client.fetcher.timeout(0, &mut client.sink);
        assert_eq!(client.sink.error(0).to_string(), expected);
        assert_eq!(client.fetcher.connections(), 0);
        done.send(()).unwrap();
        server.join();
        // Late or repeated timeouts are ignored.
        client.fetcher.timeout(0, &mut client.sink);
        client.fetcher.timeout(99, &mut client.sink);
        assert_eq!(client.sink.ended, 1);
    }
}

fn truncated_and_damaged_bodies_fail<D: Loopback>() {
    let zipped = ok(GZIP, &gzip(&exposition(1000)));
    let cut_gzip = ok(GZIP, &gzip(&exposition(1000))[..100]);
    let mut flipped = zipped.clone();
    let len = flipped.len();
    flipped[len - 1] ^= 1;
    let chunked = |rest: &str| {
        format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n{rest}")
            .into_bytes()
    };
    let plain = ok("", &exposition(1000));
    let cut_body = ("before the end of the body", "closed");
    let cut_head = ("inside the response head", "closed");
    let bad_chunk = ("chunk size missing", "malformed_response");
    let not_http = ("begins with \"2\"", "malformed_response");
    for (response, (words, cause)) in [
        (plain[..500].to_vec(), cut_body),
        (zipped[..200].to_vec(), cut_body),
        (chunked("4\r\na 1\n\r\n"), cut_body),
        (chunked("4\r\na 1\n\r\nzz\r\n"), bad_chunk),
        (b"HTTP/1.1 200 OK\r\n".to_vec(), cut_head),
        (b"220 smtp ready\r\n".to_vec(), not_http),
        (cut_gzip, ("gzip: unexpected EOF", "gzip")),
        (flipped, ("gzip: invalid length", "gzip")),
    ] {
        let server = Server::new(move |listener| {
            respond(&listener, &[response]);
        });
        let mut client = Client::<D>::new();
        client.fetch(0, server.address);
        let error = client.sink.error(0);
        assert!(error.to_string().contains(words), "{error}");
        assert_eq!(error.cause(), cause, "{error}");
        assert_eq!(client.fetcher.connections(), 0);
        server.join();
    }
}

fn endless_bodies_and_bombs_stop_at_the_limit<D: Loopback>() {
    for bomb in [false, true] {
        let server = Server::new(move |listener| {
            let mut stream = accept_one(&listener);
            read_request(&mut stream);
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n";
            stream.write_all(head.as_bytes()).unwrap();
            if bomb {
                // Sends up to 256 MiB of uncompressed content, in lines of 10 bytes.
                stream.write_all(b"Content-Encoding: gzip\r\n\r\n").unwrap();
                let block = gzip(&b"a_bomb 17\n".repeat(1 << 20));
                let sent = (0..25).all(|_| stream.write_all(&block).is_ok());
                assert!(!sent || stream.read(&mut [0]).unwrap_or(0) == 0);
            } else {
                stream
                    .write_all(b"Content-Length: 10000000000\r\n\r\n")
                    .unwrap();
                while stream.write_all(&exposition(100_000)).is_ok() {}
            }
        });
        let mut client = Client::<D>::new();
        client.rules.body_size_limit_bytes = 10_000_000;
        client.fetch(0, server.address);
        let (given, result) = client.sink.take(0);
        assert_eq!(result, Err(FetchError::BodySizeLimit));
        assert!(given.body.len() < 10_000_000);
        server.join();
    }
}

fn a_body_delimited_by_close<D: Loopback>() {
    let server = Server::new(|listener| {
        let head = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n".to_vec();
        respond(&listener, &[[head, exposition(200_000)].concat()]);
    });
    let mut client = Client::<D>::new();
    client.fetch(0, server.address);
    assert_eq!(take_ok(&mut client, 0).0, exposition(200_000));
    assert_eq!(client.fetcher.connections(), 0);
    server.join();
}

fn ipv6<D: Loopback>() {
    let script = |listener: TcpListener| {
        let requests = respond(&listener, &[ok("", b"a 1\n")]);
        assert!(requests[0].contains("\r\nHost: [::1]:"), "{}", requests[0]);
    };
    let Ok(server) = Server::at("[::1]:0", script) else {
        println!("skipped by the kernel: no IPv6 on loopback here");
        return;
    };
    let mut client = Client::<D>::new();
    client.fetch(0, server.address);
    take_ok(&mut client, 0);
    server.join();
}

/// An address at which nothing listens.
fn dead_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
}

fn refused_connections_name_the_address_and_the_next_one_is_tried<D: Loopback>() {
    let dead = dead_address();
    let mut client = Client::<D>::new();
    client.fetch(0, dead);
    let error = client.sink.error(0);
    let words = format!("dial tcp {dead}: connect: connection refused");
    assert_eq!(
        (error.to_string(), error.cause()),
        (words, "connection_refused")
    );

    let server = Server::new(|listener| {
        respond(&listener, &[ok("", b"a 1\n"), ok("", b"a 2\n")]);
    });
    for reused in [false, true] {
        client.start(0, &[dead, server.address]);
        client.finish();
        assert_eq!(take_ok(&mut client, 0).1, reused);
    }
    server.join();
}

fn two_thousand_at_once<D: Loopback>() {
    const TARGETS: usize = 2000;
    let server = Server::new(|listener| {
        // All connections are open before the first response.
        let mut streams: Vec<_> = (0..TARGETS).map(|_| accept_one(&listener)).collect();
        for round in 0..2 {
            let response = ok("", format!("round {round}\n").as_bytes());
            for stream in &mut streams {
                assert!(!read_request(stream).is_empty());
            }
            for stream in &mut streams {
                stream.write_all(&response).unwrap();
            }
        }
    });
    let mut client = Client::<D>::with_limits(FetcherLimits {
        responses_max: 100,
        ..FetcherLimits::default()
    });
    for round in 0..2 {
        for id in 0..TARGETS as u32 {
            client.start(id, &[server.address]);
        }
        client.finish();
        for id in 0..TARGETS as u32 {
            let body = format!("round {round}\n").into_bytes();
            assert_eq!(take_ok(&mut client, id), (body, round == 1));
        }
    }
    server.join();
}

fn the_duration_ends_with_the_arrival_not_with_the_reading<D: Loopback>() {
    /// How long the simulated shard is busy before it reads the response.
    const BUSY_NS: u64 = 50_000_000;
    /// The most attempts. Several may be needed, because the kernel only starts to timestamp
    /// packets some time after the first socket asks for it.
    const ROUNDS_MAX: usize = 40;
    let (sent, wait_sent) = channel();
    let server = Server::new(move |listener| {
        let mut stream = accept_one(&listener);
        while !read_request(&mut stream).is_empty() {
            stream.write_all(&ok("", b"a 1\n")).unwrap();
            sent.send(()).unwrap();
        }
    });
    let mut client = Client::<D>::new();
    client.fetch(0, server.address);
    take_ok(&mut client, 0);
    wait_sent.recv().unwrap();
    let mut ends_with_the_arrival = || {
        let begin_ns = client.now().monotonic_ns;
        client.start(0, &[server.address]);
        // The request goes out with the next wait or poll at the latest.
        client.fetcher.wait(Some(Duration::ZERO), false).unwrap();
        wait_sent.recv().unwrap();
        let arrived_ns = client.now().monotonic_ns;
        while client.now().monotonic_ns < arrived_ns + BUSY_NS {
            std::hint::spin_loop();
        }
        client.finish();
        let stats = client.sink.take(0).1.unwrap();
        let elapsed_ns = client.now().monotonic_ns - begin_ns;
        assert!(stats.connection_reused);
        stats.duration_ns < elapsed_ns - BUSY_NS / 2
    };
    assert!((0..ROUNDS_MAX).any(|_| ends_with_the_arrival()));
    drop(client);
    server.join();
}

fn bytes_end_a_wait_only_with_wake_on_readable<D: Loopback>() {
    let (sent, wait_sent) = channel();
    let (go_on, wait_go_on) = channel();
    let server = Server::new(move |listener| {
        let mut stream = accept_one(&listener);
        read_request(&mut stream);
        let response = ok("", b"a 1\n");
        for part in response.chunks(response.len() - 1) {
            stream.write_all(part).unwrap();
            sent.send(()).unwrap();
            wait_go_on.recv().unwrap();
        }
    });
    let mut client = Client::<D>::new();
    client.start(0, &[server.address]);
    client.run_until(|_| wait_sent.try_recv().is_ok());
    client.run_until(|client| matches!(client.fetcher.phase(0), Some(Phase::Body { .. })));
    go_on.send(()).unwrap();
    wait_sent.recv().unwrap();
    let short = Duration::from_millis(2);
    let begin = Instant::now();
    client.fetcher.wait(Some(short), false).unwrap();
    assert!(begin.elapsed() >= short);
    client.fetcher.wait(None, true).unwrap();
    // The waker ends a wait even if that wait ignores socket events.
    let waker = client.fetcher.waker();
    let thread = std::thread::spawn(move || waker.end_wait());
    client.fetcher.wait(None, false).unwrap();
    thread.join().unwrap();
    client.finish();
    assert_eq!(take_ok(&mut client, 0).0, b"a 1\n");
    go_on.send(()).unwrap();
    server.join();
}

fn a_target_that_is_forgotten_says_nothing_more<D: Loopback>() {
    let (request, wait_request) = channel();
    let server = Server::new(move |listener| {
        let mut stream = accept_one(&listener);
        request.send(read_request(&mut stream)).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
        respond(&listener, &[ok("", b"a 1\n")]);
    });
    let mut client = Client::<D>::new();
    client.start(0, &[server.address]);
    client.run_until(|_| wait_request.try_recv().is_ok());
    client.fetcher.forget(0);
    client.fetcher.forget(42);
    assert_eq!(
        (client.fetcher.in_flight(), client.fetcher.connections()),
        (0, 0)
    );
    assert_eq!(client.sink.ended, 0);
    // The id can be reused immediately.
    client.fetch(0, server.address);
    assert_eq!(take_ok(&mut client, 0).0, b"a 1\n");
    server.join();
}
