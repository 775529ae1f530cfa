//! Node.js with the packages that a test needs, installed below the target directory.

use std::path::Path;
use std::process::Command;

use crate::process::run;
use crate::python::lock;
use crate::scratch::target_directory;

/// A command that runs `program`, which is `node` or `npm`, from Node.js 26 or later. That is installed if the machine lacks it.
pub fn with_node(program: &str) -> Command {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/with-node"));
    command.arg(program);
    command
}

/// A command that runs `script` with the packages in the `package.json` beside it. The first call installs them, which needs the network.
///
/// # Panics
///
/// If they cannot be installed.
pub fn node(script: &Path) -> Command {
    let wanted = std::fs::read(script.with_file_name("package.json")).expect("a package.json is beside the script");
    let folder = script.parent().and_then(Path::file_name).expect("the script is in a folder");
    let directory = target_directory().join("npm").join(folder);
    let _lock = lock("npm");
    let done = directory.join("installed.txt");
    if std::fs::read(&done).ok().as_ref() != Some(&wanted) {
        std::fs::create_dir_all(&directory).expect("the target directory can be written");
        std::fs::write(directory.join("package.json"), &wanted).expect("the target directory can be written");
        run(
            with_node("npm").args(["install", "--no-audit", "--no-fund", "--ignore-scripts"]).current_dir(&directory),
            b"",
        );
        std::fs::write(&done, wanted).expect("the target directory can be written");
    }
    let mut command = with_node("node");
    command.env("NODE_PATH", directory.join("node_modules")).arg(script);
    command
}
