//! [`Banker`]: a client that moves money and one token between accounts in different ranges.
//!
//! Every read of all accounts must find the same sum and exactly one token. That holds whether or not a transfer took
//! effect, so unknown outcomes need no record. Balances may be negative.
//!
//! Bankers also overwrite or delete the *seals* of all accounts together, without reading them. A read must find equal seals, and none that
//! its banker knows to be replaced.

use std::collections::BTreeSet;

use dstore_resp::Reply;

use super::caller::{Caller, Errand, refusal};
use super::recorder::Recorder;
use super::request::{self, Walk, encode};
use crate::random::Random;
use crate::time::Moment;

/// The database of the bank. No other client uses or clears it.
pub(super) const DB: u8 = 7;
/// Number of accounts.
pub(super) const ACCOUNTS: u64 = 4;
/// The first balance of each account.
const BALANCE: i64 = 1000;
/// Number of reads of all accounts that must succeed after the faults.
const RECOVERY_READS: u32 = 2;

/// A transfer that declares no keys, and writes what it has computed from its reads.
const TRANSFER: &str = "local from, to = redis.call('GET', ARGV[1]), redis.call('GET', ARGV[2]) \
    redis.call('SET', ARGV[1], from - ARGV[3]) redis.call('SET', ARGV[2], to + ARGV[3]) return 1";

/// Reads all keys, each only after it has the balance before. A node without their ranges fetches several times.
const READ_IN_TURN: &str = "local values = {} for at, key in ipairs(ARGV) do values[at] = redis.call('GET', key) \
    if not values[at] and key:find('money') then break end end return values";

/// The key of an account's balance.
pub(super) fn money(account: u64) -> String {
    format!("a{account}:money")
}

/// The key of the token while an account holds it.
fn token(account: u64) -> String {
    format!("a{account}:token")
}

fn seals() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(|account| format!("a{account}:seal"))
}

/// The keys of all balances, then all keys that the token can have, then the seals.
fn keys() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(money).chain((0..ACCOUNTS).map(token)).chain(seals())
}

/// Gives all seals a new value, in one of the forms that need not read them, or deletes them.
fn seal(random: &mut Random, sets_deadlines: bool) -> (Step, Vec<Vec<u8>>) {
    let number = random.below(1 << 40);
    let value = number.to_string();
    let requests = match random.below(4) {
        0 => vec![encode(&Vec::from_iter(["DEL".to_owned()].into_iter().chain(seals())))],
        // Keys of different ranges expire by different clocks, so only further keys get a deadline.
        1 => {
            let brief = ["0:brief", "brief"].map(|key| encode(&["SET", key, &value, "PX", "3000"]));
            block(seals().map(|key| encode(&["SET", &key, &value])).chain(brief.into_iter().filter(|_| sets_deadlines)))
        }
        _ => {
            let pairs = seals().flat_map(|key| [key, value.clone()]);
            vec![encode(&Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs)))]
        }
    };
    (Step::Seal(number), requests)
}

/// The purpose of requests that are sent together. The last reply has the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// Create the accounts, unless they exist.
    #[default]
    Open,
    /// Watch and read two accounts.
    Watch(u64, u64),
    Transfer,
    /// Move the token to this account.
    Rename(u64),
    /// Set all seals to this number, or delete them.
    Seal(u64),
    Mget,
    ReadInBlock,
    Range(Walk),
}

/// The task of a banker.
#[derive(Debug, Default)]
pub struct Bank {
    sets_deadlines: bool,
    step: Step,
    /// Number of replies that the step still waits for.
    owed: usize,
    /// Whether a request of the step was refused, or has an unknown outcome.
    has_failed: bool,
    /// Whether this connection has selected the database.
    has_selected: bool,
    is_open: bool,
    /// Two accounts that this connection watches, with their balances.
    watched: Option<[(u64, i64); 2]>,
    /// The account where the token was last seen.
    holder: u64,
    /// The seal that was last seen or written, and those that this banker has replaced.
    seal: Option<String>,
    replaced_seals: BTreeSet<String>,
    /// Set after the faults: the number of reads that must still succeed.
    reads_left: Option<u32>,
}

/// See [`Bank`].
pub type Banker = Caller<Bank>;

fn block(requests: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    [encode(&["MULTI"])].into_iter().chain(requests).chain([encode(&["EXEC"])]).collect()
}

fn another(account: u64, random: &mut Random) -> u64 {
    (account + random.between(1, ACCOUNTS - 1)) % ACCOUNTS
}

fn balance(reply: &Reply) -> Result<i64, String> {
    let Reply::Bulk(text) = reply else { return Err("an account is missing".to_owned()) };
    String::from_utf8_lossy(text).parse().map_err(|_| "a balance is no number".to_owned())
}

impl Bank {
    /// A task that has not begun. While the date may be wrong, only timers may set deadlines.
    pub fn new(sets_deadlines: bool) -> Bank {
        Bank { sets_deadlines, ..Bank::default() }
    }

    fn choose(&mut self, random: &mut Random) -> (Step, Vec<Vec<u8>>) {
        if !self.is_open {
            let mut args = vec!["MSETNX".to_owned(), token(0), "token".to_owned()];
            args.extend((0..ACCOUNTS).flat_map(|account| [money(account), BALANCE.to_string()]));
            return (Step::Open, vec![encode(&args)]);
        }
        let amount = random.between(1, 99) as i64;
        if let Some([(from, had), (to, has)]) = self.watched.take() {
            let (less, more) = ((had - amount).to_string(), (has + amount).to_string());
            return (Step::Transfer, block([encode(&["MSET", &money(from), &less, &money(to), &more])]));
        }
        let from = random.below(ACCOUNTS);
        let to = another(from, random);
        let (payer, payee, amount) = (money(from), money(to), amount.to_string());
        match random.below(10) {
            0 => (Step::Transfer, block([encode(&["DECRBY", &payer, &amount]), encode(&["INCRBY", &payee, &amount])])),
            1 => (Step::Transfer, vec![encode(&["EVAL", TRANSFER, "0", &payer, &payee, &amount])]),
            2 => (Step::Watch(from, to), vec![encode(&["WATCH", &payer, &payee]), encode(&["MGET", &payer, &payee])]),
            3 => {
                let next = another(self.holder, random);
                (Step::Rename(next), vec![encode(&["RENAME", &token(self.holder), &token(next)])])
            }
            4 => (Step::Mget, vec![encode(&std::iter::once("MGET".to_owned()).chain(keys()).collect::<Vec<_>>())]),
            5 => {
                let call = ["EVAL", READ_IN_TURN, "0"].map(str::to_owned).into_iter().chain(keys());
                (Step::Mget, vec![encode(&Vec::from_iter(call))])
            }
            6 => (Step::ReadInBlock, block(keys().map(|key| encode(&["GET", &key])))),
            7 | 8 => seal(random, self.sets_deadlines),
            _ => {
                let walk = Walk { reverse: random.one_in(2), limit: None };
                (Step::Range(walk), vec![request::range("a", "b", walk)])
            }
        }
    }

    /// Handles the last reply of a step in which nothing failed.
    fn finish(&mut self, reply: &Reply) -> Result<(), String> {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        match (self.step, reply) {
            (Step::Open, Reply::Integer(0 | 1)) => self.is_open = true,
            (Step::Watch(from, to), Reply::Array(both)) if both.len() == 2 => {
                self.watched = Some([(from, balance(&both[0])?), (to, balance(&both[1])?)]);
            }
            // A watched key has changed. A step that failed may leave its WATCH to any later block.
            (Step::Transfer | Step::ReadInBlock | Step::Seal(_), Reply::Null | Reply::NullArray) => {}
            (Step::Transfer, Reply::Integer(1)) => {}
            (Step::Transfer, Reply::Array(replies)) if !replies.iter().any(is_error) => {}
            (Step::Seal(_), Reply::Integer(count)) if *count == 0 || *count == ACCOUNTS as i64 => {
                self.replaced_seals.extend(self.seal.take());
            }
            (Step::Seal(number), Reply::Status(_) | Reply::Array(_)) => {
                self.replaced_seals.extend(self.seal.replace(number.to_string()));
            }
            (Step::Rename(to), Reply::Status(_)) => self.holder = to,
            (Step::Mget | Step::ReadInBlock, Reply::Array(values)) if values.len() == keys().count() => {
                self.check(values)?
            }
            (Step::Range(walk), Reply::Array(parts)) => {
                let mut found = walk.pairs(parts)?;
                let values: Vec<Reply> =
                    keys().map(|key| found.remove(&key).map_or(Reply::Null, Reply::Bulk)).collect();
                if !found.is_empty() {
                    return Err("the bank has a key that nobody made".to_owned());
                }
                self.check(&values)?;
            }
            _ => return Err("a banker got an invalid reply".to_owned()),
        }
        Ok(())
    }

    fn check_seals(&mut self, seals: &[Reply]) -> Result<(), String> {
        self.seal = if let Reply::Bulk(text) = &seals[0] { Some(String::from_utf8_lossy(text).into()) } else { None };
        if seals.iter().any(|seal| *seal != seals[0]) {
            Err("the seals differ".to_owned())
        } else if self.seal.as_ref().is_some_and(|seal| self.replaced_seals.contains(seal)) {
            Err("a replaced seal is back".to_owned())
        } else {
            Ok(())
        }
    }

    /// Checks the values of all [`keys`].
    fn check(&mut self, values: &[Reply]) -> Result<(), String> {
        let (balances, rest) = values.split_at(ACCOUNTS as usize);
        let (tokens, seals) = rest.split_at(ACCOUNTS as usize);
        self.check_seals(seals)?;
        let sum = balances.iter().map(balance).sum::<Result<i64, String>>()?;
        let expected = BALANCE * ACCOUNTS as i64;
        if sum != expected {
            return Err(format!("the accounts add up to {sum}, not {expected}"));
        }
        let holders: Vec<u64> = (0..ACCOUNTS).filter(|at| !matches!(tokens[*at as usize], Reply::Null)).collect();
        let [holder] = holders[..] else { return Err(format!("the bank has {} tokens", holders.len())) };
        self.holder = holder;
        self.reads_left = self.reads_left.map(|left| left.saturating_sub(1));
        Ok(())
    }
}

impl Errand for Bank {
    fn connects(&mut self) {
        (self.has_selected, self.watched) = (false, None);
    }

    fn ask(&mut self, _: Moment, random: &mut Random, _: &mut Recorder) -> (Vec<u8>, Moment) {
        let (step, mut requests) = self.choose(random);
        if !std::mem::replace(&mut self.has_selected, true) {
            requests.insert(0, request::select(DB));
        }
        (self.step, self.owed, self.has_failed) = (step, requests.len(), false);
        (requests.concat(), 0)
    }

    fn answered(&mut self, _: Moment, reply: &Reply, _: &mut Recorder) -> Result<(), String> {
        self.owed -= 1;
        let result = match reply {
            // Another banker has moved the token.
            Reply::Error(text) if matches!(self.step, Step::Rename(_)) && text.starts_with(b"ERR no such key") => {
                Ok(())
            }
            Reply::Error(text) if refusal(text).is_some() || text.starts_with(b"EXECABORT ") => {
                self.has_failed = true;
                Ok(())
            }
            Reply::Error(_) => Err("a banker got an unexpected error".to_owned()),
            _ if self.owed > 0 || self.has_failed => Ok(()),
            _ => self.finish(reply),
        };
        // The first line names the failure for the shrinker.
        result.map_err(|what| format!("{what}\n    {:?} was answered with {reply:?}", self.step))
    }

    fn awaits_more(&self) -> bool {
        self.owed > 0
    }

    fn recover(&mut self, _: Moment) {
        self.reads_left = Some(RECOVERY_READS);
    }

    fn is_done(&self) -> bool {
        self.reads_left == Some(0)
    }

    fn may_leave(&self) -> bool {
        self.reads_left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies<const N: usize>(values: [&'static str; N]) -> [Reply; N] {
        values.map(|text| if text.is_empty() { Reply::Null } else { Reply::Bulk(text.into()) })
    }

    fn check(values: [&'static str; 8]) -> Result<(), String> {
        Bank::default().check(&[&replies(values)[..], &replies([""; 4])].concat())
    }

    #[test]
    fn half_a_seal_and_a_lost_one_are_noticed() {
        let mut bank = Bank { step: Step::Seal(2), ..Bank::default() };
        assert!(bank.check_seals(&replies(["1", "1", "", "1"])).unwrap_err().contains("differ"));
        assert_eq!((bank.check_seals(&replies(["1"; 4])), bank.finish(&Reply::Status("OK".into()))), (Ok(()), Ok(())));
        assert!(bank.check_seals(&replies(["1"; 4])).unwrap_err().contains("back"));
    }

    #[test]
    fn half_a_transfer_and_half_a_rename_are_noticed() {
        assert_eq!(check(["-5", "2005", "1000", "1000", "", "token", "", ""]), Ok(()));
        assert!(check(["995", "1000", "1000", "1000", "", "token", "", ""]).unwrap_err().contains("3995"));
        assert!(check(["1000", "1000", "1000", "1000", "", "", "", ""]).unwrap_err().contains("0 tokens"));
        assert!(check(["1000", "1000", "1000", "1000", "token", "token", "", ""]).unwrap_err().contains("2 tokens"));
    }
}
