//! Compares a [`MemberTable`] with a plain map, in all its forms.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::layout::Layout;
use super::page::{self, Entry, HASHES, Prefix, SHORT_BYTES_MAX};
use super::trie::{self, PageWriter};
use super::{Builder, Lookups, MemberTable};
use crate::eval::change::{Change, Changes};
use crate::eval::cursors::{CursorTable as _, Cursors};
use crate::types::collection::records::{Table, is_of};
use crate::types::collection::tests::Data;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

struct Stored {
    data: Data,
    layout: Layout,
    model: Model,
}

impl Stored {
    fn of_numbers(count: u32, has_pages: bool) -> Stored {
        let model = Model::from_iter((0..count).map(|number| (number.to_string().into(), b"value".into())));
        let layout = if has_pages { Layout::new(7) } else { Layout::unpaged(7) };
        let mut stored = Stored { data: Data::default(), layout, model: model.clone() };
        stored.write(|table| {
            if !has_pages {
                return model.iter().for_each(|(name, data)| table.set(name, Some(data)).unwrap());
            }
            let mut builder = Builder::default();
            for (name, data) in model.iter().chain(model.iter().step_by(3)) {
                builder.push(table, name, &[data]);
            }
            assert_eq!(builder.finish(table).ok(), Some(count.into()));
        });
        stored
    }

    fn table(&self) -> MemberTable<'_> {
        MemberTable::with_layout(self.layout, self.data.records())
    }

    fn write(&mut self, change: impl FnOnce(&mut MemberTable<'_>)) {
        let (mut table, mut changes) = (self.table(), Changes::new());
        change(&mut table);
        let head = table.layout.encode(1, b"own");
        table.records.store(&mut changes);
        let (layout, 1, b"own") = Layout::decode(7, &head).unwrap() else { panic!("the type's fields are lost") };
        self.layout = layout;
        for change in changes {
            match change {
                Change::Sub { key, record: Some(record) } => self.data.0.insert(key, record),
                Change::Sub { key, record: None } => self.data.0.remove(&key),
                other => unreachable!("{other:?}"),
            };
        }
    }

    fn set(&mut self, name: &[u8], data: Option<&[u8]>) {
        let before = match data {
            Some(data) => self.model.insert(name.into(), data.into()),
            None => self.model.remove(name),
        };
        self.write(|table| {
            assert_eq!(table.get(name).unwrap().as_deref(), before.as_deref());
            table.set(name, data).unwrap();
            assert_eq!(table.get(name).unwrap().as_deref(), data);
        });
    }

    fn convert(&mut self) {
        let len = self.model.len() as u64;
        self.write(|table| table.convert(len).unwrap());
    }

    fn records_in(&self, table: Table) -> u64 {
        self.data.0.keys().filter(|key| is_of(key, table)).count() as u64
    }

    fn scan(&self, cursor: u64, count: u64) -> (u64, Vec<Vec<u8>>) {
        let mut names = Vec::new();
        (self.table().scan(cursor, count, &mut |name, _| names.push(name.to_vec())).unwrap(), names)
    }

    fn check(&self) {
        let (mut table, mut found) = (self.table(), Model::new());
        let mut note = |name: &[u8], data: &[u8]| {
            assert_eq!(found.insert(name.into(), data.into()), None);
            ControlFlow::Continue(())
        };
        table.walk(&mut note).unwrap();
        assert_eq!(found, self.model);
        let mut next = 0;
        for (key, record) in self.data.0.iter().filter(|(key, _)| is_of(key, Table::MemberPages)) {
            let prefix = Prefix::decode(u32::from_be_bytes(*key.last_chunk().unwrap()), record).unwrap();
            assert_eq!(u64::from(prefix.start), next, "the pages have a gap, or overlap");
            assert!(page::fits(&record[1..]) && page::entries(&record[1..]).all(|entry| prefix.has(entry.hash)));
            next = prefix.end();
        }
        assert_eq!(next % HASHES, 0);
        if table.has_pages() {
            assert_eq!(self.layout.single, self.records_in(Table::Members));
            assert_eq!(self.layout.paged + self.layout.single, self.model.len() as u64);
        }
        for guess in [0, 5, Prefix::DEPTH_MAX] {
            table.layout.depth = guess;
            assert!(self.model.iter().all(|(name, data)| table.get(name).unwrap().unwrap() == data));
        }
        table.prepare(&mut Lookups::new(u64::MAX, 0)).unwrap();
        assert!(self.model.iter().all(|(name, data)| table.read(name, |found| found == data).unwrap() == Some(true)));
        assert_eq!(table.read(b"absent", |_| ()).unwrap(), None);
    }

    /// Pearson's chi-squared test at about 0.1 %, on a fixed seed.
    fn assert_draws_are_fair(&self) {
        const EACH: u32 = 60;
        let (table, len, mut random) = (self.table(), self.model.len() as u32, Cursors::new(3));
        let mut drawn = BTreeMap::from_iter(self.model.keys().map(|name| (name.clone(), 0.0)));
        for _ in 0..len * EACH {
            *drawn.get_mut(&table.draw(len.into(), &mut random).unwrap().unwrap()[..]).unwrap() += 1.0;
        }
        let distance = drawn.values().map(|times| (f64::from(EACH) - times).powi(2)).sum::<f64>() / f64::from(EACH);
        let freedom = f64::from(len - 1);
        assert!(distance < freedom + 3.09 * (2.0 * freedom).sqrt() + 5.7, "{len} members: chi-squared {distance}");
    }
}

#[test]
fn members_of_all_sizes_come_and_go_during_a_conversion() {
    let (mut stored, mut random) = (Stored::of_numbers(1000, false), Cursors::new(1));
    for step in 0..12_000 {
        let number = random.draw() % 1500;
        let name = number.to_string().repeat(if number.is_multiple_of(50) { 60 } else { 1 });
        let data = vec![step as u8; [0, 8, 30, SHORT_BYTES_MAX - 3][random.draw() as usize % 4]];
        let adds = (random.draw() % 10 < 9) == (step / 4000 != 1);
        stored.set(name.as_bytes(), adds.then_some(&data));
        if step % 100 == 99 {
            stored.convert();
        }
        if step % 500 == 0 {
            stored.check();
        }
    }
    let long = stored.model.iter().filter(|(name, data)| name.len() + data.len() > SHORT_BYTES_MAX).count();
    assert_eq!((stored.layout.converted, stored.layout.single), (HASHES, long as u64));
    for name in stored.model.clone().keys() {
        stored.set(name, None);
    }
    assert_eq!(stored.data.0.len(), 1, "only the empty root is left");
    stored.set(b"again", Some(b""));
    stored.check();
}

#[test]
fn a_bulk_build_gives_the_same_pages_as_single_additions() {
    let (built, mut added) = (Stored::of_numbers(10_000, true), Stored::of_numbers(0, true));
    for (name, data) in &built.model {
        added.set(name, Some(data));
    }
    built.check();
    assert!(built.data.0 == added.data.0);
    assert!(built.records_in(Table::MemberPages) < 10_000 / 16);
}

#[test]
fn members_with_equal_hashes_share_a_page_of_any_size() {
    for hash in [0, 12_345, u32::MAX] {
        let data = Data::default();
        let (mut records, mut pages) = (data.records(), PageWriter::new(Prefix::ALL));
        for name in 0..200 {
            pages.push(&mut records, Entry { hash, name: &[name], data: &[] });
        }
        let depth = pages.finish(&mut records);
        let page = trie::find(&records, hash, depth).unwrap();
        assert!((0..200).all(|name| !page::locate(&page.body, hash, &[name]).is_empty()));
        assert!(trie::find(&records, hash ^ 1, depth).unwrap().body.is_empty());
    }
}

#[test]
fn a_lost_page_is_an_error() {
    for lost in [0, 3, 400] {
        let mut stored = Stored::of_numbers(10_000, true);
        let key = stored.data.0.keys().nth(lost).unwrap().clone();
        let record = stored.data.0.remove(&key).unwrap();
        assert!(stored.table().get(page::entries(&record[1..]).next().unwrap().name).is_err());
        assert!(stored.table().walk(&mut |_, _| ControlFlow::Continue(())).is_err());
    }
}

#[test]
fn a_scan_gives_every_member_once_while_members_move() {
    for (has_pages, converts) in [(false, false), (false, true), (true, false)] {
        let (mut stored, mut random) = (Stored::of_numbers(3000, has_pages), Cursors::new(2));
        let (mut found, mut cursor) = (BTreeSet::new(), 0);
        for step in 0.. {
            let names;
            (cursor, names) = stored.scan(cursor, 10);
            assert!(cursor == 0 || (10..=20).contains(&names.len()));
            assert!(names.into_iter().all(|name| found.insert(name)));
            if cursor == 0 {
                break;
            }
            if converts && step > 40 {
                stored.convert();
            }
            for len in [0, 100, 200].repeat(5) {
                stored.set((random.draw() % 3000).to_string().as_bytes(), Some(&vec![0; len]));
            }
        }
        assert_eq!(found.len(), 3000);
    }
}

#[test]
fn every_member_is_drawn_as_often() {
    for count in [30, 100, 1000] {
        let mut stored = Stored::of_numbers(count, false);
        stored.assert_draws_are_fair();
        (0..count / 60).for_each(|_| stored.convert());
        stored.assert_draws_are_fair();
        Stored::of_numbers(count, true).assert_draws_are_fair();
    }
}

#[test]
fn draws_stay_fair_after_deletions_in_the_order_of_a_scan() {
    for left in [100, 1000] {
        let mut stored = Stored::of_numbers(10_000, true);
        for name in stored.scan(0, 10_000 - left).1 {
            stored.set(&name, None);
        }
        for new in 0..10 {
            stored.set(&[b'n', new], Some(b""));
        }
        stored.check();
        stored.assert_draws_are_fair();
    }
}
