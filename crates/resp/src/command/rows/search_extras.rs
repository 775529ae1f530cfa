//! Rows for suggestions, dictionaries, and the commands for documents from the first version of search.

rows! {
    FtAdd "ft.add" -5 [WRITE DENYOOM] @[SEARCH] keys(2, 2, 1: RW UPDATE)
        in Generic("1.0.0", "O(N) in the number of fields", "Stores a document as a hash")
        instead("2.0.0", "`HSET`")
        args("index:string key score:double option:string?* FIELDS data{field:string value:string}*");
    FtDel "ft.del" -3 [WRITE] @[SEARCH] keys(2, 2, 1: RM DELETE)
        does(REMOVES) in Generic("1.0.0", "O(1)", "Deletes a document")
        instead("2.0.0", "`DEL`")
        args("index:string key DD?");
    FtDictAdd "ft.dictadd" -3 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.4.0", "O(N) in the size of the dictionary", "Adds terms to a dictionary")
        args("dict:string term:string*");
    FtDictDel "ft.dictdel" -3 [WRITE] @[SEARCH]
        does(REMOVES) in Generic("1.4.0", "O(N) in the size of the dictionary", "Removes terms from a dictionary")
        args("dict:string term:string*");
    FtDictDump "ft.dictdump" 2 [READONLY] @[SEARCH]
        in Generic("1.4.0", "O(N) in the size of the dictionary", "Lists the terms of a dictionary")
        args("dict:string");
    FtGet "ft.get" 3 [READONLY] @[SEARCH] keys(2, 2, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of fields", "Gives the fields of an indexed hash")
        instead("2.0.0", "`HGETALL`")
        args("index:string key");
    FtMGet "ft.mget" -3 [READONLY] @[SEARCH] keys(2, -1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the number of fields", "Gives the fields of several indexed hashes")
        instead("2.0.0", "`HGETALL`")
        args("index:string key*");
    FtSugAdd "ft.sugadd" -4 [WRITE DENYOOM] @[SEARCH] keys(1, 1, 1: RW UPDATE)
        in Generic("1.0.0", "O(1)", "Adds a suggestion, or changes its score")
        args("key string:string score:double INCR? PAYLOAD=payload:string?");
    FtSugDel "ft.sugdel" 3 [WRITE] @[SEARCH] keys(1, 1, 1: RW DELETE)
        does(REMOVES) in Generic("1.0.0", "O(1)", "Removes a suggestion")
        args("key string:string");
    FtSugGet "ft.sugget" -3 [READONLY] @[SEARCH] keys(1, 1, 1: RO ACCESS)
        in Generic("1.0.0", "O(N) in the suggestions that match", "Gives the best suggestions for a prefix")
        args("key prefix:string FUZZY? WITHSCORES? WITHPAYLOADS? TRIM? MAX=max:integer?");
    FtSugLen "ft.suglen" 2 [READONLY] @[SEARCH] keys(1, 1, 1: RO)
        in Generic("1.0.0", "O(1)", "Gives the number of suggestions")
        args("key");
}
