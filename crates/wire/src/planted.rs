//! Bugs that a test can plant, to check that the simulator finds them. Compiled only with the feature `planted`, which
//! only the simulator's own feature enables.
//!
//! Each check of the simulator has one bug, and each bug is one `planted!` condition. `testing/sim/src/aim.rs` names the checks.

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
    // The checker of histories.
    /// Results are sent when any entry is applied, not their own.
    AnswerBeforeDurable,
    /// A resent batch is executed again.
    ForgetRequests,
    /// A client is told that a batch was not executed, although another node may have executed it.
    CallUncertainNotExecuted,
    /// APPEND reads the applied state, and misses logged writes.
    StaleAppend,
    /// KV.RANGE within a block misses the block's own changes.
    StaleRange,
    /// INCR reads the applied state and misses logged writes.
    StaleIncrement,
    /// Cached records are kept although their key range was deleted.
    KeepDeletedRange,
    /// Results are sent as soon as they are known, before their entry is committed.
    AnswerBeforeCommit,
    /// PEXPIRE within a block is answered, but the key keeps its old deadline.
    KeepDeadline,
    /// A node that believes it leads answers reads from the applied state, even without a lease.
    ReadWithoutLease,
    /// Reads of the applied state pass the locks of prepared parts.
    ReadPastPrepared,
    // The clients.
    /// The replies to the commands of a batch are sent last to first.
    ReverseReplies,
    /// Reads of frozen data take records from the cache that have changed since.
    FrozenSeesCache,
    /// The answer of a prefetch is sent although buffered operations have replaced what it read.
    AnswerWithoutGathered,
    /// BLPOP returns an element, but leaves it in the list.
    KeepPoppedJob,
    /// A blocked client that was served stays in the queue and is served again.
    ServeAgain,
    /// Blocked clients time out early.
    EndWaitsEarly,
    /// A new leader does not load the watched prefixes.
    ForgetFeeds,
    /// Clients that keep copies of keys are not told when they change.
    KeepCopies,
    /// A connection changes the path of its messages without waiting for the earlier ones.
    SkipFences,
    /// A transaction counts as committed when one part is prepared.
    CommitAtFirstYes,
    /// The timeout of a request runs while its client does not read earlier replies.
    CountClientPause,
    /// A node counts a range by its own replica, although the leader has reported a later size.
    CountStaleReplica,
    /// A node admits clients by the users that its data has, without asking whether they are the latest.
    TrustStoredUsers,
    /// A run that repeats its client's last command is admitted without a check, although the right was revoked while the run waited.
    RunKeepsRights,
    /// A range's lease stays published to the I/O threads when its leader hands over.
    ThreadKeepsLease,
    /// Receipts are deleted before their deadline.
    SweepReceiptsEarly,
    /// XACKDEL reads the applied state, and misses logged writes.
    StaleAcknowledgement,
    /// HDEL within a block is answered, but its fields stay.
    KeepRemovedFields,
    /// BF.MADD within a block is answered, but its items are not stored.
    LoseBloomItems,
    /// ARMSET within a block is answered, but its elements are not stored.
    LoseArrayElements,
    /// KV.TSBACKFILL within a block is answered, but a rule's destination gets no samples.
    SkipBackfill,
    /// VREM within a block is answered, but its element stays.
    KeepRemovedElement,
    /// FT.SEARCH within a block misses the block's own changes.
    StaleSearch,
    /// A range with an odd id drops the changes of a committed transaction.
    LosePart,
    /// FT.CURSOR READ skips a row.
    SkipCursorRow,
    // Availability during an outage.
    /// A coordinator never revokes a transaction, so a silent range keeps the keys of the others locked.
    NeverRevoke,
    /// A transaction keeps its holds while it waits behind long work.
    KeepHoldsWhileQueued,
    /// A node goes on believing in the last leader of a range.
    NeverForgetLeader,
    // The audit of replicas.
    /// A merged range does not count the keys that it gains.
    DropRightCounts,
    /// Writes do not update the stored sizes of the databases.
    ForgetSizes,
    /// A child gets no copies of the expiry index, the request records and the feeds.
    CopyNothing,
    /// The snapshot of a range with a span lacks its receipts.
    ReceiptsStayBehind,
    /// A script that fails under KV.ATOMIC keeps its writes.
    KeepFailedWrites,
    /// The chunks of a replaced value are never deleted.
    KeepChunks,
    /// The changes of a transaction across ranges are missing in the journals of indexes.
    FinishWithoutJournal,
    /// A snapshot does not include the sections of indexes.
    SectionsStayBehind,
    // The nodes.
    /// A write is reported durable to consensus when it is submitted.
    DurableWhenSubmitted,
    /// Of the records that a long write logs before its Prepare, only the first of each portion is written.
    LoseStaged,
    /// The log is cut up to its durable end, even if the data is not durable.
    CutAheadOfData,
    /// The term and the vote are not written to the log.
    ForgetTerm,
    /// A node that starts on an old copy of its disk takes part as if nothing had happened.
    TrustOldDisk,
    /// Starts are only counted, so an old copy of a disk repeats a number. This bug lives in the simulator's machines.
    CountStarts,
    /// A node's greeting is accepted as a member's without a valid proof.
    BelieveGreetings,
    /// A node stores the parent's span for the child of a split.
    StoreParentSpan,
    /// A node drops a replica although its log is ahead of the report that lacks it.
    DropOnStaleNews,
    /// A range that the archive's position does not name cuts its log as usual.
    CutLogOfNewRange,
    // The bounds after the faults.
    /// A cursor ends after its first page, as if its node had restarted.
    ForgetCursor,
    /// A node never drops a replica that has moved away.
    KeepMovedReplica,
    /// Expired keys are removed a second too early.
    SweepEarly,
}
