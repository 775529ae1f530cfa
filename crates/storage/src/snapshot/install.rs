//! [`Install`]: receives the chunks of an [`Export`](super::Export) and adds them to an engine in one step.

use bytes::Bytes;

use super::chunk::{self, Body, ChunkError, Records};
use super::sum::SpanSum;
use crate::batch::WriteOp;
use crate::engine::{Engine, EngineError, Stage};
use crate::spans::Spans;

/// Why an [`Install`] failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum InstallError {
    /// The chunk was refused and nothing was changed; the right one may still follow.
    #[error(transparent)]
    Chunk(#[from] ChunkError),
    /// The engine could not store the records, and the install has ended. With [`EngineError::Failed`] the engine has
    /// failed too: stop the node. With [`EngineError::Full`] the data is unchanged; try again when there is disk space.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// Receives a snapshot into an engine: chunks in order, then [`Install::finish`].
///
/// Dropping it earlier leaves the engine unchanged.
pub struct Install {
    /// None after an error of the engine.
    stage: Option<Box<dyn Stage>>,
    id: u64,
    spans: Spans,
    /// The number of the next chunk.
    next: u64,
    /// The key of the last record. All later ones must be above.
    last_key: Vec<u8>,
    sum: SpanSum,
    /// Records that the owner wants to read before the snapshot is committed.
    watched: Vec<(Bytes, Option<Bytes>)>,
    complete: bool,
}

impl std::fmt::Debug for Install {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("Install");
        out.field("id", &self.id).field("next", &self.next).field("sum", &self.sum).field("complete", &self.complete);
        out.finish_non_exhaustive()
    }
}

impl Install {
    /// Begins to receive snapshot `id` of `spans`. Chunks of other snapshots are refused.
    ///
    /// # Errors
    /// The errors of [`Engine::stage`].
    pub fn begin<E: Engine + ?Sized>(engine: &E, id: u64, spans: Spans) -> Result<Install, EngineError> {
        Ok(Install::into_stage(engine.stage(&spans)?, id, spans))
    }

    /// Begins to receive a snapshot into something other than an engine, such as a backup.
    #[must_use]
    pub fn into_stage(stage: Box<dyn Stage>, id: u64, spans: Spans) -> Install {
        let (last_key, sum, watched) = (Vec::new(), SpanSum::default(), Vec::new());
        Install { stage: Some(stage), id, spans, next: 0, last_key, sum, watched, complete: false }
    }

    /// Keeps the received values of a few keys in memory. Call this before the first chunk.
    pub fn watch(&mut self, keys: Vec<Bytes>) {
        self.watched = keys.into_iter().map(|key| (key, None)).collect();
    }

    /// The received value of a watched key.
    #[must_use]
    pub fn watched(&self, key: &[u8]) -> Option<&Bytes> {
        self.watched.iter().find(|(watched, _)| watched == key)?.1.as_ref()
    }

    /// Adds the next chunk. True if it was the last one. Writes to the disk.
    ///
    /// # Errors
    /// [`InstallError::Chunk`] if it is not the valid next chunk of this snapshot; [`InstallError::Engine`] with the
    /// errors of [`Stage::put`].
    pub fn add(&mut self, chunk: &[u8]) -> Result<bool, InstallError> {
        let chunk = chunk::parse(chunk)?;
        if chunk.snapshot != self.id {
            return Err(ChunkError::OtherSnapshot { expected: self.id, found: chunk.snapshot }.into());
        }
        if chunk.number < self.next || (chunk.number > self.next && !self.complete) {
            return Err(ChunkError::OutOfTurn { expected: self.next, found: chunk.number }.into());
        }
        if self.complete {
            return Err(ChunkError::AfterEnd { found: chunk.number }.into());
        }
        match chunk.body {
            Body::Spans(spans) => {
                if !spans.iter().cloned().eq(self.spans.iter().map(|span| span.start.as_ref()..span.end.as_ref())) {
                    return Err(ChunkError::OtherSpans.into());
                }
            }
            Body::Records(records) => {
                self.check(chunk.number, records.clone())?;
                self.stage(records)?;
            }
            Body::End { chunks, sum } => {
                if sum != self.sum {
                    return Err(ChunkError::Sum { said: sum, found: self.sum }.into());
                }
                if chunks != chunk.number + 1 {
                    let what = format!("it says that it is the last of {chunks}");
                    return Err(ChunkError::Malformed { number: chunk.number, what }.into());
                }
                self.complete = true;
            }
        }
        self.next += 1;
        Ok(self.complete)
    }

    /// Checks that keys ascend across all chunks and lie in the spans, before anything is staged.
    fn check(&self, number: u64, records: Records<'_>) -> Result<(), ChunkError> {
        let mut last = (self.sum.records > 0).then_some(self.last_key.as_slice());
        for (index, (key, _)) in records.enumerate() {
            let wrong = if last.is_some_and(|last| key <= last) {
                "is not above the one before"
            } else if !self.spans.contain(key) {
                "is outside of the spans"
            } else {
                last = Some(key);
                continue;
            };
            return Err(ChunkError::Malformed { number, what: format!("the key of record {index} {wrong}") });
        }
        Ok(())
    }

    fn stage(&mut self, records: Records<'_>) -> Result<(), EngineError> {
        let mut stage = self.stage.take().ok_or_else(over)?;
        let mut newest = None;
        for (key, value) in records {
            // On an error the stage is dropped with all its records.
            stage.put(key, value)?;
            self.sum.add(key, value);
            if let Some((_, kept)) = self.watched.iter_mut().find(|(watched, _)| watched == key) {
                *kept = Some(Bytes::copy_from_slice(value));
            }
            newest = Some(key);
        }
        if let Some(key) = newest {
            self.last_key.clear();
            self.last_key.extend_from_slice(key);
        }
        self.stage = Some(stage);
        Ok(())
    }

    /// The sum of the records received so far.
    #[must_use]
    pub fn received(&self) -> SpanSum {
        self.sum
    }

    /// The number of the next chunk.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Whether the last chunk has arrived, so that [`Install::finish`] may be called.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Makes sure that an [`Install::finish`] that follows at once does not fail with [`EngineError::Busy`].
    ///
    /// # Errors
    /// The errors of [`Stage::prepare`].
    pub fn prepare(&mut self) -> Result<(), EngineError> {
        self.stage.as_mut().ok_or_else(over)?.prepare()
    }

    /// Commits the snapshot in one step, with `ops` applied on top: afterwards the spans contain exactly this, durably.
    /// Blocks on the disk. Returns the sum of the snapshot's records.
    ///
    /// All earlier writes to the engine are durable too when this returns. Concurrent batches must not touch the spans
    /// or the keys of `ops`.
    ///
    /// # Errors
    /// [`ChunkError::Incomplete`], with the engine unchanged; [`InstallError::Engine`] with the errors of [`Stage::commit`].
    pub fn finish(self, ops: &[WriteOp]) -> Result<SpanSum, InstallError> {
        if !self.complete {
            return Err(ChunkError::Incomplete { next: self.next }.into());
        }
        self.stage.ok_or_else(over)?.commit(ops)?;
        Ok(self.sum)
    }
}

fn over() -> EngineError {
    EngineError::Failed("the engine could not keep an earlier chunk of this snapshot".to_owned())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::chunk::Builder;
    use super::*;
    use crate::{MemoryEngine, Reader};

    fn spans() -> Spans {
        Spans::new(vec![Bytes::from("b")..Bytes::from("d"), Bytes::from("f")..Bytes::from("h")]).unwrap()
    }

    fn records(number: u64, keys: &[&str]) -> Bytes {
        let mut builder = Builder::with_capacity(0);
        keys.iter().for_each(|key| builder.push(key.as_bytes(), b"v"));
        builder.records(1, number)
    }

    fn begun(engine: &MemoryEngine) -> Install {
        let mut install = Install::begin(engine, 1, spans()).unwrap();
        install.add(&Builder::spans(&spans(), 1)).unwrap();
        install
    }

    #[test]
    fn records_out_of_order_or_beside_the_spans_are_refused_before_any_is_kept() {
        let engine = MemoryEngine::new();
        let mut install = begun(&engine);
        install.add(&records(1, &["b", "c"])).unwrap();
        let mut refusal = |keys: &[&str]| install.add(&records(2, keys)).unwrap_err().to_string();
        assert_eq!(refusal(&["c"]), "snapshot chunk 2 is malformed: the key of record 0 is not above the one before");
        assert_eq!(
            refusal(&["g", "f"]),
            "snapshot chunk 2 is malformed: the key of record 1 is not above the one before"
        );
        for outside in ["d", "e", "h"] {
            let wanted = "snapshot chunk 2 is malformed: the key of record 1 is outside of the spans";
            assert_eq!(refusal(&["cc", outside]), wanted);
        }
        install.add(&records(2, &["cc", "f"])).unwrap();
        assert_eq!((install.received().records, install.next_number()), (4, 3));
    }

    #[test]
    fn watched_records_are_seen_before_all_are_let_in() {
        let engine = MemoryEngine::new();
        let mut install = begun(&engine);
        install.watch(vec![Bytes::from("c"), Bytes::from("g")]);
        install.add(&records(1, &["b", "c"])).unwrap();
        assert_eq!(install.watched(b"c"), Some(&Bytes::from("v")));
        assert_eq!((install.watched(b"b"), install.watched(b"g")), (None, None));
    }

    #[test]
    fn an_end_that_does_not_add_up_is_refused() {
        let engine = MemoryEngine::new();
        let mut install = begun(&engine);
        install.add(&records(1, &["b"])).unwrap();
        let sum = install.received();
        for wrong in [
            SpanSum { records: 2, ..sum },
            SpanSum { bytes: 3, ..sum },
            SpanSum { crc32c: sum.crc32c ^ 1, ..sum },
            SpanSum::default(),
        ] {
            let error = install.add(&Builder::end(1, 2, wrong)).unwrap_err();
            assert!(
                matches!(error, InstallError::Chunk(ChunkError::Sum { said, found }) if said == wrong && found == sum)
            );
        }
        assert!(install.add(&Builder::end(1, 2, sum)).unwrap());
        let error = install.add(&records(3, &["c"])).unwrap_err();
        assert!(matches!(error, InstallError::Chunk(ChunkError::AfterEnd { found: 3 })), "{error}");
        assert_eq!(install.finish(&[]).unwrap(), sum);
        assert_eq!(engine.get(b"b").unwrap(), Some(Bytes::from("v")));
    }

    #[test]
    fn after_an_error_of_the_engine_the_install_is_over() {
        let engine = MemoryEngine::new();
        let mut install = begun(&engine);
        engine.fail_writes("disk on fire");
        let error = install.add(&records(1, &["b"])).unwrap_err();
        assert!(matches!(&error, InstallError::Engine(EngineError::Failed(why)) if why == "disk on fire"), "{error}");
        let error = install.add(&records(1, &["b"])).unwrap_err();
        assert!(error.to_string().contains("could not keep an earlier chunk"), "{error}");
        assert!(matches!(Install::begin(&engine, 2, spans()), Err(EngineError::Failed(_))));
    }
}
