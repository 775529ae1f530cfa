//! [`Sampled`]: random members, for HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::members::MemberTable;
use crate::eval::draws::below;
use crate::eval::evaluation::{Evaluation, ReplyRoom};
use crate::eval::stop::Stop;

/// A member and its data: a field's value, a score, or nothing.
pub(crate) type Member = (Bytes, Bytes);

/// How often to redraw after an expired member, before all members are read.
const TRIES: usize = 20;

/// To draw more than one in so many members, one walk over all of them takes less time than a search for each.
const WALKS_FROM: u64 = 48;

/// The same if each search takes a scan.
const WALKS_FROM_WITH_SCANS: u64 = 256;

/// The cost of a draw, as bytes read.
const DRAW_BYTES: usize = 64;

/// A collection from which members can be drawn with equal probability.
pub(crate) trait Sampled {
    /// Number of members.
    fn len(&self) -> u64;

    /// The table of its members, if it is large.
    fn table(&self) -> Option<&MemberTable<'_>>;

    /// The data of a member as clients see it, if the collection is large.
    fn seen(&self, evaluation: &Evaluation<'_>, member: &Bytes) -> Result<Option<Bytes>, Stop>;

    /// All members; an error if they exceed a reply.
    fn all(&self, evaluation: &Evaluation<'_>) -> Result<Vec<Member>, Stop>;

    /// One random member.
    fn draw(&self, evaluation: &mut Evaluation<'_>) -> Result<Option<Member>, Stop> {
        if let Some(table) = self.table() {
            for _ in 0..TRIES {
                if let Some(member) = table.draw(self.len(), evaluation.context.cursors)?
                    && let Some(beside) = self.seen(evaluation, &member)?
                {
                    return Ok(Some((member, beside)));
                }
            }
        }
        let mut all = self.all(evaluation)?;
        if all.is_empty() {
            return Ok(None);
        }
        let chosen = below(evaluation, all.len() as u64) as usize;
        Ok(Some(all.swap_remove(chosen)))
    }

    /// The members at these positions, which are sorted and may repeat; fewer if some have expired.
    fn at(
        &self,
        evaluation: &Evaluation<'_>,
        table: &MemberTable<'_>,
        positions: &[u64],
        room: &mut ReplyRoom<'_>,
    ) -> Result<Vec<Member>, Stop> {
        let (mut names, mut positions, mut at) = (Vec::new(), positions.iter().peekable(), 0);
        let (mut room_of_names, mut fits) = (ReplyRoom::new(evaluation), Ok(()));
        table.walk(&mut |member, _| {
            let mut times = 0;
            while positions.next_if(|position| **position == at).is_some() {
                times += 1;
            }
            if times > 0 {
                fits = room_of_names.take(member.len());
                names.push((Bytes::copy_from_slice(member), times));
            }
            at += 1;
            if fits.is_ok() && positions.peek().is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        fits?;
        let mut found = Vec::new();
        for (member, times) in names {
            let Some(beside) = self.seen(evaluation, &member)? else { continue };
            for _ in 0..times {
                room.take(member.len() + beside.len())?;
                found.push((member.clone(), beside.clone()));
            }
        }
        Ok(found)
    }

    /// `count` distinct members; for a negative count, members that may repeat.
    fn sample(&self, evaluation: &mut Evaluation<'_>, count: i64) -> Result<Vec<Member>, Stop> {
        let wanted = count.unsigned_abs();
        let mut room = ReplyRoom::new(evaluation);
        let is_quick = self.table().is_some_and(MemberTable::draws_from_pages);
        let walks = wanted.saturating_mul(if is_quick { WALKS_FROM } else { WALKS_FROM_WITH_SCANS }) > self.len();
        if count < 0 {
            if self.len() > 0 {
                room.has_for(wanted)?;
                evaluation.spend(wanted as usize * DRAW_BYTES)?;
            }
            let mut found = Vec::new();
            if walks && let Some(table) = self.table() {
                let mut positions: Vec<u64> = (0..wanted).map(|_| below(evaluation, self.len())).collect();
                positions.sort_unstable();
                found = self.at(evaluation, table, &positions, &mut room)?;
                for last in (1..found.len()).rev() {
                    found.swap(last, below(evaluation, last as u64 + 1) as usize);
                }
            }
            let all = if self.table().is_some() { Vec::new() } else { self.all(evaluation)? };
            for _ in found.len() as u64..wanted {
                let drawn = if all.is_empty() {
                    self.draw(evaluation)?
                } else {
                    Some(all[below(evaluation, all.len() as u64) as usize].clone())
                };
                let Some((member, beside)) = drawn else { break };
                evaluation.spend(member.len() + beside.len())?;
                room.take(member.len() + beside.len())?;
                found.push((member, beside));
            }
            return Ok(found);
        }
        // To draw few of many, draw them one by one; to draw most of them, draw those to leave out.
        if let Some(table) = self.table()
            && wanted.saturating_mul(3) < self.len()
        {
            let mut found = BTreeMap::new();
            if walks {
                room.has_for(wanted)?;
                evaluation.spend(wanted as usize * DRAW_BYTES)?;
                let mut positions = BTreeSet::new();
                while (positions.len() as u64) < wanted {
                    positions.insert(below(evaluation, self.len()));
                }
                let positions: Vec<u64> = positions.into_iter().collect();
                found.extend(self.at(evaluation, table, &positions, &mut room)?);
            }
            for _ in 0..wanted.saturating_mul(8) {
                if found.len() as u64 == wanted {
                    break;
                }
                let Some((member, beside)) = self.draw(evaluation)? else { break };
                if let Entry::Vacant(place) = found.entry(member) {
                    room.take(place.key().len() + beside.len())?;
                    place.insert(beside);
                }
            }
            return Ok(found.into_iter().collect());
        }
        let mut all = self.all(evaluation)?;
        while all.len() as u64 > wanted {
            let out = below(evaluation, all.len() as u64) as usize;
            all.swap_remove(out);
        }
        Ok(all)
    }
}
