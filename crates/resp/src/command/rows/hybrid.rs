//! The row for hybrid search.

rows! {
    FtHybrid "ft.hybrid" -7 [READONLY] @[SEARCH]
        in Generic("8.4.0", "O(N) in the documents of the index", "Ranks documents by both a query and a vector")
        args("index:string SEARCH=query:string scoring:string?* VSIM field:string vector:string option:string?*");
}
