//! A TCP proxy whose connections a test can cut.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    is_cut: Arc<AtomicBool>,
    open: Arc<Mutex<Vec<TcpStream>>>,
}

impl Proxy {
    pub(crate) fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let proxy = Self {
            address: listener.local_addr().expect("it is bound"),
            is_cut: Arc::default(),
            open: Arc::default(),
        };
        let is_cut = proxy.is_cut.clone();
        let open = proxy.open.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if !is_cut.load(SeqCst) {
                    // If the server is unreachable, the client's connection is closed.
                    let _ = join(stream, target, &open);
                }
            }
        });
        proxy
    }

    /// Closes all connections and rejects new ones if `is_cut`; otherwise accepts connections
    /// again.
    pub(crate) fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, SeqCst);
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        for stream in open.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn join(from: TcpStream, target: SocketAddr, open: &Mutex<Vec<TcpStream>>) -> io::Result<()> {
    let to = TcpStream::connect(target)?;
    let both = [from.try_clone()?, to.try_clone()?];
    open.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .extend(both);
    forward(from.try_clone()?, to.try_clone()?);
    forward(to, from);
    Ok(())
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}
