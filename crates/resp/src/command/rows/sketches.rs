//! Rows for the probabilistic types: Bloom and cuckoo filters, count-min sketches, top-k and t-digest.

rows! {
    BfAdd "bf.add" 3 [WRITE DENYOOM] @[BLOOM] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(K) in the number of hashes and sub-filters", "Adds an item to a Bloom filter")
        args("key item:string");
    BfCard "bf.card" 2 [READONLY FAST] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.4", "O(1)", "Gives the number of items that were added to a Bloom filter")
        args("key");
    BfDebug "bf.debug" 2 [READONLY FAST] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(K) in the number of sub-filters", "Describes the sub-filters of a Bloom filter")
        args("key");
    BfExists "bf.exists" 3 [READONLY] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(K) in the number of hashes and sub-filters", "Tells whether a Bloom filter may have an item")
        args("key item:string");
    BfInfo "bf.info" -2 [READONLY FAST] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Describes a Bloom filter")
        args("key single_value(CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION)?");
    BfInsert "bf.insert" -4 [WRITE DENYOOM] @[BLOOM] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N*K) in the number of items, and of hashes and sub-filters", "Adds items to a Bloom filter, which it may create with options")
        args("key CAPACITY=capacity:integer? ERROR=error:double? EXPANSION=expansion:integer? NOCREATE? NONSCALING? ITEMS item:string*");
    BfLoadChunk "bf.loadchunk" 4 [WRITE DENYOOM] @[BLOOM] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the size of the chunk", "Stores a chunk from BF.SCANDUMP")
        args("key iterator:integer data:string");
    BfMAdd "bf.madd" -3 [WRITE DENYOOM] @[BLOOM] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N*K) in the number of items, and of hashes and sub-filters", "Adds items to a Bloom filter")
        args("key item:string*");
    BfMExists "bf.mexists" -3 [READONLY] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N*K) in the number of items, and of hashes and sub-filters", "Tells which items a Bloom filter may have")
        args("key item:string*");
    BfReserve "bf.reserve" -4 [WRITE DENYOOM FAST] @[BLOOM] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(1)", "Creates a Bloom filter")
        args("key error_rate:double capacity:integer EXPANSION=expansion:integer? NONSCALING?");
    BfScanDump "bf.scandump" 3 [READONLY] @[BLOOM] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the chunk", "Gives the next chunk of a Bloom filter")
        args("key iterator:integer");

    CfAdd "cf.add" 3 [WRITE DENYOOM] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(K+I) in the number of sub-filters and of iterations", "Adds an item to a cuckoo filter")
        args("key item:string");
    CfAddNx "cf.addnx" 3 [WRITE DENYOOM] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(K+I) in the number of sub-filters and of iterations", "Adds an item to a cuckoo filter that does not have it")
        args("key item:string");
    CfCompact "cf.compact" 2 [WRITE] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N) in the size of the filter", "Moves the items of a cuckoo filter into its older sub-filters")
        args("key");
    CfCount "cf.count" 3 [READONLY] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(K) in the number of sub-filters", "Estimates how often a cuckoo filter has an item")
        args("key item:string");
    CfDebug "cf.debug" 2 [READONLY FAST] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Describes a cuckoo filter in one line")
        args("key");
    CfDel "cf.del" 3 [WRITE] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        does(REMOVES) in Generic("1.0.0", "O(K) in the number of sub-filters", "Removes an item from a cuckoo filter once")
        args("key item:string");
    CfExists "cf.exists" 3 [READONLY] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(K) in the number of sub-filters", "Tells whether a cuckoo filter may have an item")
        args("key item:string");
    CfInfo "cf.info" 2 [READONLY FAST] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(1)", "Describes a cuckoo filter")
        args("key");
    CfInsert "cf.insert" -4 [WRITE DENYOOM] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N*(K+I)) in the number of items, of sub-filters and of iterations", "Adds items to a cuckoo filter, which it may create with a capacity")
        args("key CAPACITY=capacity:integer? NOCREATE? ITEMS item:string*");
    CfInsertNx "cf.insertnx" -4 [WRITE DENYOOM] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N*(K+I)) in the number of items, of sub-filters and of iterations", "Adds the items that a cuckoo filter does not have")
        args("key CAPACITY=capacity:integer? NOCREATE? ITEMS item:string*");
    CfLoadChunk "cf.loadchunk" 4 [WRITE DENYOOM] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the size of the chunk", "Stores a chunk from CF.SCANDUMP")
        args("key iterator:integer data:string");
    CfMExists "cf.mexists" -3 [READONLY] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N*K) in the number of items and of sub-filters", "Tells which items a cuckoo filter may have")
        args("key item:string*");
    CfReserve "cf.reserve" -3 [WRITE DENYOOM FAST] @[CUCKOO] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(1)", "Creates a cuckoo filter")
        args("key capacity:integer BUCKETSIZE=bucketsize:integer? MAXITERATIONS=maxiterations:integer? EXPANSION=expansion:integer?");
    CfScanDump "cf.scandump" 3 [READONLY] @[CUCKOO] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the chunk", "Gives the next chunk of a cuckoo filter")
        args("key iterator:integer");

    CmsIncrBy "cms.incrby" -4 [WRITE DENYOOM] @[CMS] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N) in the number of items", "Raises the counts of items in a count-min sketch")
        args("key items{item:string increment:integer}*");
    CmsInfo "cms.info" 2 [READONLY FAST] @[CMS] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(1)", "Describes a count-min sketch")
        args("key");
    CmsInitByDim "cms.initbydim" 4 [WRITE DENYOOM FAST] @[CMS] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(1)", "Creates a count-min sketch with a width and a depth")
        args("key width:integer depth:integer");
    CmsInitByProb "cms.initbyprob" 4 [WRITE DENYOOM FAST] @[CMS] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(1)", "Creates a count-min sketch for an error and its probability")
        args("key error:double probability:double");
    CmsMerge "cms.merge" -4 [WRITE DENYOOM MOVABLE_KEYS] @[CMS] keys(1, 1, 1: RW ACCESS UPDATE)
        counted(2: RO ACCESS)
        in Generic("2.0.0", "O(N) in the size of all sketches", "Replaces a count-min sketch by the weighted sum of others")
        args("destination:key numkeys:integer source:key2* WEIGHTS=weight:integer?*");
    CmsQuery "cms.query" -3 [READONLY] @[CMS] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(N) in the number of items", "Estimates the counts of items")
        args("key item:string*");

    TopKAdd "topk.add" -3 [WRITE DENYOOM] @[TOPK] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N*K) in the number of items and in k", "Counts items in a top-k sketch")
        args("key item:string*");
    TopKCount "topk.count" -3 [READONLY] @[TOPK] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(N*K) in the number of items and in k", "Estimates the counts of items in a top-k sketch")
        args("key item:string*");
    TopKIncrBy "topk.incrby" -4 [WRITE DENYOOM] @[TOPK] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N*K) in the number of items and in k", "Raises the counts of items in a top-k sketch")
        args("key items{item:string increment:integer}*");
    TopKInfo "topk.info" 2 [READONLY FAST] @[TOPK] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(1)", "Describes a top-k sketch")
        args("key");
    TopKList "topk.list" -2 [READONLY] @[TOPK] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(K*log(K)) in k", "Gives the most frequent items")
        args("key WITHCOUNT?");
    TopKQuery "topk.query" -3 [READONLY] @[TOPK] keys(1, 1, 1: RO ACCESS)
        in Generic("2.0.0", "O(N*K) in the number of items and in k", "Tells which items are among the most frequent")
        args("key item:string*");
    TopKReserve "topk.reserve" -3 [WRITE DENYOOM FAST] @[TOPK] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(1)", "Creates a top-k sketch")
        args("key topk:integer params{width:integer depth:integer decay:double}?");

    TDigestAdd "tdigest.add" -3 [WRITE DENYOOM] @[TDIGEST] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.4.0", "O(N) in the number of values", "Adds observations to a t-digest")
        args("key value:double*");
    TDigestByRank "tdigest.byrank" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the observations with these ranks")
        args("key rank:integer*");
    TDigestByRevRank "tdigest.byrevrank" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the observations with these ranks from the highest")
        args("key reverse_rank:integer*");
    TDigestCdf "tdigest.cdf" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the fractions of the observations below values")
        args("key value:double*");
    TDigestCreate "tdigest.create" -2 [WRITE DENYOOM FAST] @[TDIGEST] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.4.0", "O(1)", "Creates a t-digest")
        args("key COMPRESSION=compression:integer?");
    TDigestInfo "tdigest.info" 2 [READONLY FAST] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(1)", "Describes a t-digest")
        args("key");
    TDigestMax "tdigest.max" 2 [READONLY FAST] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(1)", "Gives the highest observation")
        args("key");
    TDigestMerge "tdigest.merge" -4 [WRITE DENYOOM MOVABLE_KEYS] @[TDIGEST] keys(1, 1, 1: RW ACCESS UPDATE)
        counted(2: RO ACCESS)
        in Generic("2.4.0", "O(N*log(N)) in the centroids of all t-digests", "Adds the observations of t-digests to another")
        args("destination:key numkeys:integer source:key2* COMPRESSION=compression:integer? OVERRIDE?");
    TDigestMin "tdigest.min" 2 [READONLY FAST] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(1)", "Gives the lowest observation")
        args("key");
    TDigestQuantile "tdigest.quantile" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates quantiles")
        args("key quantile:double*");
    TDigestRank "tdigest.rank" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the ranks of values")
        args("key value:double*");
    TDigestReset "tdigest.reset" 2 [WRITE DENYOOM FAST] @[TDIGEST] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.4.0", "O(1)", "Removes all observations of a t-digest")
        args("key");
    TDigestRevRank "tdigest.revrank" -3 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the ranks of values from the highest")
        args("key value:double*");
    TDigestTrimmedMean "tdigest.trimmed_mean" 4 [READONLY] @[TDIGEST] keys(1, 1, 1: RO ACCESS)
        in Generic("2.4.0", "O(N) in the number of centroids", "Estimates the mean of the observations between two quantiles")
        args("key low_cut_quantile:double high_cut_quantile:double");
}
