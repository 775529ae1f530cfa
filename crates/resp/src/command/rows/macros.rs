//! The macros that build the command table from the files of rows.
//!
//! All ids are variants of one enum, so one macro call must see all rows. `rows!` turns a file into a macro that hands over the
//! file's rows, `groups!` calls these macros in order, and `commands!` gets what they have handed over.

/// Wraps the rows of one file.
macro_rules! rows {
    ($($rows:tt)*) => {
        macro_rules! hand_over {
            ($later:tt $earlier:tt) => { groups! { @add $later $earlier { $($rows)* } } };
        }
        pub(super) use hand_over;
    };
}

/// Declares the files of rows, and builds the table from them in this order.
macro_rules! groups {
    ($($file:ident,)*) => {
        $(mod $file;)*
        groups! { @next [$($file)*] [] }
    };
    (@next [$file:ident $($later:ident)*] $earlier:tt) => { $file::hand_over! { [$($later)*] $earlier } };
    (@next [] [$($group:tt)*]) => { commands! { $($group)* } };
    (@add $later:tt [$($earlier:tt)*] $group:tt) => { groups! { @next $later [$($earlier)* $group] } };
}

/// Builds the table from groups of rows.
macro_rules! commands {
    ($({ $(
        $id:ident $name:literal $arity:literal [$($flag:ident)*] @[$($category:ident)*]
        $(keys($first:literal, $last:literal, $step:literal: $($key_flag:ident)* $(, $notes:literal)?))?
        $(then($first2:literal, $last2:literal, $step2:literal: $($key_flag2:ident)*))?
        $(counted($number:literal $(, $step3:literal)?: $($key_flag3:ident)* $(, $notes3:literal)?))?
        $(needs($($needed:literal),*))?
        $(does($($trait:ident)*))?
        $(by $answerer:ident)?
        in $group:ident($since:literal, $complexity:literal, $summary:literal)
        $(instead($instead_since:literal, $instead:literal))?
        $(args($($arguments:literal),*))?
        $(tips($($tip:literal),*))?;
    )* })*) => {
        /// The id of a command or subcommand, which dispatch matches on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum CommandId {
            $($(#[doc = concat!("`", $name, "`: ", $summary)] $id,)*)*
        }

        /// Number of rows, subcommands included.
        pub const COMMAND_COUNT: usize = [$($(CommandId::$id,)*)*].len();

        /// The rows. The row of a command is at `id as usize`.
        pub(super) static COMMANDS: [CommandSpec; COMMAND_COUNT] = [$($(CommandSpec {
            id: CommandId::$id,
            full_name: $name,
            arity: $arity,
            flags: CommandFlags::NONE$(.with(CommandFlags::$flag))*,
            own_categories: Categories::NONE$(.with(Categories::$category))*,
            keys: [
                commands!(@keys $($first, $last, $step; $($key_flag)*; $($notes)?)?),
                commands!(@keys $($first2, $last2, $step2; $($key_flag2)*;)?),
                commands!(@keys $(counted $number $($step3)?; $($key_flag3)*; $($notes3)?)?),
            ],
            traits: Traits::NONE$($(.with(Traits::$trait))*)?,
            answerer: commands!(@answerer $group $($answerer)?),
            group: Group::$group,
            since: $since,
            complexity: $complexity,
            summary: $summary,
            deprecated: commands!(@deprecated $($instead_since, $instead)?),
            arguments: concat!($($($arguments),*)?),
            tips: &[$($($tip),*)?],
            parent: PARENTS[CommandId::$id as usize],
        },)*)*];

        pub(super) const NAMES: [&str; COMMAND_COUNT] = [$($($name,)*)*];

        /// The Redis commands whose job each row does.
        pub(super) static NEEDED_RIGHTS: [&[&str]; COMMAND_COUNT] = [$($(&[$($($needed),*)?],)*)*];

        impl CommandId {
            /// Every command and subcommand, in the order of the table.
            pub const ALL: [CommandId; COMMAND_COUNT] = [$($(CommandId::$id,)*)*];
        }
    };
    (@answerer $group:ident) => { Group::$group.answerer() };
    (@answerer $group:ident $answerer:ident) => { Answerer::$answerer };
    (@deprecated) => { None };
    (@deprecated $since:literal, $instead:literal) => { Some(($since, $instead)) };
    (@keys) => { KeyPositions::NONE };
    (@keys counted $number:literal; $($key_flag:ident)*; $($notes:literal)?) => {
        commands!(@keys counted $number 1; $($key_flag)*; $($notes)?)
    };
    (@keys counted $number:literal $step:literal; $($key_flag:ident)*; $($notes:literal)?) => {
        KeyPositions {
            first: $number,
            step: $step,
            is_counted: true,
            flags: KeyFlags::NONE$(.with(KeyFlags::$key_flag))*,
            notes: concat!("" $(, $notes)?),
            ..KeyPositions::NONE
        }
    };
    (@keys $first:literal, $last:literal, $step:literal; $($key_flag:ident)*; $($notes:literal)?) => {
        KeyPositions {
            first: $first,
            last: $last,
            step: $step,
            is_counted: false,
            flags: KeyFlags::NONE$(.with(KeyFlags::$key_flag))*,
            notes: concat!("" $(, $notes)?),
        }
    };
}
