//! Reads the archived points of a cluster with several ranges: to choose one, to check them, and to remove those that no backup needs.
//!
//! Their files are named and framed as those of a log, with times in place of indexes. A frame holds one [`Point`]. The files of the ranges
//! may arrive later, or never, so a point counts only if all logs reach it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::file::{End, LogFile, POINTS, directory, points_directory};
use super::frame;
use super::read::{Reach, is_abandoned, reach};
use crate::compression::FILE_BYTES_MAX;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::point::Point;
use crate::store::Store;

/// No point of the file is later.
fn latest_ms(file: &LogFile) -> u64 {
    file.end.map(|end| end.last).or(file.next_after).unwrap_or(u64::MAX)
}

impl Store {
    /// The last point until a time that can be restored from a backup; none if there is only the backup.
    ///
    /// # Errors
    ///
    /// The archive cannot be read, or a log has a gap before that time.
    pub fn last_point(&self, backup: &Manifest, until_ms: u64) -> Result<Option<Point>, StoreError> {
        let mut ends = BTreeMap::new();
        for range in &backup.ranges {
            let files = LogFile::list(self.files(), &directory(&backup.cluster, range.range))?;
            match reach(&files, &self.ends_of(&files)?, range.index) {
                Reach { end, gap: Some((file, _)) } if end.covered_ms < until_ms => return Err(self.gap(end, file)),
                reach => ends.insert(range.range, reach.for_points()),
            };
        }
        self.last_point_within(backup, &ends, until_ms)
    }

    /// The same, for logs with these ends.
    pub(super) fn last_point_within(
        &self,
        backup: &Manifest,
        ends: &BTreeMap<u64, End>,
        until_ms: u64,
    ) -> Result<Option<Point>, StoreError> {
        let until_ms = ends.values().map(|end| end.covered_ms).fold(until_ms, u64::min);
        let is_reached = |point: &Point| {
            point.indexes.keys().eq(ends.keys())
                && point.indexes.iter().all(|(range, index)| *index <= ends[range].last)
        };
        let mut files = LogFile::list(self.files(), &points_directory(&backup.cluster))?;
        files.retain(|file| file.after < until_ms);
        files.sort_by_key(|file| Reverse(latest_ms(file)));
        let (mut best, mut best_ms) = (None, backup.last_write_ms());
        for file in &files {
            if latest_ms(file) <= best_ms {
                break;
            }
            for point in self.points_in(file, &self.fetch(file, FILE_BYTES_MAX)?)? {
                if best_ms < point.at_ms && point.at_ms <= until_ms && is_reached(&point) {
                    (best_ms, best) = (point.at_ms, Some(point));
                }
            }
        }
        Ok(best)
    }

    /// Reads all files with points, and checks that none is missing within a run. Returns their number.
    pub(super) fn verify_points(&self) -> Result<usize, StoreError> {
        let mut count = 0;
        for directory in self.files().list(POINTS)?.iter().filter(|listed| listed.is_directory) {
            let files = LogFile::list(self.files(), &directory.name)?;
            self.each_file(&files, |file, content| {
                let last_ms = self.points_in(file, &content)?.last().map(|point| point.at_ms);
                if file.next_after.is_some() && file.next_after != last_ms {
                    return Err(self.damaged(&file.listed.name, "the points behind it are missing".to_owned()));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            count += files.len();
        }
        Ok(count)
    }

    /// Removes the points before all backups of their cluster.
    pub(super) fn thin_points(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        for directory in self.files().list(POINTS)?.iter().filter(|listed| listed.is_directory) {
            let own = backups.iter().filter(|backup| points_directory(&backup.cluster) == directory.name);
            let first_ms = own.map(Manifest::last_write_ms).min().unwrap_or(u64::MAX);
            for file in LogFile::list(self.files(), &directory.name)? {
                let last_ms = if is_abandoned(&file) {
                    self.points_in(&file, &self.fetch(&file, FILE_BYTES_MAX)?)?.last().map_or(0, |point| point.at_ms)
                } else {
                    latest_ms(&file)
                };
                if last_ms < first_ms {
                    self.check_claim()?;
                    self.files().remove(&file.listed.name)?;
                }
            }
        }
        Ok(())
    }

    fn points_in(&self, file: &LogFile, mut content: &[u8]) -> Result<Vec<Point>, StoreError> {
        let (damaged, mut points) = (|why: String| self.damaged(&file.listed.name, why), Vec::new());
        while let Some((at_ms, stored)) = frame::next(&mut content).map_err(damaged)? {
            points.push(Point::decode(at_ms, &stored).ok_or_else(|| damaged("a frame is no point".to_owned()))?);
        }
        if file.end.is_some_and(|end| Some(end.last) != points.last().map(|point| point.at_ms)) {
            return Err(damaged("it does not end where its name says".to_owned()));
        }
        Ok(points)
    }
}
