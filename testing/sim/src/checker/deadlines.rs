//! Checks deadlines, if the error of all clocks is bounded: a token must exist before its deadline, and be gone after it.
//!
//! A token gets a deadline when it is put, or inherits that of the token it replaces, and later commands may change or
//! remove the deadline. All of these saw the token, so they came before its end. The final deadline is one that was
//! certainly not superseded by another. A result is wrong if none of these deadlines allows it.

use super::history::{Token, Until};
use super::registers::Judge;
use super::report::{Anomaly, Violation};

/// Tolerance for rounding to milliseconds, and for stamps that run ahead within one millisecond.
const SLACK_MS: u64 = 20;
const MS: u64 = 1_000_000;

/// A transaction that set a deadline, and the deadline.
type Setting = (usize, Until);

impl Judge<'_> {
    /// All deadlines that a token was given. `None` if there may be others.
    fn settings(&self, token: Token) -> Option<Vec<Setting>> {
        let register = self.register;
        let (mut found, mut token) = (Vec::new(), token);
        // A token has at most as many predecessors as there are tokens, unless the history is inconsistent.
        for _ in 0..=register.lives.len() {
            found.extend(register.expires.get(&token).into_iter().flatten().copied());
            let (writer, until) = *register.lives.get(&token)?;
            if until != Until::Kept {
                found.push((writer, until));
                return Some(found);
            }
            token = *register.heir_of.get(&token)?;
        }
        None
    }

    /// The settings that may be the final one, among those before a given time.
    fn last_words(&self, settings: &[Setting], before: u64) -> Vec<Setting> {
        let overruled = |id: usize| {
            let later = |(other, _): &Setting| {
                self.transaction(*other).invoked > self.completed(id) && self.completed(*other) < before
            };
            settings.iter().any(later)
        };
        settings.iter().copied().filter(|(id, _)| !overruled(*id)).collect()
    }

    /// The time at which the deadline has passed by every clock.
    fn latest(&self, (id, until): Setting, error_ms: u64) -> u64 {
        match until {
            Until::Never | Until::Kept => u64::MAX,
            Until::After(ms) => self.completed(id).saturating_add((ms + 2 * error_ms) * MS),
            Until::At(ms) => (ms + 2 * error_ms) * MS,
        }
    }

    /// The time until which the deadline has not passed by any clock.
    fn earliest(&self, (id, until): Setting, error_ms: u64) -> u64 {
        match until {
            Until::Never | Until::Kept => u64::MAX,
            Until::After(ms) => (self.transaction(id).invoked + ms * MS).saturating_sub(2 * error_ms * MS),
            Until::At(ms) => (ms * MS).saturating_sub(2 * error_ms * MS),
        }
    }

    /// A token was seen although its deadline had passed by every clock.
    pub(super) fn outlived(&self, error_ms: u64) -> Option<Violation> {
        let error_ms = error_ms + SLACK_MS;
        // A transaction with an unknown outcome may have set any deadline.
        let doubtful_from = self.register.unknown_expires.iter().min().copied().unwrap_or(u64::MAX);
        self.register.lives.iter().find_map(|(token, (writer, _))| {
            let readers = self.register.readers.get(token)?;
            let settings = self.settings(*token)?;
            let late = readers.iter().copied().find(|reader| {
                // Deadlines that the reader set itself came after its read.
                let others: Vec<Setting> = settings.iter().copied().filter(|(id, _)| id != reader).collect();
                let asked = self.transaction(*reader).invoked;
                let last = self.last_words(&others, asked);
                reader != writer
                    && !last.is_empty()
                    && self.completed(*reader) < doubtful_from
                    && last.iter().all(|setting| self.latest(*setting, error_ms) < asked)
            })?;
            let text = format!("{token} is there after its deadline");
            let ids = settings.iter().map(|(id, _)| *id).filter(|id| *id != late).chain([late]);
            Some(self.violation(Anomaly::Outlived, &text, ids))
        })
    }

    /// A token was missing although its deadline had not passed by any clock, and no transaction can have removed or replaced it.
    pub(super) fn vanished(&self, error_ms: u64) -> Option<Violation> {
        let error_ms = error_ms + SLACK_MS;
        let doubtful_from = self.register.unknown.iter().min().copied().unwrap_or(u64::MAX);
        self.register.lives.iter().find_map(|(token, (writer, _))| {
            if self.register.replaced.contains_key(token) {
                return None;
            }
            let settings = self.settings(*token)?;
            let last = self.last_words(&settings, u64::MAX);
            let until = last.iter().map(|setting| self.earliest(*setting, error_ms)).min()?.min(doubtful_from);
            let put = self.completed(*writer);
            let (missed, _) = *self.register.looks.iter().find(|(id, saw)| {
                saw.is_none() && self.transaction(*id).invoked > put && self.completed(*id) < until
            })?;
            let text = format!("{token} is not there, and nobody can have removed it");
            let ids = settings.iter().map(|(id, _)| *id).filter(|id| id != writer);
            Some(self.violation(Anomaly::Vanished, &text, [*writer].into_iter().chain(ids).chain([missed])))
        })
    }
}
