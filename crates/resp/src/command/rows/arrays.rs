//! Rows for arrays. [`Group`](super::Group) is closed to new variants, so their category tells them from the generic commands.

rows! {
    ArCount "arcount" 2 [READONLY FAST] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(1)", "Gives the number of elements in an array")
        args("key");
    ArDel "ardel" -3 [WRITE FAST] @[ARRAY] keys(1, 1, 1: RW DELETE)
        does(REMOVES) in Generic("8.8.0", "O(N) in the number of indexes", "Removes the elements of an array at some indexes")
        args("key index:integer*");
    ArDelRange "ardelrange" -4 [WRITE] @[ARRAY] keys(1, 1, 1: RW DELETE)
        does(REMOVES) in Generic("8.8.0", "O(N) in the number of removed elements", "Removes the elements of an array in ranges of indexes")
        args("key range{start:integer end:integer}*");
    ArGet "arget" 3 [READONLY FAST] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(log N) in the number of elements", "Gives the value at an index of an array")
        args("key index:integer");
    ArGetRange "argetrange" 4 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the length of the range", "Gives the value at each index in a range of an array")
        args("key start:integer end:integer");
    ArGrep "argrep" -6 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the number of elements in the range", "Finds the elements of an array whose values match texts or patterns")
        args("key start:string end:string \
              predicate(exact{EXACT string:string}|match{MATCH string:string}|glob{GLOB pattern:string}|re{RE pattern:string})* \
              options(AND|OR|LIMIT=limit:integer|WITHVALUES|NOCASE)?*");
    ArInfo "arinfo" -2 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(1), or with FULL O(N) in the number of elements", "Describes an array")
        args("key FULL?");
    ArInsert "arinsert" -3 [WRITE DENYOOM FAST] @[ARRAY] keys(1, 1, 1: RW UPDATE)
        in Generic("8.8.0", "O(N) in the number of values", "Stores values at the cursor of an array, and advances it")
        args("key value:string*");
    ArLastItems "arlastitems" -3 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the count", "Gives the values before the cursor of an array")
        args("key count:integer REV?");
    ArLen "arlen" 2 [READONLY FAST] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(1)", "Gives the highest index of an array, plus one")
        args("key");
    ArMGet "armget" -3 [READONLY FAST] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the number of indexes", "Gives the values at some indexes of an array")
        args("key index:integer*");
    ArMSet "armset" -4 [WRITE DENYOOM FAST] @[ARRAY] keys(1, 1, 1: RW UPDATE)
        in Generic("8.8.0", "O(N) in the number of values", "Stores values at some indexes of an array")
        args("key data{index:integer value:string}*");
    ArNext "arnext" 2 [READONLY FAST] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(1)", "Gives the cursor of an array")
        args("key");
    ArOp "arop" -5 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the number of elements in the range", "Aggregates the values in a range of an array")
        args("key start:integer end:integer operation(SUM|MIN|MAX|AND|OR|XOR|match{MATCH value:string}|USED)");
    ArRing "arring" -4 [WRITE DENYOOM] @[ARRAY] keys(1, 1, 1: RW UPDATE)
        in Generic("8.8.0", "O(N) in the number of values, and in the size if that changes", "Stores values in an array that is a ring buffer")
        args("key size:integer value:string*");
    ArScan "arscan" -4 [READONLY] @[ARRAY] keys(1, 1, 1: RO ACCESS)
        in Generic("8.8.0", "O(N) in the number of returned elements", "Gives the elements in a range of an array, with their indexes")
        args("key start:integer end:integer LIMIT=limit:integer?");
    ArSeek "arseek" 3 [WRITE FAST] @[ARRAY] keys(1, 1, 1: RW UPDATE)
        in Generic("8.8.0", "O(1)", "Sets the cursor of an array")
        args("key index:integer");
    ArSet "arset" -4 [WRITE DENYOOM FAST] @[ARRAY] keys(1, 1, 1: RW UPDATE)
        in Generic("8.8.0", "O(N) in the number of values", "Stores values at consecutive indexes of an array")
        args("key index:integer value:string*");
}
