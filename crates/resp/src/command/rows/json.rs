//! Rows for JSON documents. Every write also counts as a read of its key, since a filter in its path can reveal any value.

rows! {
    JsonArrAppend "json.arrappend" -4 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Appends values to arrays")
        args("key path:string value:string*");
    JsonArrIndex "json.arrindex" -4 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the selected values", "Finds a value in arrays")
        args("key path:string value:string range{start:integer stop:integer?}?");
    JsonArrInsert "json.arrinsert" -5 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Inserts values into arrays")
        args("key path:string index:integer value:string*");
    JsonArrLen "json.arrlen" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of selected values", "Gives the lengths of arrays")
        args("key path:string?");
    JsonArrPop "json.arrpop" -2 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS DELETE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Takes an element out of arrays")
        args("key place{path:string index:integer?}?");
    JsonArrTrim "json.arrtrim" 5 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS DELETE)
        in Generic("1.0.0", "O(N) in the size of the removed elements", "Keeps only a range of the elements of arrays")
        args("key path:string start:integer stop:integer");
    JsonClear "json.clear" -2 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N) in the size of the selected values", "Empties arrays and objects, and sets numbers to 0")
        args("key path:string?");
    JsonDebug "json.debug" -2 [] @[JSON]
        in Generic("1.0.0", "Depends on the subcommand", "Holds the commands about how documents are stored");
    JsonDebugHelp "json.debug|help" 2 [READONLY] @[JSON]
        in Generic("1.0.0", "O(1)", "Explains the subcommands");
    JsonDebugMemory "json.debug|memory" -3 [READONLY] @[JSON] keys(2, 2, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of selected values", "Gives the sizes of values")
        args("key path:string?");
    JsonDel "json.del" -2 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS DELETE)
        in Generic("1.0.0", "O(N) in the size of the selected values", "Deletes values, and the key with its root")
        args("key path:string?");
    JsonForget "json.forget" -2 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS DELETE)
        in Generic("1.0.0", "O(N) in the size of the selected values", "The same as JSON.DEL")
        args("key path:string?");
    JsonGet "json.get" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the selected values", "Gives values as JSON text")
        args("key INDENT=indent:string? NEWLINE=newline:string? SPACE=space:string? path:string?*");
    JsonMerge "json.merge" -4 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.6.0", "O(N) in the size of the patch and of what it replaces", "Applies a merge patch to values")
        args("key path:string value:string");
    JsonMGet "json.mget" -3 [READONLY] @[JSON] keys(1, -2, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the selected values", "Gives the values at one path in several documents, as of one moment")
        args("key* path:string");
    JsonMSet "json.mset" -4 [WRITE DENYOOM] @[JSON] keys(1, -1, 3: RW ACCESS UPDATE)
        in Generic("2.6.0", "O(N) in the size of the old and new values", "Sets values in several documents at once")
        args("triplet{key path:string value:string}*");
    JsonNumIncrBy "json.numincrby" 4 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Adds to numbers")
        args("key path:string value:double");
    JsonNumMultBy "json.nummultby" 4 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Multiplies numbers")
        args("key path:string value:double");
    JsonNumPowBy "json.numpowby" 4 [WRITE] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Raises numbers to a power")
        args("key path:string value:double");
    JsonObjKeys "json.objkeys" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of members", "Gives the names of the members of objects")
        args("key path:string?");
    JsonObjLen "json.objlen" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of selected values", "Counts the members of objects")
        args("key path:string?");
    JsonResp "json.resp" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the size of the selected values", "Gives values in the types of the protocol")
        args("key path:string?");
    JsonSet "json.set" -4 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the size of the old and new values", "Sets a document, or values in it")
        args("key path:string value:string condition(NX|XX)? FPHA=fpha(FP16|BF16|FP32|FP64)?@8.8.0");
    JsonStrAppend "json.strappend" -3 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("1.0.0", "O(N) in the number of selected values", "Appends to strings")
        args("key path:string? value:string");
    JsonStrLen "json.strlen" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of selected values", "Gives the lengths of strings in bytes")
        args("key path:string?");
    JsonToggle "json.toggle" 3 [WRITE DENYOOM] @[JSON] keys(1, 1, 1: RW ACCESS UPDATE)
        in Generic("2.0.0", "O(N) in the number of selected values", "Negates booleans")
        args("key path:string");
    JsonType "json.type" -2 [READONLY] @[JSON] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of selected values", "Gives the types of values")
        args("key path:string?");
}
