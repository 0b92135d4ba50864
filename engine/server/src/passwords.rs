//! Verifies basic-authentication passwords against their bcrypt hashes.
//!
//! bcrypt is slow by design. It runs on one thread of the lowest priority, behind a short queue
//! that is fair between client networks, and correct passwords are cached. So a client that guesses
//! passwords delays neither scrapes nor other users.

use super::fair_queue::{Admission, FairQueue, Network};
use rand::TryRng;
use rand::rngs::SysRng;
use ringscrape_config::cost;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

const CACHED_LOGINS_MAX: usize = 128;

/// The result of a password check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The password is the user's.
    Right,
    /// The user is unknown or the password is wrong.
    Wrong,
    /// Too many checks are waiting.
    Busy,
}

struct Check {
    password: Vec<u8>,
    hash: String,
    /// Whether the user exists. If not, another user's hash is checked so that the timing is the
    /// same.
    is_user: bool,
    reply: oneshot::Sender<bool>,
}

pub(crate) struct Passwords {
    queue: Arc<Mutex<FairQueue<Check>>>,
    /// Wakes the bcrypt thread, with one message for each queued check.
    wake_ups: Sender<()>,
    /// A random salt for the keys of the cache.
    salt: [u8; 32],
    login_cache: Mutex<LoginCache>,
}

/// The cache keys (salted hashes) of recent correct logins, oldest first.
#[derive(Default)]
struct LoginCache(VecDeque<[u8; 32]>);

impl Passwords {
    /// Starts the thread that runs bcrypt.
    pub(super) fn start() -> Result<Self, String> {
        let mut secret = [0; 32];
        let filled = SysRng.try_fill_bytes(&mut secret);
        filled.map_err(|error| format!("cannot get random bytes: {error}"))?;
        let (calls, called) = channel();
        let queue = Arc::<Mutex<FairQueue<Check>>>::default();
        let for_thread = queue.clone();
        let started = std::thread::Builder::new()
            .name("passwords".to_owned())
            .spawn(move || verify_all(&called, &for_thread));
        started.map_err(|error| format!("cannot start the password-checking thread: {error}"))?;
        Ok(Self {
            queue,
            wake_ups: calls,
            salt: secret,
            login_cache: Mutex::default(),
        })
    }

    /// Checks a login from the address `from`. An unknown name takes as long to check as the user
    /// with the highest bcrypt cost.
    pub(crate) async fn check(
        &self,
        from: IpAddr,
        users: &BTreeMap<String, String>,
        name: &str,
        password: &[u8],
    ) -> Verdict {
        let hash = users.get(name);
        let is_user = hash.is_some();
        let Some(hash) = hash.or_else(|| costliest_hash(users)) else {
            return Verdict::Wrong;
        };
        let key = self.key(hash, password);
        if is_user && locked(&self.login_cache).0.contains(&key) {
            return Verdict::Right;
        }
        let (reply, response) = oneshot::channel();
        let check = Check {
            password: password.to_owned(),
            hash: hash.clone(),
            is_user,
            reply,
        };
        match locked(&self.queue).enqueue(Network::of(from), check) {
            // A failed send means that the thread has ended; the check is then never answered.
            Admission::Queued => drop(self.wake_ups.send(())),
            // This check took the place of an evicted one, for which the bcrypt thread has already
            // been sent a wake-up message.
            Admission::Replaced => {}
            Admission::Full => return Verdict::Busy,
        }
        match response.await {
            Ok(true) => {
                locked(&self.login_cache).remember(key);
                Verdict::Right
            }
            Ok(false) => Verdict::Wrong,
            // The check was evicted from the full queue.
            Err(_) => Verdict::Busy,
        }
    }

    /// The cache key of a login. It includes the hash, so changing the password invalidates it.
    fn key(&self, hash: &str, password: &[u8]) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(self.salt);
        digest.update(hash.len().to_le_bytes());
        digest.update(hash);
        digest.update(password);
        digest.finalize().into()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The password hash with the highest bcrypt cost. Unknown user names are checked against it, so
/// that timing does not reveal that they do not exist.
fn costliest_hash(users: &BTreeMap<String, String>) -> Option<&String> {
    users.values().max_by_key(|hash| cost(hash).unwrap_or(0))
}

impl LoginCache {
    fn remember(&mut self, key: [u8; 32]) {
        if !self.0.contains(&key) {
            self.0.push_back(key);
        }
        if self.0.len() > CACHED_LOGINS_MAX {
            self.0.pop_front();
        }
    }
}

fn verify_all(called: &Receiver<()>, queue: &Mutex<FairQueue<Check>>) {
    // Lowers the priority of this thread only. If that fails, only latency suffers.
    let _ = rustix::process::setpriority_process(None, 19);
    while called.recv().is_ok() {
        let Some((from, check)) = locked(queue).next() else {
            continue;
        };
        // The client may have disconnected.
        if !check.reply.is_closed() {
            let is_right = bcrypt::verify(&check.password, &check.hash);
            let is_right = is_right.unwrap_or(false) && check.is_user;
            locked(queue).record_result(from, is_right);
            let _ = check.reply.send(is_right);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fair_queue::WAITING_MAX;
    use super::*;

    const NEAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const FAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    fn users() -> BTreeMap<String, String> {
        let hash = |password: &str| bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap();
        let hash = |password| hash(password).to_string();
        BTreeMap::from([
            ("ann".to_owned(), hash("one")),
            ("bob".to_owned(), hash("two")),
        ])
    }

    #[tokio::test]
    async fn right_ones_are_told_from_wrong_ones() {
        let passwords = Passwords::start().unwrap();
        let mut users = users();
        for (name, password, verdict) in [
            ("ann", "one", Verdict::Right),
            ("bob", "two", Verdict::Right),
            ("ann", "two", Verdict::Wrong),
            ("ann", "", Verdict::Wrong),
            ("eve", "one", Verdict::Wrong),
            ("", "", Verdict::Wrong),
        ] {
            // Check twice: the second time, a correct password comes from the cache.
            for _ in 0..2 {
                let found = passwords
                    .check(NEAR, &users, name, password.as_bytes())
                    .await;
                assert_eq!(found, verdict, "{name}:{password}");
            }
        }
        let bob = users["bob"].clone();
        users.insert("ann".to_owned(), bob);
        users.remove("bob");
        for (users, name, cached) in [
            (&users, "ann", b"one"),
            (&users, "bob", b"two"),
            (&BTreeMap::new(), "ann", b"one"),
        ] {
            let found = passwords.check(NEAR, users, name, cached).await;
            assert_eq!(found, Verdict::Wrong, "{name}");
        }
    }

    #[tokio::test]
    async fn a_cached_login_skips_the_queue() {
        let passwords = Passwords::start().unwrap();
        let mut users = users();
        assert_eq!(
            passwords.check(NEAR, &users, "ann", b"one").await,
            Verdict::Right
        );
        // Send more guesses than the queue holds, against a slow hash.
        let slow = bcrypt::hash_with_salt("x", 12, [7; 16]).unwrap();
        users.insert("slow".to_owned(), slow.to_string());
        let guesses = (0..2 * WAITING_MAX).map(|n| {
            let passwords = &passwords;
            let users = &users;
            async move { passwords.check(FAR, users, "slow", &[n as u8]).await }
        });
        let guesses = futures_util::future::join_all(guesses);
        let known = async { passwords.check(NEAR, &users, "ann", b"one").await };
        let first = futures_util::future::select(Box::pin(guesses), Box::pin(known)).await;
        match first {
            futures_util::future::Either::Right((verdict, _)) => {
                assert_eq!(verdict, Verdict::Right);
            }
            futures_util::future::Either::Left(_) => panic!("the guesses came first"),
        }
    }

    #[tokio::test]
    async fn a_first_login_overtakes_guesses() {
        let passwords = Passwords::start().unwrap();
        let mut users = users();
        let slow = bcrypt::hash_with_salt("x", 10, [7; 16]).unwrap();
        users.insert("slow".to_owned(), slow.to_string());
        let responded = std::cell::Cell::new(0);
        let guess = |n: usize| {
            let passwords = &passwords;
            let users = &users;
            let responded = &responded;
            async move {
                let verdict = passwords.check(FAR, users, "slow", &[n as u8]).await;
                responded.set(responded.get() + usize::from(verdict == Verdict::Wrong));
                verdict
            }
        };
        // More guesses than the queue holds, all sent before the user's login.
        let guesses = futures_util::future::join_all((0..2 * WAITING_MAX).map(guess));
        let login = async {
            let verdict = passwords.check(NEAR, &users, "ann", b"one").await;
            (verdict, responded.get())
        };
        let (guesses, (verdict, before)) = futures_util::future::join(guesses, login).await;
        assert_eq!(verdict, Verdict::Right);
        assert!(before <= 2, "{before} guesses came first");
        assert!(guesses.contains(&Verdict::Busy) && guesses.contains(&Verdict::Wrong));
    }

    #[test]
    fn an_unknown_name_uses_the_slowest_hash() {
        let mut users = users();
        assert!(costliest_hash(&BTreeMap::new()).is_none());
        let slow = bcrypt::hash_with_salt("x", 6, [7; 16]).unwrap();
        users.insert("aware".to_owned(), slow.to_string());
        assert_eq!(costliest_hash(&users), Some(&users["aware"]));
    }

    #[test]
    fn few_right_answers_are_kept() {
        let mut known = LoginCache::default();
        for n in 0..=CACHED_LOGINS_MAX {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&n.to_le_bytes());
            known.remember(key);
            known.remember(key);
        }
        assert_eq!(known.0.len(), CACHED_LOGINS_MAX);
        assert!(!known.0.contains(&[0; 32]));
    }

    #[test]
    fn hashes_are_told_from_other_texts() {
        let hash = "$2y$10$X0h1gDsPszWURQaxFh.zoubFi6DXncSjhoQNJgRrnGs7EsimhC7zG";
        assert_eq!(cost(hash), Ok(10));
        for wrong in ["", "secret", "$2y$10$short", "$1$abc$def"] {
            assert!(cost(wrong).is_err(), "{wrong}");
        }
    }
}
