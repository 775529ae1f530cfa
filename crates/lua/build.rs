//! Builds Lua 5.1.5: the source of the crate `lua-src`, with `patches/` applied in order, and the files of `c/`.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Libraries that would reach the machine, and the list that opens them. `c/library.c` has empty ones in their place.
const LEFT_OUT: [&str; 5] = ["ldblib.c", "linit.c", "liolib.c", "loadlib.c", "loslib.c"];

fn main() {
    println!("cargo:rerun-if-changed=c");
    println!("cargo:rerun-if-changed=patches");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo names a directory"));
    let patched = out.join("patched");
    fs::create_dir_all(&patched).expect("the directory can be written");
    for file in files(&original(&out.join("original"))) {
        let name = file.file_name().expect("a file has a name");
        if !LEFT_OUT.iter().any(|left_out| name == *left_out) {
            fs::write(patched.join(name), read(&file)).expect("the directory can be written");
        }
    }
    for patch in files(Path::new("patches")) {
        apply(&patch, &patched);
    }
    let sources = files(&patched).into_iter().chain(files(Path::new("c")));
    cc::Build::new()
        .files(sources.filter(|file| file.extension().is_some_and(|extension| extension == "c")))
        .includes([&patched, Path::new("c")])
        .define("LUA_USE_POSIX", None)
        // The same arithmetic on every processor. Integers wrap, which Lua's checks for overflow assume (CVE-2025-46817).
        .flags(["-ffp-contract=off", "-fsigned-char", "-fwrapv", "-fno-strict-aliasing", "-fvisibility=hidden"])
        // In every profile, so that a unit of work takes the same time.
        .opt_level(2)
        .warnings(false)
        // The bindings come later on the linker's command line.
        .link_lib_modifier("+whole-archive")
        .compile("lua");
}

/// The directory of the original source. `lua-src` only offers to compile it, so the compiler is asked to list what it would read.
#[allow(unsafe_code, reason = "the environment is the only way to pass a flag")]
fn original(scratch: &Path) -> PathBuf {
    let flags = env::var("CFLAGS").unwrap_or_default();
    // SAFETY: no other thread runs.
    unsafe { env::set_var("CFLAGS", format!("{flags} -MMD")) };
    let built = lua_src::Build::new().out_dir(scratch).opt_level("0").build(lua_src::Lua51);
    // SAFETY: as above.
    unsafe { env::set_var("CFLAGS", flags) };
    let rule = files(built.lib_dir()).into_iter().find(|file| file.to_string_lossy().ends_with("lapi.d"));
    let rule = read(&rule.expect("the compiler writes a rule for make"));
    let directory = rule.split_once(": ").and_then(|(_, sources)| sources.split_once("/lapi.c"));
    directory.expect("the rule names the source first").0.replace('\\', "").trim().into()
}

/// Applies a patch: a description, then a unified diff for each file.
fn apply(patch: &Path, directory: &Path) {
    for part in read(patch).split("--- a/").skip(1) {
        let name = part.lines().next().expect("a name follows");
        let (file, diff) = (directory.join(name), format!("--- a/{part}"));
        let diff = diffy::Patch::from_str(&diff).unwrap_or_else(|why| panic!("{}: {why}", patch.display()));
        let text = diffy::apply(&read(&file), &diff).unwrap_or_else(|why| panic!("{}, {name}: {why}", patch.display()));
        fs::write(file, text).expect("the directory can be written");
    }
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|why| panic!("{}: {why}", file.display()))
}

/// The files of a directory, by name.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap_or_else(|why| panic!("{}: {why}", directory.display()));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("the directory can be read").path()).collect();
    files.sort();
    files
}
