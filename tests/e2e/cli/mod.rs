//! What operators use: the command line, its tools, the console and the manual's recipes.

mod browse;
mod connect;
mod debug;
pub(crate) mod demo;
mod manual;
mod safeguards;
mod startup;
mod tools;
