//! Tables by id for the path of every request: [`PerSession`] and [`PerRange`].

use dstore_storage::RangeId;

use crate::origin::SessionId;

/// A value for some sessions; lookup by id in constant time. The owner must remove the value when its session ends.
#[derive(Debug, Default)]
pub struct PerSession<T> {
    slots: Vec<Option<(SessionId, T)>>,
    len: usize,
}

impl<T: Default> PerSession<T> {
    /// The value of a session.
    #[inline]
    pub fn get(&self, id: SessionId) -> Option<&T> {
        let (owner, value) = self.slots.get(id.slot())?.as_ref()?;
        (owner.client() == id.client()).then_some(value)
    }

    /// The value of a session, to change it.
    #[inline]
    pub fn get_mut(&mut self, id: SessionId) -> Option<&mut T> {
        let (owner, value) = self.slots.get_mut(id.slot())?.as_mut()?;
        (owner.client() == id.client()).then_some(value)
    }

    /// The value of a session, which is created if there is none.
    pub fn get_or_default(&mut self, id: SessionId) -> &mut T {
        if self.slots.len() <= id.slot() {
            self.slots.resize_with(id.slot() + 1, || None);
        }
        self.len += usize::from(self.slots[id.slot()].is_none());
        let (owner, value) = self.slots[id.slot()].get_or_insert_with(|| (id, T::default()));
        assert_eq!(owner.client(), id.client(), "the state of a closed session was left behind");
        value
    }

    /// Removes the value of a session.
    pub fn remove(&mut self, id: SessionId) -> Option<T> {
        let (_, value) = self.slots.get_mut(id.slot())?.take_if(|(owner, _)| *owner == id)?;
        self.len -= 1;
        Some(value)
    }

    /// Whether no session has a value.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The sessions that have a value.
    pub fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.slots.iter().flatten().map(|(id, _)| *id)
    }

    /// All values, to change them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (SessionId, &mut T)> {
        self.slots.iter_mut().flatten().map(|(id, value)| (*id, value))
    }
}

/// A value for some ranges, in the order of their ids. Ranges rarely come and go, so a sorted vector beats a tree.
#[derive(Debug)]
pub struct PerRange<T> {
    /// The values are boxed, so that a search among many reads few pages.
    sorted: Vec<(RangeId, Box<T>)>,
}

impl<T> Default for PerRange<T> {
    fn default() -> Self {
        PerRange { sorted: Vec::new() }
    }
}

impl<T> PerRange<T> {
    #[inline]
    fn search(&self, id: RangeId) -> Result<usize, usize> {
        self.sorted.binary_search_by_key(&id, |(id, _)| *id)
    }

    /// The value of a range.
    #[inline]
    pub fn get(&self, id: RangeId) -> Option<&T> {
        Some(&self.sorted[self.search(id).ok()?].1)
    }

    /// The value of a range, to change it.
    #[inline]
    pub fn get_mut(&mut self, id: RangeId) -> Option<&mut T> {
        let at = self.search(id).ok()?;
        Some(&mut self.sorted[at].1)
    }

    /// The value of a range, which is created if there is none.
    pub fn get_or_default(&mut self, id: RangeId) -> &mut T
    where
        T: Default,
    {
        let at = self.search(id).unwrap_or_else(|at| {
            self.sorted.insert(at, (id, Box::default()));
            at
        });
        &mut self.sorted[at].1
    }

    /// Whether a range has a value.
    pub fn contains(&self, id: RangeId) -> bool {
        self.search(id).is_ok()
    }

    /// Sets the value of a range.
    pub fn insert(&mut self, id: RangeId, value: T) {
        match self.search(id) {
            Ok(at) => *self.sorted[at].1 = value,
            Err(at) => self.sorted.insert(at, (id, Box::new(value))),
        }
    }

    /// Removes the value of a range.
    pub fn remove(&mut self, id: RangeId) -> Option<T> {
        Some(*self.sorted.remove(self.search(id).ok()?).1)
    }

    /// All ranges with their values.
    pub fn iter(&self) -> impl Iterator<Item = (RangeId, &T)> + Clone {
        self.sorted.iter().map(|(id, value)| (*id, &**value))
    }

    /// All ranges.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &RangeId> + Clone {
        self.sorted.iter().map(|(id, _)| id)
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.sorted.iter().map(|(_, value)| &**value)
    }

    /// All values, to change them.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.sorted.iter_mut().map(|(_, value)| &mut **value)
    }
}

impl<T> std::ops::Index<&RangeId> for PerRange<T> {
    type Output = T;

    fn index(&self, id: &RangeId) -> &T {
        self.get(*id).expect("the range has a value")
    }
}
