//! Builds finite state entropy (FSE) tables from symbol counts, and encodes symbols with them.
//!
//! Source: RFC 8878, section 4.1; J. Duda, "Asymmetric numeral systems".

use super::bits::BitWriter;
use super::cost;

/// The size of the largest alphabet (match length codes), rounded up to a power of two.
pub(super) const SYMBOLS_MAX: usize = 64;
/// How often each symbol occurs.
pub(super) type Counts = [u32; SYMBOLS_MAX];
/// The number of states at the largest accuracy log.
const STATES_MAX: usize = 1 << 9;
/// The compression modes for one symbol (RLE) and for more. Source: RFC 8878, section 3.1.1.3.2.1.
const MODE_SINGLE: u8 = 1;
const MODE_FSE: u8 = 2;
/// The smallest accuracy log that a table description can express.
const LOG_MIN: u32 = 5;
/// This shift leaves five bits, so that the compiler knows the result to be a valid shift length.
const BITS_SHIFT: u32 = 27;

/// The state transition for encoding one symbol.
#[derive(Debug, Clone, Copy, Default)]
struct Transition {
    /// Adding this to the state gives the number of bits to write, shifted by `BITS_SHIFT`.
    bits: u32,
    /// To get the index of the next state in `Fse::states`, shift the written bits out of the
    /// current state and add this.
    place: i32,
}

/// An FSE encoding table. A state is a number of `log + 1` bits whose highest bit is set.
#[derive(Debug, Clone)]
pub(super) struct Fse {
    log: u32,
    transitions: [Transition; SYMBOLS_MAX],
    /// The next states, grouped by symbol. Each symbol has as many states as its normalised count
    /// in `shares`.
    states: [u16; STATES_MAX],
    /// Each symbol's normalised count, which is its number of states. 0 means it cannot be encoded.
    shares: [u16; SYMBOLS_MAX],
    description: Vec<u8>,
}

impl Fse {
    /// Builds a table for `counts` with an accuracy log of at most `log_max`. If only one symbol
    /// occurs, the table uses RLE mode: the symbol takes no bits, and the table description is just
    /// that symbol.
    pub(super) fn new(counts: &Counts, log_max: u32) -> Self {
        let present = counts.iter().filter(|count| **count > 0).count();
        let mut shares = [0; SYMBOLS_MAX];
        if present <= 1 {
            let symbol = counts.iter().position(|count| *count > 0).unwrap_or(0);
            shares[symbol] = 1;
            return Self::of_shares(shares, 0, vec![symbol as u8]);
        }
        let total: u32 = counts.iter().sum();
        // Use at least twice as many states as symbols, or rare symbols would cost too much.
        let log = (total.ilog2() + 1).max(present.ilog2() + 2);
        let log = log.clamp(LOG_MIN, log_max);
        normalise(counts, 1 << log, &mut shares);
        let description = describe(&shares, log);
        Self::of_shares(shares, log, description)
    }

    fn of_shares(shares: [u16; SYMBOLS_MAX], log: u32, description: Vec<u8>) -> Self {
        let size = 1_usize << log;
        let mut transitions = [Transition::default(); SYMBOLS_MAX];
        let mut places = [0_u16; SYMBOLS_MAX];
        let mut symbols = [0_u8; STATES_MAX];
        let mut first = 0;
        let mut at = 0;
        let step = size / 2 + size / 8 + 3;
        for (symbol, share) in shares
            .into_iter()
            .enumerate()
            .filter(|(_, share)| *share > 0)
        {
            // Encoding a symbol shifts out low bits of the state until the remainder is in
            // `share..2 * share`, where `share` is the symbol's normalised count.
            let bits_max = log - u32::from(share).ilog2();
            transitions[symbol] = Transition {
                bits: (bits_max << BITS_SHIFT).wrapping_sub(u32::from(share) << bits_max),
                place: i32::from(first) - i32::from(share),
            };
            places[symbol] = first;
            first += share;
            for _ in 0..share {
                symbols[(at & (size - 1)) % STATES_MAX] = symbol as u8;
                at += step;
            }
        }
        let mut states = [0; STATES_MAX];
        for (state, symbol) in (size as u16..).zip(&symbols[..size]) {
            let place = &mut places[usize::from(*symbol) % SYMBOLS_MAX];
            states[usize::from(*place) % STATES_MAX] = state;
            *place += 1;
        }
        Self {
            log,
            transitions,
            states,
            shares,
            description,
        }
    }

    pub(super) fn description(&self) -> &[u8] {
        &self.description
    }

    /// The table's compression mode.
    pub(super) fn mode(&self) -> u8 {
        if self.is_single() {
            MODE_SINGLE
        } else {
            MODE_FSE
        }
    }

    /// Whether the table encodes only one symbol (RLE mode).
    pub(super) fn is_single(&self) -> bool {
        self.log == 0
    }

    /// What encoding `symbol` costs, in bits with `cost::SHIFT` fractional bits. `None` if the
    /// table cannot encode it.
    pub(super) fn cost(&self, symbol: usize) -> Option<u32> {
        Some((self.log << cost::SHIFT) - cost::log2(self.shares[symbol].into())?)
    }

    /// The encoder's initial state. Encoding runs backwards, so `symbol` is the stream's last
    /// symbol.
    #[inline]
    pub(super) fn first(&self, symbol: u8) -> u32 {
        let symbol = usize::from(symbol) % SYMBOLS_MAX;
        let place = self.transitions[symbol].place + i32::from(self.shares[symbol]);
        u32::from(self.states[place as usize % STATES_MAX])
    }

    /// Encodes `symbol`: writes the low bits of `state` and returns the new state.
    #[inline(always)]
    pub(super) fn next(&self, state: u32, symbol: u8, bits: &mut BitWriter<'_>) -> u32 {
        let change = self.transitions[usize::from(symbol) % SYMBOLS_MAX];
        let len = state.wrapping_add(change.bits) >> BITS_SHIFT;
        bits.put(u64::from(state & ((1 << len) - 1)), len);
        let place = (state >> len) as i32 + change.place;
        u32::from(self.states[place as usize % STATES_MAX])
    }

    /// Writes the final state, which the decoder reads first.
    pub(super) fn end(&self, state: u32, bits: &mut BitWriter<'_>) {
        bits.put(u64::from(state) - (1 << self.log), self.log);
    }
}

/// Normalises `counts` into `shares` that sum to `size`, with at least 1 for each symbol that
/// occurs.
fn normalise(counts: &Counts, size: u32, shares: &mut [u16; SYMBOLS_MAX]) {
    let total: u64 = counts.iter().map(|count| u64::from(*count)).sum();
    let mut left = size as i32;
    for (share, count) in shares.iter_mut().zip(counts) {
        if *count > 0 {
            let exact = (u64::from(*count) * u64::from(size) + total / 2) / total;
            *share = exact.max(1) as u16;
            left -= i32::from(*share);
        }
    }
    // Correct the rounding error by adjusting the largest normalised counts, where a change costs
    // least.
    while left != 0 {
        let largest = shares
            .iter_mut()
            .max()
            .expect("BUG: the FSE table has no symbols");
        let change = left.max(-(i32::from(*largest) / 4).max(1));
        *largest = (i32::from(*largest) + change) as u16;
        left -= change;
    }
}

/// Encodes the FSE table description. Source: RFC 8878, section 4.1.1.
fn describe(shares: &[u16; SYMBOLS_MAX], log: u32) -> Vec<u8> {
    let mut out = vec![0; 2 * SYMBOLS_MAX + super::bits::SLACK_BYTES];
    let mut bits = BitWriter::new(&mut out, 0);
    bits.put(u64::from(log - LOG_MIN), 4);
    let mut left = 1_u32 << log;
    let mut symbol = 0;
    while left > 0 {
        let share = u32::from(shares[symbol]);
        symbol += 1;
        // With `left` states still unassigned, the number to write is in `0..=left + 1`. The
        // smallest numbers take one bit fewer.
        let number = share + 1;
        let len = (left + 1).ilog2() + 1;
        let short = (1 << len) - 1 - (left + 1);
        if number < short {
            bits.put(u64::from(number), len - 1);
        } else if number < 1 << (len - 1) {
            bits.put(u64::from(number), len);
        } else {
            bits.put(u64::from(number + short), len);
        }
        bits.flush();
        left -= share;
        if share == 0 {
            // Write how many further symbols have a normalised count of zero, as 2-bit repeat
            // counts.
            let mut more = shares[symbol..]
                .iter()
                .take_while(|share| **share == 0)
                .count();
            symbol += more;
            while more >= 3 {
                bits.put(3, 2);
                bits.flush();
                more -= 3;
            }
            bits.put(more as u64, 2);
        }
    }
    let len = bits.end();
    out.truncate(len);
    out
}
