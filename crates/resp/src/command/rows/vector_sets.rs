//! Rows for vector sets.

rows! {
    VAdd "vadd" -5 [WRITE DENYOOM] @[] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("8.0.0", "O(log(N)) in the number of elements", "Adds an element to a vector set, or changes its vector")
        args("key REDUCE=dim:integer? format(FP32|VALUES) vector:string element:string CAS? quant_type(NOQUANT|BIN|Q8)? ",
            "EF=build-exploration-factor:integer? SETATTR=attributes:string? M=numlinks:integer?");
    VCard "vcard" 2 [READONLY FAST] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(1)", "Gives the number of elements of a vector set")
        args("key");
    VDim "vdim" 2 [READONLY FAST] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(1)", "Gives the dimension of a vector set")
        args("key");
    VEmb "vemb" -3 [READONLY FAST] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(1)", "Gives the vector of an element")
        args("key element:string RAW?");
    VGetAttr "vgetattr" 3 [READONLY FAST] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(1)", "Gives the attributes of an element")
        args("key element:string");
    VInfo "vinfo" 2 [READONLY FAST] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(1)", "Describes a vector set")
        args("key");
    VIsMember "vismember" 3 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.2.0", "O(1)", "Tells whether a vector set has an element")
        args("key element:string");
    VLinks "vlinks" -3 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(N) in the elements that are compared", "Gives the neighbours of an element")
        args("key element:string WITHSCORES?");
    VRandMember "vrandmember" -2 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(N) in the count", "Gives random elements of a vector set")
        args("key count:integer?");
    VRange "vrange" -4 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.4.0", "O(N) in the elements that are returned", "Gives the elements between two names")
        args("key start:string end:string count:integer?");
    VRem "vrem" 3 [WRITE] @[] keys(1, 1, 1: RW ACCESS UPDATE)
        does(REMOVES) in Generic("8.0.0", "O(log(N)) in the number of elements", "Removes an element from a vector set")
        args("key element:string");
    VSetAttr "vsetattr" 4 [WRITE FAST] @[] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("8.0.0", "O(1)", "Replaces or removes the attributes of an element")
        args("key element:string json:string");
    VSim "vsim" -4 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        in Generic("8.0.0", "O(N) in the elements that are compared", "Gives the elements that are most similar to a vector")
        args("key format(ELE|FP32|VALUES) vector_or_element:string WITHSCORES? WITHATTRIBS? COUNT=count:integer? ",
            "EPSILON=max_distance:double? EF=search-exploration-factor:integer? FILTER=expression:string? ",
            "FILTER-EF=max-filtering-effort:integer? TRUTH? NOTHREAD?");

    KvVDump "kv.vdump" 3 [READONLY] @[] keys(1, 1, 1: RO ACCESS)
        needs("dump")
        in Generic("0.1.0", "O(N) in the elements that are returned", "Gives the next elements of a vector set, in the format of DUMP without a graph")
        args("key first:integer");
    KvVRestore "kv.vrestore" 3 [WRITE DENYOOM] @[] keys(1, 1, 1: RW UPDATE)
        needs("restore", "vadd")
        in Generic("0.1.0", "O(N) in the elements of the payload", "Adds the elements of a DUMP payload to a vector set")
        args("key payload:string");
}
