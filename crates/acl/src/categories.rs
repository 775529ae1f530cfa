//! The categories of a command, in DSTORE and in Redis 8.
//!
//! DSTORE derives categories such as `@write` from a command's flags. The modules of Redis 8 choose theirs: FT.CREATE and VADD are not in
//! `@write` there. Neither choice is safe alone. With DSTORE's, `+@write` would allow more than in Redis; with Redis's, `+@all -@write`
//! would allow writes. So a selector applies its rules to each of these [`readings`], and allows only what all of them allow.

use dstore_resp::{Categories, CommandId, CommandSpec};

/// The number of [`readings`].
pub(crate) const READINGS: usize = 3;

/// The categories of a command: first by its flags, then by two sources about Redis 8 that disagree in places.
pub(crate) fn readings(spec: &CommandSpec) -> [Categories; READINGS] {
    if spec.module().is_none() {
        return [spec.categories(); READINGS];
    }
    [spec.categories(), listed_categories(spec), documented_categories(spec)]
}

/// The categories of a module's command, as the project redis-acl-builder lists them for Redis 8. FT.HYBRID is newer than that list, and
/// follows Redis's command reference.
fn listed_categories(spec: &CommandSpec) -> Categories {
    use CommandId::{
        FtAdd, FtAggregate, FtConfig, FtCursor, FtDel, FtDrop, FtDropIndex, FtGet, FtHybrid, FtList, FtMGet, FtProfile,
        FtSearch, FtSugAdd, FtSugDel, FtSugGet, FtSugLen, FtTagVals,
    };
    let ours = spec.categories();
    let access = if ours.has(Categories::WRITE) { Categories::WRITE } else { Categories::READ };
    match spec.id {
        FtDrop | FtDropIndex | FtTagVals => ours,
        FtAggregate | FtCursor | FtGet | FtHybrid | FtMGet | FtProfile | FtSearch | FtSugGet | FtSugLen => {
            Categories::SEARCH.with(Categories::READ)
        }
        FtAdd | FtDel | FtSugAdd | FtSugDel => Categories::SEARCH.with(Categories::WRITE),
        FtConfig => Categories::SEARCH.with(Categories::ADMIN),
        FtList => Categories::SEARCH.with(Categories::ADMIN).with(Categories::SLOW),
        _ if ours.has(Categories::SEARCH) => Categories::SEARCH,
        _ if ours.has(Categories::JSON) => Categories::JSON.with(access),
        _ if spec.is_of_sketches() || ours.has(Categories::TIMESERIES) => spec.own_categories.with(access),
        // The commands of vector sets have no category.
        _ => Categories::NONE,
    }
}

/// The categories in Redis's command reference, where they can forbid more than [`listed_categories`].
fn documented_categories(spec: &CommandSpec) -> Categories {
    match spec.id {
        CommandId::FtSugGet | CommandId::FtSugLen => Categories::SEARCH,
        CommandId::FtAggregate => listed_categories(spec).with(Categories::FAST),
        _ => listed_categories(spec),
    }
}
