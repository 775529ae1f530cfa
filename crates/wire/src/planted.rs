//! Bugs that a test can plant, to check that the simulator finds them. Compiled only with the feature `planted`, which
//! only the simulator's own feature enables.

macro_rules! planted_bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            $($(#[$doc])* $name,)*
        }

        impl Planted {
            /// Every bug.
            pub const ALL: [Planted; [$(Planted::$name),*].len()] = [$(Planted::$name),*];
        }
    };
}

planted_bugs! {
    // The simulator starts I/O threads for these.
    /// The cache is unlocked between the operations of an entry, with its lease published: a thread reads half a MULTI.
    ThreadSeesHalfEntry,
    /// An I/O thread reads under a lease that has ended.
    ThreadReadsAfterLease,
    /// A range's lease stays published while it hands over, and after it has stepped down.
    ThreadKeepsLease,
    /// An I/O thread goes on with the rights that a user had.
    ThreadKeepsRights,
    /// A run that repeats its client's last command is admitted without a check, although the right was revoked while the run waited.
    RunKeepsRights,
    /// An I/O thread answers a read although earlier replies of its connection are still owed.
    ThreadOvertakes,
    // The others need none.
    /// Results are sent as soon as they are known, before their entry is committed.
    AnswerBeforeCommit,
    /// Results are sent when any entry is applied, not their own.
    AnswerBeforeDurable,
    /// A node that believes it leads answers reads from the applied state, even without a lease.
    ReadWithoutLease,
    /// A resent batch is executed again.
    ForgetRequests,
    /// A local batch whose entry was committed after leadership was lost is executed again.
    RetryCommitted,
    /// The clock is read before waiting for input instead of after, so it may predate a pause. This bug lives in the
    /// simulator's driver, not in the core.
    ReadByOldClock,
    /// Reads see logged entries that are not committed.
    ReadUncommitted,
    /// A leader that steps down keeps its overlay.
    KeepOverlay,
    /// The commands of a batch take effect last to first.
    ReorderConnection,
    /// The timeout of a request runs while its client does not read earlier replies.
    CountClientPause,
    /// A client is told that a batch was not executed, although another node may have executed it.
    CallUncertainNotExecuted,
    /// The client of a large answer that cannot be fetched is told that nothing was executed.
    CallUnfetchedNotExecuted,
    /// A late copy of a request is executed after a newer request.
    AcceptStale,
    /// Entries that have waited for a busy engine are applied while a snapshot is installed.
    ApplyDuringInstall,
    /// KV.ONCE misses a receipt that is logged but not yet applied, so a copy that follows at once runs too.
    StaleReceipt,
    /// A request that has changed nothing leaves no receipt, so a late copy of an empty LPOP takes an element.
    SkipUnchangedReceipt,
    /// Receipts are deleted before their deadline.
    SweepReceiptsEarly,
    /// A batch that was given up leaves its numbers to the next one.
    ReuseNumbers,
    /// WATCH records versions of logged writes while a read beside it sees the applied state.
    WatchAhead,
    /// A write is reported durable to consensus when it is submitted.
    DurableWhenSubmitted,
    /// A write whose sync failed counts as durable. This bug lives in the simulator's driver, not in the core.
    IgnoreFailedSync,
    /// The log is cut up to its durable end, even if the data is not durable.
    CutAheadOfData,
    /// The log restarts behind a snapshot before the snapshot's data is installed.
    LogBeforeData,
    /// A replica keeps its in-memory state although a snapshot has replaced the data.
    KeepReplica,
    /// Cached records are kept although a snapshot has replaced them.
    KeepCache,
    /// A snapshot is labelled with the position of the flushed data instead of the position of the data sent.
    SnapshotAtFlushed,
    /// A snapshot does not include the request records.
    RequestsStayBehind,
    /// A follower's request for a snapshot is dropped if its leader does not serve yet.
    DropSnapshotWish,
    /// The effects of the open entry keep their index when consensus logs its own entry before it.
    KeepPlaceOfOpenEntry,
    /// A removed node stops as soon as it learns of its removal, even if its vote is needed.
    LeaveAtOnce,
    /// A range removes a node without recording the removal. A later leader may add it again, and outdated copies of
    /// the range report that it has left.
    LetGoUnwritten,
    /// A key is reported as expired by the clock alone, without logging the time.
    ExpiredByClockAlone,
    /// Entries are stamped with the leader's clock even if it strays from the others'.
    TrustOwnClock,
    /// If a block needs data that is not in memory, its partial effects stay in the open entry.
    KeepHalfBlock,
    /// Reads of frozen data miss the buffered operations that the engine does not have yet.
    FreezeWithoutGathered,
    /// Reads of frozen data take records from the cache that have changed since.
    FrozenSeesCache,
    /// The records that a search has read on its thread enter the cache although they have changed since.
    CacheStaleMisses,
    /// The answer of a rehearsal is sent although buffered operations have replaced what it read.
    AnswerWithoutGathered,
    /// INCR reads the applied state and misses logged writes.
    StaleIncrement,
    /// KV.RANGE within a block misses the block's own changes.
    StaleRange,
    /// FT.SEARCH within a block misses the block's own changes.
    StaleSearch,
    /// So does FT.PROFILE, with which the simulator searches lists of vectors.
    StaleNeighbours,
    /// A cursor ends after its first page, as if its node had restarted.
    ForgetCursor,
    /// FT.CURSOR READ skips a row.
    SkipCursorRow,
    /// FT.HYBRID within a block misses the block's own changes.
    StaleHybridSearch,
    /// VSIM within a block misses the block's own changes.
    StaleSimilarity,
    /// VREM within a block is answered, but its element stays.
    KeepRemovedElement,
    /// The overlay does not hide records within a deleted key range.
    MissDeletedRange,
    /// Cached records are kept although their key range was deleted.
    KeepDeletedRange,
    /// WATCH does not notice that a key has expired.
    WatchMissesExpiry,
    /// Each command of a block gets its own entry.
    SplitBlock,
    /// The term and the vote are not written to the log.
    ForgetTerm,
    /// Expired keys are removed a second too early.
    SweepEarly,
    /// A partially changed long value keeps its chunks but also hands them to the sweep.
    SweepLiving,
    /// Chunks that a command orphans are neither removed nor handed to the sweep.
    OrphansUnnamed,
    /// A key whose deadline changes keeps the old one.
    KeepDeadline,
    /// A node that starts on an old copy of its disk takes part as if nothing had happened.
    TrustOldDisk,
    /// Starts are only counted, so an old copy of a disk repeats a number. This bug lives in the simulator's machines.
    CountStarts,
    /// A torn frame of the log is accepted after a power loss. This bug lives in the simulator's log.
    TrustTornFrame,
    /// Blocks of the data are not verified when they are read. This bug lives in the simulator's engine.
    TrustRottenBlock,
    /// Messages from any node with the cluster's secret are accepted.
    HearStrangers,
    /// A node's greeting is accepted as a member's without a valid proof.
    BelieveGreetings,
    /// Anyone with the cluster's secret can speak in the name of a member, without its key.
    TrustAnyKey,
    /// A blocked client that was served stays in the queue and is served again.
    ServeAgain,
    /// Clients that keep copies of keys are not told when they change.
    KeepCopies,
    /// A connection changes the path of its messages without waiting for the earlier ones.
    SkipFences,
    /// A node admits clients by the users that its data has, without asking whether they are the latest.
    TrustStoredUsers,
    /// Blocked clients time out early.
    EndWaitsEarly,
    /// The members of large collections are not written.
    LoseMembers,
    /// The members of a changed large collection are handed to the sweep.
    SweepMembers,
    /// The pages that a bulk removal leaves to the sweep are not queued.
    ForgetDetachedPages,
    /// A long write is logged although its input has changed.
    MissChangesMeanwhile,
    /// The records that a long write logs before its last entry are not written.
    LoseStaged,
    /// Keys locked for a long write can be changed.
    IgnoreLocks,
    /// A node that lost its disk restarts under its old id. This is an operator's error; the simulator's operator makes it.
    SameIdOnNewDisk,
    /// A new leader does not load the watched prefixes.
    ForgetFeeds,
    /// The warm-up caches records of the engine although the write buffer has newer ones.
    WarmUpOutdated,
    /// The head of a large sorted set loses the changes that wait there to be counted.
    LoseLateCounts,
    /// A leader keeps its lease although its date or its peers show that its clock has stood still.
    KeepLeaseAfterPause,
    /// Leases are used on machines whose pauses stop all clocks. This is an operator's error; the simulator's operator makes it.
    LeaseWithStoppedClocks,
    /// A span counts as completely cached although a snapshot has brought new records into it.
    KeepCoverage,
    /// SET with IFEQ compares the applied state, and misses logged writes.
    StaleCondition,
    /// XACKDEL does not see logged writes.
    StaleAcknowledgement,
    /// A script is reported as killed, although its changes are logged.
    KeepKilledChanges,
/// A new leader does not load the sections of indexes, so it writes no journal.
ForgetSections,
/// A snapshot does not include the sections of indexes.
SectionsStayBehind,
    // The simulator cuts the key space for the bugs from here on.
    /// A transaction counts as committed when one part is prepared.
    CommitAtFirstYes,
    /// The answer of a node that does not lead counts as a No.
    NotLeaderCountsAsNo,
    /// Recovery aborts a transaction without asking its other parts.
    RecoveryAborts,
    /// Recovery deletes committed records although their coordinator may still ask for them.
    ForgetBeforeCoordinator,
    /// A range keeps no record of a committed part.
    ForgetAtFinish,
    /// A part is prepared after a Probe has said No.
    PrepareBehindFence,
    /// A range says Yes before its part is committed.
    VoteBeforeCommit,
    /// A prepared part does not lock the keys that it has only read.
    SkipReadLocks,
    /// A new leader does not rebuild the locks of prepared parts.
    ForgetPrepared,
    /// Reads of the applied state pass the locks of prepared parts.
    ReadPastPrepared,
    /// Validation does not look at prepared parts.
    ValidatePastPrepared,
    /// An evaluation counts as current although its lock has ended.
    TrustEndedHold,
    /// A new leader takes its empty history for a complete one.
    HistoryFromZero,
    /// Eviction takes a key that a transaction has locked.
    EvictLocked,
    /// KV.WATCH returns changes as far as the fastest of its ranges has got.
    CursorPassesSlowRange,
/// The changes of a transaction across ranges are missing in the journals of indexes.
FinishWithoutJournal,
    /// The Finish of a batch stores no request records for its forwarded requests.
    ForgetGuests,
    /// A request that comes again runs although a prepared part has it.
    IgnorePreparedGuests,
    /// A home runs a forwarded request that has come again, or came in an earlier term.
    IgnoreTickets,
    /// An evaluation that has read a committed batch counts as current, whatever has changed behind that batch.
    IgnoreChangesAfterBatch,
    /// A leader's reads see the changes of a batch whose outcome is open.
    ReadUndecided,
    /// A leader answers a read that has travelled as a command, although its keys have changed since the named stamp.
    ReadWithoutStamp,
    /// A later command of a batch may use the element that a blocked client was due.
    PassBlockedClients,
    /// A key that a batch creates and deletes again counts as unchanged.
    HidePassingKeys,
    /// A member of a batch may grow a full database.
    BatchPastFullDatabase,
    /// A member stays in its batch although it needs a range without a leader.
    BatchPastLeaderless,
    /// A MULTI with watched keys joins a batch, which does not compare their versions.
    BatchWatched,
    /// The error of one member of a batch also ends the next.
    ShareErrors,
    /// The messages of a batch are published last to first.
    ReverseMessages,
    /// MSETNX divides by its keys, like MSET.
    DivideCondition,
    /// A member of a batch may return a version that its leader then renumbers.
    ShowDraftedVersions,
    /// Finish drops the changes of a part that is no batch, such as one that an earlier release has prepared.
    FinishOnlyBatches,
    /// A client with NOLOOP does not hear of a key that it and another member of its batch have changed.
    SilenceAllWriters,
    /// The leaders do not validate the documents that an aggregation has read.
    SkipSearchedKeys,
    /// A search joins a shared snapshot whose data may be frozen already.
    JoinFrozenMoment,
    /// A search that has waited for a shared snapshot reads the latest data instead, without validation.
    SearchPastMoment,
    /// A transaction keeps its holds while it waits behind long work.
    KeepHoldsWhileQueued,
    /// A coordinator never revokes a transaction, so a silent range keeps the keys of the others locked.
    NeverRevoke,
    /// A node uses a committed change of the metadata only after its Finish in the metadata range.
    AwaitLibraryFinish,
    /// A prepared change of the metadata keeps all keys of its ranges locked.
    HoldAllKeysForLibrary,
    /// A node counts a range by its own replica, although the leader has reported a later size.
    CountStaleReplica,
    /// Recovery commits a transaction without confirming its parts.
    CommitUnconfirmed,
    /// A leader lets a part be revoked that recovery has confirmed.
    RevokeConfirmed,
    /// A node goes on believing in the last leader of a range.
    NeverForgetLeader,
    // The simulator splits and merges for the bugs from here on.
    /// A child gets no copies of the expiry index, the request records and the feeds.
    CopyNothing,
    /// Records that change while a split copies are not copied again.
    CopyOnce,
    /// A parent goes on counting the keys of its child.
    KeepCounts,
    /// The same for its keys with an expiry alone.
    KeepExpiringCounts,
    /// A split does not wait for the transactions that have locked keys of the child.
    SplitPastPrepared,
/// The sections of a parent's indexes go on answering for the keys of its child.
KeepWholeSections,
    /// A range is sealed although it has records of transactions.
    SealPastPrepared,
    /// A sealed range goes on serving.
    ServeWhileSealed,
    /// A merged range does not take over the records of the right range.
    InheritNothing,
    /// A node absorbs its replica of the right range before that has applied its seal.
    AbsorbBeforeSeal,
    /// A leader goes on with the span from before its split, and so serves gateways whose maps are stale.
    ServeOldSpan,
    /// A merged range does not count the keys that it gains.
    DropRightCounts,
    /// A merged range goes on from the left range's stamp.
    KeepLeftStamp,
    // The simulator moves replicas for the bugs from here on.
    /// A node drops a replica although its log is ahead of the report that lacks it.
    DropOnStaleNews,
    /// A node drops a replica that is assigned elsewhere, before the range has removed it.
    DropWhenUnassigned,
    /// The log of a dropped replica is deleted before its tombstone is durable.
    DeleteLogBeforeMarker,
    /// The keys of a dropped replica stay.
    KeepDroppedKeys,
    /// A founder that has dropped the first range founds it again at its next start.
    RefoundDroppedRange,
    /// The only voter of a range serves after a start, before it has compared its clock with another.
    ServeByUncheckedClock,
    /// Lost invalidations go unnoticed.
    IgnoreInvalidationGap,
    /// Clients keep their caches when a range that their node lacks gets another leader.
    KeepCachesAtNewLeader,
    /// Leaders tell nodes without a replica of no changed key.
    NoRemoteInvalidations,
    /// An evaluation takes records that were fetched at different moments for those of the latest.
    MixFetchedStates,
    /// A leader answers a fetch for keys that it does not own.
    FetchPastSpan,
    /// When two pages of members merge, the second one is not deleted.
    KeepMergedPage,
    /// A range that the archive's position does not name cuts its log as usual.
    CutLogOfNewRange,
    /// The log of a removed replica is deleted although the archive needs it.
    DeleteUnarchivedLog,
    /// The lease on the backups never ends.
    KeepExpiredLease,
    /// A node deletes a log that the archive needs as soon as the range is assigned to it again.
    DeleteLogOnReturn,
    /// The snapshot of a range with a span lacks its receipts.
    ReceiptsStayBehind,
    /// The changed pages of a sketch are not stored.
    LoseSketchPages,
    /// The first leaf of an array keeps the elements with which it was created.
    StaleArrayLeaf,
    /// The full chunks of a time series get no records.
    LoseSampleChunks,
}
