//! Rows for search. The versions are those of the module in Redis.

rows! {
    FtList "ft._list" -1 [READONLY] @[SEARCH]
        in Generic("2.0.0", "O(N) in the number of indexes", "Lists the indexes");
    FtAggregate "ft.aggregate" -3 [READONLY] @[SEARCH]
        in Generic("1.1.0", "O(N) in the documents of the index", "Groups, transforms and sorts the documents that match a query")
        args("index:string query:string option:string?*");
    FtAliasAdd "ft.aliasadd" 3 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Gives an index another name")
        args("alias:string index:string");
    FtAliasDel "ft.aliasdel" 2 [WRITE] @[SEARCH]
        does(REMOVES) in Generic("1.0.0", "O(1)", "Removes an alias")
        args("alias:string");
    FtAliasUpdate "ft.aliasupdate" 3 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Points an alias at an index")
        args("alias:string index:string");
    FtAlter "ft.alter" -5 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Adds fields to an index")
        args("index:string SKIPINITIALSCAN? SCHEMA ADD field:string option:string*");
    FtConfig "ft.config" -3 [ADMIN NOSCRIPT] @[SEARCH]
        does(MAY_WRITE) in Generic("1.0.0", "O(1)", "Reads or changes a setting of search")
        args("action:string option:string value:string?");
    FtCreate "ft.create" -5 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Defines an index over hashes or JSON documents")
        args("index:string option:string?* SCHEMA field:string*");
    FtCursor "ft.cursor" -4 [READONLY NOSCRIPT] @[SEARCH]
        by Gateway in Generic("1.1.0", "O(N) in the rows of the page", "Reads the next rows of an aggregation, or drops them")
        args("action:string index:string cursor:integer COUNT=count:integer?");
    FtDrop "ft.drop" -2 [WRITE] @[SEARCH DANGEROUS]
        does(REMOVES) in Generic("1.0.0", "O(N) in the documents of the index", "Removes an index with its documents")
        args("index:string KEEPDOCS?");
    FtDropIndex "ft.dropindex" -2 [WRITE] @[SEARCH DANGEROUS]
        does(REMOVES) in Generic("2.0.0", "O(1), or O(N) in the documents that it deletes", "Removes an index")
        args("index:string DD?");
    FtExplain "ft.explain" -3 [READONLY] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Shows how a query is understood")
        args("index:string query:string option:string?*");
    FtExplainCli "ft.explaincli" -3 [READONLY] @[SEARCH]
        in Generic("1.0.0", "O(1)", "Shows how a query is understood, line by line")
        args("index:string query:string option:string?*");
    FtInfo "ft.info" 2 [READONLY] @[SEARCH]
        in Generic("1.0.0", "O(N) in the documents of the index", "Describes an index")
        args("index:string");
    FtProfile "ft.profile" -5 [READONLY] @[SEARCH]
        in Generic("2.2.0", "O(N) in the documents of the index", "Runs a search or an aggregation, and describes its work")
        args("index:string kind:string LIMITED? QUERY query:string option:string?*");
    FtSearch "ft.search" -3 [READONLY] @[SEARCH]
        in Generic("1.0.0", "O(N) in the documents of the index", "Finds the documents that match a query")
        args("index:string query:string option:string?*");
    FtSpellCheck "ft.spellcheck" -3 [READONLY] @[SEARCH]
        in Generic("1.4.0", "O(N) in the documents of the index", "Suggests words of an index for the unknown words of a query")
        args("index:string query:string option:string?*");
    FtSynDump "ft.syndump" 2 [READONLY] @[SEARCH]
        in Generic("1.2.0", "O(N) in the number of synonyms", "Lists the synonyms of an index")
        args("index:string");
    FtSynUpdate "ft.synupdate" -4 [WRITE DENYOOM] @[SEARCH]
        in Generic("1.2.0", "O(N) in the number of synonyms", "Adds words to a group of synonyms")
        args("index:string group:string SKIPINITIALSCAN? term:string*");
    FtTagVals "ft.tagvals" 3 [READONLY] @[SEARCH DANGEROUS]
        in Generic("1.0.0", "O(N) in the documents of the index", "Lists the values of a TAG field")
        args("index:string field:string");
}
