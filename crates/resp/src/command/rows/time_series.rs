//! Rows for time series.

rows! {
    TsAdd "ts.add" -4 [WRITE DENYOOM] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(M) in the number of rules", "Adds a sample to a time series, which it may create")
        args("key timestamp:string value:double RETENTION=retention:integer? ENCODING=encoding:string? CHUNK_SIZE=size:integer? DUPLICATE_POLICY=policy:string? ON_DUPLICATE=override:string? IGNORE=ignored{time:integer difference:double}? LABELS=labels{label:string value:string}?*");
    TsAlter "ts.alter" -2 [WRITE DENYOOM] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of labels", "Changes the options and labels of a time series")
        args("key RETENTION=retention:integer? CHUNK_SIZE=size:integer? DUPLICATE_POLICY=policy:string? IGNORE=ignored{time:integer difference:double}? LABELS=labels{label:string value:string}?*");
    TsCreate "ts.create" -2 [WRITE DENYOOM FAST] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(1)", "Creates a time series")
        args("key RETENTION=retention:integer? ENCODING=encoding:string? CHUNK_SIZE=size:integer? DUPLICATE_POLICY=policy:string? IGNORE=ignored{time:integer difference:double}? LABELS=labels{label:string value:string}?*");
    TsCreateRule "ts.createrule" -6 [WRITE DENYOOM FAST] @[TIMESERIES] keys(1, 2, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(1)", "Lets a time series aggregate its new samples into another")
        args("source:key destination:key AGGREGATION=aggregator:string duration:integer alignment:integer?");
    TsDecrBy "ts.decrby" -3 [WRITE DENYOOM] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(M) in the number of rules", "Adds a sample that is lower than the last one by an amount")
        args("key amount:double TIMESTAMP=timestamp:string? RETENTION=retention:integer? ENCODING=encoding:string? CHUNK_SIZE=size:integer? DUPLICATE_POLICY=policy:string? IGNORE=ignored{time:integer difference:double}? LABELS=labels{label:string value:string}?*");
    TsDel "ts.del" 4 [WRITE] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        does(REMOVES) in Generic("1.6.0", "O(N) in the number of removed samples", "Removes the samples between two times")
        args("key from:string to:string");
    TsDeleteRule "ts.deleterule" 3 [WRITE FAST] @[TIMESERIES] keys(1, 2, 1: RW ACCESS UPDATE)
        does(REMOVES) in Generic("1.0.0", "O(1)", "Removes the rule between two time series")
        args("source:key destination:key");
    TsGet "ts.get" -2 [READONLY] @[TIMESERIES] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Gives the last sample of a time series")
        args("key LATEST?");
    TsIncrBy "ts.incrby" -3 [WRITE DENYOOM] @[TIMESERIES] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(M) in the number of rules", "Adds a sample that is higher than the last one by an amount")
        args("key amount:double TIMESTAMP=timestamp:string? RETENTION=retention:integer? ENCODING=encoding:string? CHUNK_SIZE=size:integer? DUPLICATE_POLICY=policy:string? IGNORE=ignored{time:integer difference:double}? LABELS=labels{label:string value:string}?*");
    TsInfo "ts.info" -2 [READONLY FAST] @[TIMESERIES] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Describes a time series")
        args("key DEBUG?");
    TsMAdd "ts.madd" -4 [WRITE DENYOOM] @[TIMESERIES] keys(1, -1, 3: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N*M) in the number of samples and of rules", "Adds samples to existing time series")
        args("samples{key timestamp:string value:double}*");
    TsMGet "ts.mget" -3 [READONLY] @[TIMESERIES]
        in Generic("1.0.0", "O(N) in the number of series that match", "Gives the last sample of each time series with certain labels")
        args("LATEST? WITHLABELS? SELECTED_LABELS=label:string?* FILTER=expression:string*");
    TsMRange "ts.mrange" -4 [READONLY] @[TIMESERIES]
        in Generic("1.0.0", "O(N+K) in the number of series that match, and of their samples between the times", "Gives the samples of the time series with certain labels, oldest first")
        args("from:string to:string LATEST? FILTER_BY_TS=timestamp:integer?* FILTER_BY_VALUE=values{min:double max:double}? WITHLABELS? SELECTED_LABELS=label:string?* COUNT=count:integer? ALIGN=alignment:string? AGGREGATION=aggregation{aggregators:string duration:integer BUCKETTIMESTAMP=position:string? EMPTY?}? FILTER=expression:string* GROUPBY=groups{label:string REDUCE=reducer:string}?");
    TsMRevRange "ts.mrevrange" -4 [READONLY] @[TIMESERIES]
        in Generic("1.4.0", "O(N+K) in the number of series that match, and of their samples between the times", "Gives the samples of the time series with certain labels, newest first")
        args("from:string to:string LATEST? FILTER_BY_TS=timestamp:integer?* FILTER_BY_VALUE=values{min:double max:double}? WITHLABELS? SELECTED_LABELS=label:string?* COUNT=count:integer? ALIGN=alignment:string? AGGREGATION=aggregation{aggregators:string duration:integer BUCKETTIMESTAMP=position:string? EMPTY?}? FILTER=expression:string* GROUPBY=groups{label:string REDUCE=reducer:string}?");
    TsQueryIndex "ts.queryindex" -2 [READONLY] @[TIMESERIES]
        in Generic("1.0.0", "O(N) in the number of series that match", "Lists the time series with certain labels")
        args("expression:string*");
    TsRange "ts.range" -4 [READONLY] @[TIMESERIES] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(K) in the number of samples between the times", "Gives the samples between two times, oldest first")
        args("key from:string to:string LATEST? FILTER_BY_TS=timestamp:integer?* FILTER_BY_VALUE=values{min:double max:double}? COUNT=count:integer? ALIGN=alignment:string? AGGREGATION=aggregation{aggregators:string duration:integer BUCKETTIMESTAMP=position:string? EMPTY?}?");
    TsRevRange "ts.revrange" -4 [READONLY] @[TIMESERIES] keys(1, 1, 1: RO ACCESS)
        in Generic("1.4.0", "O(K) in the number of samples between the times", "Gives the samples between two times, newest first")
        args("key from:string to:string LATEST? FILTER_BY_TS=timestamp:integer?* FILTER_BY_VALUE=values{min:double max:double}? COUNT=count:integer? ALIGN=alignment:string? AGGREGATION=aggregation{aggregators:string duration:integer BUCKETTIMESTAMP=position:string? EMPTY?}?");

    KvTsBackfill "kv.tsbackfill" 4 [WRITE DENYOOM] @[] keys(1, 1, 1: RW UPDATE)
        needs("ts.add", "ts.createrule")
        in Generic("0.1.0", "O(N*M) in the samples after the payload and the number of rules", "Writes the buckets that the rules of a DUMP payload have missed")
        args("key end:integer payload:string");
    KvTsUnlist "kv.tsunlist" -2 [WRITE NOSCRIPT] @[] keys(1, -1, 1: RW UPDATE)
        needs("ts.alter")
        in Generic("0.3.0", "O(N) in the number of keys and their labels", "Removes series that are gone from the index of labels")
        args("key*");
    KvTsDump "kv.tsdump" -2 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        needs("dump", "ts.range")
        in Generic("0.1.0", "O(1)", "Gives a part of a time series as a DUMP payload")
        args("key from:integer?");
    KvTsMerge "kv.tsmerge" 4 [WRITE DENYOOM] @[] keys(1, 1, 1: RW UPDATE)
        needs("restore", "ts.add", "ts.create", "ts.alter", "ts.createrule")
        in Generic("0.1.0", "O(N*M) in the samples of the payload and the number of rules", "Adds what a time series lacks of a DUMP payload")
        args("key end:integer payload:string");
    KvTsRestore "kv.tsrestore" 3 [WRITE DENYOOM] @[] keys(1, 1, 1: RW UPDATE)
        needs("restore", "ts.add")
        in Generic("0.1.0", "O(N) in the samples of the payload", "Appends the samples of a DUMP payload to a time series")
        args("key payload:string");
}
